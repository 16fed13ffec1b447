//! Finds out which indeterminate calls were applied, and at which revision.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{
    Rule, Violation,
    log::{Log, same},
    operation::{Operation, Outcome, Request},
    real_time::KnownRevisions,
    state::State,
    watch::{Change, Event},
};

/// The origin of all revisions that no acknowledged operation made.
#[derive(Default)]
pub(crate) struct Assignment {
    /// The revision of each indeterminate operation, by its index. Operations that are missing here were not applied.
    pub revisions: BTreeMap<usize, i64>,
    /// The revisions at which a lease expired, without a request.
    pub lease_expiries: Vec<i64>,
    pub violations: Vec<Violation>,
}

/// A revision that no acknowledged operation has made.
struct UnclaimedRevision<'a> {
    revision: i64,
    events: &'a [Event],
    is_lease_expiry: bool,
    /// Indeterminate writes that were called earlier and would have made exactly these changes.
    matches: Vec<usize>,
}

/// Assigns each unclaimed revision to an indeterminate write that was called earlier and makes exactly these changes.
/// Each write is used at most once. Puts have unique values; a deletion can match several revisions, which needs a
/// matching.
pub(crate) fn assign(log: &Log, operations: &[Operation], known_revisions: &KnownRevisions) -> Assignment {
    let claimed: BTreeSet<_> = operations.iter().filter_map(Operation::changed).collect();
    let candidates = Candidates::new(operations);
    let mut unclaimed = Vec::new();
    let mut before = State::default();
    for (revision, events) in log.iter() {
        if !claimed.contains(&revision) {
            let matches = candidates.matches(&before, events, |operation| known_revisions.of(operation) < revision);
            let is_lease_expiry = is_lease_expiry(&before, events);
            unclaimed.push(UnclaimedRevision { revision, events, is_lease_expiry, matches });
        }
        before.apply(events);
    }
    let matched = matching(&unclaimed);
    let revisions = matched.iter().map(|(id, at)| (*id, unclaimed[*at].revision)).collect();
    let mut found = Assignment { revisions, ..Assignment::default() };
    let made: BTreeSet<_> = matched.into_values().collect();
    for (_, left) in unclaimed.iter().enumerate().filter(|(at, _)| !made.contains(at)) {
        if left.is_lease_expiry {
            found.lease_expiries.push(left.revision);
        } else {
            found.violations.push(unrequested(operations, &found.revisions, left.revision, left.events));
        }
    }
    found
}

/// A maximum bipartite matching between operations and revisions, by augmenting paths. Maps operations to indexes in
/// `unclaimed`.
fn matching(unclaimed: &[UnclaimedRevision<'_>]) -> BTreeMap<usize, usize> {
    fn augment(
        at: usize,
        unclaimed: &[UnclaimedRevision<'_>],
        matched: &mut BTreeMap<usize, usize>,
        visited: &mut BTreeSet<usize>,
    ) -> bool {
        for &id in &unclaimed[at].matches {
            if visited.insert(id)
                && matched.get(&id).copied().is_none_or(|other| augment(other, unclaimed, matched, visited))
            {
                matched.insert(id, at);
                return true;
            }
        }
        false
    }
    let mut matched = BTreeMap::new();
    for at in 0..unclaimed.len() {
        augment(at, unclaimed, &mut matched, &mut BTreeSet::new());
    }
    matched
}

/// Indeterminate writes, indexed by their values.
struct Candidates<'a> {
    operations: &'a [Operation],
    by_value: HashMap<&'a str, usize>,
    deletions: Vec<usize>,
}

impl<'a> Candidates<'a> {
    fn new(operations: &'a [Operation]) -> Self {
        let mut candidates = Self { operations, by_value: HashMap::new(), deletions: Vec::new() };
        for operation in operations.iter().filter(|operation| matches!(operation.outcome, Outcome::Unknown(_))) {
            candidates.by_value.extend(values(&operation.request).into_iter().map(|value| (value, operation.id)));
            if deletes(&operation.request) {
                candidates.deletions.push(operation.id);
            }
        }
        candidates
    }

    /// All writes that turn the state `before` into these `events`, and that satisfy `is_eligible`.
    fn matches(&self, before: &State, events: &[Event], is_eligible: impl Fn(&Operation) -> bool) -> Vec<usize> {
        let is_match = |id: &usize| {
            let operation = &self.operations[*id];
            is_eligible(operation) && same(&before.clone().run(&operation.request).1, events)
        };
        let put = events.iter().find_map(|event| match &event.change {
            Change::Put(kv) => Some(kv.value.as_str()),
            Change::Delete(_) => None,
        });
        match put {
            Some(value) => self.by_value.get(value).copied().filter(is_match).into_iter().collect(),
            None => self.deletions.iter().copied().filter(is_match).collect(),
        }
    }
}

/// All values that a request can write.
fn values(request: &Request) -> Vec<&str> {
    match request {
        Request::Put { value, .. } => vec![value],
        Request::Txn { success, failure, .. } => success.iter().chain(failure).flat_map(values).collect(),
        Request::Range { .. } | Request::Delete { .. } => Vec::new(),
    }
}

fn deletes(request: &Request) -> bool {
    match request {
        Request::Delete { .. } => true,
        Request::Txn { success, failure, .. } => success.iter().chain(failure).any(deletes),
        Request::Range { .. } | Request::Put { .. } => false,
    }
}

/// Whether the events delete exactly the keys of one lease.
fn is_lease_expiry(before: &State, events: &[Event]) -> bool {
    let lease = before.get(events[0].key()).map_or(0, |kv| kv.lease);
    let deleted: Vec<_> = events.iter().filter(|event| matches!(event.change, Change::Delete(_))).collect();
    let mut keys: Vec<_> = deleted.iter().map(|event| event.key().to_owned()).collect();
    keys.sort_unstable();
    lease != 0 && deleted.len() == events.len() && keys == before.leased(lease)
}

/// The violation for a revision that no operation can have made.
fn unrequested(operations: &[Operation], found: &BTreeMap<usize, i64>, revision: i64, events: &[Event]) -> Violation {
    let writes = |operation: &&Operation| {
        let values = values(&operation.request);
        events.iter().any(|event| matches!(&event.change, Change::Put(kv) if values.contains(&kv.value.as_str())))
    };
    let Some(operation) = operations.iter().find(writes) else {
        return Violation::new(Rule::Requested, format!("no client requested revision {revision}: {events:?}"));
    };
    let rule = match &operation.outcome {
        Outcome::Failed(_) => Rule::Rejected,
        Outcome::Succeeded(_) => Rule::AtMostOnce,
        Outcome::Unknown(_) if found.contains_key(&operation.id) => Rule::AtMostOnce,
        Outcome::Unknown(_) => Rule::Requested,
    };
    Violation::new(
        rule,
        format!("revision {revision} is {events:?}, but the only matching operation is {}", operation.describe()),
    )
}
