//! Adds up the reported edges by the nodes of the service graph.

use std::collections::{BTreeMap, BTreeSet};

use proto::mesh::{Edge, Outcome, Traffic, TrafficPeer};

use super::catalog::{Catalog, NodeKey};
use crate::counts::{has_answers, requests};

/// The traffic of a time range, by version and also by service.
#[derive(Debug, Default)]
pub struct TrafficSums {
    /// What each node has received.
    pub(super) nodes: BTreeMap<NodeKey, Traffic>,
    /// The traffic between services, and between their versions.
    pub(super) edges: MergedEdges,
    /// What each instance has received, by service and instance.
    pub instances: BTreeMap<(NodeKey, String), Traffic>,
    /// The length of the time range; 0 if it is unknown.
    pub(super) seconds: u64,
    /// The edges between services on which these replies have replaced calls that used to pass.
    pub(super) lockouts: BTreeSet<(NodeKey, NodeKey, Outcome)>,
}

impl TrafficSums {
    /// `edges` must have each call once.
    pub fn new(catalog: &Catalog, edges: &[Edge]) -> Self {
        let mut sums = Self::default();
        let mut of_services = MergedEdges::new();
        for ((from, to), edge) in merged_edges(catalog, edges) {
            let services = (from.clone().without_version(), to.clone().without_version());
            sums.nodes.entry(services.1.clone()).or_default().add(&edge.traffic);
            if to != services.1 {
                sums.nodes.entry(to.clone()).or_default().add(&edge.traffic);
            }
            of_services.entry(services).or_default().merge(&edge);
            sums.edges.insert((from, to), edge);
        }
        sums.edges.extend(of_services);
        for (callee, traffic) in edges.iter().filter_map(|edge| edge.destination.as_ref().zip(edge.traffic.as_ref())) {
            if !callee.workload.is_empty() {
                let service = catalog.callee(callee).without_version();
                sums.instances.entry((service, callee.workload.clone())).or_default().add(traffic);
            }
        }
        sums
    }

    /// The nodes that clients outside the mesh have called at least `calls_min` times.
    pub(super) fn entry_points(&self, calls_min: u64) -> BTreeSet<NodeKey> {
        let is_busy = |traffic: &Traffic| requests(traffic) + traffic.connections >= calls_min;
        let edges = self.service_edges().filter(|(from, _, traffic)| **from == NodeKey::Client && is_busy(traffic));
        edges.map(|(_, to, _)| to.clone()).collect()
    }

    /// The edges between whole services.
    pub(super) fn service_edges(&self) -> impl Iterator<Item = (&NodeKey, &NodeKey, &Traffic)> {
        let whole = self.edges.iter().filter(|((from, to), _)| !from.is_version() && !to.is_version());
        whole.map(|((from, to), edge)| (from, to, &edge.traffic))
    }
}

/// Traffic from one node to another.
#[derive(Clone, Debug, Default)]
pub struct MergedEdge {
    /// The sum of the counters.
    pub traffic: Traffic,
    /// Why a request has failed.
    pub(crate) reason: String,
    /// By outcome: a resource that has caused such a reply.
    pub reply_sources: BTreeMap<u64, String>,
    /// By outcome: the reason for such a reply.
    pub(super) reply_reasons: BTreeMap<u64, String>,
    mutual_tls: bool,
    plaintext: bool,
}

impl MergedEdge {
    fn add(&mut self, edge: &Edge) {
        let traffic = edge.traffic.clone().unwrap_or_default();
        if self.reason.is_empty() {
            self.reason.clone_from(&edge.reason);
        }
        self.reply_sources.extend(edge.reply_sources.clone());
        self.reply_reasons.extend(edge.reply_reasons.clone());
        self.mutual_tls |= edge.mutual_tls;
        self.plaintext |= !edge.mutual_tls && has_answers(&traffic);
        self.traffic.add(&traffic);
    }

    /// Adds the traffic of another edge, as when their nodes are merged.
    pub fn merge(&mut self, other: &Self) {
        if self.reason.is_empty() {
            self.reason.clone_from(&other.reason);
        }
        self.reply_sources.extend(other.reply_sources.clone());
        self.reply_reasons.extend(other.reply_reasons.clone());
        self.mutual_tls |= other.mutual_tls;
        self.plaintext |= other.plaintext;
        self.traffic.add(&other.traffic);
    }

    /// Whether all traffic of the edge has used mutual TLS. `None` if no connection was made.
    pub fn mutual_tls(&self) -> Option<bool> {
        (self.mutual_tls || self.plaintext).then_some(!self.plaintext)
    }
}

/// Traffic by its two nodes.
pub type MergedEdges = BTreeMap<(NodeKey, NodeKey), MergedEdge>;

/// Adds up the edges between the same nodes.
pub fn merged_edges(catalog: &Catalog, edges: &[Edge]) -> MergedEdges {
    let mut merged_edges = MergedEdges::new();
    let unknown = TrafficPeer::default();
    for edge in edges {
        let source = catalog.caller(edge.source.as_ref().unwrap_or(&unknown));
        let destination = catalog.callee(edge.destination.as_ref().unwrap_or(&unknown));
        merged_edges.entry((source, destination)).or_default().add(edge);
    }
    add_clients_of_gateways(&mut merged_edges);
    merged_edges
}

/// A gateway reports only what it forwards. That is what its clients send.
fn add_clients_of_gateways(merged_edges: &mut MergedEdges) {
    let forwarded = merged_edges.iter().filter(|((from, _), _)| matches!(from, NodeKey::Gateway(_)));
    let mut sent = MergedEdges::new();
    for ((gateway, _), edge) in forwarded {
        sent.entry((NodeKey::Client, gateway.clone())).or_default().traffic.add(&edge.traffic);
    }
    for (key, edge) in sent {
        merged_edges.entry(key).or_insert(edge);
    }
}
