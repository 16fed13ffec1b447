//! Chooses endpoints while the health of endpoints stays as it is: first a priority, then a locality, then an endpoint.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use xds::{Algorithm, LoadBalancerConfig};

use super::{
    LbEndpoint, LoadBalancerContext,
    group::{HostSet, WeightedHost, Weights},
    priorities::{HostCounts, Load, loads},
};
use crate::upstream::Endpoint;

/// During a slow start, an endpoint's weight grows in this many steps. A step lasts at least `SLOW_START_STEP_MIN`.
const SLOW_START_STEPS: u32 = 50;
const SLOW_START_STEP_MIN: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Picker {
    /// The number of health changes when the picker was built.
    changes: u64,
    /// When an ejection expires, or a weight grows.
    expires_at: Option<Instant>,
    /// The priorities that have usable endpoints.
    priorities: Vec<Priority>,
    loads: Weights,
}

#[derive(Debug)]
struct Priority {
    /// The usable endpoints: one group for each locality with locality weighting, and otherwise a single group.
    groups: Vec<HostSet>,
    locality_weights: Weights,
}

/// An endpoint at the time the picker is built. Its health may change meanwhile, so it is read once.
struct Candidate<'a> {
    index: usize,
    lb_endpoint: &'a LbEndpoint,
    /// For how long the endpoint has been healthy. `None` if it is unhealthy.
    age: Option<Duration>,
}

impl Picker {
    /// Round robin resumes from its position in the picker `before`.
    pub(super) fn new(
        settings: &LoadBalancerConfig,
        lb_endpoints: &[LbEndpoint],
        changes: u64,
        now: Instant,
        before: Option<&Self>,
    ) -> Self {
        let age =
            |lb_endpoint: &LbEndpoint| lb_endpoint.healthy_since(now).map(|since| now.saturating_duration_since(since));
        let candidates: Vec<_> = lb_endpoints
            .iter()
            .enumerate()
            .map(|(index, lb_endpoint)| Candidate { index, lb_endpoint, age: age(lb_endpoint) })
            .collect();
        let levels = || {
            candidates.chunk_by(|left, right| left.lb_endpoint.locality.priority == right.lb_endpoint.locality.priority)
        };
        let loads = loads(&levels().map(count).collect::<Vec<_>>(), settings.panic_threshold);
        let weighted = levels()
            .zip(loads)
            .filter_map(|(level, load)| Some((Priority::new(settings, level, load)?, load.percent as u64)));
        let (priorities, loads): (Vec<_>, Vec<_>) = weighted.unzip();
        let picker = Self {
            changes,
            expires_at: next_change(settings, &candidates, now),
            priorities,
            loads: Weights::new(&loads),
        };
        for (group, earlier) in picker.groups().zip(before.into_iter().flat_map(Self::groups)) {
            group.continue_after(earlier);
        }
        picker
    }

    fn groups(&self) -> impl Iterator<Item = &HostSet> {
        self.priorities.iter().flat_map(|priority| &priority.groups)
    }

    pub(super) fn is_current(&self, changes: u64, now: Instant) -> bool {
        self.changes == changes && self.expires_at.is_none_or(|expires_at| now < expires_at)
    }

    pub(super) fn pick<'a>(
        &self,
        lb_endpoints: &'a [LbEndpoint],
        now: Instant,
        context: LoadBalancerContext<'_>,
    ) -> Option<&'a Arc<Endpoint>> {
        let LoadBalancerContext { hash, tried, priorities_tried } = context;
        let first = hash.map_or_else(|| self.loads.sample(), |hash| self.loads.at(hash));
        let priority = self.priorities.iter().cycle().nth(first + priorities_tried)?;
        let is_new = |endpoint: &Endpoint| !tried.contains(&endpoint.id());
        let is_preferred = |endpoint: &Endpoint| is_new(endpoint) && !endpoint.health.is_unreachable(now);
        // A service that spans clusters fails over immediately, not only when the entries of its dead workloads expire.
        let is_remote =
            |lb_endpoint: &LbEndpoint| lb_endpoint.endpoint.connector.settings.transport.federated_bundle().is_some();
        let of_any_priority = || self.priorities.iter().find_map(|other| other.pick(lb_endpoints, hash, is_preferred));
        priority
            .pick(lb_endpoints, hash, is_preferred)
            .or_else(|| lb_endpoints.last().is_some_and(is_remote).then(of_any_priority).flatten())
            .or_else(|| priority.pick(lb_endpoints, hash, is_new))
            .or_else(|| priority.pick(lb_endpoints, hash, |_| true))
    }
}

