//! The map of the mesh, small enough to be read.
//!
//! - If there are too many nodes, versions of services are joined, then services of a namespace, then what is least used.
//! - Namespaces that somebody opened are joined last.

use std::collections::{BTreeMap, BTreeSet};

use proto::mesh::{Edge, Party, Traffic};

use super::{
    catalog::{Catalog, Name, Place},
    health::Verdict,
    types::{GraphEdge, GraphNode, Health, NodeKind, Numbers},
};
use crate::counts::{merge, requests, was_connected};

/// The most nodes of a graph.
const NODES_MAX: usize = 150;

/// What somebody wants to see.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// Namespaces to show in full.
    pub(crate) expand: BTreeSet<String>,
    /// Only this service with its callers and callees.
    pub(crate) service: Option<Name>,
}

/// Traffic from one place to another one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Link {
    pub(crate) traffic: Traffic,
    mutual: bool,
    plain: bool,
}

impl Link {
    pub(crate) fn add(&mut self, edge: &Edge) {
        let traffic = edge.traffic.clone().unwrap_or_default();
        self.mutual |= edge.mutual_tls;
        self.plain |= !edge.mutual_tls && was_connected(&traffic);
        merge(&mut self.traffic, &traffic);
    }

    pub(crate) fn join(&mut self, other: &Self) {
        self.mutual |= other.mutual;
        self.plain |= other.plain;
        merge(&mut self.traffic, &other.traffic);
    }

    /// `None` if no connection was made.
    pub(crate) fn mutual_tls(&self) -> Option<bool> {
        (self.mutual || self.plain).then_some(!self.plain)
    }
}

/// Traffic by its two places.
pub(crate) type Links = BTreeMap<(Place, Place), Link>;

/// Adds up the edges between the same places.
pub(crate) fn links(catalog: &Catalog, edges: &[Edge]) -> Links {
    let (mut links, unknown) = (Links::new(), Party::default());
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
    let forwarded = links.iter().filter(|((from, _), _)| matches!(from, Place::Gateway(_)));
    let mut sent = Links::new();
    for ((gateway, _), link) in forwarded {
        merge(&mut sent.entry((Place::Client, gateway.clone())).or_default().traffic, &link.traffic);
    }
    for (ends, link) in sent {
        links.entry(ends).or_insert(link);
    }
}

/// How much of a namespace is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Detail {
    Namespace,
    Services,
    Versions,
}

/// Draws the graph. `seconds`: the time in which the traffic was counted.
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
    let mut places: BTreeSet<_> = links.keys().flat_map(|(from, to)| [from.clone(), to.clone()]).collect();
    match &selection.service {
        Some(service) => {
            places.insert(Place::Service(service.clone()));
        }
        // Services without traffic are part of the mesh, too.
        None => places.extend(catalog.declared()),
    }
    let drawing = Drawing::choose(catalog, &places, &links, selection);
    drawing.nodes_and_edges(&places, &links, seconds)
}

/// Where each place is drawn.
struct Drawing<'a> {
    catalog: &'a Catalog,
    drawn: BTreeMap<Place, Place>,
}

impl<'a> Drawing<'a> {
    /// As much detail as there is room for.
    fn choose(catalog: &'a Catalog, places: &BTreeSet<Place>, links: &Links, selection: &Selection) -> Self {
        let levels = [
            (Detail::Versions, Detail::Versions),
            (Detail::Services, Detail::Versions),
            (Detail::Namespace, Detail::Versions),
            (Detail::Namespace, Detail::Services),
        ];
        let with = |(others, expanded): (Detail, Detail)| {
            let detail = |place: &Place| if selection.expand.contains(place.namespace()) { expanded } else { others };
            let drawn = places.iter().map(|place| (place.clone(), reduced(catalog, place, detail(place))));
            Self { catalog, drawn: drawn.collect() }
        };
        let mut drawings = levels.into_iter().map(with);
        let fitting = drawings.find(|drawing| drawing.shown().len() <= NODES_MAX);
        fitting.unwrap_or_else(|| with(levels[levels.len() - 1]).without_least_used(links))
    }

    /// All nodes, with the services that versions belong to.
    fn shown(&self) -> BTreeSet<Place> {
        self.drawn.values().flat_map(|place| [place.clone(), place.clone().whole()]).collect()
    }

