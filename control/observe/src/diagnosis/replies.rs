//! Tells which replies of the mesh are faults.
//!
//! - A rate limit, a redirect and a direct response do their job. They are never a fault.
//! - A failing provider, an open circuit breaker and an overloaded proxy always are.
//! - A denial, a failed authentication, a missing route and an injected abort are faults if they keep calls from a
//!   service that should get them.

use std::sync::Arc;

use proto::mesh::{Outcome, Traffic};

use super::{
    catalog::NodeKey,
    health::{CLIENT_ERRORS, ERRORS, HealthStatus, REPEATED_MIN, Symptom},
    sums::TrafficSums,
};
use crate::counts::{percent, requests};

/// The replies that can be faults, and what they do to calls. Of equally bad ones, the first counts.
const FAULTS: [(Outcome, &str); 6] = [
    (Outcome::ProviderFailed, "calls cannot be checked"),
    (Outcome::Denied, "calls are denied"),
    (Outcome::Unauthenticated, "calls lack a credential that is accepted"),
    (Outcome::NoRoute, "calls have no route, or one to a missing service or subset"),
    (Outcome::Overloaded, "calls are rejected by a circuit breaker or an overloaded proxy"),
    (Outcome::Aborted, "calls are aborted by fault injection"),
];

/// The requests that the proxies have let pass, and the connections that have reached the application.
pub(super) fn passed(traffic: &Traffic) -> u64 {
    requests(traffic) + traffic.connections.saturating_sub(traffic.failed_connections) + traffic.open_connections
}

/// The health that the replies in `faults` show, beside the other calls in `traffic`.
pub(super) fn health(faults: &Traffic, traffic: &Traffic) -> HealthStatus {
    let statuses = FAULTS.into_iter().filter_map(|(outcome, what)| {
        let count = faults.count(outcome);
        let is_4xx =
            matches!(outcome, Outcome::Denied | Outcome::Unauthenticated | Outcome::NoRoute) && requests(traffic) > 0;
        let thresholds = if is_4xx { CLIENT_ERRORS } else { ERRORS };
        HealthStatus::of_share(count, count + passed(traffic), thresholds, Symptom::Replies(outcome), what)
    });
    statuses.fold(HealthStatus::default(), HealthStatus::or_worse)
}

/// The replies on an edge of `now` that are faults.
pub(super) fn faults(key: &(NodeKey, NodeKey), now: &TrafficSums, baselines: &[Arc<TrafficSums>]) -> Traffic {
    let traffic = &now.edges[key].traffic;
    // The usual traffic comes from the oldest baseline, which an ongoing incident reaches last.
    let usual = baselines.iter().rev().find_map(|sums| sums.edges.get(key));
    let (from, to) = key;
    let is_fault = |outcome: Outcome| match outcome {
        Outcome::ProviderFailed | Outcome::Overloaded => true,
        _ if needs_lockout(outcome, (from, to)) => {
            now.lockouts.contains(&(from.clone().without_version(), to.clone().without_version(), outcome))
        }
        _ => is_unusual(outcome, traffic, usual.map_or(&Traffic::default(), |edge| &edge.traffic)),
    };
    let mut faults = Traffic::default();
    for (outcome, _) in FAULTS {
        if traffic.count(outcome) > 0 && is_fault(outcome) {
            faults.add_outcome(outcome, traffic.count(outcome));
        }
    }
    faults
}

/// Whether a reply on an edge is a fault only if it has replaced calls that used to pass. Any client outside the mesh
/// can cause a denial, and a missing credential is normal for all callers.
pub(super) fn needs_lockout(outcome: Outcome, edge: (&NodeKey, &NodeKey)) -> bool {
    matches!(
        (outcome, edge),
        (Outcome::Unauthenticated, _)
            | (Outcome::NoRoute, (NodeKey::Client, _) | (NodeKey::Gateway(_), NodeKey::External(_)))
            | (Outcome::Denied | Outcome::Aborted, (NodeKey::Client | NodeKey::Gateway(_), _))
    )
}

/// Whether a workload gets a reply for most of its calls, or twice as often as usual. Until a call has passed, a few
/// replies are only an experiment.
fn is_unusual(outcome: Outcome, now: &Traffic, usual: &Traffic) -> bool {
    let share = |traffic: &Traffic| percent(traffic.count(outcome), traffic.count(outcome) + passed(traffic));
    (now.count(outcome) >= REPEATED_MIN || passed(usual) > 0) && share(now) > f64::min(50.0, 2.0 * share(usual))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calls(succeeded: u64, denied: u64) -> Traffic {
        let mut traffic = Traffic { succeeded, ..Traffic::default() };
        traffic.add_outcome(Outcome::Denied, denied);
        traffic
    }

    #[test]
    fn denials_of_a_workload_are_a_fault_unless_they_are_usual() {
        for (name, now, usual, is_fault) in [
            ("the calls used to succeed", calls(10, 2), calls(100, 0), true),
            ("an authorizer denies its usual share", calls(70, 30), calls(750, 250), false),
            ("it has been denied for hours", calls(0, 100), calls(0, 9000), true),
            ("a new caller", calls(0, 100), calls(0, 0), true),
            ("an experiment", calls(0, 2), calls(0, 0), false),
        ] {
            assert_eq!(is_unusual(Outcome::Denied, &now, &usual), is_fault, "{name}");
        }
    }

    #[test]
    fn a_few_denied_connections_do_not_degrade_a_busy_service() {
        assert!(!health(&calls(0, 9), &calls(60_000, 9)).is_unhealthy());
    }
}
