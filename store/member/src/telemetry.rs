//! Metrics and traces of a member.
//!
//! - Events are counted here. Values that another module has anyway are read when `/metrics` is requested.

pub(crate) mod calls;
pub(crate) mod process;
pub(crate) mod traces;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use raft::Leadership;
use tokio::sync::watch;
use types::{DurationHistogram, prometheus::Exposition};

use crate::peers::traffic::PeerTraffic;

/// Counters of one member.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// Duration of writes of applied log entries.
    pub(crate) commits: DurationHistogram,
    /// Duration of installing a Raft snapshot.
    pub(crate) snapshot_installs: DurationHistogram,
    pub(crate) proposals_failed: AtomicU64,
    pub(crate) proposals_pending: AtomicU64,
    pub(crate) health: HealthMetrics,
    /// Bytes between members.
    pub(crate) traffic: Arc<PeerTraffic>,
    pub(crate) leader_changes: AtomicU64,
}

impl Metrics {
    pub(crate) fn new(traffic: Arc<PeerTraffic>) -> Self {
        Self { traffic, ..Self::default() }
    }

    /// Counts leader changes.
    pub(crate) async fn watch_leaders(&self, mut leadership: watch::Receiver<Leadership>) {
        let mut last = None;
        loop {
            let leader = leadership.borrow_and_update().leader;
            if leader.is_some() && leader != last {
                last = leader;
                self.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }
}

/// A proposal in progress. Dropping it without a response counts it as failed.
#[derive(Debug)]
pub(crate) struct PendingProposal<'a> {
    metrics: &'a Metrics,
    is_complete: bool,
}

impl<'a> PendingProposal<'a> {
    pub(crate) fn new(metrics: &'a Metrics) -> Self {
        metrics.proposals_pending.fetch_add(1, Ordering::Relaxed);
        Self { metrics, is_complete: false }
    }

    /// The proposal has a response.
    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for PendingProposal<'_> {
    fn drop(&mut self) {
        self.metrics.proposals_pending.fetch_sub(1, Ordering::Relaxed);
        if !self.is_complete {
            self.metrics.proposals_failed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Results of health checks.
#[derive(Debug, Default)]
pub(crate) struct HealthMetrics {
    healthy: AtomicU64,
    unhealthy: AtomicU64,
    checks: Mutex<Checks>,
}

/// By group and check: whether the last one succeeded, the successes, the failures.
type Checks = BTreeMap<(String, &'static str), (bool, u64, u64)>;

impl HealthMetrics {
    /// `/health` was requested.
    pub(crate) fn record(&self, healthy: bool) {
        let counter = if healthy { &self.healthy } else { &self.unhealthy };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// One check of a group was run.
    pub(crate) fn checked(&self, group: &str, check: &'static str, healthy: bool) {
        let mut checks = self.checks.lock();
        let (last, successes, failures) = checks.entry((group.to_owned(), check)).or_default();
        *last = healthy;
        *(if healthy { successes } else { failures }) += 1;
    }

    pub(crate) fn write(&self, exposition: &mut Exposition) {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        exposition.counter("etcd_server_health_success", "Successful health requests.").set(count(&self.healthy));
        exposition.counter("etcd_server_health_failures", "Failed health requests.").set(count(&self.unhealthy));
        let checks = self.checks.lock();
        let mut family = exposition.gauge("etcd_server_healthcheck", "Whether the last run of each check succeeded.");
        for ((group, check), (last, ..)) in &*checks {
            family.with(&[("type", group), ("name", check)], u8::from(*last));
        }
        let mut family = exposition.counter("etcd_server_healthchecks_total", "Health checks, by result.");
        for ((group, check), (_, successes, failures)) in &*checks {
            for (status, count) in [("success", successes), ("error", failures)] {
                family.with(&[("type", group), ("name", check), ("status", status)], count);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::MemberId;

    use super::*;

    #[tokio::test]
    async fn only_changes_of_the_leader_are_counted() {
        let leader = |id: Option<u64>, term| Leadership { term, leader: id.map(MemberId), is_ready_leader: false };
        let (sender, leadership) = watch::channel(leader(None, 1));
        let metrics = Metrics::new(Arc::default());
        let watching = metrics.watch_leaders(leadership);
        let steps = async {
            for (id, term) in [(Some(1), 1), (Some(1), 2), (None, 3), (Some(1), 3), (Some(2), 4)] {
                sender.send_replace(leader(id, term));
                tokio::task::yield_now().await;
            }
            drop(sender);
        };
        tokio::join!(watching, steps);
        assert_eq!(metrics.leader_changes.load(Ordering::Relaxed), 2);
    }
}
