//! Compares the canary of a rollout with the stable version.
//!
//! - Both are compared over the same time, so an outage of a dependency counts against neither.
//! - There are three verdicts, because a few requests prove little. The canary is worse only if the excess is
//!   statistically significant, and good only if it is within the thresholds. In between, the step continues and
//!   collects more requests.

use std::time::Duration;

use compiler::RolloutDescription;
use observe::{
    counts::{
        Proportion, Z, failures, latency_sample_count, mean_latency, number, quantile, requests, slower_than, sum,
    },
    edges::counted_once,
    unix_time,
};
use proto::mesh::{Traffic, TrafficResponse};
use resources::kinds::rollout::Thresholds;

/// The tolerated difference of the shares of 4xx responses, and of redirects. It is wide, since callers cause most of
/// both.
const STATUS_SHARE_INCREASE: f64 = 0.1;
/// The fewest active requests that count as piling up. Fewer are normal at any rate.
const UNFINISHED_MIN: u64 = 10;
/// The latency percentile that is compared, besides the mean.
const TAIL: f64 = 0.95;
/// A smaller difference of latencies is scheduling noise, whatever its percentage.
const LATENCY_NOISE: Duration = Duration::from_millis(10);
/// The normal approximation of a mean needs this many requests.
const MEAN_REQUESTS_MIN: u64 = 30;

/// The result of a comparison, with its reason. Later variants take precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CanaryVerdict {
    Good,
    Inconclusive(String),
    Worse(String),
}

/// The requests that the two versions have served.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) stable: Traffic,
    pub(crate) canary: Traffic,
}

impl Sample {
    /// A hung request may never complete. It counts as failed, unless waiting is normal for the service, as in long
    /// polling. `step_age`: how long the step has lasted. Older requests may be left from an earlier attempt of a
    /// canary that has recovered.
    fn new(stable: Traffic, mut canary: Traffic, step_age: Duration) -> Self {
        if stable.hung_requests == 0 && Duration::from_micros(canary.longest_wait_micros) <= step_age {
            canary.no_response += canary.hung_requests;
        }
        Self { stable, canary }
    }

    /// `is_all_split`: no route names a subset, so the weight says how many requests the canary should have.
    pub(crate) fn of(reports: TrafficResponse, rollout: &RolloutDescription, is_all_split: bool) -> Self {
        let edges = counted_once(reports).edges;
        let of_version = |version: &str| {
            sum(edges.iter().filter_map(|edge| {
                let callee = edge.destination.as_ref()?;
                edge.traffic.as_ref().filter(|_| callee.service == rollout.host && callee.version == version)
            }))
        };
        let step_age = unix_time().saturating_sub(Duration::from_secs(rollout.state.since));
        let mut sample = Self::new(of_version(&rollout.spec.stable), of_version(&rollout.spec.canary), step_age);
        if is_all_split {
            sample.add_unattributed(failures(&of_version("")), rollout.state.weight);
        }
        sample
    }

    /// A request that finds no healthy endpoint has no version. Such failures count against a canary that has served
    /// less than half of its share, up to the shortfall.
    fn add_unattributed(&mut self, failures: u64, weight: u32) {
        let expected = expected_share(requests(&self.stable), weight);
        let served = requests(&self.canary);
        if served < expected / 2 {
            self.canary.no_response += failures.min(expected - served);
        }
    }

    /// `has_baseline`: the stable version has endpoints. Otherwise the canary is compared with one that never fails.
    pub(crate) fn verdict(&self, thresholds: &Thresholds, has_baseline: bool) -> CanaryVerdict {
        let stable =
            if has_baseline { Proportion::new(failures(&self.stable), &self.stable) } else { Proportion::ZERO };
        let canary = Proportion::new(failures(&self.canary), &self.canary);
        let errors = compare_shares(canary, stable, thresholds.error_rate_increase, || {
            format!("its error rate is {:.1} %, against {:.1} %", canary.value * 100.0, stable.value * 100.0)
        });
        // Errors also change the latency, so they are the better reason.
        if matches!(errors, CanaryVerdict::Worse(_)) {
            return errors;
        }
        let statuses = match self.statuses() {
            CanaryVerdict::Worse(reason) => CanaryVerdict::Inconclusive(reason),
            other => other,
        };
        let verdict = errors.max(statuses).max(self.tail_latency(thresholds)).max(self.mean_latency(thresholds));
        let lacking = [(&self.canary, "it", true), (&self.stable, "the stable version", has_baseline)]
            .into_iter()
            .find(|(traffic, _, is_needed)| *is_needed && requests(traffic) < thresholds.min_requests);
        match lacking {
            Some((traffic, subject, _)) if !matches!(verdict, CanaryVerdict::Worse(_)) => CanaryVerdict::Inconclusive(
                format!("{subject} has {} of {} requests", requests(traffic), thresholds.min_requests),
            ),
            _ => verdict,
        }
    }

