//! Spreads the logouts of routes among the gateways.
//!
//! Owns: the keys below [`PREFIX`]. `NAMESPACE/LOGIN/USER` has the sign-outs of one user. `NAMESPACE` has the
//! sessions of all users that have ended because the namespace had too many keys.
//!
//! - Logouts are no configuration, so they have no history and cause no compilation.
//! - A caller reads and extends a list only with the [`logout_token`] of a login that is configured.
//! - Logins with the same cookie secret may share sessions, so they share their logouts, also across namespaces.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use client::{Client, ClientError, Get, Op};
use compiler::Snapshot;
use control::{ConfigStore, store_status};
use oidc::{SignOutList, SignOuts, logout_token, now};
use parking_lot::Mutex;
use proto::mesh::{SyncLogoutsRequest, SyncLogoutsResponse, UserLogouts};
use resources::{
    Id, Kind,
    kinds::{oidc::SESSION_LIFETIME_MAX, route_settings::RouteSettings, secret::Secret},
};
use sha2::{Digest, Sha256};
use tonic::Status;
use types::{RateLimiter, Revision};

use crate::sessions::{add_sign_outs, if_unchanged};

const PREFIX: &str = "/mesh/logouts/";
/// The records that one namespace may write through one member.
const WRITES_PER_MINUTE: u64 = 600;
const NAMESPACES_MAX: usize = 10_000;
const USER_BYTES_MAX: usize = 32;
/// How far the clock of a gateway may be ahead.
const CLOCK_SKEW_SECONDS: u64 = 3600;
const SWEEP_INTERVAL: Duration = Duration::from_mins(10);

/// The namespaces that have each login, by its [`list_name`].
type LoginIndex = HashMap<String, BTreeSet<String>>;

/// The sessions that users have ended at the logins of routes: one list for each login.
pub struct Logouts {
    store: Client,
    config_store: ConfigStore,
    /// The index of the logins, with the configuration that it was built from.
    index: Mutex<Option<(Snapshot, LoginIndex)>>,
    /// Limits the writes of each namespace.
    write_rate: Mutex<RateLimiter<String>>,
}

impl Logouts {
    pub(crate) fn new(store: Client, config_store: ConfigStore) -> Self {
        let write_rate = Mutex::new(RateLimiter::new(WRITES_PER_MINUTE, Duration::from_mins(1), NAMESPACES_MAX));
        Self { store, config_store, index: Mutex::default(), write_rate }
    }

    /// Serves `Observe.SyncLogouts`. Reading needs no quorum, and works while the store is full.
    pub async fn sync(&self, request: SyncLogoutsRequest) -> Result<SyncLogoutsResponse, Status> {
        let snapshot = self.config_store.snapshot();
        let snapshot = snapshot.ok_or_else(|| Status::unavailable("this member has not read the configuration yet"))?;
        let list = list_name(&request.token);
        let namespaces = self.namespaces_of(&snapshot, &list);
        if namespaces.is_empty() {
            return Err(Status::not_found("no RouteSettings has this login"));
        }
        let mut response = SyncLogoutsResponse { revision: i64::MAX, changed: Vec::new(), is_stored: true };
        let min_mod_revision = Revision::new(request.revision.saturating_add(1));
        for namespace in &namespaces {
            let prefix = format!("{PREFIX}{namespace}/{list}/");
            if !request.unreported.is_empty() {
                let count = request.unreported.len() as u64;
                let is_admitted = self.write_rate.lock().take(namespace, count, Instant::now()).is_ok();
                response.is_stored &= is_admitted && self.add(namespace, &prefix, &request.unreported).await.is_ok();
            }
            for keys in [Get::prefix(prefix.clone()), Get::key(format!("{PREFIX}{namespace}"))] {
                let found = self.store.get(Get { serializable: true, min_mod_revision, ..keys }).await;
                let found = found.map_err(|error| store_status(&error))?;
                response.revision = response.revision.min(found.revision.get());
                for kv in found.kvs {
                    let user = String::from_utf8_lossy(kv.key.get(prefix.len()..).unwrap_or_default()).into_owned();
                    response.changed.push(UserLogouts { user, sessions: kv.value });
                }
            }
        }
        Ok(response)
    }

    fn namespaces_of(&self, snapshot: &Snapshot, list: &str) -> BTreeSet<String> {
        let mut cached = self.index.lock();
        cached.take_if(|(then, _)| !snapshot.shares(then, [Kind::RouteSettings, Kind::Secret]));
        let (_, index) = cached.get_or_insert_with(|| (snapshot.clone(), index_of(snapshot)));
        index.get(list).cloned().unwrap_or_default()
    }

    async fn add(&self, namespace: &str, prefix: &str, records: &[UserLogouts]) -> Result<(), ClientError> {
        let latest = now() + CLOCK_SKEW_SECONDS;
        for UserLogouts { user, sessions } in records {
            let mut ended = SignOuts::decode(sessions);
            ended.expires = ended.expires.min(latest + SESSION_LIFETIME_MAX.as_secs());
            // A session that begins in the future is ignored. If such a forged record were evicted, that would end all
            // sessions that begin before it.
            if user.len() <= USER_BYTES_MAX && Duration::from_nanos(ended.newest()).as_secs() <= latest {
                add_sign_outs(&self.store, &format!("{prefix}{user}"), &ended).await?;
            }
        }
        self.evict_oldest(namespace).await
    }

    async fn evict_oldest(&self, namespace: &str) -> Result<(), ClientError> {
        let mut keys =
            self.store.get(Get { keys_only: true, ..Get::prefix(format!("{PREFIX}{namespace}/")) }).await?.kvs;
        keys.sort_by_key(|kv| kv.mod_revision);
        keys.truncate(keys.len().saturating_sub(SignOutList::USERS_MAX));
        for listed in keys {
            let found = self.store.get(Get::key(listed.key)).await?.kvs.pop();
            let Some(kv) = found.filter(|kv| kv.mod_revision == listed.mod_revision) else { continue };
            add_sign_outs(&self.store, &format!("{PREFIX}{namespace}"), &SignOuts::decode(&kv.value).widened()).await?;
            if_unchanged(&self.store, &kv, Op::delete(kv.key.clone())).await?;
        }
        Ok(())
    }

    /// Deletes the records whose sessions have expired. Every member does this, since a repetition changes nothing.
    pub(crate) async fn sweep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            if let Err(error) = self.delete_expired().await {
                tracing::debug!(%error, "cannot delete the expired logouts, will try again");
            }
        }
    }

    async fn delete_expired(&self) -> Result<(), ClientError> {
        for kv in self.store.get(Get::prefix(PREFIX)).await?.kvs {
            if SignOuts::decode(&kv.value).expires <= now() {
                if_unchanged(&self.store, &kv, Op::delete(kv.key.clone())).await?;
            }
        }
        Ok(())
    }
}

/// Clients of the store can read its keys, so those have only a hash of the token.
fn list_name(token: &str) -> String {
    const_hex::encode(&Sha256::digest(token)[..16])
}

fn index_of(snapshot: &Snapshot) -> LoginIndex {
    let mut index = LoginIndex::new();
    for (stored, settings) in snapshot.all::<RouteSettings>() {
        let Some(client) = &settings.oidc else { continue };
        let namespace = &stored.id().namespace;
        let secret = snapshot.get(&Id::new(Kind::Secret, namespace, &client.secret_name));
        if let Some(secret) = secret.and_then(|secret| secret.spec::<Secret>()?.cookie_secret()) {
            index.entry(list_name(&logout_token(&secret))).or_default().insert(namespace.clone());
        }
    }
    index
}
