//! Tells the root causes of incidents from the services that they affect.
//!
//! - It follows failing and slow edges along the call chain, to the unhealthy nodes that no callee explains.
//! - Of those, the nodes that share a host or an instance become one cause.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use proto::mesh::{Outcome, Traffic};

use super::{
    Diagnosis,
    catalog::{Catalog, NodeKey},
    health::{Health, HealthStatus, Symptom, approximate},
    network::{SlowNetwork, Timings},
    replies::passed,
    sums::TrafficSums,
};
use crate::counts::{connections_without_response, failures, number, requests, slower_than};

/// A service, a host or a provider that is unhealthy by itself.
pub(super) struct RootCause {
    pub(super) node: NodeKey,
    pub(super) status: HealthStatus,
    /// The unhealthy instances of a service.
    pub(super) instances: Vec<String>,
    /// The nodes that this cause affects, the nearest in the call chain first.
    pub(super) affected: Vec<NodeKey>,
}

/// All that is known about a time range.
#[derive(Clone, Copy)]
pub(super) struct CauseAnalysis<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) diagnosis: &'a Diagnosis,
    pub(super) sums: &'a TrafficSums,
    pub(super) baselines: &'a [Arc<TrafficSums>],
    pub(super) timings: &'a Timings,
}

/// The requests and connections that show a symptom.
pub(super) fn affected(symptom: Symptom, traffic: &Traffic) -> u64 {
    match symptom {
        Symptom::Slow(limit) => slower_than(traffic, limit),
        Symptom::Hung => traffic.hung_requests + traffic.no_response + connections_without_response(traffic),
        Symptom::Replies(outcome) => traffic.count(outcome),
        Symptom::ClientErrors => traffic.client_errors,
        Symptom::Retries => traffic.retried_attempts,
        Symptom::None | Symptom::Errors | Symptom::Slo | Symptom::Endpoints => {
            failures(traffic) + traffic.failed_connections
        }
    }
}

/// The microseconds of all requests that took longer than `limit`.
pub(super) fn time_above(traffic: &Traffic, limit: Duration) -> f64 {
    let slow = traffic.latencies.iter().filter(|(micros, _)| Duration::from_micros(**micros) > limit);
    slow.map(|(micros, count)| number(*micros) * number(*count)).sum()
}

/// Whether an unhealthy edge can be why its source is unhealthy. It must account for a quarter of that: a callee that
/// fails now and then does not explain a caller that fails half of the time.
fn explains((edge, sent): (Symptom, &Traffic), (source, received): (Symptom, &Traffic)) -> bool {
    use Symptom::{ClientErrors, Errors, Hung, Replies, Retries, Slo, Slow};
    let times_out = received.no_response > 0 || received.statuses.contains_key(&504);
    let is_enough = 4 * affected(edge, sent) >= affected(source, received);
    match (source, edge) {
        (Slow(own), Slow(limit)) => 4.0 * time_above(sent, limit) >= time_above(received, own),
        (Slow(own), Errors | Retries) => 4.0 * time_above(sent, own / 4) >= time_above(received, own),
        (Errors | Retries, Slow(_)) => times_out && is_enough,
        (Errors | Retries | Slo, Errors | Replies(_) | Hung)
        | (Slow(_) | Hung | Slo, Slow(_) | Hung)
        | (ClientErrors, ClientErrors | Replies(_)) => is_enough,
        _ => false,
    }
}

/// Whether a fault of a host or of an instance can show this symptom. Replies and 4xx responses depend on the request.
fn can_be_local(symptom: Symptom) -> bool {
    !matches!(symptom, Symptom::Replies(_) | Symptom::ClientErrors | Symptom::Slo)
}

impl RootCause {
    /// The node whose calls show the fault. No edge leads to a provider, so that is the service which it protects.
    pub(super) fn callee(&self) -> &NodeKey {
        let is_provider = self.status.symptom == Symptom::Replies(Outcome::ProviderFailed);
        self.affected.first().filter(|_| is_provider).unwrap_or(&self.node)
    }