    /// A canary with a wrong path or audience has no server errors: it responds with 404, or redirects to a login.
    ///
    /// Any caller can cause such responses at the instance of its choice. So in [`Self::verdict`] they only keep the
    /// step from passing.
    pub(crate) fn statuses(&self) -> CanaryVerdict {
        let compare = |class: &str, count: fn(&Traffic) -> u64| {
            let [stable, canary] = [&self.stable, &self.canary].map(|traffic| Proportion::new(count(traffic), traffic));
            compare_shares(canary, stable, STATUS_SHARE_INCREASE, || {
                format!(
                    "{:.1} % of its responses are {class}, against {:.1} %",
                    canary.value * 100.0,
                    stable.value * 100.0
                )
            })
        };
        compare("4xx", |traffic| traffic.client_errors).max(compare("redirects", redirects)).max(self.unfinished())
    }

    /// A chunked response that stalls has the status 200, and is not hung, since it may be an idle stream. But such
    /// responses pile up.
    fn unfinished(&self) -> CanaryVerdict {
        if self.canary.active_requests < UNFINISHED_MIN {
            return CanaryVerdict::Good;
        }
        let [stable, canary] =
            [&self.stable, &self.canary].map(|traffic| Proportion::new(traffic.active_requests, traffic));
        compare_shares(canary, stable, STATUS_SHARE_INCREASE, || {
            format!(
                "{} of its responses are unfinished, against {}",
                self.canary.active_requests, self.stable.active_requests
            )
        })
    }

    /// Whether the canary has less than half of its share of the successful responses. A scanner that session affinity
    /// keeps on the canary adds 4xx responses, but takes no successful ones away.
    pub(crate) fn lacks_successes(&self, weight: u32) -> bool {
        let [stable, canary] =
            [&self.stable, &self.canary].map(|traffic| traffic.succeeded.saturating_sub(redirects(traffic)));
        canary < expected_share(stable, weight) / 2
    }

    fn tail_latency(&self, thresholds: &Thresholds) -> CanaryVerdict {
        let Some(stable) = quantile(&self.stable, TAIL) else { return CanaryVerdict::Good };
        let limit = latency_limit(stable, thresholds);
        let slow = |traffic: &Traffic| Proportion::new(slower_than(traffic, limit), traffic);
        compare_shares(slow(&self.canary), slow(&self.stable), 1.0 - TAIL, || {
            let canary = quantile(&self.canary, TAIL).unwrap_or_default();
            format!("its p95 latency is {canary:.0?}, against {stable:.0?}")
        })
    }

    /// Source: Welch's t-test.
    fn mean_latency(&self, thresholds: &Thresholds) -> CanaryVerdict {
        let Some((stable, canary)) = mean_latency(&self.stable).zip(mean_latency(&self.canary)) else {
            return CanaryVerdict::Good;
        };
        let Some(excess) = canary.checked_sub(latency_limit(stable, thresholds)) else { return CanaryVerdict::Good };
        let error = variance_of_mean(&self.canary)
            .sqrt()
            .hypot(thresholds.latency_factor * variance_of_mean(&self.stable).sqrt());
        let is_significant = latency_sample_count(&self.canary).min(latency_sample_count(&self.stable))
            >= MEAN_REQUESTS_MIN
            && excess.as_secs_f64() > Z * error;
        let reason = format!("its mean latency is {canary:.0?}, against {stable:.0?}");
        if is_significant { CanaryVerdict::Worse(reason) } else { CanaryVerdict::Inconclusive(reason) }
    }
}

/// What a canary with this weight should have, if the stable version has `stable`.
fn expected_share(stable: u64, weight: u32) -> u64 {
    let weight = u64::from(weight.min(99));
    stable.saturating_mul(weight) / (100 - weight)
}

fn redirects(traffic: &Traffic) -> u64 {
    [301, 302, 303, 307, 308].iter().filter_map(|status| traffic.statuses.get(status)).sum()
}

fn latency_limit(stable: Duration, thresholds: &Thresholds) -> Duration {
    let scaled = Duration::try_from_secs_f64(stable.as_secs_f64() * thresholds.latency_factor).unwrap_or(Duration::MAX);
    scaled.max(stable.saturating_add(LATENCY_NOISE))
}

/// In seconds squared.
fn variance_of_mean(traffic: &Traffic) -> f64 {
    let buckets = traffic.latencies.iter().map(|(micros, count)| (number(*micros) / 1e6, number(*count)));
    let count = number(latency_sample_count(traffic).max(1));
    let mean = buckets.clone().map(|(seconds, requests)| seconds * requests).sum::<f64>() / count;
    buckets.map(|(seconds, requests)| (seconds - mean).powi(2) * requests).sum::<f64>() / count / count
}

/// Whether the canary's share exceeds that of the stable version by more than `tolerance`.
fn compare_shares(
    canary: Proportion,
    stable: Proportion,
    tolerance: f64,
    reason: impl FnOnce() -> String,
) -> CanaryVerdict {
    if canary.value - stable.value <= tolerance {
        return CanaryVerdict::Good;
    }
    if canary.exceeds(stable, tolerance) {
        CanaryVerdict::Worse(reason())
    } else {
        CanaryVerdict::Inconclusive(reason())
    }
}

