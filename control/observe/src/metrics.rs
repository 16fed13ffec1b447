//! Istio's metrics of the whole mesh, without a series for each proxy.
//!
//! - The names and labels are those of the proxies' own metrics.
//! - Each series has a `member` label, so that its counters stay monotonic when a member restarts or does not respond.

use proto::mesh::{Edge, Responses, Traffic, TrafficPeer, TrafficResponse};
use types::{
    DurationHistogram, TrustDomain,
    istio_labels::{self, UNKNOWN, or_unknown},
    prometheus::Exposition,
};

use crate::{
    Observer,
    counts::{has_answers, number, requests},
    series::{Histogram, Sample, Series},
    workload_names::canonical_service,
};

type Labels = Vec<(&'static str, String)>;

impl Observer {
    /// The metrics of this member's proxies.
    pub(crate) fn series(&self) -> Vec<Series> {
        let mut edges = self.history.lock().totals(|_| true).edges;
        for edge in &mut edges {
            edge.member.clone_from(&self.local_server.server.name);
        }
        series(&edges, &self.trust_domain)
    }

    /// This member's version, as in its own metrics.
    pub(crate) fn build_series(&self) -> Series {
        let member = &*self.local_server.server.name;
        let labels = [("component", "pilot"), ("tag", env!("CARGO_PKG_VERSION")), ("member", member)];
        let labels = labels.map(|(name, value)| (name, value.to_owned())).into();
        Series {
            name: "istio_build",
            help: "The version of the control plane, as a label.",
            labels,
            value: Sample::Gauge(1.0),
        }
    }
}

/// The metrics of these edges, which have their totals, with the member if they name it.
pub(crate) fn series(edges: &[Edge], domain: &TrustDomain) -> Vec<Series> {
    let with_labels: Vec<_> = edges.iter().map(|edge| (edge, labels(edge, domain))).collect();
    let mut all = Vec::new();
    for (name, help, values) in FAMILIES {
        for (edge, labels) in &with_labels {
            let Some(traffic) = &edge.traffic else { continue };
            all.extend(values(edge, traffic).into_iter().map(|(more, value)| {
                let labels = labels.iter().cloned().chain(more).collect();
                Series { name, help, labels, value }
            }));
        }
    }
    all
}

/// Name, description, and the values of an edge with the labels that distinguish them.
type Family = (&'static str, &'static str, fn(&Edge, &Traffic) -> Vec<(Labels, Sample)>);
const FAMILIES: [Family; 8] = [
    ("istio_requests_total", "Requests.", |edge, _| edge.responses.iter().map(response).collect()),
    ("istio_request_duration_milliseconds", "Request duration, without a stream's lifetime.", |edge, traffic| {
        histogram(edge, &traffic.durations, number(traffic.duration_micros) / 1000.0)
    }),
    ("istio_request_bytes", "Request body sizes.", |edge, traffic| {
        histogram(edge, &traffic.request_sizes, number(traffic.request_bytes))
    }),
    ("istio_response_bytes", "Response body sizes.", |edge, traffic| {
        histogram(edge, &traffic.response_sizes, number(traffic.response_bytes))
    }),
    ("istio_tcp_connections_opened_total", "TCP connections opened.", |edge, traffic| {
        tcp(edge, traffic, traffic.connections.saturating_add(rejected_connections(edge, traffic)))
    }),
    ("istio_tcp_connections_closed_total", "TCP connections closed.", |edge, traffic| {
        tcp(edge, traffic, traffic.closed_connections.saturating_add(rejected_connections(edge, traffic)))
    }),
    ("istio_tcp_received_bytes_total", "Bytes received over TCP connections.", |edge, traffic| {
        tcp(edge, traffic, traffic.tcp_received_bytes)
    }),
    ("istio_tcp_sent_bytes_total", "Bytes sent over TCP connections.", |edge, traffic| {
        tcp(edge, traffic, traffic.tcp_sent_bytes)
    }),
];

fn response(response: &Responses) -> (Labels, Sample) {
    let Responses { code, grpc, grpc_status, flags, count, .. } = response;
    let grpc_status = if *grpc { grpc_status.to_string() } else { String::new() };
    let labels = vec![
        (istio_labels::PROTOCOL, protocol(*grpc)),
        (istio_labels::RESPONSE_CODE, code.to_string()),
        (istio_labels::GRPC_STATUS, grpc_status),
        (istio_labels::RESPONSE_FLAGS, flags.clone()),
    ];
    (labels, Sample::Counter(number(*count)))
}

fn protocol(grpc: bool) -> String {
    if grpc { "grpc" } else { "http" }.to_owned()
}

/// Nothing for an edge without requests.
fn histogram(edge: &Edge, counts: &[u64], sum: f64) -> Vec<(Labels, Sample)> {
    if counts.iter().all(|count| *count == 0) {
        return Vec::new();
    }
    let bounds = DurationHistogram::MESH.iter().map(|bound| bound.as_secs_f64() * 1000.0).collect();
    let mut counts = counts.to_vec();
    counts.resize(DurationHistogram::MESH.len() + 1, 0);
    let grpc = edge.responses.iter().any(|response| response.grpc);
    vec![(vec![(istio_labels::PROTOCOL, protocol(grpc))], Sample::Histogram(Histogram { bounds, counts, sum }))]
}

/// The replies of the mesh that are no responses. Istio counts such a connection as opened and closed.
fn rejected_connections(edge: &Edge, traffic: &Traffic) -> u64 {
    let responses = edge.responses.iter().map(|response| response.count).fold(0, u64::saturating_add);
    traffic.replies().saturating_sub(responses.saturating_sub(requests(traffic)))
}

/// Nothing for an edge without connections.
fn tcp(edge: &Edge, traffic: &Traffic, count: u64) -> Vec<(Labels, Sample)> {
    if [traffic.connections, traffic.open_connections, rejected_connections(edge, traffic)] == [0; 3] {
        return Vec::new();
    }
    let labels = vec![(istio_labels::PROTOCOL, "tcp".to_owned()), (istio_labels::RESPONSE_FLAGS, "-".to_owned())];
    vec![(labels, Sample::Counter(number(count)))]
}

fn labels(edge: &Edge, domain: &TrustDomain) -> Labels {
    let unknown = TrafficPeer::default();
    let source = edge.source.as_ref().unwrap_or(&unknown);
    let destination = edge.destination.as_ref().unwrap_or(&unknown);
    let mut labels = vec![(istio_labels::REPORTER, if edge.inbound { "destination" } else { "source" }.to_owned())];
    if !edge.member.is_empty() {
        labels.push(("member", edge.member.clone()));
    }
    peer_labels(&mut labels, istio_labels::SOURCE, source, domain);
    peer_labels(&mut labels, istio_labels::DESTINATION, destination, domain);
    let host = &destination.service;
    let (name, namespace) = types::names::service_of_host(host).unwrap_or((host.as_str(), ""));
    labels.extend(istio_labels::SERVICE.into_iter().zip([host.as_str(), name, namespace].map(or_unknown)));
    let security = match edge.mutual_tls {
        true => "mutual_tls",
        false if edge.inbound || edge.traffic.as_ref().is_some_and(has_answers) => "none",
        false => UNKNOWN,
    };
    labels.push((istio_labels::SECURITY_POLICY, security.to_owned()));
    labels
}

fn peer_labels(labels: &mut Labels, names: [&'static str; 8], peer: &TrafficPeer, domain: &TrustDomain) {
    let TrafficPeer { namespace, service_account, app, version, workload, cluster, .. } = peer;
    let is_known = !service_account.is_empty() || !workload.is_empty();
    let cluster = if cluster.is_empty() && is_known { domain.as_str() } else { cluster };
    let principal = match service_account.as_str() {
        "" => UNKNOWN.to_owned(),
        name => format!("spiffe://{cluster}/ns/{namespace}/sa/{name}"),
    };
    let revision = if peer.canonical_revision.is_empty() { version } else { &peer.canonical_revision };
    let revision = if revision.is_empty() && !workload.is_empty() { "latest".to_owned() } else { or_unknown(revision) };
    let values = [
        or_unknown(workload),
        or_unknown(namespace),
        principal,
        or_unknown(app),
        or_unknown(version),
        or_unknown(canonical_service(peer)),
        revision,
        or_unknown(cluster),
    ];
    labels.extend(names.into_iter().zip(values));
}

/// Prometheus' text exposition format. The series of a metric family must be adjacent.
pub(crate) fn exposition(all: &[Series]) -> String {
    let mut exposition = Exposition::default();
    for family in all.chunk_by(|left, right| left.name == right.name) {
        let Some(Series { name, help, value, .. }) = family.first() else { continue };
        let mut written = match value {
            Sample::Counter(_) => exposition.counter(name, help),
            Sample::Gauge(_) => exposition.gauge(name, help),
            Sample::Histogram(_) => exposition.histogram(name, help),
        };
        for series in family {
            let labels: Vec<_> = series.labels.iter().map(|(name, value)| (*name, value.as_str())).collect();
            match &series.value {
                Sample::Counter(value) | Sample::Gauge(value) => written.with(&labels, value),
                Sample::Histogram(histogram) => {
                    let buckets = histogram.cumulative().filter(|(bound, _)| bound.is_finite());
                    written.distribution(&labels, buckets, histogram.sum, histogram.count())
                }
            };
        }
    }
    exposition.into_text()
}

/// The metrics of the whole mesh, for a Prometheus scrape. `more`: other metrics.
pub(crate) fn scrape(totals: &TrafficResponse, more: Vec<Series>, domain: &TrustDomain) -> String {
    let mut all = series(&totals.edges, domain);
    all.extend(more);
    // Prometheus requires all series of a metric together.
    all.sort_by_key(|series| series.name);
    exposition(&all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic_peer(name: &str, service: &str) -> TrafficPeer {
        TrafficPeer {
            namespace: "default".to_owned(),
            service_account: name.to_owned(),
            app: name.to_owned(),
            workload: format!("{name}-v1"),
            service: service.to_owned(),
            ..TrafficPeer::default()
        }
    }

    fn scraped(edge: Edge) -> String {
        let totals = TrafficResponse { edges: vec![edge], ..TrafficResponse::default() };
        scrape(&totals, Vec::new(), &TrustDomain::parse("cluster.local").expect("valid"))
    }

    #[test]
    fn canonical_names_do_not_replace_the_labels_app_and_version() {
        let peer = TrafficPeer {
            canonical_service: "postgres".into(),
            canonical_revision: "17".into(),
            version: "v1".into(),
            ..traffic_peer("db", "")
        };
        let mut labels = Labels::new();
        peer_labels(&mut labels, istio_labels::SOURCE, &peer, &TrustDomain::parse("cluster.local").expect("valid"));
        let values: Vec<_> = labels[3..7].iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(values, ["db", "v1", "postgres", "17"]);
    }

    #[test]
    fn requests_have_istios_labels() {
        let traffic = Traffic { succeeded: 3, durations: vec![0, 2, 1], duration_micros: 4500, ..Traffic::default() };
        let text = scraped(Edge {
            source: Some(traffic_peer("shop", "")),
            destination: Some(traffic_peer("orders", "orders.default.svc.cluster.local")),
            mutual_tls: true,
            traffic: Some(traffic),
            responses: vec![Responses { code: 200, flags: "-".to_owned(), count: 3, ..Responses::default() }],
            member: "m1".to_owned(),
            ..Edge::default()
        });
        let line = text.lines().find(|line| line.starts_with("istio_requests_total{")).expect("a series");
        for label in [
            "member=\"m1\"",
            "reporter=\"source\"",
            "source_workload=\"shop-v1\"",
            "source_principal=\"spiffe://cluster.local/ns/default/sa/shop\"",
            "destination_service=\"orders.default.svc.cluster.local\"",
            "destination_service_name=\"orders\"",
            "connection_security_policy=\"mutual_tls\"",
            "response_code=\"200\"",
        ] {
            assert!(line.contains(label), "{label}: {line}");
        }
        assert!(line.ends_with("} 3"), "{line}");
        assert!(text.contains("le=\"1\"} 2") && text.contains("le=\"+Inf\"} 3"), "{text}");
        assert!(text.lines().any(|line| line.contains("milliseconds_sum") && line.ends_with("} 4.5")), "{text}");
        assert!(!text.contains("tcp"), "{text}");
    }

    #[test]
    fn connections_are_counted_separately() {
        let traffic =
            Traffic { connections: 2, tcp_sent_bytes: 70, succeeded: 1, response_bytes: 9, ..Traffic::default() };
        let text = scraped(Edge { inbound: true, traffic: Some(traffic), ..Edge::default() });
        let value = |name: &str| {
            let line = text.lines().find(|line| line.starts_with(name)).expect("a series");
            line.rsplit(' ').next().expect("a value").to_owned()
        };
        assert_eq!(
            (value("istio_tcp_connections_opened_total{"), value("istio_tcp_sent_bytes_total{")),
            ("2".into(), "70".into())
        );
    }
}
