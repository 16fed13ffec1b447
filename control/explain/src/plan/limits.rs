//! Compares changed timeouts and rate limits with the observed latencies and rates.
//!
//! Only the number of calls in a time range is known, not their bursts. So a stricter limit breaks calls only if no
//! order of them would fit, and is harmless only if each order would. In between, the calls are not evaluated.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use compiler::Proxy;
use proto::mesh::{ReportedCall, affected_call::Effect};
use types::{
    rate::{BucketKey, Charge},
    rounded_duration,
};

use super::CallEffect;
use crate::{proxies::display_name, walk::Explanation};

/// A call is reported up to a second late, and its time is rounded to a second.
const UNCERTAIN_SECONDS: u64 = 2;
/// Longer than the period of any limit.
const YEAR_SECONDS: u64 = 365 * 24 * 60 * 60;

/// `None` unless the change shortens the timeout of a call, and the call may take longer.
pub(super) fn timeout_effect([before, after]: &[Explanation; 2], call: &ReportedCall) -> Option<CallEffect> {
    let slowest = Duration::from_micros(call.slowest_micros);
    let compare = |name: &str, old: Option<Duration>, new: Option<Duration>, if_exceeded| {
        let new = new.filter(|new| old.is_none_or(|old| *new < old))?;
        if slowest.is_zero() {
            return Some((Effect::NotEvaluated, format!("the {name} becomes {new:?}, and no latency was recorded")));
        }
        let reason = format!("the {name} becomes {new:?}, and the slowest call took {}", rounded_duration(slowest));
        (slowest > new).then_some((if_exceeded, reason))
    };
    let [old, new] = [&before.timeouts, &after.timeouts];
    // The recorded duration covers all attempts, and a retry may be faster.
    let per_try = compare("per-try timeout", old.per_try, new.per_try, Effect::NotEvaluated);
    let (effect, reason) = compare("timeout", old.total, new.total, Effect::Fails).or(per_try)?;
    Some((effect, reason, new.resource.clone()))
}

/// What the observed calls would take from each bucket after the change. A local limit has buckets for each workload.
#[derive(Default)]
pub(super) struct Demands(BTreeMap<(Arc<str>, BucketKey, Option<String>), Demand>);

#[derive(Default)]
struct Demand {
    tokens: u64,
    /// Seconds of Unix time.
    first_seen: u64,
    last_seen: u64,
    /// The number of proxies that each have such a bucket.
    buckets: u64,
    /// The new charge, if the change takes more from the bucket or makes it stricter.
    tightened: Option<Charge>,
    /// The indexes of its calls.
    calls: Vec<usize>,
}

impl Demands {
    /// Adds the call with this index, which `proxy` has reported.
    pub(super) fn add(
        &mut self,
        (index, call): (usize, &ReportedCall),
        [before, after]: &[Explanation; 2],
        proxy: &Proxy,
        connected: &[Proxy],
    ) {
        for charge in &after.charges {
            let workload = (!charge.enforcement.is_global).then(|| display_name(proxy));
            let demand = self.0.entry((charge.limit.clone(), charge.key, workload)).or_insert_with(|| {
                let own = display_name(proxy);
                let replicas =
                    connected.iter().filter(|other| !charge.enforcement.is_global && display_name(other) == own);
                Demand { first_seen: u64::MAX, buckets: replicas.count().max(1) as u64, ..Demand::default() }
            });
            demand.tokens = demand.tokens.saturating_add(call.count.saturating_mul(charge.cost));
            demand.first_seen = demand.first_seen.min(call.first_seen);
            demand.last_seen = demand.last_seen.max(call.last_seen);
            demand.calls.push(index);
            if !before.charges.iter().any(|old| is_as_lenient(charge, old)) {
                demand.tightened = Some(charge.clone());
            }
        }
    }

    /// The effects on calls, by their indexes.
    pub(super) fn effects(self) -> impl Iterator<Item = (usize, CallEffect)> {
        let affected = self.0.into_values().filter_map(|demand| Some((demand.effect()?, demand.calls)));
        affected.flat_map(|(effect, calls)| calls.into_iter().map(move |index| (index, effect.clone())))
    }
}

impl Demand {
    fn effect(&self) -> Option<CallEffect> {
        let charge @ Charge { rate, .. } = self.tightened.as_ref()?;
        let seconds = self.last_seen.saturating_sub(self.first_seen) + UNCERTAIN_SECONDS;
        let observed = format!("{} calls in {}", self.tokens, rounded_duration(Duration::from_secs(seconds)));
        let limit = rate.text();
        let (effect, reason) = if self.first_seen == 0 {
            (Effect::NotEvaluated, format!("the limit becomes {limit}, and no rate was recorded"))
        } else if self.tokens > rate.tokens_within(seconds).saturating_mul(self.buckets) {
            (Effect::Denied, format!("{observed} exceed the limit of {limit}"))
        } else if rate.is_quota() {
            (Effect::NotEvaluated, format!("the quota becomes {limit}, and only {observed} are known"))
        } else if self.tokens > rate.burst() {
            (
                Effect::NotEvaluated,
                format!("{observed} can fit the limit of {limit}, but their bursts were not recorded"),
            )
        } else {
            return None;
        };
        Some((effect, reason, filters::source_of_limit(&charge.limit).unwrap_or_default()))
    }
}

fn is_as_lenient(new: &Charge, old: &Charge) -> bool {
    (&new.limit, new.key, new.enforcement.is_global) == (&old.limit, old.key, old.enforcement.is_global)
        && new.cost <= old.cost
        && [0, YEAR_SECONDS]
            .into_iter()
            .all(|seconds| new.rate.tokens_within(seconds) >= old.rate.tokens_within(seconds))
}
