//! Fetches the JWKS of the issuers that `RequestAuthentication` policies and registration entries name by URL.
//!
//! Owns: the keys in the store under [`KEY_PREFIX`], each named by its URL.
//! In:   the configuration, and the issuers' HTTP responses.
//! Out:  the JWKS of each issuer, which all members read together with the configuration.
//!
//! - Only one member fetches, once for the whole mesh. Its writes are fenced.
//! - A URL cannot reach the server's own host, or a cloud's metadata service. An editor's URL cannot reach a private
//!   address either, unless its `EditorGrant` lists the host.
//! - No token causes a fetch, so unauthenticated callers cannot make the servers send requests.
//! - If a fetch fails, the issuer's last JWKS stays in use. An issuer that publishes no usable key has withdrawn its
//!   keys.

mod fetch;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use client::{Client, ClientError, Comparison, Op, Tenure};
use compiler::{CompiledMesh, Mesh, Snapshot, entry_jwks_urls, jwks_urls};
use futures_util::{StreamExt, stream};
use resources::kinds::{jwks_name, request_authentication::JwksError};
use tasks::Backoff;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::{info, warn};

use crate::Limits;
use fetch::{FetchError, Fetcher};

/// The key prefix of every fetched JWKS in the store. It begins like the configuration's, so one watch covers both.
pub const KEY_PREFIX: &str = "/mesh/config-issuer-keys/";

/// The poll interval for new URLs.
const INTERVAL: Duration = Duration::from_secs(1);
/// The initial backoff for an issuer that fails.
const RETRY: Duration = Duration::from_secs(4);
/// The longest time between two fetches for a `RegistrationEntry`. A workload cannot join while the key that has signed
/// its token is unknown, and some issuers sign with a new key as soon as they publish it.
const ENTRY_REFRESH_INTERVAL: Duration = Duration::from_mins(1);
/// The leader election lock of the member that fetches, and its TTL.
const LOCK: &str = "/mesh/jwks-member";
const LOCK_TTL: Duration = Duration::from_secs(3);
/// Maximum number of concurrent fetches.
const PARALLEL: usize = 8;

/// When a JWKS is fetched next, and the backoff since the last success.
#[derive(Debug)]
struct FetchSchedule {
    at: Instant,
    backoff: Backoff,
    /// Whether the last fetch has failed.
    has_failed: bool,
}

/// The URL in the key of an entry.
pub(crate) fn url_of_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok()?.strip_prefix(KEY_PREFIX)
}

/// Keeps the JWKS of all issuers in the store up to date.
pub(crate) async fn watch(client: Client, compiled: watch::Receiver<Option<Arc<CompiledMesh>>>, limits: Limits) {
    let needed = || async {
        while mesh_with_issuers(&compiled).is_none() {
            sleep(INTERVAL).await;
        }
    };
    let work = |tenure| refresh(&client, tenure, &compiled, &limits);
    client.run_as_leader(LOCK, LOCK_TTL, needed, work).await;
}

/// The configuration, if it names an issuer or has a stored JWKS.
fn mesh_with_issuers(compiled: &watch::Receiver<Option<Arc<CompiledMesh>>>) -> Option<Mesh> {
    let mesh = Mesh::clone(compiled.borrow().as_ref()?);
    (mesh.snapshot.jwks.keys().next().is_some() || !jwks_urls(&mesh).is_empty()).then_some(mesh)
}

/// Fetches, stores and removes key sets until there are no issuers.
async fn refresh(
    client: &Client,
    tenure: Tenure,
    compiled: &watch::Receiver<Option<Arc<CompiledMesh>>>,
    limits: &Limits,
) -> Result<(), ClientError> {
    let fence = &tenure.fence;
    let fetcher = &Fetcher::new(limits);
    let first_backoff = Backoff::new(RETRY, limits.jwks_refresh_interval);
    let mut known: BTreeMap<String, FetchSchedule> = BTreeMap::new();
    while let Some(mesh) = mesh_with_issuers(compiled) {
        let urls = jwks_urls(&mesh);
        let snapshot = mesh.snapshot;
        known.retain(|url, _| urls.contains_key(url));
        let names: BTreeSet<_> = urls.keys().map(|url| jwks_name(url)).collect();
        let unused: Vec<_> = snapshot.jwks.keys().filter(|name| !names.contains(*name)).collect();
        for name in unused {
            client.write_fenced(fence, vec![Op::delete(format!("{KEY_PREFIX}{name}"))]).await?;
        }
        let now = Instant::now();
        for url in entry_jwks_urls(&snapshot) {
            known.entry(url).and_modify(|schedule| schedule.at = schedule.at.min(now + ENTRY_REFRESH_INTERVAL));
        }
        let due: Vec<_> = urls.into_iter().filter(|(url, _)| known.get(url).is_none_or(|due| due.at <= now)).collect();
        let fetch = |(url, private_hosts): (String, Option<Vec<String>>)| async move {
            (fetcher.keys(&url, private_hosts.as_deref()).await, url)
        };
        let mut results = stream::iter(due).map(fetch).buffer_unordered(PARALLEL);
        while let Some((fetched, url)) = results.next().await {
            let mut backoff = known.remove(&url).map_or_else(|| first_backoff.clone(), |due| due.backoff);
            let has_failed = fetched.is_err();
            let delay = match fetched {
                Ok(keys) => {
                    store(client, fence, &snapshot, &url, keys).await?;
                    backoff.reset();
                    limits.jwks_refresh_interval
                }
                Err(error) => {
                    let mut has_keys = snapshot.jwks.contains_key(&jwks_name(&url));
                    if has_keys && matches!(error, FetchError::Jwks(JwksError::NoUsableKey)) {
                        client
                            .write_fenced(fence, vec![Op::delete(format!("{KEY_PREFIX}{}", jwks_name(&url)))])
                            .await?;
                        has_keys = false;
                    }
                    let effect = if has_keys { "its last JWKS stays in use" } else { "its JWTs are rejected" };
                    warn!(url = %loggable(&url), %error, "cannot fetch the JWKS of an issuer, {effect}");
                    backoff.next_delay()
                }
            };
            known.insert(url, FetchSchedule { at: Instant::now() + delay, backoff, has_failed });
        }
        tenure.report(known.is_empty() || known.values().any(|schedule| !schedule.has_failed));
        sleep(INTERVAL).await;
    }
    Ok(())
}

/// Writes a JWKS to the store if it is new.
async fn store(
    client: &Client,
    fence: &Comparison,
    snapshot: &Snapshot,
    url: &str,
    keys: String,
) -> Result<(), ClientError> {
    if snapshot.jwks.get(&jwks_name(url)).is_some_and(|stored| **stored == *keys) {
        return Ok(());
    }
    client.write_fenced(fence, vec![Op::put(format!("{KEY_PREFIX}{}", jwks_name(url)), keys)]).await?;
    info!(url = %loggable(url), "fetched a new JWKS");
    Ok(())
}

fn loggable(url: &str) -> String {
    resources::kinds::redacted_url(url).unwrap_or_else(|| url.to_owned())
}