    /// Counts other causes, and the nodes that they affect, as affected by this one.
    fn absorb(&mut self, others: &[Self]) {
        let nodes = others.iter().map(|other| &other.node).chain(others.iter().flat_map(|other| &other.affected));
        let mut seen: BTreeSet<_> = self.affected.iter().chain([&self.node]).cloned().collect();
        self.affected.extend(nodes.filter(|node| seen.insert((*node).clone())).cloned());
        self.status.health = others.iter().map(|other| other.status.health).fold(self.status.health, Health::max);
    }

    /// A host as the cause of `parts`. `None` without parts.
    fn of_host(host: &str, reason: String, parts: &[Self]) -> Option<Self> {
        let status = HealthStatus { reason: Some(reason), ..parts.first()?.status.clone() };
        let mut cause =
            Self { node: NodeKey::Host(host.to_owned()), status, instances: Vec::new(), affected: Vec::new() };
        cause.absorb(parts);
        Some(cause)
    }
}

impl<'a> CauseAnalysis<'a> {
    /// All root causes. The one that affects the most services is first.
    pub(super) fn causes(self) -> Vec<RootCause> {
        let mut causes = self.ends_of_call_chains();
        if !causes.is_empty()
            && let Some(network) = self.timings.slow_network(self.catalog, self.baselines)
        {
            self.merge_by_network(&mut causes, &network);
        }
        let declared = self.catalog.declared().collect();
        let mut causes = merged_by_instance(causes, &declared);
        self.merge_by_host(&mut causes);
        // Only the first causes are reported, and a workload can invent any number of callees.
        let is_known =
            |node: &NodeKey| declared.contains(node) || matches!(node, NodeKey::Gateway(_) | NodeKey::Host(_));
        causes.sort_by_key(|cause| {
            (!is_known(cause.callee()), Reverse(cause.affected.len()), Reverse(cause.status.health))
        });
        causes
    }

    /// The unhealthy nodes that no callee explains.
    fn ends_of_call_chains(self) -> Vec<RootCause> {
        let Self { diagnosis, sums, .. } = self;
        // A burning SLO does not count as unhealthy here. An error budget burns for long after its errors, so it
        // explains nothing that happens now.
        let is_unhealthy =
            |node| diagnosis.nodes.get(node).is_some_and(|one| one.is_unhealthy() && one.symptom != Symptom::Slo);
        // For each unhealthy node: its callers with an unhealthy edge, and whether that explains the caller's own
        // health.
        let mut callers = BTreeMap::<_, Vec<_>>::new();
        let mut explained = BTreeSet::new();
        for (from, to, sent) in sums.service_edges().filter(|(from, to, _)| from != to) {
            let provider = diagnosis.providers.get(&(from.clone(), to.clone()));
            if let Some(provider) = provider.filter(|_| to.service().is_some()) {
                callers.entry(provider).or_default().insert(0, (to, false));
            }
            let cause = provider.unwrap_or(to);
            if *from != NodeKey::Client && is_unhealthy(cause) && diagnosis.edge(from, to).is_unhealthy() {
                let explains_caller = self.explains_caller(from, to, sent);
                explained.extend(explains_caller.then_some(from));
                callers.entry(cause).or_default().push((from, explains_caller));
            }
        }
        let mut unhealthy: Vec<_> =
            diagnosis.nodes.iter().filter(|(node, status)| status.is_unhealthy() && !node.is_version()).collect();
        // In a cycle each is explained by the next, so one that no cause has reached becomes a cause itself.
        unhealthy.sort_by_key(|(node, _)| explained.contains(node));
        let mut reached = BTreeSet::new();
        let mut causes = Vec::new();
        for (node, status) in unhealthy {
            if reached.contains(node) && explained.contains(node) {
                continue;
            }
            let mut seen = BTreeSet::from([node]);
            let mut found = vec![(node, true)];
            for at in 0.. {
                let Some((callee, spreads)) = found.get(at).copied() else { break };
                found.extend(
                    callers
                        .get(callee)
                        .filter(|_| spreads)
                        .into_iter()
                        .flatten()
                        .filter(|(caller, _)| seen.insert(caller)),
                );
            }
            reached.extend(seen);
            causes.push(RootCause {
                node: node.clone(),
                status: status.clone(),
                instances: self.bad_instances(node, status.symptom),
                affected: found[1..].iter().map(|(caller, _)| (*caller).clone()).collect(),
            });
        }
        causes
    }