    /// Joins what is least used into one node.
    fn without_least_used(mut self, links: &Links) -> Self {
        let mut used = BTreeMap::<Place, u64>::new();
        for ((from, to), link) in links {
            let count = requests(&link.traffic) + link.traffic.connections;
            for place in [&self.drawn[from], &self.drawn[to]] {
                *used.entry(place.clone()).or_default() += count;
            }
        }
        let mut most_used: Vec<_> = self.shown().into_iter().collect();
        most_used.sort_by_key(|place| std::cmp::Reverse(used.get(place).copied().unwrap_or_default()));
        let kept: BTreeSet<_> = most_used.into_iter().take(NODES_MAX - 1).collect();
        self.drawn.values_mut().filter(|place| !kept.contains(place)).for_each(|place| *place = Place::More);
        self
    }

    fn nodes_and_edges(
        &self,
        places: &BTreeSet<Place>,
        links: &Links,
        seconds: f64,
    ) -> (Vec<GraphNode>, Vec<GraphEdge>) {
        let mut drawn = Links::new();
        let (mut received, mut senders) = (BTreeMap::<_, Traffic>::new(), BTreeSet::new());
        for ((from, to), link) in links {
            // A service counts what its versions receive.
            let (from, at) = (&self.drawn[from], &self.drawn[to]);
            for node in BTreeSet::from([to.clone(), to.clone().whole(), at.clone(), at.clone().whole()]) {
                merge(received.entry(node).or_default(), &link.traffic);
            }
            senders.extend([from.clone(), from.clone().whole()]);
            if from != at {
                drawn.entry((from.clone(), at.clone())).or_default().join(link);
            }
        }
        let services = self.services_in(places);
        let nodes = self.shown().into_iter().map(|place| {
            let mut verdict = self.verdict(&place, &received, services.get(&place));
            if verdict.health == Health::Idle && senders.contains(&place) {
                verdict.health = Health::Healthy;
            }
            let count = services.get(&place).map(BTreeSet::len).filter(|_| place.kind() == NodeKind::Namespace);
            node(&place, verdict, received.get(&place).unwrap_or(&Traffic::default()), count, seconds)
        });
        let edges = drawn.into_iter().map(|((from, to), link)| GraphEdge {
            from: from.id(),
            to: to.id(),
            mutual_tls: link.mutual_tls(),
            health: Verdict::of(&link.traffic).health,
            numbers: Numbers::new(&link.traffic, seconds),
        });
        (nodes.collect(), edges.collect())
    }

    /// The places that each joined node stands for.
    fn services_in(&self, places: &BTreeSet<Place>) -> BTreeMap<Place, BTreeSet<Place>> {
        let mut services = BTreeMap::<_, BTreeSet<_>>::new();
        for place in places {
            services.entry(self.drawn[place].clone()).or_default().insert(place.clone().whole());
        }
        services
    }

    /// The verdict on a node: for a joined node, the worst of its services.
    fn verdict(&self, place: &Place, received: &BTreeMap<Place, Traffic>, parts: Option<&BTreeSet<Place>>) -> Verdict {
        let idle = Traffic::default();
        let traffic = received.get(place).unwrap_or(&idle);
        match place {
            Place::Service(service) => self.catalog.verdict(service, None, traffic),
            Place::Version(service, version) => self.catalog.verdict(service, Some(version), traffic),
            Place::Namespace(_) | Place::More => {
                let verdicts = parts.into_iter().flatten().map(|part| {
                    let Verdict { health, reason } = self.verdict(part, received, None);
                    Verdict { health, reason: reason.map(|reason| format!("{}: {reason}", part.name())) }
                });
                verdicts.fold(Verdict::default(), Verdict::or_worse)
            }
            Place::Client | Place::Gateway(_) | Place::Outside(_) => Verdict::of(traffic),
        }
    }
}

/// Where a place is drawn with this much detail. One version alone is the service.
fn reduced(catalog: &Catalog, place: &Place, detail: Detail) -> Place {
    let place = match place {
        Place::Version(service, _) if detail < Detail::Versions || catalog.versions(service).len() < 2 => {
            Place::Service(service.clone())
        }
        place => place.clone(),
    };
    match place {
        Place::Service((namespace, _)) if detail == Detail::Namespace => Place::Namespace(namespace),
        place => place,
    }
}

fn node(place: &Place, verdict: Verdict, received: &Traffic, services: Option<usize>, seconds: f64) -> GraphNode {
    let parent = matches!(place, Place::Version(..)).then(|| place.clone().whole().id());
    GraphNode {
        id: place.id(),
        kind: place.kind(),
        name: place.name().to_owned(),
        namespace: place.namespace().to_owned(),
        parent,
        services,
        health: verdict.health,
        reason: verdict.reason,
        numbers: Numbers::new(received, seconds),
    }
}

#[cfg(test)]
mod tests;
