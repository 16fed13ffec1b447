//! The diagnosis: the health of each service and edge, and the incidents that explain it.
//!
//! In:   the services of the configuration, the proxies, and the traffic of a time range and of its baselines.
//! Out:  a [`MeshView`]. The dashboard and `mesh top` show it, and the problems of the mesh are derived from it.
//!
//! - A service is as bad as the worst of: its requests, its endpoints, its SLOs, any one caller, and any one instance.
//!   So an average hides neither a denied caller nor a bad replica.

mod catalog;
mod causes;
mod health;
mod incidents;
mod network;
mod source;
mod sums;
mod suspects;
mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::mesh::{ObjectiveState, Traffic};

use crate::{
    counts::{failures, refused_connections},
    states::{SloState, parse_state},
};

pub use self::{
    catalog::{Catalog, KnownWorkload, NamespacedName, NodeKey, NodeKind},
    health::{Health, HealthStatus, Symptom},
    incidents::{Incident, IncidentNode},
    source::TimeRange,
    sums::{MergedEdge, MergedEdges, TrafficSums, merged_edges},
    view::{MeshView, ServiceHealth},
};
pub(crate) use self::{incidents::enumerate, view::ViewCaches};
#[cfg(test)]
pub(crate) use self::{
    source::{BaselineCache, DiagnosisSource},
    suspects::Suspects,
    view::diagnose,
};

/// Traffic is steady if each of the first three baselines has this many calls: about one call a second, for some
/// minutes. The first baseline needs only a few, because it overlaps the minute in which the traffic has stopped.
const STEADY_CALLS_MIN: [u64; 3] = [10, 120, 60];
/// Failures from which one caller or instance degrades its service.
const FAILURES_MIN: u64 = 5;

/// The health of all nodes and edges in a time range.
#[derive(Clone, Debug, Default)]
pub struct Diagnosis {
    /// Each node that is declared, or has received traffic.
    pub nodes: BTreeMap<NodeKey, HealthStatus>,
    pub(crate) edges: BTreeMap<(NodeKey, NodeKey), HealthStatus>,
    /// By service and instance.
    instances: BTreeMap<(NodeKey, String), HealthStatus>,
    /// The gateways and services that clients outside the mesh have called steadily in the minutes before.
    pub(crate) steady_entry_points: BTreeSet<NodeKey>,
    /// The one that affects the most services is first.
    pub incidents: Vec<Incident>,
}

impl Diagnosis {
    /// Without the incidents.
    fn new(
        catalog: &Catalog,
        now: &TrafficSums,
        baselines: &[Arc<TrafficSums>],
        objectives: &[ObjectiveState],
    ) -> Self {
        let busy = baselines.iter().zip(STEADY_CALLS_MIN).map(|(sums, calls_min)| sums.entry_points(calls_min));
        let steady_entry_points = busy.reduce(|left, right| &left & &right).unwrap_or_default();
        let mut diagnosis = Self { steady_entry_points, ..Self::default() };
        for (key, edge) in &now.edges {
            let earlier: Vec<_> = baselines.iter().filter_map(|sums| Some(&sums.edges.get(key)?.traffic)).collect();
            diagnosis
                .edges
                .insert(key.clone(), explained(HealthStatus::against(&edge.traffic, &earlier), &edge.reason));
        }
        for (key, traffic) in &now.instances {
            let earlier: Vec<_> = baselines.iter().filter_map(|sums| sums.instances.get(key)).collect();
            diagnosis.instances.insert(key.clone(), HealthStatus::against(traffic, &earlier));
        }
        let idle = Traffic::default();
        for node in now.nodes.keys().cloned().chain(catalog.declared()) {
            let received = now.nodes.get(&node).unwrap_or(&idle);
            let earlier: Vec<_> = baselines.iter().filter_map(|sums| sums.nodes.get(&node)).collect();
            let endpoints = match &node {
                NodeKey::Service(service) => catalog.endpoint_health(service, None, received),
                NodeKey::Version(service, version) => catalog.endpoint_health(service, Some(version), received),
                _ => HealthStatus::default(),
            };
            diagnosis.nodes.insert(node, HealthStatus::against(received, &earlier).or_worse(endpoints));
        }
        diagnosis.add_callers(now);
        diagnosis.add_instances_and_objectives(catalog, now, objectives);
        diagnosis
    }

    /// The health of edges between nodes, without baselines.
    #[cfg(any(test, feature = "testing"))]
    pub fn of_edges(catalog: &Catalog, edges: &[proto::mesh::Edge]) -> Self {
        Self::new(catalog, &TrafficSums::new(catalog, edges), &[], &[])
    }