    /// Whether an unhealthy edge, with the traffic `sent`, is why its source is unhealthy.
    fn explains_caller(self, from: &NodeKey, to: &NodeKey, sent: &Traffic) -> bool {
        let edge = self.diagnosis.edge(from, to);
        let symptom = self.diagnosis.node(from).symptom;
        let key = (from.clone(), to.clone());
        let ranges = self.baselines.iter().map(|sums| &sums.edges).chain([&self.sums.edges]);
        let has_broken = edge.health >= Health::Failing
            && ranges.filter_map(|edges| edges.get(&key)).any(|earlier| passed(&earlier.traffic) > 0);
        // A few connections to a database serve all requests, so their numbers cannot be compared.
        let follows_from_break = match symptom {
            // A broken dependency can explain missing endpoints, because an application's health check may call that
            // dependency. It cannot explain a disconnected proxy.
            Symptom::Endpoints => self.catalog.placements(from).values().all(|placement| !placement.is_lost),
            Symptom::Errors | Symptom::Hung => edge.symptom == Symptom::Replies(Outcome::Denied),
            _ => false,
        };
        // A gateway only forwards, so any unhealthy edge from it explains its health.
        matches!(from, NodeKey::Gateway(_))
            || (has_broken && follows_from_break)
            || self.sums.nodes.get(from).is_some_and(|received| explains((edge.symptom, sent), (symptom, received)))
    }

    /// The instances of a node that were called.
    pub(super) fn instances(self, node: &NodeKey) -> impl Iterator<Item = (&'a String, &'a HealthStatus)> {
        let all = self.diagnosis.instances.range((node.clone(), String::new())..);
        all.take_while(move |((of, _), _)| of == node).map(|((_, name), status)| (name, status))
    }

    fn bad_instances(self, node: &NodeKey, symptom: Symptom) -> Vec<String> {
        if symptom == Symptom::Endpoints {
            let lost = self.catalog.placements(node).iter().filter(|(_, placement)| placement.is_lost);
            return lost.map(|(name, _)| name.clone()).collect();
        }
        let bad = self.instances(node).filter(|(_, status)| can_be_local(symptom) && status.is_unhealthy());
        bad.map(|(name, _)| name.clone()).collect()
    }

