//! Chooses among endpoints of the same priority and locality.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use xds::{Algorithm, ConsistentHash, EndpointId};

use super::{LbEndpoint, hashing::ConsistentHashTable, schedule::schedule};
use crate::upstream::Endpoint;

/// If the algorithm's first this many choices are not accepted, the hosts are searched in order.
const CHOICES_MAX: usize = 8;

/// Usable endpoints; at least one.
#[derive(Debug)]
pub(super) struct HostSet {
    /// The index of each host's [`LbEndpoint`].
    hosts: Vec<usize>,
    method: Method,
    /// The next position in the schedule of round robin.
    position: AtomicUsize,
}

#[derive(Debug)]
enum Method {
    RoundRobin(Vec<u32>),
    /// Least request: the least loaded of this many random hosts.
    LeastRequest(u32, Weights),
    Hash(ConsistentHashTable),
}

/// An endpoint, with the weight that it has at the moment.
pub(super) struct WeightedHost {
    pub(super) lb_endpoint: usize,
    pub(super) id: EndpointId,
    pub(super) weight: u64,
}

impl HostSet {
    pub(super) fn weighted(algorithm: Algorithm, hosts: &[WeightedHost]) -> Self {
        let weights: Vec<_> = hosts.iter().map(|host| host.weight).collect();
        let method = match algorithm {
            Algorithm::RoundRobin => Method::RoundRobin(schedule(&weights)),
            Algorithm::LeastRequest(choices) => Method::LeastRequest(choices, Weights::new(&weights)),
            Algorithm::Random | Algorithm::Hash(_) => Method::LeastRequest(1, Weights::new(&weights)),
        };
        Self::new(hosts.iter(), method)
    }

    /// `localities`: the weight and the hosts of each.
    #[expect(clippy::cast_precision_loss, reason = "without slow start, weights have 32 bits")]
    pub(super) fn hashing(table: ConsistentHash, localities: &[(u32, Vec<WeightedHost>)]) -> Self {
        let all: f64 = localities.iter().map(|(weight, _)| f64::from(*weight)).sum();
        let normalized_weights = localities.iter().flat_map(|(weight, hosts)| {
            let normalized_locality_weight = f64::from(*weight) / all;
            let sum = hosts.iter().map(|host| host.weight as f64).sum::<f64>();
            hosts.iter().map(move |host| (host.id.hash_key(), host.weight as f64 * normalized_locality_weight / sum))
        });
        let table = ConsistentHashTable::new(table, &normalized_weights.collect::<Vec<_>>());
        Self::new(localities.iter().flat_map(|(_, hosts)| hosts), Method::Hash(table))
    }

    fn new<'a>(hosts: impl Iterator<Item = &'a WeightedHost>, method: Method) -> Self {
        let position = AtomicUsize::new(rand::random_range(0..1 << 16));
        Self { hosts: hosts.map(|host| host.lb_endpoint).collect(), method, position }
    }

    pub(super) fn continue_after(&self, earlier: &Self) {
        self.position.store(earlier.position.load(Relaxed), Relaxed);
    }

    /// Chooses an endpoint that `accepts` allows. `None` if there is none.
    pub(super) fn pick<'a>(
        &self,
        lb_endpoints: &'a [LbEndpoint],
        hash: Option<u64>,
        accepts: impl Fn(&Endpoint) -> bool,
    ) -> Option<&'a Arc<Endpoint>> {
        let endpoint = |host: usize| &lb_endpoints[self.hosts[host]].endpoint;
        let accepted = |host| Some(endpoint(host)).filter(|endpoint| accepts(endpoint));
        let mut choices = 0..CHOICES_MAX;
        let chosen = match &self.method {
            Method::RoundRobin(schedule) => {
                let position = self.position.fetch_add(1, Relaxed);
                choices.find_map(|skipped| accepted(schedule[position.wrapping_add(skipped) % schedule.len()] as usize))
            }
            Method::LeastRequest(count, weights) => choices.find_map(|_| {
                let sampled = (0..*count).filter_map(|_| accepted(weights.sample()));
                sampled.min_by_key(|endpoint| endpoint.active.load(Relaxed))
            }),
            Method::Hash(table) => {
                let hash = hash.unwrap_or_else(rand::random);
                choices.find_map(|attempt| accepted(table.host(hash, attempt)))
            }
        };
        chosen.or_else(|| (0..self.hosts.len()).find_map(accepted))
    }
}

/// Chooses an index by weight. It holds the cumulative weights.
#[derive(Debug)]
pub(super) struct Weights(Vec<u64>);

impl Weights {
    pub(super) fn new(weights: &[u64]) -> Self {
        let sums = weights.iter().scan(0_u64, |sum, weight| {
            *sum = sum.saturating_add(*weight);
            Some(*sum)
        });
        Self(sums.collect())
    }

    /// The index that belongs to a number; 0 if there is no weight.
    pub(super) fn at(&self, number: u64) -> usize {
        let point = self.0.last().and_then(|total| number.checked_rem(*total));
        point.map_or(0, |point| self.0.partition_point(|sum| *sum <= point))
    }

    pub(super) fn sample(&self) -> usize {
        if self.0.len() == 1 { 0 } else { self.at(rand::random()) }
    }
}
