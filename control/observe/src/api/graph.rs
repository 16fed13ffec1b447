//! The service graph, reduced to a readable size.
//!
//! - If there are too many nodes, the versions of a service are merged, then the services of a namespace, then the
//!   nodes with the least traffic.
//! - Namespaces that the user expanded are merged last.

use std::collections::{BTreeMap, BTreeSet};

use proto::mesh::{Edge, Traffic, TrafficPeer};

use super::{
    catalog::{Catalog, GraphLocation, Name},
    health::HealthStatus,
    types::{GraphEdge, GraphNode, Health, NodeKind, Numbers},
};
use crate::counts::{merge, requests, was_connected};

/// Maximum number of nodes of a graph.
const NODES_MAX: usize = 150;

/// The part of the graph that the user selected.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// Namespaces to show in full.
    pub(crate) expand: BTreeSet<String>,
    /// Only this service with its callers and callees.
    pub(crate) service: Option<Name>,
}

/// Traffic from one location to another.
#[derive(Clone, Debug, Default)]
pub(crate) struct Link {
    pub(crate) traffic: Traffic,
    mutual_tls: bool,
    plaintext: bool,
}

impl Link {
    pub(crate) fn add(&mut self, edge: &Edge) {
        let traffic = edge.traffic.clone().unwrap_or_default();
        self.mutual_tls |= edge.mutual_tls;
        self.plaintext |= !edge.mutual_tls && was_connected(&traffic);
        merge(&mut self.traffic, &traffic);
    }

    pub(crate) fn join(&mut self, other: &Self) {
        self.mutual_tls |= other.mutual_tls;
        self.plaintext |= other.plaintext;
        merge(&mut self.traffic, &other.traffic);
    }

    /// `None` if no connection was made.
    pub(crate) fn mutual_tls(&self) -> Option<bool> {
        (self.mutual_tls || self.plaintext).then_some(!self.plaintext)
    }
}

/// Traffic by its two locations.
pub(crate) type Links = BTreeMap<(GraphLocation, GraphLocation), Link>;

/// Adds up the edges between the same locations.
pub(crate) fn links(catalog: &Catalog, edges: &[Edge]) -> Links {
    let mut links = Links::new();
    let unknown = TrafficPeer::default();
    for edge in edges {
        let source = catalog.caller(edge.source.as_ref().unwrap_or(&unknown));
        let destination = catalog.callee(edge.destination.as_ref().unwrap_or(&unknown));
        links.entry((source, destination)).or_default().add(edge);
    }
    add_clients_of_gateways(&mut links);
    links
}

/// A gateway reports only what it forwards. That is what its clients send.
fn add_clients_of_gateways(links: &mut Links) {
    let forwarded = links.iter().filter(|((from, _), _)| matches!(from, GraphLocation::Gateway(_)));
    let mut sent = Links::new();
    for ((gateway, _), link) in forwarded {
        merge(&mut sent.entry((GraphLocation::Client, gateway.clone())).or_default().traffic, &link.traffic);
    }
    for (key, link) in sent {
        links.entry(key).or_insert(link);
    }
}

/// How much of a namespace is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Detail {
    Namespace,
    Services,
    Versions,
}

/// Draws the graph. `seconds`: the length of the time range.
pub(crate) fn draw(
    catalog: &Catalog,
    edges: &[Edge],
    selection: &Selection,
    seconds: f64,
) -> (Vec<GraphNode>, Vec<GraphEdge>) {
    let mut links = links(catalog, edges);
    if let Some(service) = &selection.service {
        links.retain(|(from, to), _| from.service() == Some(service) || to.service() == Some(service));
    }
    let mut locations: BTreeSet<_> = links.keys().flat_map(|(from, to)| [from.clone(), to.clone()]).collect();
    match &selection.service {
        Some(service) => {
            locations.insert(GraphLocation::Service(service.clone()));
        }
        // Services without traffic are part of the mesh, too.
        None => locations.extend(catalog.declared()),
    }
    let drawing = Drawing::choose(catalog, &locations, &links, selection);
    drawing.nodes_and_edges(&locations, &links, seconds)
}

/// Where each location is drawn.
struct Drawing<'a> {
    catalog: &'a Catalog,
    drawn: BTreeMap<GraphLocation, GraphLocation>,
}

impl<'a> Drawing<'a> {
    /// As much detail as fits into [`NODES_MAX`] nodes.
    fn choose(catalog: &'a Catalog, locations: &BTreeSet<GraphLocation>, links: &Links, selection: &Selection) -> Self {
        let levels = [
            (Detail::Versions, Detail::Versions),
            (Detail::Services, Detail::Versions),
            (Detail::Namespace, Detail::Versions),
            (Detail::Namespace, Detail::Services),
        ];
        let with = |(others, expanded): (Detail, Detail)| {
            let detail = |location: &GraphLocation| {
                if selection.expand.contains(location.namespace()) { expanded } else { others }
            };
            let drawn =
                locations.iter().map(|location| (location.clone(), reduced(catalog, location, detail(location))));
            Self { catalog, drawn: drawn.collect() }
        };
        let mut drawings = levels.into_iter().map(with);
        let fitting = drawings.find(|drawing| drawing.shown().len() <= NODES_MAX);
        fitting.unwrap_or_else(|| with(levels[levels.len() - 1]).without_least_used(links))
    }

