//! The labels of Istio's metrics.

use filters::{Direction, PeerLabels, Workload};
use types::istio_labels::{self, UNKNOWN, or_unknown};
use xds::Labels;

use super::{RequestKey, RequestProtocol, StreamKey, TcpKey};
use crate::{PeerLabelsId, Telemetry};

impl Telemetry {
    pub(super) fn request_labels(&self, key: RequestKey) -> Labels {
        let protocol = match key.protocol {
            RequestProtocol::Http => "http",
            RequestProtocol::Grpc => "grpc",
        };
        let mut labels = self.peer_label_pairs(key.direction, key.source, key.destination);
        labels.push((istio_labels::PROTOCOL.into(), protocol.to_owned()));
        labels.push((istio_labels::RESPONSE_CODE.into(), key.status.to_string()));
        labels.push((istio_labels::GRPC_STATUS.into(), key.grpc_status.map_or_default(|status| status.to_string())));
        labels.push((istio_labels::RESPONSE_FLAGS.into(), key.flags.text()));
        labels
    }

    pub(super) fn tcp_labels(&self, key: TcpKey) -> Labels {
        let mut labels = self.peer_label_pairs(key.direction, key.source, key.destination);
        labels.push((istio_labels::PROTOCOL.into(), "tcp".to_owned()));
        labels.push((istio_labels::RESPONSE_FLAGS.into(), key.flags.text()));
        labels
    }

    /// The labels of a running stream. As in Istio, they lack the response's labels, which are not known yet.
    pub(super) fn stream_labels(&self, key: StreamKey) -> Labels {
        self.peer_label_pairs(key.direction, key.source, key.destination)
    }

    /// Source and destination, as seen from this proxy.
    fn peer_label_pairs(&self, direction: Direction, source: PeerLabelsId, destination: PeerLabelsId) -> Labels {
        let (from, to) = self.source_and_destination(direction, source, destination);
        let (reporter, peer) = match direction {
            Direction::Outbound => ("source", &to),
            Direction::Inbound => ("destination", &from),
        };
        let mut labels: Labels = vec![(istio_labels::REPORTER.into(), reporter.to_owned())];
        add_peer(&mut labels, istio_labels::SOURCE, &from);
        add_peer(&mut labels, istio_labels::DESTINATION, &to);
        add(&mut labels, istio_labels::SERVICE, [&to.service.host, &to.service.name, &to.service.namespace]);
        labels.push((istio_labels::SECURITY_POLICY.into(), security(direction, peer).to_owned()));
        labels
    }
}

/// Unlike Istio's sidecars, a caller's proxy reports whether it used mutual TLS. It does not know when no connection
/// was established.
fn security(direction: Direction, peer: &PeerLabels) -> &'static str {
    match direction {
        _ if peer.mutual_tls => "mutual_tls",
        Direction::Outbound if peer.workload == Workload::default() => UNKNOWN,
        _ => "none",
    }
}

fn add_peer(labels: &mut Labels, names: [&'static str; 8], peer: &PeerLabels) {
    let workload = &peer.workload;
    let values = [
        workload.workload_name(),
        &workload.namespace,
        &peer.principal,
        &workload.app,
        &workload.version,
        workload.canonical_service(),
        workload.canonical_revision(),
        peer.cluster(),
    ];
    add(labels, names, values);
}

fn add<const N: usize>(labels: &mut Labels, names: [&'static str; N], values: [&str; N]) {
    labels.extend(names.map(Into::into).into_iter().zip(values.map(or_unknown)));
}
