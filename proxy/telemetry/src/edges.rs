//! The traffic between this proxy's workload and others, for reports.
//!
//! - It is read from the counters of the metrics, so that requests cost little more.

use std::{collections::HashMap, sync::Arc, time::Instant};

use filters::{Direction, PeerLabels};
use proto::mesh::{ReportedEdge, Responses, Traffic, TrafficPeer};

use super::{PeerLabelsId, Telemetry};

/// An edge, by the IDs of its labels.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct EdgeKey {
    pub(crate) direction: Direction,
    pub(crate) source: PeerLabelsId,
    pub(crate) destination: PeerLabelsId,
    /// A route, or a gRPC method.
    pub(crate) route: Option<Arc<str>>,
}

impl EdgeKey {
    pub(crate) fn new(direction: Direction, source: PeerLabelsId, destination: PeerLabelsId) -> Self {
        Self { direction, source, destination, route: None }
    }
}

/// The edges of one report.
#[derive(Default)]
pub(crate) struct Edges(HashMap<EdgeKey, (Traffic, Vec<Responses>)>);

impl Edges {
    pub(crate) fn traffic(&mut self, key: EdgeKey) -> &mut Traffic {
        &mut self.0.entry(key).or_default().0
    }

    pub(crate) fn add(&mut self, key: EdgeKey, traffic: &Traffic, responses: Responses) {
        let edge = self.0.entry(key).or_default();
        edge.0.add(traffic);
        edge.1.push(responses);
    }
}

impl Telemetry {
    /// The edges with traffic since the last call, or with active requests or connections.
    pub fn traffic_since_last(&self) -> Vec<ReportedEdge> {
        let mut edges = Edges::default();
        for shard in &self.shards {
            shard.lock().report(&mut edges, Instant::now());
        }
        edges.0.into_iter().map(|(key, (traffic, responses))| self.edge(&key, traffic, responses)).collect()
    }

    /// The peer metadata of the proxy's own workload.
    pub fn local_workload(&self) -> TrafficPeer {
        let own = self.own();
        traffic_peer(&PeerLabels {
            workload: own.workload.clone(),
            principal: own.principal.clone(),
            ..PeerLabels::default()
        })
    }

    fn edge(&self, key: &EdgeKey, traffic: Traffic, responses: Vec<Responses>) -> ReportedEdge {
        let destination = self.peer(key.destination);
        let inbound = key.direction == Direction::Inbound;
        let peer = if inbound { self.peer(key.source) } else { destination.clone() };
        ReportedEdge {
            inbound,
            service: destination.service.host.clone(),
            mutual_tls: peer.mutual_tls,
            peer: Some(traffic_peer(&peer)),
            traffic: Some(traffic),
            responses,
            route: key.route.as_deref().unwrap_or_default().to_owned(),
        }
    }
}

