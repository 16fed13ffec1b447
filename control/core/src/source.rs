//! Watches the configuration in the store and compiles each new revision.
//!
//! Owns: the current [`CompiledMesh`] revision, which streams read through a watch channel when the registry wakes
//!       them.
//! In:   one read of all resources, then a watch from the next revision on.
//! Out:  complete revisions in order. Several revisions that arrive together are published as one.
//!
//! - A change is compiled as soon as it arrives. After a change of policies for mutual TLS, the same revision is
//!   compiled once more, when all proxies have had time to receive them.
//! - If the store has compacted the history that the watch needs, all resources are read again.
//! - A resource that cannot be decoded is never dropped: a substitute denies the traffic that it may apply to.

use std::{sync::Arc, time::Duration};

use client::{Client, ClientError, Event, Get, KeyValue, Watch, WatchBatch, WatchOptions};
use compiler::{CompiledMesh, Snapshot};
use futures_util::{FutureExt, StreamExt, future::OptionFuture};
use resources::{Key, SchemaSkew};
use tasks::Backoff;
use tokio::{sync::watch, time::Instant, time::sleep_until};
use tracing::{error, info, warn};
use types::{KeyRange, Revision, TrustDomain};

use crate::{
    cipher::Cipher,
    jwks,
    metrics::{Change, Metrics},
    schemas,
    tenant_quota::TenantQuota,
};

/// The prefix of the configuration, of the JWKS of issuers, and of the schemas of members.
const WATCHED: &str = "/mesh/config";
/// The backoff after a failure of the store.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// The time allowed for a changed `PeerAuthentication` to reach all proxies.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of batches of changes that are compiled together.
const COALESCE_MAX: usize = 1024;

/// Reads the newest configuration.
pub(crate) async fn load(client: &Client, cipher: &Cipher) -> Result<Snapshot, ClientError> {
    let response = client.get(Get::prefix(WATCHED)).await?;
    Ok(decode(response.revision, &response.kvs, cipher))
}

fn decode(revision: Revision, kvs: &[KeyValue], cipher: &Cipher) -> Snapshot {
    let mut snapshot = Snapshot::empty(revision);
    for kv in kvs {
        put(&mut snapshot, kv, cipher);
    }
    snapshot
}

/// Where the configuration is, and what is needed to decode it.
#[derive(Clone)]
pub(crate) struct ConfigWatcher {
    pub(crate) client: Client,
    pub(crate) cipher: Cipher,
    pub(crate) trust_domain: TrustDomain,
    /// Counts the changes.
    pub(crate) metrics: Metrics,
    /// Counts the stored bytes.
    pub(crate) quota: TenantQuota,
    pub(crate) publish: watch::Sender<Option<Arc<CompiledMesh>>>,
}

impl ConfigWatcher {
    /// Publishes each revision of the configuration. While the store is unavailable, the last revision stays.
    pub(crate) async fn watch(self) {
        let mut backoff = RETRY;
        loop {
            let started = Instant::now();
            match self.run().await {
                Err(ClientError::Compacted { .. }) => {
                    info!("the store compacted the watched history, reading the whole configuration again");
                }
                Err(error) => {
                    warn!(%error, "lost the watch on the configuration, will try again");
                    backoff.reset_if_stable(started.elapsed());
                    backoff.sleep().await;
                }
                Ok(()) => {}
            }
        }
    }

    /// Reads the configuration and watches it until the watch is canceled or fails.
    async fn run(&self) -> Result<(), ClientError> {
        let client = &self.client;
        let mut snapshot = {
            let stored = client.get(Get::prefix(WATCHED)).await?;
            self.quota.clear();
            stored.kvs.iter().for_each(|kv| self.quota.record(&kv.key, Some(&kv.value)));
            decode(stored.revision, &stored.kvs, &self.cipher)
        };
        let options = WatchOptions { start: Some(snapshot.revision.next()), ..WatchOptions::default() };
        self.compile(&snapshot).await;
        info!(revision = %snapshot.revision, resources = snapshot.iter().count(), "configuration loaded");
        let mut watch = client.watch(KeyRange::prefix(WATCHED), options).await?;
        let mut transition_ends_at = None;
        loop {
            let batch = tokio::select! {
                batch = watch.next() => batch,
                Some(()) = OptionFuture::from(transition_ends_at.map(sleep_until)) => {
                    transition_ends_at = None;
                    self.finish_transition().await;
                    continue;
                }
            };
            let Some(batch) = batch else { return Ok(()) };
            apply(&mut snapshot, batch?, self);
            apply_pending(&mut watch, &mut snapshot, self)?;
            self.compile(&snapshot).await;
            transition_ends_at = transition_ends_at.or(Some(Instant::now() + PROPAGATION_DELAY));
        }
    }