    fn add_callers(&mut self, now: &TrafficSums) {
        let mut unexplained: BTreeMap<_, _> =
            self.nodes.iter().map(|(node, status)| (node.clone(), status.symptom)).collect();
        for ((from, to), edge) in now.edges.iter().filter(|((from, _), _)| !matches!(from, NodeKey::Version(..))) {
            let status = &self.edges[&(from.clone(), to.clone())];
            let Some(node) = self.nodes.get_mut(to).filter(|_| status.is_unhealthy()) else { continue };
            if !edge.reason.is_empty()
                && node.symptom == status.symptom
                && unexplained.remove(to) == Some(status.symptom)
            {
                *node = explained(std::mem::take(node), &edge.reason);
            }
            // Any unauthenticated client can cause denials, so only a caller with an identity counts.
            if is_significant(status, &edge.traffic) && (status.symptom != Symptom::Denials || *from != NodeKey::Client)
            {
                let status = HealthStatus { health: Health::Degraded, ..status.clone() };
                *node = std::mem::take(node)
                    .or_worse(status.map_reason(|reason| format!("from {}, {reason}", from.name())));
            }
        }
    }

    fn add_instances_and_objectives(&mut self, catalog: &Catalog, now: &TrafficSums, objectives: &[ObjectiveState]) {
        let mut degrade = |service: Option<NamespacedName>, status: HealthStatus| {
            if let Some(node) = service.and_then(|service| self.nodes.get_mut(&NodeKey::Service(service))) {
                *node = std::mem::take(node).or_worse(HealthStatus { health: Health::Degraded, ..status });
            }
        };
        for (key @ (node, instance), status) in &self.instances {
            let service = node
                .service()
                .cloned()
                .filter(|_| is_significant(status, &now.instances[key]) && status.symptom != Symptom::Denials);
            let is_endpoint = |service: &NamespacedName| {
                catalog
                    .description(service)
                    .is_some_and(|one| one.endpoints.iter().any(|one| one.workload == *instance))
            };
            degrade(
                service.filter(is_endpoint),
                status.clone().map_reason(|reason| format!("at {instance}, {reason}")),
            );
        }
        let burning = objectives.iter().filter(|one| parse_state::<SloState>(&one.state).is_burning());
        for ObjectiveState { name, service, state, .. } in burning {
            let reason = format!("the error budget of the SLO {name} is in a {state}");
            degrade(catalog.service_at(service), HealthStatus::new(Health::Degraded, Symptom::Slo, reason));
        }
    }

    /// Takes the percentages of the services in an incident from `recent`, which covers only the time since its start.
    /// Their health stays that of the whole time range, so that one error in a few seconds is not critical.
    fn recount(&mut self, recent: &Self, services: &BTreeSet<&NodeKey>) {
        let is_involved = |node: &NodeKey| services.contains(&node.clone().without_version());
        for (node, status) in self.nodes.iter_mut().filter(|(node, _)| is_involved(node)) {
            status.recount(recent.node(node));
        }
        for ((from, to), status) in self.edges.iter_mut().filter(|((_, to), _)| is_involved(to)) {
            status.recount(recent.edge(from, to));
        }
        for ((node, name), status) in self.instances.iter_mut().filter(|((node, _), _)| is_involved(node)) {
            status.recount(recent.instance(node, name));
        }
    }

    /// An unknown node is idle.
    pub fn node(&self, node: &NodeKey) -> HealthStatus {
        self.nodes.get(node).cloned().unwrap_or_default()
    }

    /// The health of one instance of a service, by the requests that it has received.
    pub fn instance(&self, node: &NodeKey, name: &str) -> HealthStatus {
        self.instances.get(&(node.clone(), name.to_owned())).cloned().unwrap_or_default()
    }

    /// The health of the calls between two services, or between two of their versions.
    pub fn edge(&self, from: &NodeKey, to: &NodeKey) -> HealthStatus {
        self.edges.get(&(from.clone(), to.clone())).cloned().unwrap_or_default()
    }
}

/// Whether a part of a service's traffic is bad enough to count for the whole.
fn is_significant(status: &HealthStatus, traffic: &Traffic) -> bool {
    let failed = failures(traffic) + refused_connections(traffic) + traffic.denied_requests;
    match status.symptom {
        Symptom::Errors | Symptom::Denials => status.health == Health::Failing && failed >= FAILURES_MIN,
        Symptom::Retries | Symptom::Slow(_) | Symptom::Hung => true,
        Symptom::None | Symptom::ClientErrors | Symptom::Slo | Symptom::Endpoints => false,
    }
}

/// Adds what a proxy reports about the last failure.
fn explained(status: HealthStatus, why: &str) -> HealthStatus {
    let applies = !why.is_empty() && matches!(status.symptom, Symptom::Errors | Symptom::Denials);
    status.map_reason(|reason| if applies { format!("{reason} ({why})") } else { reason })
}
