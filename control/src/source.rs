//! Watches the configuration in the store and compiles each new revision.
//!
//! Owns: the current [`Compiled`] revision, which streams read through a watch channel.
//! In:   one read of all resources, then a watch from the next revision on.
//! Out:  complete revisions in order. Several revisions that arrive at once are published as one.
//!
//! - A change is compiled as soon as it arrives. After a change of policies for mutual TLS, the same revision is compiled
//!   once more, when all proxies had time to follow them.
//! - If the store has compacted the history that the watch needs, all resources are read again.

use std::{sync::Arc, time::Duration};

use client::{Client, ClientError, Event, Get, KeyValue, Watch, WatchBatch, WatchOptions};
use config::{Compiled, Snapshot};
use futures_util::{FutureExt, StreamExt};
use resources::{Id, Stored};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use types::{KeyRange, Revision, TrustDomain};

use crate::{
    cipher::Cipher,
    issuer_keys,
    metrics::{Change, Metrics},
};

/// The prefix of the configuration and of the issuers' keys.
const WATCHED: &str = "/mesh/config";
/// The pause after a failure of the store.
const RETRY: Duration = Duration::from_millis(500);
/// The time in which proxies learn a changed policy for mutual TLS.
const SETTLE: Duration = Duration::from_secs(1);
/// The most batches of changes that are compiled together.
const COALESCE_MAX: usize = 1024;

/// Publishes each revision of the configuration until `stop`. While the store is unavailable, the last revision stays.
pub(crate) async fn watch_config(
    source: Source,
    publish: watch::Sender<Option<Arc<Compiled>>>,
    stop: CancellationToken,
) {
    let follower = Follower { source, publish };
    while let Some(outcome) = stop.run_until_cancelled(follower.run()).await {
        match outcome {
            Err(ClientError::Compacted { .. }) => {
                info!("the store compacted the watched history, reading the whole configuration again");
            }
            Err(error) => {
                warn!(%error, "lost the watch on the configuration, will try again");
                if stop.run_until_cancelled(tokio::time::sleep(RETRY)).await.is_none() {
                    return;
                }
            }
            Ok(()) => {}
        }
    }
}

/// Reads the newest configuration.
pub(crate) async fn load(client: &Client, cipher: &Cipher) -> Result<Snapshot, ClientError> {
    load_at(client, cipher, None).await
}

/// Reads the configuration at a revision. `None` means the newest.
pub(crate) async fn load_at(
    client: &Client,
    cipher: &Cipher,
    revision: Option<Revision>,
) -> Result<Snapshot, ClientError> {
    let response = client.get(Get { revision, ..Get::prefix(WATCHED) }).await?;
    let mut snapshot = Snapshot::empty(revision.unwrap_or(response.revision));
    for kv in &response.kvs {
        put(&mut snapshot, kv, cipher);
    }
    Ok(snapshot)
}

/// Where the configuration is, and what is needed to read it.
pub(crate) struct Source {
    pub(crate) client: Client,
    pub(crate) cipher: Cipher,
    pub(crate) trust_domain: TrustDomain,
    /// Counts the changes.
    pub(crate) metrics: Metrics,
}

struct Follower {
    source: Source,
    publish: watch::Sender<Option<Arc<Compiled>>>,
}

impl Follower {
    /// Reads the configuration and watches it until the watch ends.
    async fn run(&self) -> Result<(), ClientError> {
        let Source { client, cipher, metrics, .. } = &self.source;
        let mut snapshot = load(client, cipher).await?;
        let options = WatchOptions { start: Some(snapshot.revision.next()), ..WatchOptions::default() };
        self.compile(&snapshot).await;
        info!(revision = %snapshot.revision, resources = snapshot.iter().count(), "configuration loaded");
        let mut watch = client.watch(KeyRange::prefix(WATCHED), options).await?;
        let mut settle_at = None;
        loop {
            let batch = tokio::select! {
                batch = watch.next() => batch,
                () = sleep_until(settle_at) => {
                    settle_at = None;
                    self.settle().await;
                    continue;
                }
            };
            let Some(batch) = batch else { return Ok(()) };
            apply(&mut snapshot, batch?, cipher, metrics);
            apply_pending(&mut watch, &mut snapshot, cipher, metrics)?;
            self.compile(&snapshot).await;
            settle_at = settle_at.or(Some(Instant::now() + SETTLE));
        }
    }