    /// Ends the transition in which proxies may still enforce the policies of the previous revision.
    async fn finish_transition(&self) {
        let Some(compiled) = self.publish.borrow().clone() else { return };
        self.publish_next(move || compiled.converged()).await;
    }

    async fn compile(&self, snapshot: &Snapshot) {
        let snapshot = snapshot.clone();
        let trust_domain = self.trust_domain.clone();
        self.metrics.set_unreadable(snapshot.unreadable().len());
        let earlier = self.publish.borrow().clone();
        self.publish_next(move || Some(CompiledMesh::new(snapshot, &trust_domain, earlier.as_deref()))).await;
    }

    /// Compiles on a thread for blocking work, since a large mesh takes a while.
    async fn publish_next(&self, compile: impl FnOnce() -> Option<CompiledMesh> + Send + 'static) {
        match tokio::task::spawn_blocking(compile).await {
            Ok(None) => {}
            Ok(Some(compiled)) => {
                let compiled = Arc::new(compiled);
                self.publish.send_replace(Some(compiled.clone()));
                self.metrics.registry.advance_to(&compiled);
            }
            Err(error) => {
                self.metrics.failed();
                warn!(%error, "cannot compile the configuration, proxies keep the last revision");
            }
        }
    }
}

/// Applies the changes that have already arrived.
fn apply_pending(watch: &mut Watch, snapshot: &mut Snapshot, watcher: &ConfigWatcher) -> Result<(), ClientError> {
    for _ in 0..COALESCE_MAX {
        let Some(Some(batch)) = watch.next().now_or_never() else { return Ok(()) };
        apply(snapshot, batch?, watcher);
    }
    Ok(())
}

fn apply(snapshot: &mut Snapshot, batch: WatchBatch, ConfigWatcher { cipher, metrics, quota, .. }: &ConfigWatcher) {
    for event in batch.events {
        match event {
            Event::Put { kv, .. } => {
                if let Some(id) = Key::parse(&kv.key).and_then(|key| key.id()) {
                    metrics
                        .changed(&id, if kv.create_revision == kv.mod_revision { Change::Add } else { Change::Update });
                }
                quota.record(&kv.key, Some(&kv.value));
                put(snapshot, &kv, cipher);
            }
            Event::Delete { key, .. } => {
                quota.record(&key, None);
                if let Some(key) = Key::parse(&key) {
                    key.id().inspect(|id| metrics.changed(id, Change::Delete));
                    snapshot.delete(&key);
                } else if let Some(member) = schemas::member_of_key(&key) {
                    Arc::make_mut(&mut snapshot.schema_skews).remove(member);
                } else if let Some(url) = jwks::url_of_key(&key) {
                    Arc::make_mut(&mut snapshot.jwks).remove(url);
                }
            }
        }
    }
    snapshot.revision = batch.revision;
}

/// Adds a value of the store.
fn put(snapshot: &mut Snapshot, kv: &KeyValue, cipher: &Cipher) {
    if let Some(url) = jwks::url_of_key(&kv.key) {
        let keys = String::from_utf8_lossy(&kv.value).into_owned();
        Arc::make_mut(&mut snapshot.jwks).insert(url.to_owned(), keys);
        return;
    }
    if let Some(member) = schemas::member_of_key(&kv.key) {
        let skews = Arc::make_mut(&mut snapshot.schema_skews);
        skews.insert(member.to_owned(), SchemaSkew::to(&String::from_utf8_lossy(&kv.value)));
        return skews.retain(|_, skew| *skew != SchemaSkew::default());
    }
    let Some(mut record) = cipher.read(kv) else {
        return warn!(key = %String::from_utf8_lossy(&kv.key), "ignoring a key in the configuration that is not the key of a resource");
    };
    // An earlier release may have stored a resource that proxies cannot load. It counts as unreadable, because a proxy
    // would reject its whole listener or virtual host.
    if let Some(error) = record.content.as_ref().ok().and_then(compiler::load_error) {
        record.refuse(&error);
    }
    if let Err(error) = &record.content {
        error!(resource = %record.key, revision = %kv.mod_revision, %error, "cannot read a stored resource, failing closed");
    }
    snapshot.load(record);
}

#[cfg(test)]
mod tests;
