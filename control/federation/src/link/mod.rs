//! The link to one peer: follows its updates, probes its gateways, checks its ledger, and stores the results.
//!
//! - These parts run side by side and meet in watch channels. So gateways are probed while the peer's servers are away.
//! - After a failure of the local store, the link begins again with what the store has.

mod gateways;
mod updates;

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{ClientError, Comparison, Op, Txn};
use control::federation::{Learned, Peer};
use parking_lot::Mutex;
use proto::federation::Gateway;
use tasks::Backoff;
use tls::TrustBundle;
use tokio::{sync::watch, time::sleep};
use tonic::transport::Channel;
use tracing::{debug, error, warn};
use types::RateLimiter;

use crate::{Config, TXN_OPS_MAX, dial, ledger::KnownLedger, status::Record};

/// The delays after a failure of the store.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(2));
/// The shortest wait for the budget of writes.
const BUDGET_WAIT_MIN: Duration = Duration::from_millis(500);
/// The shortest time between two checks of a growing ledger.
const AUDIT_PAUSE: Duration = Duration::from_secs(5);
/// A ledger of unchanged size is checked after this time, since its content may have changed.
const AUDIT_INTERVAL: Duration = Duration::from_mins(10);

/// Why a link has to begin again.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error(transparent)]
    Store(#[from] ClientError),
    #[error("the peer was changed, or another member has taken over")]
    Replaced,
}

struct Link<'a> {
    config: &'a Config,
    peer: &'a Peer,
    has_lock: &'a Comparison,
    /// The bytes that the link may still write.
    budget: &'a Mutex<RateLimiter<()>>,
    learned: watch::Sender<Learned>,
    record: watch::Sender<Record>,
    /// The gateways that the peer has named last.
    offered: watch::Sender<Vec<Gateway>>,
    /// The size that the peer has named last.
    ledger_size: watch::Sender<u64>,
}

/// Runs the link until it is dropped. `has_lock`: the condition of all its writes.
pub(crate) async fn run(config: Arc<Config>, peer: Peer, has_lock: Comparison) {
    let budget = Mutex::new(RateLimiter::new(config.limits.peer_written_bytes_max, Duration::from_hours(1), 1));
    let mut backoff = RETRY;
    loop {
        let started = Instant::now();
        let Err(error) = Box::pin(run_once(&config, &peer, &has_lock, &budget)).await;
        warn!(peer = peer.name(), %error, "cannot store what another cluster has sent");
        backoff.reset_if_stable(started.elapsed());
        backoff.sleep().await;
    }
}

async fn run_once(
    config: &Config,
    peer: &Peer,
    has_lock: &Comparison,
    budget: &Mutex<RateLimiter<()>>,
) -> Result<Infallible, LinkError> {
    let learned = control::federation::read_learned(peer, &config.store).await?;
    let link = Link {
        config,
        peer,
        has_lock,
        budget,
        offered: watch::Sender::new(learned.gateways.clone()),
        learned: watch::Sender::new(learned.clone()),
        record: watch::Sender::new(Record::read(&config.store, peer).await?),
        ledger_size: watch::Sender::new(0),
    };
    if learned.trust.digest.is_empty() {
        // It precedes all other keys, since it is the sign that a removed peer has left something behind.
        link.write(&[control::federation::put_learned(peer, learned)]).await?;
    }
    let put_record = |record| Op::put(Record::key(peer.name()), serde_json::json!(record).to_string());
    tokio::select! {
        failed = link.keep_stored(link.learned.subscribe(), |learned| control::federation::put_learned(peer, learned)) => failed,
        failed = link.keep_stored(link.record.subscribe(), put_record) => failed,
        failed = updates::follow(&link) => failed,
        never = gateways::keep_probing(&link) => Ok(never),
        never = link.keep_auditing() => Ok(never),
    }
}

impl Link<'_> {
    async fn connect(&self) -> Result<Channel, String> {
        let servers = self.learned.borrow().servers.clone();
        dial::peer(self.config, self.peer, servers).await
    }

    async fn keep_stored<T: Clone>(
        &self,
        mut state: watch::Receiver<T>,
        put: impl Fn(T) -> Op,
    ) -> Result<Infallible, LinkError> {
        loop {
            state.changed().await.expect("the link has the sender");
            let newest = state.borrow_and_update().clone();
            self.write(&[put(newest)]).await?;
        }
    }

    async fn write(&self, ops: &[Op]) -> Result<(), LinkError> {
        for ops in ops.chunks(TXN_OPS_MAX) {
            let bytes = |op: &Op| if let Op::Put(put) = op { put.key.len() + put.value.len() } else { 0 };
            self.spend(ops.iter().map(bytes).sum::<usize>() as u64).await;
            let txn = Txn::new().when(self.has_lock.clone()).when(control::federation::is_unchanged(self.peer));
            let txn = ops.iter().cloned().fold(txn, Txn::then);
            if !self.config.store.txn(txn).await?.succeeded {
                return Err(LinkError::Replaced);
            }
        }
        Ok(())
    }

    /// Waits until the budget has so many bytes.
    async fn spend(&self, bytes: u64) {
        let take =
            || self.budget.lock().take(&(), bytes.min(self.config.limits.peer_written_bytes_max), Instant::now());
        while let Err(wait) = take() {
            warn!(peer = self.peer.name(), "updates of another cluster wait for the limit peer-written-bytes-max");
            sleep(wait.max(BUDGET_WAIT_MIN)).await;
        }
    }

    async fn keep_auditing(&self) -> Infallible {
        let mut sizes = self.ledger_size.subscribe();
        loop {
            let known = self.record.borrow().ledger.clone();
            let differs = async { sizes.wait_for(|size| ![0, known.size].contains(size)).await.is_ok() };
            let _either = tokio::time::timeout(AUDIT_INTERVAL, differs).await;
            match self.audit(&known).await {
                Ok(ledger) => {
                    if ledger.problem != known.problem {
                        error!(peer = self.peer.name(), problem = ledger.problem, "a peer's ledger is not what it was");
                    }
                    change(&self.record, |record| record.ledger = ledger);
                }
                Err(error) if self.record.borrow().connected => {
                    warn!(peer = self.peer.name(), error, "cannot check a peer's ledger");
                }
                Err(error) => debug!(peer = self.peer.name(), error, "cannot check a peer's ledger"),
            }
            sleep(AUDIT_PAUSE).await;
        }
    }

    async fn audit(&self, known: &KnownLedger) -> Result<KnownLedger, String> {
        let roots = TrustBundle::from_pem(self.learned.borrow().trust.roots.as_bytes());
        known.advance(self.connect().await?, &roots.map_err(|error| error.to_string())?).await
    }
}

/// Edits a value, and wakes its readers if that has changed it.
fn change<T: Clone + PartialEq>(state: &watch::Sender<T>, edit: impl FnOnce(&mut T)) {
    state.send_if_modified(|state| {
        let before = state.clone();
        edit(state);
        *state != before
    });
}
