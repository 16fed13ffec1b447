//! Finds the lockouts: the edges on which replies of the mesh have replaced calls that used to pass.
//!
//! - The counts must show new replies, and calls that no longer pass.
//! - Those counts also fit a scanner in a quiet minute. So the start of the replies decides: they are a lockout if they
//!   began just after a revision that affects them.
//! - Without such a revision, they must have begun while calls still passed, and the counts must match closely.
//! - Clients often lack a credential, for example before a login. So that is a lockout only after a revision.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use proto::mesh::{Outcome, Traffic};

use super::{
    catalog::NodeKey,
    health::{REPEATED_MIN, Symptom},
    incidents::{START_SECONDS_MAX, find_start},
    replies::{needs_lockout, passed},
    source::DiagnosisSource,
    sums::TrafficSums,
    suspects::Fault,
};
use crate::history::{MINUTE, MINUTES_RETENTION};

/// The edges whose start is looked for, which takes a query each. For the others, the counts decide.
const QUERIES_MAX: usize = 3;
/// New replies replace lost calls if their numbers differ by at most this factor. Clients may retry, or give up.
const REPLACED_FACTOR_MAX: u64 = 3;
/// If the calls that pass have fallen by this factor, clients may retry any number of times.
const STOPPED_FACTOR_MIN: u64 = 10;
/// How many seconds before the first reply the last call may have passed, or the revision may lie.
const GAP_SECONDS_MAX: u64 = 10;
/// How far back the start of the replies is looked for: first in the finest steps of the history, then in its minutes.
const SEARCHED_SECONDS: [u64; 2] = [START_SECONDS_MAX, MINUTES_RETENTION - MINUTE];

/// How well the number of new replies matches the number of calls that no longer pass. The better match is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    /// There are far more replies, and some calls still pass. The denied clients may retry, or a scanner is at work.
    Loose,
    /// The numbers are similar, or no call passes any more.
    Close,
}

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
        // The edge from clients to a gateway is skipped, because it repeats the edges from that gateway. Requests
        // without a route count there, because they have no callee.
        let is_repeated = |outcome| matches!(to, NodeKey::Gateway(_)) && outcome != Outcome::NoRoute;
        for outcome in outcomes.filter(|outcome| needs_lockout(*outcome, (from, to)) && !is_repeated(*outcome)) {
            let key = (from.clone(), to.clone());
            let earlier = baselines.iter().filter_map(|sums| Some((&sums.edges.get(&key)?.traffic, sums.seconds)));
            let best = earlier.filter_map(|before| match_counts(outcome, (traffic, now.seconds), before)).max();
            candidates.extend(best.map(|best| (best, from, to, outcome)));
        }
    }
    candidates.sort_by_key(|(best, ..)| Reverse(*best));
    let mut lockouts = BTreeSet::new();
    for (rank, (best, from, to, outcome)) in candidates.into_iter().enumerate() {
        let counts_suffice = best == Match::Close && outcome != Outcome::Unauthenticated;
        let start = if rank < QUERIES_MAX { start_of_replies(source, to, outcome, until).await } else { None };
        let is_lockout = match start {
            Some((fault, had_calls)) => (counts_suffice && had_calls) || follows_revision(source, &fault).await,
            None => counts_suffice,
        };
        if is_lockout {
            lockouts.insert((from.clone(), to.clone(), outcome));
            if matches!(from, NodeKey::Gateway(_)) {
                lockouts.insert((NodeKey::Client, from.clone(), outcome));
            }
        }
    }
    lockouts
}

/// The start of the replies, and whether calls still passed just before it. `None` if the start is unknown.
async fn start_of_replies(
    source: &impl DiagnosisSource,
    callee: &NodeKey,
    outcome: Outcome,
    until: u64,
) -> Option<(Fault, bool)> {
    for seconds in SEARCHED_SECONDS {
        let searched = until.saturating_sub(seconds)..until;
        if let Some((fault, steps)) = find_start(source, callee, Symptom::Replies(outcome), &searched).await {
            let mut before = steps.range(fault.step.start.saturating_sub(gap_max(&fault))..fault.step.end);
            let had_calls = before.any(|(_, traffic)| passed(traffic) > 0);
            return Some((fault, had_calls));
        }
    }
    None
}

async fn follows_revision(source: &impl DiagnosisSource, fault: &Fault) -> bool {
    fault.suspects(source).await.is_some_and(|suspects| suspects.distance <= gap_max(fault))
}

/// The start of a fault is known only to within a step. If it began late in a step, it is found in the next one.
fn gap_max(fault: &Fault) -> u64 {
    GAP_SECONDS_MAX + 2 * (fault.step.end - fault.step.start)
}

/// `None` unless there are new replies, and enough of them to replace the calls that no longer pass. Each traffic comes
/// with the seconds of its time range.
fn match_counts(
    outcome: Outcome,
    (now, seconds): (&Traffic, u64),
    (before, seconds_before): (&Traffic, u64),
) -> Option<Match> {
    let expected = |count: u64| count.saturating_mul(seconds) / seconds_before.max(1);
    let new = now.count(outcome).saturating_sub(expected(before.count(outcome)));
    let lost = expected(passed(before)).saturating_sub(passed(now));
    let has_stopped = passed(now) <= lost / STOPPED_FACTOR_MIN;
    let quality = if lost >= new / REPLACED_FACTOR_MAX || has_stopped { Match::Close } else { Match::Loose };
    (new.min(lost) >= REPEATED_MIN && new >= lost / REPLACED_FACTOR_MAX).then_some(quality)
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
            ("all are denied", calls(0, 110), Some(Match::Close)),
            ("all are denied, and clients retry", calls(0, 1000), Some(Match::Close)),
            ("one path is denied", calls(70, 40), Some(Match::Close)),
            ("a scanner, or retries of one path", calls(95, 5000), Some(Match::Loose)),
            ("the users have left", calls(0, 10), None),
        ] {
            assert_eq!(match_counts(Outcome::Denied, (&now, 60), (&before, 180)), expected, "{name}");
        }
    }
}
