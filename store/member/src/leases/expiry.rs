//! Expires leases while this member is the leader.
//!
//! - The remaining TTL of long leases is regularly checkpointed in the log, so that a new leader does not reset them to
//!   their full TTL.
//! - A leader expires leases only right after a quorum has confirmed its leadership. A leader that was paused may have
//!   been replaced, and does not know which leases the new one has renewed.
//! - No client can renew a lease while the leader is paused or has no quorum. So a leader that returns from such a
//!   stall renews the leases before it expires any.

use std::{sync::Arc, time::Duration};

use raft::Leadership;
use store::{Command, CommandResponse, LeaseCheckpoint, LeaseRevoke, Lessor};
use tokio::{sync::watch, time::sleep};
use tonic::{Code, Status};
use tracing::{info, warn};
use types::LeaseId;

use crate::{core::Core, wire::status::unexpected_response};

/// How often a leader looks for expired leases.
const TICK: Duration = Duration::from_millis(100);
/// How often a leader with leases has its leadership confirmed, if none of them is due.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(1);
/// A longer time between two confirmations is a stall.
const STALL: Duration = Duration::from_secs(3);
/// Maximum number of leases in one command. Source: etcd `lease.maxLeaseCheckpointBatchSize`.
const LEASES_PER_COMMAND: usize = 1000;

/// Expires leases while this member is the leader.
pub(crate) async fn run(core: Arc<Core>) {
    let mut leadership = core.raft.leadership();
    loop {
        watch_leadership(&core, &mut leadership).await;
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Promotes or demotes the lessor, and expires leases as long as the leadership does not change.
async fn watch_leadership(core: &Arc<Core>, leadership: &mut watch::Receiver<Leadership>) {
    let Leadership { term, is_ready_leader, .. } = *leadership.borrow_and_update();
    if !is_ready_leader {
        core.lessor.lock().demote();
        return;
    }
    promote_lessor(core, term);
    let mut confirmed_at = core.clock.now();
    while !leadership.has_changed().unwrap_or(true) {
        expire_due(core, term, &mut confirmed_at).await;
        checkpoint_remaining(core, term).await;
        sleep(TICK).await;
    }
}

/// Starts tracking lease deadlines as the new leader. Holds the lessor's lock while it reads the leases, so that it
/// misses none that is granted meanwhile.
fn promote_lessor(core: &Core, term: u64) {
    let mut lessor = core.lessor.lock();
    let leases = core.view.leases();
    info!(term, leases = leases.len(), "started to track lease deadlines");
    lessor.promote(core.clock.now(), leases, core.config.election_timeout);
}

/// Revokes the leases that have expired. `confirmed_at` is when a quorum last confirmed the leadership.
async fn expire_due(core: &Core, term: u64, confirmed_at: &mut Duration) {
    loop {
        let Some(next_expiry) = core.lessor.lock().next_expiry() else {
            *confirmed_at = core.clock.now();
            return;
        };
        let is_due = next_expiry.min(*confirmed_at + CONFIRMATION_INTERVAL) <= core.clock.now();
        if !is_due || core.wait_for_read_index().await.is_err() {
            return;
        }
        let now = core.clock.now();
        let unconfirmed = now.saturating_sub(std::mem::replace(confirmed_at, now));
        if unconfirmed > STALL {
            warn!(elapsed_ms = unconfirmed.as_millis(), "the leader was paused or had no quorum, renewing the leases");
            renew_all(&mut core.lessor.lock(), now);
        }
        let mut ids = core.lessor.lock().expired(now, LEASES_PER_COMMAND);
        while !ids.is_empty() {
            match revoke(core, ids, term).await {
                Ok(left) => ids = left,
                Err(status) => {
                    warn!(error = status.message(), "cannot expire leases, will try again");
                    return;
                }
            }
        }
    }
}

/// Renews the leases after a stall of the leader. A lease with a checkpoint keeps its deadline, since its client has
/// not renewed it for minutes.
fn renew_all(lessor: &mut Lessor, now: Duration) {
    for id in lessor.by_deadline() {
        if lessor.persisted([id]).is_empty() {
            lessor.renew(id, now);
        }
    }
}

/// Revokes leases. Returns those for which the command had no capacity.
async fn revoke(core: &Core, ids: Vec<LeaseId>, term: u64) -> Result<Vec<LeaseId>, Status> {
    match core.propose_in_term(&Command::LeaseRevoke(LeaseRevoke { ids }), term).await {
        Ok(CommandResponse::LeaseRevoke(response)) => Ok(response.left),
        Ok(other) => Err(unexpected_response(&other)),
        // The clients have already revoked all of these leases.
        Err(status) if status.code() == Code::NotFound => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}

/// Checkpoints the remaining TTL of long leases. If this fails, leases only last longer after a leader change, so the
/// error is logged.
async fn checkpoint_remaining(core: &Core, term: u64) {
    loop {
        let remaining = core.lessor.lock().checkpoints(core.clock.now(), LEASES_PER_COMMAND);
        if remaining.is_empty() {
            return;
        }
        let ids: Vec<_> = remaining.iter().map(|(id, _)| *id).collect();
        let persisted = core.propose_in_term(&Command::LeaseCheckpoint(LeaseCheckpoint { remaining }), term).await;
        core.lessor.lock().proposed(ids);
        if let Err(status) = persisted {
            warn!(error = status.message(), "cannot checkpoint the remaining TTL of leases");
            return;
        }
    }
}

/// Calls `renew` once the log no longer holds a shorter remaining TTL for any of these leases. Otherwise the next
/// leader might expire a renewed lease early. The check and `renew` run under the same lock.
pub(crate) async fn renew_after_checkpoint<T>(
    core: &Core,
    ids: &[i64],
    renew: impl FnOnce(&mut Lessor) -> T,
) -> Result<T, Status> {
    let term = core.raft.leadership().borrow().term;
    loop {
        let persisted = {
            let mut lessor = core.lessor.lock();
            let persisted = lessor.persisted(ids.iter().copied().filter_map(LeaseId::new));
            if persisted.is_empty() {
                return Ok(renew(&mut lessor));
            }
            persisted
        };
        let remaining = persisted.into_iter().map(|id| (id, None)).collect();
        core.propose_in_term(&Command::LeaseCheckpoint(LeaseCheckpoint { remaining }), term).await?;
    }
}