#[cfg(test)]
mod tests {
    use observe::counts::traffic;
    use resources::kinds::rollout::Rollout;

    use super::*;

    #[test]
    fn requests_that_never_complete_count_against_the_canary() {
        let healthy = traffic(&[(900, 0, 10)]);
        let stalled = Traffic { active_requests: 450, ..traffic(&[(450, 0, 10)]) };
        let hung = Traffic { hung_requests: 400, ..stalled.clone() };
        let compare = |stable: &Traffic, canary: &Traffic| {
            outcome(&Sample::new(stable.clone(), canary.clone(), Duration::from_secs(30)), true)
        };
        assert_eq!(compare(&healthy, &hung), "worse");
        assert_eq!(compare(&healthy, &stalled), "inconclusive");
        assert_eq!(compare(&hung, &hung), "good", "long polling");
        let left_over = Traffic { hung_requests: 50, longest_wait_micros: 90_000_000, ..healthy.clone() };
        assert_eq!(compare(&healthy, &left_over), "good");
    }

    fn outcome(sample: &Sample, has_baseline: bool) -> &'static str {
        match sample.verdict(&Rollout::default().thresholds(), has_baseline) {
            CanaryVerdict::Good => "good",
            CanaryVerdict::Inconclusive(_) => "inconclusive",
            CanaryVerdict::Worse(_) => "worse",
        }
    }

    #[test]
    fn a_canary_is_worse_only_if_that_is_significant() {
        let cases: &[(&str, &[_], &[_], &str)] = &[
            ("equal", &[(900, 0, 20)], &[(100, 0, 20)], "good"),
            ("no traffic", &[], &[], "inconclusive"),
            ("too few requests", &[(900, 0, 20)], &[(49, 0, 20)], "inconclusive"),
            ("no requests to compare with", &[], &[(100, 100, 20)], "inconclusive"),
            ("broken, seen before minRequests", &[(50, 0, 20)], &[(5, 5, 20)], "worse"),
            ("one failure in fifty", &[(450, 0, 20)], &[(50, 1, 20)], "inconclusive"),
            ("the same failure, later", &[(1800, 0, 20)], &[(200, 1, 20)], "good"),
            ("three percent fail", &[(9000, 0, 20)], &[(1000, 30, 20)], "worse"),
            ("a dependency is down", &[(900, 900, 20)], &[(100, 100, 20)], "good"),
            ("it fixes an outage", &[(900, 450, 20)], &[(100, 0, 20)], "good"),
            ("two milliseconds slower", &[(900, 0, 49)], &[(100, 0, 51)], "good"),
            ("twice as slow", &[(900, 0, 110)], &[(100, 0, 240)], "worse"),
            ("three times as slow, by 2 ms", &[(900, 0, 1)], &[(100, 0, 3)], "good"),
            ("a slow tail", &[(900, 0, 200)], &[(80, 0, 100), (20, 0, 600)], "worse"),
            ("one cold start", &[(900, 0, 20)], &[(99, 0, 20), (1, 0, 3000)], "inconclusive"),
        ];
        for (name, stable, canary, expected) in cases {
            assert_eq!(
                outcome(&Sample { stable: traffic(stable), canary: traffic(canary) }, true),
                *expected,
                "{name}"
            );
        }
    }

    #[test]
    fn a_canary_that_responds_with_other_statuses_does_not_pass() {
        let responding = |status| Traffic { statuses: [(status, 100)].into(), ..traffic(&[(100, 0, 1)]) };
        let not_found = Traffic { succeeded: 0, client_errors: 100, ..responding(404) };
        for (canary, is_worse) in [(not_found, true), (responding(302), true), (responding(304), false)] {
            let sample = Sample { stable: traffic(&[(900, 0, 20)]), canary };
            assert_eq!(matches!(sample.statuses(), CanaryVerdict::Worse(_)), is_worse);
            assert_eq!(outcome(&sample, true), if is_worse { "inconclusive" } else { "good" });
        }
    }

    #[test]
    fn a_scanner_takes_no_successes_from_the_canary() {
        for (succeeded, expected) in [(100, false), (0, true)] {
            let canary = Traffic { succeeded, client_errors: 5000, ..Traffic::default() };
            assert_eq!(Sample { stable: traffic(&[(900, 0, 20)]), canary }.lacks_successes(10), expected);
        }
    }

    #[test]
    fn without_a_stable_version_the_canary_counts_by_itself() {
        let alone = |failed| Sample { canary: traffic(&[(100, failed, 20)]), ..Sample::default() };
        assert_eq!([0, 50].map(|failed| outcome(&alone(failed), false)), ["good", "worse"]);
    }

    #[test]
    fn failures_without_an_endpoint_count_against_a_canary_that_lacks_its_share() {
        for (canary, expected) in [(0, "worse"), (95, "good")] {
            let mut sample = Sample { stable: traffic(&[(900, 0, 20)]), canary: traffic(&[(canary, 0, 20)]) };
            sample.add_unattributed(100, 10);
            assert_eq!(outcome(&sample, true), expected);
        }
    }
}
