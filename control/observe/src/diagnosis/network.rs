//! Tells the time in the network from the time in a service, and finds a host whose network is slow.
//!
//! - The proxies of the caller and of the callee both time a call. The difference is spent in the network, or in the
//!   caller's proxy.
//! - Packet loss at a host delays the calls to its workloads, and also the calls from them. So it makes healthy
//!   services look slow.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use proto::mesh::{Edge, Traffic};

use super::{
    catalog::{Catalog, NodeKey},
    sums::TrafficSums,
};
use crate::counts::{latency_sample_count, mean_latency, number};

/// With fewer calls, the mean latencies of a link say nothing.
const CALLS_MIN: u64 = 5;
/// The mean network time from which a link can be delayed. Below half of it, the link is fast.
const DELAY_MIN: Duration = Duration::from_millis(30);

/// The calls of one service to one instance: the caller, the callee, and the callee's instance.
type Link = (NodeKey, NodeKey, String);

/// The traffic of a time range as both sides have timed it.
#[derive(Debug, Default)]
pub(super) struct Timings {
    /// What the proxies of each service report of the calls to it.
    pub(super) served: BTreeMap<NodeKey, Traffic>,
    /// The mean latency that the caller sees, and the part of it that the callee does not see.
    links: BTreeMap<Link, (Duration, Duration)>,
}

/// A host at which the delayed links meet.
#[derive(Debug)]
pub(super) struct SlowNetwork<'a> {
    pub(super) host: &'a str,
    /// Another host that fits equally well, as happens if all calls are between the two.
    pub(super) other_host: Option<&'a str>,
    /// The median network time of the delayed links.
    pub(super) delay: Duration,
}

/// The evidence for and against the network of one host.
#[derive(Default)]
struct Evidence<'a> {
    /// Of the links that certainly cross it: those that are delayed, minus those that are fast.
    score: i64,
    /// The callees of the delayed links that may cross it.
    delayed_callees: Vec<&'a NodeKey>,
}

fn by_link<'a>(catalog: &Catalog, edges: impl Iterator<Item = &'a Edge>) -> BTreeMap<Link, Traffic> {
    let mut links = BTreeMap::<_, Traffic>::new();
    for edge in edges {
        if let Edge { source: Some(source), destination: Some(destination), traffic: Some(traffic), .. } = edge {
            let from = catalog.caller(source).without_version();
            let to = catalog.callee(destination).without_version();
            links.entry((from, to, destination.workload.clone())).or_default().add(traffic);
        }
    }
    links
}

/// The mean latency at the caller, and the part of it that the callee does not see. Means are compared, and not sums,
/// because a host that loses packets may also lose reports.
fn latency_and_network_time(sent: &Traffic, served: &Traffic) -> Option<(Duration, Duration)> {
    let mean = |traffic| mean_latency(traffic).filter(|_| latency_sample_count(traffic) >= CALLS_MIN);
    let latency = mean(sent)?;
    let attempts = 1.0 + number(sent.retried_attempts) / number(latency_sample_count(sent));
    let in_callee = Duration::try_from_secs_f64(mean(served)?.as_secs_f64() * attempts).ok()?;
    Some((latency, latency.saturating_sub(in_callee)))
}

impl Timings {
    /// `inbound`: the edges that the callees' proxies report.
    pub(super) fn new(catalog: &Catalog, edges: &[Edge], inbound: &[Edge]) -> Self {
        let sent = by_link(catalog, edges.iter().filter(|edge| !edge.inbound));
        let mut timings = Self::default();
        for (link, served) in by_link(catalog, inbound.iter()) {
            timings.served.entry(link.1.clone()).or_default().add(&served);
            if let Some(times) = sent.get(&link).and_then(|sent| latency_and_network_time(sent, &served)) {
                timings.links.insert(link, times);
            }
        }
        timings
    }

    /// The host whose network explains most delayed links. They must lead to several services, since a route can inject
    /// a delay into the calls to one service.
    pub(super) fn slow_network<'a>(
        &self,
        catalog: &'a Catalog,
        baselines: &[Arc<TrafficSums>],
    ) -> Option<SlowNetwork<'a>> {
        let mut hosts = BTreeMap::<&str, Evidence<'_>>::new();
        let mut delays = Vec::new();
        for ((from, to, instance), &(latency, in_network)) in &self.links {
            // A link between regions is always slow, so the latency must also have grown.
            let edge = (from.clone(), to.clone());
            let mut earlier = baselines.iter().filter_map(|sums| mean_latency(&sums.edges.get(&edge)?.traffic));
            let is_delayed =
                in_network >= DELAY_MIN.max(latency / 4) && earlier.any(|before| before + in_network / 2 <= latency);
            if !is_delayed && in_network >= DELAY_MIN / 2 {
                continue;
            }
            delays.extend(is_delayed.then_some(in_network));
            // Reports do not say which instance of a service has made a call, so the hosts of all its instances are
            // candidates.
            let callers: BTreeSet<_> = catalog.placements(from).values().map(|one| one.host.as_str()).collect();
            let callee = catalog.host_of(to, instance);
            if callers == [callee].into() {
                continue;
            }
            for host in (&callers | &[callee].into()).into_iter().filter(|host| !host.is_empty()) {
                let evidence = hosts.entry(host).or_default();
                evidence.delayed_callees.extend(is_delayed.then_some(to));
                if host == callee || callers.len() == 1 {
                    evidence.score += if is_delayed { 1 } else { -1 };
                }
            }
        }
        hosts.retain(|_, Evidence { score, delayed_callees }| {
            let has_several_callees = delayed_callees.iter().any(|callee| *callee != delayed_callees[0]);
            *score > 0 && has_several_callees && 4 * delayed_callees.len() >= 3 * delays.len()
        });
        let best = hosts.values().map(|evidence| evidence.score).max()?;
        let mut suspects = hosts.into_iter().filter(|(_, evidence)| evidence.score == best).map(|(host, _)| host);
        delays.sort();
        Some(SlowNetwork { host: suspects.next()?, other_host: suspects.next(), delay: *delays.get(delays.len() / 2)? })
    }
}
