//! The traffic between this proxy's workload and others, for reports.
//!
//! - It is read from the counters of the metrics, so that requests cost nothing more.

use std::collections::HashMap;

use proto::mesh::{ReportedEdge, Responses, Traffic, TrafficPeer};
use xds::{Direction, PeerLabels, ResponseFlags};

use super::{PeerLabelsId, Telemetry, metrics::RequestProtocol};

/// The direction, source and destination of an edge, by the IDs of their labels.
type EdgeKey = (Direction, PeerLabelsId, PeerLabelsId);
/// The properties by which the responses of an edge are distinguished.
type ResponseKey = (RequestProtocol, u16, Option<u32>, ResponseFlags);

/// The counts of each edge when it was last reported.
#[derive(Default)]
pub(super) struct LastReported(HashMap<EdgeKey, Totals>);

/// The cumulative counters of one edge.
#[derive(Clone, Default, PartialEq)]
struct Totals {
    traffic: Traffic,
    responses: HashMap<ResponseKey, u64>,
}

impl Telemetry {
    /// The edges with traffic since the last call.
    pub(crate) fn traffic_since_last(&self) -> Vec<ReportedEdge> {
        let totals = self.edge_totals();
        let mut last = self.last_reported.lock();
        let changed = totals.iter().filter(|(edge_key, now)| last.0.get(edge_key) != Some(now));
        let edges = changed.map(|(edge_key, now)| match last.0.get(edge_key) {
            Some(before) => self.edge(*edge_key, now.since(before)),
            None => self.edge(*edge_key, now.clone()),
        });
        let edges = edges.collect();
        last.0 = totals;
        edges
    }

    /// The names of the proxy's own workload.
    pub(crate) fn own_peer(&self) -> TrafficPeer {
        let own = &self.own;
        traffic_peer(&PeerLabels {
            workload: own.workload.clone(),
            principal: own.principal.clone(),
            ..PeerLabels::default()
        })
    }

    fn edge_totals(&self) -> HashMap<EdgeKey, Totals> {
        let mut totals = HashMap::<EdgeKey, Totals>::new();
        for shard in &self.shards {
            let shard = shard.lock();
            for (key, counts) in shard.requests() {
                let Totals { traffic, responses } =
                    totals.entry((key.direction, key.source, key.destination)).or_default();
                *traffic.class_mut(key.status.into(), key.grpc_status, &key.flags.text()) += counts.duration.count();
                let response = (key.protocol, key.status, key.grpc_status, key.flags);
                *responses.entry(response).or_default() += counts.duration.count();
                counts.duration.add_to(&mut traffic.durations);
                traffic.duration_micros += counts.duration.total_micros();
                counts.received.add_to(&mut traffic.request_sizes);
                counts.sent.add_to(&mut traffic.response_sizes);
                traffic.request_bytes += counts.received.total();
                traffic.response_bytes += counts.sent.total();
            }
            for (key, counts) in shard.connections() {
                let Totals { traffic, .. } = totals.entry((key.direction, key.source, key.destination)).or_default();
                traffic.connections += counts.opened;
                traffic.closed_connections += counts.closed;
                traffic.request_bytes += counts.received;
                traffic.response_bytes += counts.sent;
            }
        }
        totals
    }

    fn edge(&self, (direction, source, destination): EdgeKey, totals: Totals) -> ReportedEdge {
        let source = self.peer(source);
        let destination = self.peer(destination);
        let inbound = direction == Direction::Inbound;
        let peer = if inbound { source } else { destination.clone() };
        ReportedEdge {
            inbound,
            service: destination.service.host.clone(),
            mutual_tls: peer.mutual_tls,
            peer: Some(traffic_peer(&peer)),
            traffic: Some(totals.traffic),
            responses: totals.responses.into_iter().map(responses).collect(),
        }
    }
}

fn responses(((protocol, status, grpc_status, flags), count): (ResponseKey, u64)) -> Responses {
    Responses {
        code: status.into(),
        grpc: protocol == RequestProtocol::Grpc,
        grpc_status: grpc_status.unwrap_or_default(),
        flags: flags.text(),
        count,
    }
}

