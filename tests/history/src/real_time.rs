//! Checks real time: a call never returns older data than any client knew when the call started.

use std::collections::BTreeMap;

use super::{
    Rule, Violation,
    operation::Operation,
    recorder::{History, Timestamp},
};

/// For each operation, by its index: the greatest revision that any client knew when the operation was called. Clients
/// learn revisions from responses and watches, which contain only committed data.
pub(crate) struct KnownRevisions(Vec<i64>);

impl KnownRevisions {
    pub(crate) fn of(&self, operation: &Operation) -> i64 {
        self.0[operation.id]
    }
}

/// Computes the known revision for all operations.
pub(crate) fn known_revisions(history: &History) -> KnownRevisions {
    let notifications = history.watches.iter().flat_map(|watch| &watch.notifications);
    let notified = notifications.filter_map(|(at, notification)| Some((*at, notification.revision()?)));
    let mut known_revisions = vec![0; history.operations.len()];
    for (id, known) in known_revisions_before(history.operations.iter(), notified) {
        known_revisions[id] = known;
    }
    KnownRevisions(known_revisions)
}

/// Linearizable responses and writes must not be older than what any client knew.
pub(crate) fn check_real_time(history: &History, known_revisions: &KnownRevisions) -> Vec<Violation> {
    let stale = |operation: &Operation| stale(Rule::RealTime, operation, known_revisions.of(operation));
    history.operations.iter().filter_map(stale).collect()
}

/// Checks the responses to each client alone. This works even if the log is incomplete.
pub(crate) fn check_monotonic(operations: &[Operation]) -> Vec<Violation> {
    let mut clients = BTreeMap::<u32, Vec<&Operation>>::new();
    for operation in operations {
        clients.entry(operation.client).or_default().push(operation);
    }
    let stale = |(id, known): (usize, i64)| stale(Rule::Monotonic, &operations[id], known);
    let of_client = |client_operations: Vec<&Operation>| {
        let linearizable = client_operations.into_iter().filter(|operation| !operation.request.is_serializable());
        known_revisions_before(linearizable, std::iter::empty()).into_iter().filter_map(stale).collect::<Vec<_>>()
    };
    clients.into_values().flat_map(of_client).collect()
}

/// A violation if a response is older than `known`, or a change is not newer.
fn stale(rule: Rule, operation: &Operation, known: i64) -> Option<Violation> {
    let response = operation.response().filter(|_| !operation.request.is_serializable())?;
    let min_revision = if response.result.is_change() { known + 1 } else { known };
    (response.revision < min_revision).then(|| {
        Violation::new(rule, format!("{}, although revision {known} was known before the call", operation.describe()))
    })
}

/// The greatest revision that was known before each operation: from these operations, and from `notified`.
fn known_revisions_before<'a>(
    operations: impl Iterator<Item = &'a Operation>,
    notified: impl Iterator<Item = (Timestamp, i64)>,
) -> Vec<(usize, i64)> {
    enum TimedEvent {
        Called(usize),
        Observed(i64),
    }
    let mut timeline: Vec<_> = notified.map(|(at, revision)| (at, TimedEvent::Observed(revision))).collect();
    for operation in operations {
        timeline.push((operation.called, TimedEvent::Called(operation.id)));
        if let (Some(at), Some(response)) = (operation.returned, operation.response()) {
            timeline.push((at, TimedEvent::Observed(response.revision)));
        }
    }
    timeline.sort_by_key(|(at, _)| *at);
    let mut known = 0;
    let mut known_revisions = Vec::new();
    for (_, what) in timeline {
        match what {
            TimedEvent::Called(id) => known_revisions.push((id, known)),
            TimedEvent::Observed(revision) => known = known.max(revision),
        }
    }
    known_revisions
}