/// The peer metadata of a workload. The service account is that of its certificate.
pub(crate) fn traffic_peer(labels: &PeerLabels) -> TrafficPeer {
    let workload = &labels.workload;
    let spiffe_id = types::SpiffeId::parse(&labels.principal).ok();
    let service_account = spiffe_id.as_ref().and_then(|id| id.service_account());
    let app = if workload.app.is_empty() { workload.workload_name() } else { &workload.app };
    let names = workload.names.as_deref();
    // A canonical name that equals its label is omitted. The peer then equals that of a proxy without these names, so
    // the control plane counts both in one series.
    let unless_equal =
        |name: Option<&String>, label: &str| name.filter(|name| *name != label).cloned().unwrap_or_default();
    TrafficPeer {
        owner: names.map_or_default(|names| names.workload.clone()),
        canonical_service: unless_equal(names.map(|names| &names.service), app),
        canonical_revision: unless_equal(names.map(|names| &names.revision), &workload.version),
        namespace: service_account.map_or_else(|| workload.namespace.clone(), |(namespace, _)| namespace.to_string()),
        service_account: service_account.map_or_default(|(_, service_account)| service_account.to_string()),
        app: app.to_owned(),
        version: workload.version.clone(),
        service: String::new(),
        workload: workload.name.clone(),
        cluster: labels.cluster().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use filters::{ResponseFlags, Service, Workload};
    use proto::mesh::Outcome;

    use super::*;
    use crate::{LocalWorkload, RequestKey, RequestProtocol, RequestStats, TagsId, TcpKey};
    use agent::Config;

    fn orders() -> PeerLabels {
        PeerLabels {
            workload: Workload { app: "orders".to_owned(), version: "v1".to_owned(), ..Workload::default() },
            service: Service { host: "orders.default.svc.cluster.local".to_owned(), ..Service::default() },
            principal: "spiffe://cluster.local/ns/default/sa/orders".to_owned(),
            mutual_tls: true,
        }
    }

    #[test]
    fn a_report_has_the_traffic_since_the_last_one() {
        let telemetry = Telemetry::new(LocalWorkload::default(), &Config::default()).expect("there is no log");
        let orders = telemetry.peer_labels(orders()).id;
        let count = |status, grpc_status| {
            let key = RequestKey {
                direction: Direction::Outbound,
                source: PeerLabelsId::UNKNOWN,
                destination: orders,
                protocol: RequestProtocol::Http,
                status,
                grpc_status,
                flags: ResponseFlags::default(),
                tags: TagsId::default(),
                outcome: Outcome::Answered,
                routes: [0; 2],
            };
            let duration = Duration::from_millis(3);
            let stream_latency = grpc_status.map(|_| Duration::from_millis(1));
            let stats = RequestStats { duration, stream_latency, received: 10, sent: 20, ..RequestStats::default() };
            telemetry.shard(0).request(None, key, ["", ""], &stats);
        };
        for (status, grpc_status) in [(200, None), (404, None), (503, None), (0, None), (200, Some(13)), (200, Some(0))]
        {
            count(status, grpc_status);
        }
        let [edge] = <[_; 1]>::try_from(telemetry.traffic_since_last()).expect("one edge");
        let peer = edge.peer.expect("set");
        assert_eq!(
            (peer.app.as_str(), peer.version.as_str(), peer.service_account.as_str()),
            ("orders", "v1", "orders")
        );
        assert!(edge.mutual_tls && !edge.inbound && edge.service.starts_with("orders.default"));
        assert_eq!(edge.responses.iter().map(|response| response.count).sum::<u64>(), 6);
        let traffic = edge.traffic.expect("set");
        let classes = [traffic.succeeded, traffic.client_errors, traffic.server_errors, traffic.no_response];
        assert_eq!(classes, [2, 1, 2, 1]);
        assert_eq!((traffic.durations[2], traffic.request_bytes, traffic.response_bytes), (4, 60, 120));
        assert_eq!(traffic.duration_micros, 14_000);
        let latencies = [(proto::latency_bucket(1_000), 2), (proto::latency_bucket(3_000), 4)];
        assert_eq!(traffic.latencies, latencies.into(), "a stream's lifetime is not its latency");
        assert_eq!((traffic.request_sizes[3], traffic.response_sizes[4]), (6, 6));

        assert!(telemetry.traffic_since_last().is_empty(), "nothing happened since");
        count(200, None);
        let mut edge = telemetry.traffic_since_last().pop().expect("an edge");
        let traffic = edge.traffic.take().expect("set");
        assert_eq!((traffic.succeeded, traffic.client_errors, traffic.durations.iter().sum::<u64>()), (1, 0, 1));
        let expected = Responses {
            code: 200,
            flags: "-".to_owned(),
            count: 1,
            outcome: Outcome::Answered.into(),
            ..Responses::default()
        };
        assert_eq!(edge.responses, [expected]);
    }

    #[test]
    fn a_reply_of_the_mesh_is_only_an_outcome_and_a_failed_attempt_is_also_an_error() {
        let telemetry = Telemetry::new(LocalWorkload::default(), &Config::default()).expect("there is no log");
        let direction = Direction::Outbound;
        let source = PeerLabelsId::UNKNOWN;
        let destination = telemetry.peer_labels(orders()).id;
        let flags = ResponseFlags::default();
        let tags = TagsId::default();
        for (status, outcome) in [(429, Outcome::Limited), (503, Outcome::ConnectRefused)] {
            let protocol = RequestProtocol::Http;
            let key = RequestKey {
                direction,
                source,
                destination,
                protocol,
                status,
                grpc_status: None,
                flags,
                tags,
                outcome,
                routes: [0; 2],
            };
            telemetry.shard(0).request(None, key, ["", ""], &RequestStats::default());
            telemetry.shard(0).tcp_rejected(TcpKey { direction, source, destination, flags, tags, outcome });
        }
        let traffic = telemetry.traffic_since_last().pop().and_then(|edge| edge.traffic).expect("an edge");
        assert_eq!([Outcome::Limited, Outcome::ConnectRefused].map(|outcome| traffic.count(outcome)), [2, 2]);
        assert_eq!(
            [traffic.client_errors, traffic.server_errors, traffic.connections, traffic.failed_connections],
            [0, 1, 1, 1]
        );
        assert_eq!(traffic.latencies.values().sum::<u64>(), 1);
        assert_eq!(traffic.durations.iter().sum::<u64>(), 2, "Istio's histogram has all requests");
    }

    #[test]
    fn a_reported_pod_has_its_instance_and_its_recorded_names() {
        let mut labels = orders();
        labels.workload.name = "orders-db-0".to_owned();
        labels.workload.names = types::pod::WorkloadNames::parse("orders-db;orders;17").map(Arc::new);
        let TrafficPeer { workload, owner, canonical_service, canonical_revision, version, .. } = traffic_peer(&labels);
        assert_eq!(
            [workload, owner, canonical_service, canonical_revision, version],
            ["orders-db-0", "orders-db", "", "17", "v1"]
        );
    }

    #[test]
    fn connections_are_reported_until_they_close() {
        let telemetry = Telemetry::new(LocalWorkload::default(), &Config::default()).expect("there is no log");
        let destination = telemetry.peer_labels(orders()).id;
        let direction = Direction::Outbound;
        let source = PeerLabelsId::UNKNOWN;
        let key = TcpKey {
            direction,
            source,
            destination,
            flags: ResponseFlags::default(),
            tags: TagsId::default(),
            outcome: Outcome::Answered,
        };
        let reported = || {
            let traffic = telemetry.traffic_since_last().pop()?.traffic?;
            Some((traffic.connections, traffic.open_connections, traffic.closed_connections))
        };
        let open = telemetry.shard(0).tcp_opened(key, Arc::default());
        assert_eq!((reported(), reported()), (Some((1, 1, 0)), Some((0, 1, 0))));
        telemetry.shard(0).tcp_closed(open, false);
        assert_eq!((reported(), reported()), (Some((0, 0, 1)), None));
    }
}