fn count(candidates: &[Candidate<'_>]) -> HostCounts {
    HostCounts { healthy: candidates.iter().filter(|candidate| candidate.age.is_some()).count(), all: candidates.len() }
}

fn next_change(settings: &LoadBalancerConfig, candidates: &[Candidate<'_>], now: Instant) -> Option<Instant> {
    let youngest = candidates.iter().filter_map(|candidate| candidate.age).min();
    let active_slow_start = settings.slow_start.filter(|slow| youngest.is_some_and(|age| age < slow.window));
    let step = active_slow_start.map(|slow| now + (slow.window / SLOW_START_STEPS).max(SLOW_START_STEP_MIN));
    candidates.iter().filter_map(|candidate| candidate.lb_endpoint.endpoint.health.ejected_until(now)).chain(step).min()
}

impl Priority {
    /// Groups the endpoints of one priority. `None` if none of them is usable.
    fn new(settings: &LoadBalancerConfig, candidates: &[Candidate<'_>], load: Load) -> Option<Self> {
        let mut localities = Vec::new();
        let mut locality_weights = Vec::new();
        for locality in candidates.chunk_by(|left, right| {
            !settings.locality_weighted || left.lb_endpoint.locality == right.lb_endpoint.locality
        }) {
            let weight = if settings.locality_weighted { locality[0].lb_endpoint.locality.weight } else { 1 };
            let usable = locality.iter().filter(|candidate| load.panics || candidate.age.is_some());
            let hosts: Vec<_> = usable.map(|candidate| candidate.host(settings)).collect();
            if weight > 0 && !hosts.is_empty() {
                locality_weights.push(
                    u64::from(weight) * HostCounts { healthy: hosts.len(), all: locality.len() }.availability() as u64,
                );
                localities.push((weight, hosts));
            }
        }
        if localities.is_empty() {
            return None;
        }
        // A key must stay in its locality, so all localities are in one table.
        if let Algorithm::Hash(table) = settings.algorithm {
            return Some(Self {
                groups: vec![HostSet::hashing(table, &localities)],
                locality_weights: Weights::new(&[1]),
            });
        }
        let groups = localities.iter().map(|(_, hosts)| HostSet::weighted(settings.algorithm, hosts)).collect();
        Some(Self { groups, locality_weights: Weights::new(&locality_weights) })
    }

    fn pick<'a>(
        &self,
        lb_endpoints: &'a [LbEndpoint],
        hash: Option<u64>,
        accepts: impl Fn(&Endpoint) -> bool,
    ) -> Option<&'a Arc<Endpoint>> {
        let (before, from_sampled) = self.groups.split_at(self.locality_weights.sample());
        from_sampled.iter().chain(before).find_map(|group| group.pick(lb_endpoints, hash, &accepts))
    }
}

impl Candidate<'_> {
    fn host(&self, settings: &LoadBalancerConfig) -> WeightedHost {
        let factor = settings.slow_start.map_or(1, |slow| slow.percent(self.age.unwrap_or(slow.window)));
        WeightedHost {
            lb_endpoint: self.index,
            id: self.lb_endpoint.endpoint.id(),
            weight: u64::from(self.lb_endpoint.weight) * factor,
        }
    }
}