impl Totals {
    /// The delta since `before`.
    fn since(&self, before: &Self) -> Self {
        let now = &self.traffic;
        let old = &before.traffic;
        let traffic = Traffic {
            succeeded: now.succeeded - old.succeeded,
            client_errors: now.client_errors - old.client_errors,
            server_errors: now.server_errors - old.server_errors,
            no_response: now.no_response - old.no_response,
            durations: delta(&now.durations, &old.durations),
            duration_micros: now.duration_micros - old.duration_micros,
            request_bytes: now.request_bytes - old.request_bytes,
            response_bytes: now.response_bytes - old.response_bytes,
            connections: now.connections - old.connections,
            closed_connections: now.closed_connections - old.closed_connections,
            request_sizes: delta(&now.request_sizes, &old.request_sizes),
            response_sizes: delta(&now.response_sizes, &old.response_sizes),
        };
        let more = |(key, count): (&ResponseKey, &u64)| {
            let more = count - before.responses.get(key).copied().unwrap_or_default();
            (more > 0).then_some((*key, more))
        };
        Self { traffic, responses: self.responses.iter().filter_map(more).collect() }
    }
}

fn delta(now: &[u64], before: &[u64]) -> Vec<u64> {
    let before = before.iter().copied().chain(std::iter::repeat(0));
    now.iter().zip(before).map(|(now, before)| now - before).collect()
}

/// The names of a workload. The service account is that of its certificate.
pub(super) fn traffic_peer(labels: &PeerLabels) -> TrafficPeer {
    let workload = &labels.workload;
    let account = types::SpiffeId::parse(&labels.principal).ok();
    let account = account.as_ref().and_then(|id| id.account());
    TrafficPeer {
        namespace: account.map_or_else(|| workload.namespace.clone(), |(namespace, _)| namespace.to_string()),
        service_account: account.map(|(_, account)| account.to_string()).unwrap_or_default(),
        app: if workload.app.is_empty() { workload.name.clone() } else { workload.app.clone() },
        version: workload.version.clone(),
        service: String::new(),
        workload: workload.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use xds::{Service, Workload};

    use super::*;
    use crate::telemetry::{LocalWorkload, RequestKey, RequestStats, TagsId, TcpKey};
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
        let orders = telemetry.peer_labels(orders());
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
            };
            let duration = Duration::from_millis(3);
            telemetry.request(0, key, &RequestStats { duration, received: 10, sent: 20, ..RequestStats::default() });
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
        assert_eq!((traffic.durations[2], traffic.request_bytes, traffic.response_bytes), (6, 60, 120));
        assert_eq!(traffic.duration_micros, 18_000);
        assert_eq!((traffic.request_sizes[3], traffic.response_sizes[4]), (6, 6));

        assert!(telemetry.traffic_since_last().is_empty(), "nothing happened since");
        count(200, None);
        let mut edge = telemetry.traffic_since_last().pop().expect("an edge");
        let traffic = edge.traffic.take().expect("set");
        assert_eq!((traffic.succeeded, traffic.client_errors, traffic.durations.iter().sum::<u64>()), (1, 0, 1));
        let expected = Responses { code: 200, flags: "-".to_owned(), count: 1, ..Responses::default() };
        assert_eq!(edge.responses, [expected]);
    }

    #[test]
    fn connections_are_reported_when_they_open_and_when_they_close() {
        let telemetry = Telemetry::new(LocalWorkload::default(), &Config::default()).expect("there is no log");
        let destination = telemetry.peer_labels(orders());
        let direction = Direction::Outbound;
        let source = PeerLabelsId::UNKNOWN;
        let key = TcpKey { direction, source, destination, flags: ResponseFlags::default(), tags: TagsId::default() };
        let reported = || {
            let traffic = telemetry.traffic_since_last().pop()?.traffic?;
            Some((traffic.connections, traffic.closed_connections))
        };
        telemetry.tcp_opened(0, key);
        assert_eq!(reported(), Some((1, 0)));
        telemetry.tcp_closed(0, key, 1, 2);
        assert_eq!((reported(), reported()), (Some((0, 1)), None));
    }
}