    /// The host on which all unhealthy instances of a cause run.
    pub(super) fn host_of(self, cause: &RootCause) -> Option<&'a str> {
        let mut hosts = cause.instances.iter().map(|name| self.catalog.host_of(&cause.node, name));
        hosts.next().filter(|first| !first.is_empty() && hosts.all(|host| host == *first))
    }

    /// Whether the proxies of a service see the symptom that its callers see. `None` if they report too few of the
    /// calls.
    pub(super) fn is_seen_by_callee(self, cause: &RootCause) -> Option<bool> {
        let received = self.sums.nodes.get(&cause.node)?;
        let is_complete = |served: &&Traffic| requests(served) > 0 && 2 * requests(served) >= requests(received);
        let served = self.timings.served.get(&cause.node).filter(is_complete)?;
        let own_symptom = match cause.status.symptom {
            // A call that is just above the limit at the caller may be just below it at the callee.
            Symptom::Slow(limit) => Symptom::Slow(limit / 2),
            Symptom::Retries => Symptom::Errors,
            symptom => symptom,
        };
        Some(2 * affected(own_symptom, served) >= affected(cause.status.symptom, received))
    }

    /// A host's network explains the slowness of the services that run there or call them. It also explains a symptom
    /// of the calls to or from the host that the callee's own proxy does not see.
    fn merge_by_network(self, causes: &mut Vec<RootCause>, network: &SlowNetwork<'_>) {
        let there: BTreeSet<_> = self.catalog.nodes_with(|placement| placement.host == network.host).collect();
        let mut dependent = there.clone();
        let mut callees = there.clone();
        for (from, to, _) in self.sums.service_edges() {
            dependent.extend(there.contains(to).then_some(from));
            callees.extend(there.contains(from).then_some(to));
        }
        let is_explained = |cause: &mut RootCause| match cause.status.symptom {
            Symptom::Slow(_) | Symptom::Hung if dependent.contains(&cause.node) => true,
            Symptom::Endpoints => self.host_of(cause) == Some(network.host),
            symptom => {
                can_be_local(symptom) && callees.contains(&cause.node) && self.is_seen_by_callee(cause) != Some(true)
            }
        };
        let parts: Vec<_> = causes.extract_if(.., is_explained).collect();
        let towards = network.other_host.map_or_default(|other| format!(" to the host {other}"));
        let reason = format!("has a slow network{towards}, which adds {} to a call", approximate(network.delay));
        causes.extend(RootCause::of_host(network.host, reason, &parts));
    }

    /// Several services that are unhealthy only on one host have that host as their cause, unless an instance there is
    /// healthy.
    fn merge_by_host(self, causes: &mut Vec<RootCause>) {
        let mut suspects = BTreeMap::<_, usize>::new();
        for host in causes.iter().filter_map(|cause| self.host_of(cause)) {
            *suspects.entry(host).or_default() += 1;
        }
        let mut hosts = BTreeSet::new();
        let nodes: BTreeSet<_> = self.sums.service_edges().flat_map(|(from, to, _)| [from, to]).collect();
        for node in nodes {
            for (name, placement) in self.catalog.placements(node) {
                hosts.insert(&placement.host);
                if !placement.is_lost && self.diagnosis.instance(node, name).health == Health::Healthy {
                    suspects.remove(placement.host.as_str());
                }
            }
        }
        // A host can be a cause only in a mesh with several hosts. With one, all services share it, whatever is wrong
        // with them.
        for (host, count) in suspects.into_iter().filter(|(_, count)| *count > 1 && hosts.len() > 1) {
            let parts: Vec<_> = causes.extract_if(.., |cause| self.host_of(cause) == Some(host)).collect();
            let state = if parts.iter().all(|part| part.status.symptom == Symptom::Endpoints) {
                "disconnected"
            } else {
                "unhealthy"
            };
            causes.extend(RootCause::of_host(host, format!("has {state} instances of {count} services"), &parts));
        }
    }
}

/// Several Services may select the same instances. The worst one stands for all.
fn merged_by_instance(causes: Vec<RootCause>, declared: &BTreeSet<NodeKey>) -> Vec<RootCause> {
    let (mut merged, with_instances): (Vec<_>, Vec<_>) =
        causes.into_iter().partition(|cause| cause.instances.is_empty());
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for cause in with_instances {
        let key = (cause.node.cluster().to_owned(), cause.node.namespace().to_owned(), cause.instances.clone());
        groups.entry(key).or_default().push(cause);
    }
    for mut group in groups.into_values() {
        // The cause must be a declared service if there is one, since others have no alert.
        group.sort_by_key(|cause| (!declared.contains(&cause.node), Reverse(cause.status.health)));
        let mut first = group.remove(0);
        first.absorb(&group);
        merged.push(first);
    }
    merged
}