    /// All nodes, with the services that versions belong to.
    fn shown(&self) -> BTreeSet<GraphLocation> {
        self.drawn.values().flat_map(|location| [location.clone(), location.clone().without_version()]).collect()
    }

    /// Merges the nodes with the least traffic into one.
    fn without_least_used(mut self, links: &Links) -> Self {
        let mut used = BTreeMap::<GraphLocation, u64>::new();
        for ((from, to), link) in links {
            let count = requests(&link.traffic) + link.traffic.connections;
            for location in [&self.drawn[from], &self.drawn[to]] {
                *used.entry(location.clone()).or_default() += count;
            }
        }
        let mut most_used: Vec<_> = self.shown().into_iter().collect();
        most_used.sort_by_key(|location| std::cmp::Reverse(used.get(location).copied().unwrap_or_default()));
        let kept: BTreeSet<_> = most_used.into_iter().take(NODES_MAX - 1).collect();
        self.drawn
            .values_mut()
            .filter(|location| !kept.contains(location))
            .for_each(|location| *location = GraphLocation::More);
        self
    }

    fn nodes_and_edges(
        &self,
        locations: &BTreeSet<GraphLocation>,
        links: &Links,
        seconds: f64,
    ) -> (Vec<GraphNode>, Vec<GraphEdge>) {
        let mut drawn = Links::new();
        let mut received = BTreeMap::<_, Traffic>::new();
        let mut senders = BTreeSet::new();
        for ((from, to), link) in links {
            // A service counts what its versions receive.
            let from = &self.drawn[from];
            let at = &self.drawn[to];
            for node in
                BTreeSet::from([to.clone(), to.clone().without_version(), at.clone(), at.clone().without_version()])
            {
                merge(received.entry(node).or_default(), &link.traffic);
            }
            senders.extend([from.clone(), from.clone().without_version()]);
            if from != at {
                drawn.entry((from.clone(), at.clone())).or_default().join(link);
            }
        }
        let services = self.services_in(locations);
        let nodes = self.shown().into_iter().map(|location| {
            let mut health_status = self.health_status(&location, &received, services.get(&location));
            if health_status.health == Health::Idle && senders.contains(&location) {
                health_status.health = Health::Healthy;
            }
            let count = services.get(&location).map(BTreeSet::len).filter(|_| location.kind() == NodeKind::Namespace);
            node(&location, health_status, received.get(&location).unwrap_or(&Traffic::default()), count, seconds)
        });
        let edges = drawn.into_iter().map(|((from, to), link)| GraphEdge {
            from: from.id(),
            to: to.id(),
            mutual_tls: link.mutual_tls(),
            health: HealthStatus::of(&link.traffic).health,
            numbers: Numbers::new(&link.traffic, seconds),
        });
        (nodes.collect(), edges.collect())
    }

    /// The locations that each merged node contains.
    fn services_in(&self, locations: &BTreeSet<GraphLocation>) -> BTreeMap<GraphLocation, BTreeSet<GraphLocation>> {
        let mut services = BTreeMap::<_, BTreeSet<_>>::new();
        for location in locations {
            services.entry(self.drawn[location].clone()).or_default().insert(location.clone().without_version());
        }
        services
    }

    /// The health of a node: for a merged node, the worst of its services.
    fn health_status(
        &self,
        location: &GraphLocation,
        received: &BTreeMap<GraphLocation, Traffic>,
        parts: Option<&BTreeSet<GraphLocation>>,
    ) -> HealthStatus {
        let idle = Traffic::default();
        let traffic = received.get(location).unwrap_or(&idle);
        match location {
            GraphLocation::Service(service) => self.catalog.health_status(service, None, traffic),
            GraphLocation::Version(service, version) => self.catalog.health_status(service, Some(version), traffic),
            GraphLocation::Namespace(_) | GraphLocation::More => {
                let statuses = parts.into_iter().flatten().map(|part| {
                    let HealthStatus { health, reason } = self.health_status(part, received, None);
                    HealthStatus { health, reason: reason.map(|reason| format!("{}: {reason}", part.name())) }
                });
                statuses.fold(HealthStatus::default(), HealthStatus::or_worse)
            }
            GraphLocation::Client | GraphLocation::Gateway(_) | GraphLocation::Outside(_) => HealthStatus::of(traffic),
        }
    }
}

/// Where a location is drawn with this much detail. One version alone is the service.
fn reduced(catalog: &Catalog, location: &GraphLocation, detail: Detail) -> GraphLocation {
    let location = match location {
        GraphLocation::Version(service, _) if detail < Detail::Versions || catalog.versions(service).len() < 2 => {
            GraphLocation::Service(service.clone())
        }
        location => location.clone(),
    };
    match location {
        GraphLocation::Service((namespace, _)) if detail == Detail::Namespace => GraphLocation::Namespace(namespace),
        location => location,
    }
}

fn node(
    location: &GraphLocation,
    health_status: HealthStatus,
    received: &Traffic,
    services: Option<usize>,
    seconds: f64,
) -> GraphNode {
    let parent = matches!(location, GraphLocation::Version(..)).then(|| location.clone().without_version().id());
    GraphNode {
        id: location.id(),
        kind: location.kind(),
        name: location.name().to_owned(),
        namespace: location.namespace().to_owned(),
        parent,
        services,
        health: health_status.health,
        reason: health_status.reason,
        numbers: Numbers::new(received, seconds),
    }
}

#[cfg(test)]
mod tests;