    /// Ends the time in which proxies may still follow the policies of the revision before.
    async fn settle(&self) {
        let Some(compiled) = self.publish.borrow().clone() else { return };
        self.publish_next(move || compiled.settled()).await;
    }

    async fn compile(&self, snapshot: &Snapshot) {
        let (snapshot, trust_domain) = (snapshot.clone(), self.source.trust_domain.clone());
        let earlier = self.publish.borrow().clone();
        self.publish_next(move || Some(Compiled::new(snapshot, &trust_domain, earlier.as_deref()))).await;
    }

    /// Compiles on a thread for blocking work, since a large mesh takes a while.
    async fn publish_next(&self, compile: impl FnOnce() -> Option<Compiled> + Send + 'static) {
        match tokio::task::spawn_blocking(compile).await {
            Ok(None) => {}
            Ok(Some(compiled)) => drop(self.publish.send_replace(Some(Arc::new(compiled)))),
            Err(error) => {
                self.source.metrics.failed();
                warn!(%error, "cannot compile the configuration, proxies keep the last revision");
            }
        }
    }
}

/// Sleeps until `time`, or for ever without one.
async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Applies the changes that have already arrived.
fn apply_pending(
    watch: &mut Watch,
    snapshot: &mut Snapshot,
    cipher: &Cipher,
    metrics: &Metrics,
) -> Result<(), ClientError> {
    for _ in 0..COALESCE_MAX {
        let Some(Some(batch)) = watch.next().now_or_never() else { return Ok(()) };
        apply(snapshot, batch?, cipher, metrics);
    }
    Ok(())
}

fn apply(snapshot: &mut Snapshot, batch: WatchBatch, cipher: &Cipher, metrics: &Metrics) {
    for event in batch.events {
        match event {
            Event::Put { kv, .. } => {
                if let Some(id) = Id::of_key(&kv.key) {
                    metrics
                        .changed(&id, if kv.create_revision == kv.mod_revision { Change::Add } else { Change::Update });
                }
                put(snapshot, &kv, cipher);
            }
            Event::Delete { key, .. } => {
                if let Some(id) = Id::of_key(&key) {
                    metrics.changed(&id, Change::Delete);
                    snapshot.remove(&id);
                } else if let Some(url) = issuer_keys::url_of_key(&key) {
                    Arc::make_mut(&mut snapshot.issuer_keys).remove(url);
                }
            }
        }
    }
    snapshot.revision = batch.revision;
}

/// Adds a stored resource. An invalid value counts as missing; the mesh API never writes one.
fn put(snapshot: &mut Snapshot, kv: &KeyValue, cipher: &Cipher) {
    if let Some(url) = issuer_keys::url_of_key(&kv.key) {
        let keys = String::from_utf8_lossy(&kv.value).into_owned();
        Arc::make_mut(&mut snapshot.issuer_keys).insert(url.to_owned(), keys);
        return;
    }
    let Some(id) = Id::of_key(&kv.key) else {
        return warn!(key = %String::from_utf8_lossy(&kv.key), "ignoring a key in the configuration that is not the key of a resource");
    };
    match cipher.read(&id, &kv.value) {
        Ok(resource) => {
            let stored = Stored { resource, created: kv.create_revision, modified: kv.mod_revision };
            snapshot.put(Arc::new(stored));
        }
        Err(error) => {
            warn!(resource = %id, revision = %kv.mod_revision, %error, "ignoring an invalid resource in the store");
            snapshot.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests;
