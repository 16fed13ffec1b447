//! The peering with one cluster: watches its updates, probes its gateways, checks its CA log, and stores the results.
//!
//! - These parts run concurrently and share state by watch channels. So gateways are probed while the peer's servers
//!   are down.
//! - After a failure of the local store, the peering restarts from the stored state.

mod gateways;
mod updates;

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{ClientError, Compare, Comparison, Op, Txn};
use compiler::{Peer, PeerSyncState};
use control::{Change, Mode};
use parking_lot::Mutex;
use proto::federation::Gateway;
use resources::{Author, Diagnostic};
use tasks::Backoff;
use tls::TrustBundle;
use tokio::{sync::watch, time::sleep};
use tonic::transport::Channel;
use tracing::{debug, error, warn};
use types::RateLimiter;

use crate::{Config, ca_log::VerifiedTreeHead, dial, error::PeerCallError, status::PeeringStatus};

/// The backoff after a failure of the store.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(2));
/// How long a peering continues after the store has rejected an import.
const REJECTED_RESTART_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of changes that are charged to the write rate limit and committed together.
const CHANGES_MAX: usize = 100;
/// The shortest wait of a throttled write.
const THROTTLE_WAIT_MIN: Duration = Duration::from_millis(500);
/// The shortest time between two checks of a growing CA log.
const AUDIT_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// A CA log of unchanged size is checked after this time, since its content may have changed.
const AUDIT_INTERVAL: Duration = Duration::from_mins(10);

/// Why a peering has to restart.
#[derive(Debug, thiserror::Error)]
enum PeeringError {
    #[error(transparent)]
    Store(#[from] ClientError),
    #[error("the peer was changed, or another member acquired the lock")]
    Fenced,
    #[error("{}: {}", .0.resource, .0.message)]
    Rejected(Box<Diagnostic>),
}

struct Peering<'a> {
    config: &'a Config,
    peer: &'a Peer,
    fencing_condition: &'a Comparison,
    /// Limits the bytes that the peering writes.
    rate_limiter: &'a Mutex<RateLimiter<()>>,
    sync_state: watch::Sender<PeerSyncState>,
    status: watch::Sender<PeeringStatus>,
    /// The gateways that the peer advertised last.
    advertised: watch::Sender<Vec<Gateway>>,
    /// The size that the peer advertised last.
    ca_log_size: watch::Sender<u64>,
}

/// Runs the peering until it is dropped. `fencing_condition`: fences all its writes.
pub(crate) async fn run(config: Arc<Config>, peer: Peer, fencing_condition: Comparison) {
    let rate_limiter = Mutex::new(RateLimiter::new(config.limits.peer_written_bytes_max, Duration::from_hours(1), 1));
    let mut backoff = RETRY;
    loop {
        let started = Instant::now();
        let Err(error) = Box::pin(run_once(&config, &peer, &fencing_condition, &rate_limiter)).await;
        warn!(peer = peer.name(), %error, "cannot store a peer cluster's update");
        backoff.reset_if_stable(started.elapsed());
        backoff.sleep().await;
    }
}

async fn run_once(
    config: &Config,
    peer: &Peer,
    fencing_condition: &Comparison,
    rate_limiter: &Mutex<RateLimiter<()>>,
) -> Result<Infallible, PeeringError> {
    // The store may be ahead of this member's configuration.
    let state = config.config_store.get(&peer.state_id(), None).await?;
    let sync_state = peer.with_state(state.and_then(resources::Record::into_stored).map(Arc::new)).sync_state();
    let peering = Peering {
        config,
        peer,
        fencing_condition,
        rate_limiter,
        advertised: watch::Sender::new(sync_state.gateways.clone()),
        sync_state: watch::Sender::new(sync_state.clone()),
        status: watch::Sender::new(PeeringStatus::read(&config.store, peer).await?),
        ca_log_size: watch::Sender::new(0),
    };
    if sync_state.trust_bundle.digest.is_empty() {
        // The `PeerState` is written before all other keys, since the cleanup of a removed peer looks for it.
        peering.store_sync_state(sync_state).await?;
    }
    tokio::select! {
        failed = store_on_change(peering.sync_state.subscribe(), |sync_state| peering.store_sync_state(sync_state)) => failed,
        failed = store_on_change(peering.status.subscribe(), |status| peering.store_status(status)) => failed,
        failed = peering.watch_updates() => failed,
        never = gateways::probe_loop(&peering) => Ok(never),
        never = peering.audit_loop() => Ok(never),
    }
}

