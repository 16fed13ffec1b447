//! The service graph for users: the reported edges, summed by the names of their ends.

use std::collections::BTreeMap;

use compiler::Peer;
use proto::mesh::{GetGraphResponse, GraphEdge, MeshReplies, Outcome, Traffic, TrafficPeer, TrafficResponse};

use super::member_status;
use crate::{
    counts,
    peer_names::{callee, caller},
};

/// Caller, callee, and the TLS mode: `mutual`, `none`, or `-` if the callee has answered nothing.
type EdgeKey = (String, String, &'static str);

/// All reported edges with the same key.
#[derive(Default)]
struct EdgeSum {
    traffic: Traffic,
    /// Why the last request or connection has failed.
    reason: String,
    /// The resource behind each kind of reply of the mesh, by the key of its outcome.
    reply_sources: BTreeMap<u64, String>,
}

/// The graph of this traffic. Another cluster is named after its peer, or else by its trust domain.
pub fn graph(response: TrafficResponse, peers: &[Peer]) -> GetGraphResponse {
    let named = |end: Option<TrafficPeer>| {
        let end = end.unwrap_or_default();
        let peer = peers.iter().find(|peer| peer.trust_domain().as_str() == end.cluster);
        TrafficPeer { cluster: peer.map_or(end.cluster, |peer| peer.name().to_owned()), ..end }
    };
    let mut sums = BTreeMap::<EdgeKey, EdgeSum>::new();
    for edge in response.edges {
        let Some(traffic) = &edge.traffic else { continue };
        let tls = match edge.mutual_tls {
            true => "mutual",
            false if counts::has_answers(traffic) => "none",
            false => "-",
        };
        let sum = sums.entry((caller(&named(edge.source)), callee(&named(edge.destination)), tls)).or_default();
        sum.traffic.add(traffic);
        sum.reply_sources.extend(edge.reply_sources);
        // Only the destination's proxy knows the policy.
        let of_reply = |outcome: Outcome| edge.reply_reasons.get(&outcome.key());
        let of_other_reply =
            || [Outcome::ProviderFailed, Outcome::NoRoute, Outcome::Overloaded].into_iter().find_map(of_reply);
        let of_failure = Some(&edge.reason).filter(|reason| !reason.is_empty());
        let reason = of_reply(Outcome::Denied).or(of_failure).or_else(of_other_reply);
        if let Some(reason) = reason.filter(|_| edge.inbound || sum.reason.is_empty()) {
            sum.reason.clone_from(reason);
        }
    }
    GetGraphResponse {
        seconds: response.seconds,
        edges: sums.into_iter().map(|(key, sum)| graph_edge(key, sum, response.seconds)).collect(),
        members: response.members.into_iter().map(member_status).collect(),
        edges_omitted: response.dropped_edges > 0,
        has_reporting_proxies: !response.reporting.is_empty(),
    }
}

fn graph_edge(
    (from, to, tls): EdgeKey,
    EdgeSum { traffic, reason, reply_sources }: EdgeSum,
    seconds: f64,
) -> GraphEdge {
    let milliseconds = |fraction| counts::quantile(&traffic, fraction).map(|latency| latency.as_secs_f64() * 1000.0);
    let replies = traffic.replies_by_outcome().map(|(outcome, count)| MeshReplies {
        outcome: outcome.name(),
        count,
        source: reply_sources.get(&outcome.key()).cloned(),
    });
    GraphEdge {
        from,
        to,
        tls: tls.to_owned(),
        requests_per_second: counts::rate(counts::requests(&traffic), seconds),
        error_percent: counts::error_percent(&traffic).unwrap_or_default(),
        p50_ms: milliseconds(0.5),
        p99_ms: milliseconds(0.99),
        requests: counts::requests(&traffic),
        client_errors: traffic.client_errors,
        server_errors: traffic.server_errors,
        no_response: traffic.no_response,
        connections: traffic.connections,
        refused_connections: counts::refused_connections(&traffic),
        open_connections: traffic.open_connections,
        active_requests: traffic.active_requests,
        hung_requests: traffic.hung_requests,
        replies: replies.collect(),
        retried_attempts: traffic.retried_attempts,
        request_bytes: traffic.request_bytes.saturating_add(traffic.tcp_received_bytes),
        response_bytes: traffic.response_bytes.saturating_add(traffic.tcp_sent_bytes),
        reason,
    }
}
