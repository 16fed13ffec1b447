//! Finds the lockouts: the edges on which replies of the mesh have replaced calls that used to pass.
//!
//! - The counts must show new replies, and calls that no longer pass.
//! - Those also fit a scanner in an idle minute. So the replies must have begun while calls still passed, or just after
//!   a revision that affects them.
//! - Clients often lack a credential, for example before a login. That is a lockout only after such a revision.

use std::{collections::BTreeSet, sync::Arc};

use proto::mesh::{Outcome, Traffic};

use super::{
    catalog::NodeKey,
    health::{REPEATED_MIN, Symptom},
    incidents::find_start,
    replies::{needs_lockout, passed},
    source::DiagnosisSource,
    sums::TrafficSums,
};

/// The edges whose start is looked for, which takes a query each. For the others, the counts decide.
const QUERIES_MAX: usize = 3;
/// New replies replace lost calls if their numbers differ by at most this factor. Clients may retry, or give up.
const REPLACED_FACTOR_MAX: u64 = 3;
/// If the calls that pass have fallen by this factor, clients may retry any number of times.
const STOPPED_FACTOR_MIN: u64 = 10;
/// How many seconds before the first reply the last call may have passed, or the revision may lie.
const GAP_SECONDS_MAX: u64 = 20;

/// The lockouts in `now`, which ends at `until`, in seconds of Unix time.
pub(super) async fn find(
    source: &impl DiagnosisSource,
    now: &TrafficSums,
    baselines: &[Arc<TrafficSums>],
    until: u64,
) -> BTreeSet<(NodeKey, NodeKey, Outcome)> {
    let mut candidates = Vec::new();
    for (from, to, traffic) in now.service_edges() {
        let outcomes = traffic.replies_by_outcome().map(|(outcome, _)| outcome);
        // The edge to a gateway repeats the edges from it. But a missing route has no callee that used to be called.
        let is_repeated = |outcome| matches!(to, NodeKey::Gateway(_)) && outcome != Outcome::NoRoute;
        for outcome in outcomes.filter(|outcome| needs_lockout(*outcome, (from, to)) && !is_repeated(*outcome)) {
            let key = (from.clone(), to.clone());
            let mut earlier = baselines.iter().filter_map(|sums| Some((&sums.edges.get(&key)?.traffic, sums.seconds)));
            if earlier.any(|before| replaces_calls(outcome, (traffic, now.seconds), before)) {
                candidates.push((from, to, outcome));
            }
        }
    }
    let mut lockouts = BTreeSet::new();
    for (rank, (from, to, outcome)) in candidates.into_iter().enumerate() {
        let evidence = if rank < QUERIES_MAX { has_begun_as_lockout(source, to, outcome, until).await } else { None };
        if evidence.unwrap_or(outcome != Outcome::Unauthenticated) {
            lockouts.insert((from.clone(), to.clone(), outcome));
            if matches!(from, NodeKey::Gateway(_)) {
                lockouts.insert((NodeKey::Client, from.clone(), outcome));
            }
        }
    }
    lockouts
}

/// `None` if the start of the replies is unknown, for example because it was long ago.
async fn has_begun_as_lockout(
    source: &impl DiagnosisSource,
    callee: &NodeKey,
    outcome: Outcome,
    until: u64,
) -> Option<bool> {
    let (fault, steps) = find_start(source, callee, Symptom::Replies(outcome), until).await?;
    let mut before = steps.range(fault.step.start.saturating_sub(GAP_SECONDS_MAX)..fault.step.end);
    if outcome != Outcome::Unauthenticated && before.any(|(_, traffic)| passed(traffic) > 0) {
        return Some(true);
    }
    Some(fault.suspects(source).await.is_some_and(|suspects| suspects.distance <= GAP_SECONDS_MAX))
}

/// Whether there are new replies, and about as many calls no longer pass. Each traffic comes with the seconds of its
/// time range.
fn replaces_calls(
    outcome: Outcome,
    (now, seconds): (&Traffic, u64),
    (before, seconds_before): (&Traffic, u64),
) -> bool {
    let expected = |count: u64| count.saturating_mul(seconds) / seconds_before.max(1);
    let new = now.count(outcome).saturating_sub(expected(before.count(outcome)));
    let lost = expected(passed(before)).saturating_sub(passed(now));
    let has_stopped = passed(now) <= lost / STOPPED_FACTOR_MIN;
    new.min(lost) >= REPEATED_MIN
        && new >= lost / REPLACED_FACTOR_MAX
        && (lost >= new / REPLACED_FACTOR_MAX || has_stopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_replace_calls_if_about_as_many_no_longer_pass() {
        let calls = |succeeded, denied| {
            let mut traffic = Traffic { succeeded, ..Traffic::default() };
            traffic.add_outcome(Outcome::Denied, denied);
            traffic
        };
        let before = calls(300, 30);
        for (name, now, expected) in [
            ("all are denied", calls(0, 110), true),
            ("all are denied, and clients retry", calls(0, 1000), true),
            ("one path is denied", calls(70, 40), true),
            ("a scanner", calls(95, 5000), false),
            ("the users have left", calls(0, 10), false),
        ] {
            assert_eq!(replaces_calls(Outcome::Denied, (&now, 60), (&before, 180)), expected, "{name}");
        }
    }
}