impl Peering<'_> {
    /// During an upgrade, the store rejects an import with a field that older members lack. The other parts of the
    /// peering then continue for a while, so that they store the revocations of the same update.
    async fn watch_updates(&self) -> Result<Infallible, PeeringError> {
        let Err(error) = updates::watch(self).await;
        if matches!(error, PeeringError::Rejected(_)) {
            change(&self.status, |status| {
                status.connected = true;
                status.lacks_mutual_trust = false;
                status.last_error = error.to_string();
            });
            sleep(REJECTED_RESTART_DELAY).await;
        }
        Err(error)
    }

    async fn connect(&self) -> Result<Channel, PeerCallError> {
        let servers = self.sync_state.borrow().servers.clone();
        dial::peer(self.config, self.peer, servers).await
    }

    /// The conditions of each write: this member holds the lock, and the `ClusterPeer` is unchanged.
    fn fence(&self) -> Vec<Comparison> {
        vec![
            self.fencing_condition.clone(),
            Compare::mod_revision(self.peer.id().key()).equal(self.peer.declared_at().get()),
        ]
    }

    async fn store_sync_state(&self, sync_state: PeerSyncState) -> Result<(), PeeringError> {
        self.commit(vec![Change::put(self.peer.state_with(sync_state))]).await
    }

    async fn store_status(&self, status: PeeringStatus) -> Result<(), PeeringError> {
        let key = PeeringStatus::key(self.peer.name());
        let value = serde_json::json!(status).to_string();
        self.throttle((key.len() + value.len()) as u64).await;
        let txn = self.fence().into_iter().fold(Txn::new(), Txn::when).then(Op::put(key, value));
        if self.config.store.txn(txn).await?.succeeded { Ok(()) } else { Err(PeeringError::Fenced) }
    }

    async fn commit(&self, changes: Vec<Change>) -> Result<(), PeeringError> {
        for changes in changes.chunks(CHANGES_MAX) {
            self.throttle(changes.iter().map(Change::bytes).sum::<usize>() as u64).await;
            let author = Author::Peer(self.peer.name().to_owned());
            let outcome = self
                .config
                .config_store
                .commit(changes.to_vec(), author, Mode::PerObject { fence: self.fence() })
                .await?;
            if let Some(diagnostic) = outcome.errors.into_iter().next() {
                return Err(PeeringError::Rejected(Box::new(diagnostic)));
            }
        }
        Ok(())
    }

    /// Waits until the rate limit allows this many bytes.
    async fn throttle(&self, bytes: u64) {
        let take =
            || self.rate_limiter.lock().take(&(), bytes.min(self.config.limits.peer_written_bytes_max), Instant::now());
        while let Err(wait) = take() {
            warn!(
                peer = self.peer.name(),
                "updates from a peer cluster are throttled by the limit peer-written-bytes-max"
            );
            sleep(wait.max(THROTTLE_WAIT_MIN)).await;
        }
    }

    async fn audit_loop(&self) -> Infallible {
        let mut sizes = self.ca_log_size.subscribe();
        loop {
            let known = self.status.borrow().ca_log.clone();
            let differs = async { sizes.wait_for(|size| ![0, known.size].contains(size)).await.is_ok() };
            let _either = tokio::time::timeout(AUDIT_INTERVAL, differs).await;
            match self.audit(&known).await {
                Ok(ca_log) => {
                    if ca_log.last_error != known.last_error {
                        error!(
                            peer = self.peer.name(),
                            error = ca_log.last_error,
                            "a peer's CA log failed its consistency proof"
                        );
                    }
                    change(&self.status, |status| status.ca_log = ca_log);
                }
                Err(error) if self.status.borrow().connected => {
                    warn!(peer = self.peer.name(), %error, "cannot check a peer's CA log");
                }
                Err(error) => debug!(peer = self.peer.name(), %error, "cannot check a peer's CA log"),
            }
            sleep(AUDIT_INTERVAL_MIN).await;
        }
    }

    async fn audit(&self, known: &VerifiedTreeHead) -> Result<VerifiedTreeHead, PeerCallError> {
        let roots = TrustBundle::from_pem(self.sync_state.borrow().trust_bundle.roots.as_bytes());
        known.advance(self.connect().await?, &roots?).await
    }
}

/// Stores each new value of `state`.
async fn store_on_change<T: Clone, F: Future<Output = Result<(), PeeringError>>>(
    mut state: watch::Receiver<T>,
    store: impl Fn(T) -> F,
) -> Result<Infallible, PeeringError> {
    loop {
        state.changed().await.expect("the peering has the sender");
        let newest = state.borrow_and_update().clone();
        store(newest).await?;
    }
}

/// Edits a value, and notifies its receivers if that has changed it.
fn change<T: Clone + PartialEq>(state: &watch::Sender<T>, edit: impl FnOnce(&mut T)) {
    state.send_if_modified(|state| {
        let before = state.clone();
        edit(state);
        *state != before
    });
}
