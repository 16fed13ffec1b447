//! The labels of Istio's metrics.

use xds::{Direction, Labels, PeerLabels, Workload};

use super::{RequestKey, RequestProtocol, TcpKey};
use crate::telemetry::{PeerLabelsId, Telemetry};

const UNKNOWN: &str = "unknown";

const END_NAMES: [[&str; 8]; 2] = [
    [
        "source_workload",
        "source_workload_namespace",
        "source_principal",
        "source_app",
        "source_version",
        "source_canonical_service",
        "source_canonical_revision",
        "source_cluster",
    ],
    [
        "destination_workload",
        "destination_workload_namespace",
        "destination_principal",
        "destination_app",
        "destination_version",
        "destination_canonical_service",
        "destination_canonical_revision",
        "destination_cluster",
    ],
];

impl Telemetry {
    pub(super) fn request_labels(&self, key: RequestKey) -> Labels {
        let protocol = match key.protocol {
            RequestProtocol::Http => "http",
            RequestProtocol::Grpc => "grpc",
        };
        let mut labels = self.end_labels(key.direction, key.source, key.destination);
        labels.push(("request_protocol".into(), protocol.to_owned()));
        labels.push(("response_code".into(), key.status.to_string()));
        labels.push((
            "grpc_response_status".into(),
            key.grpc_status.map(|status| status.to_string()).unwrap_or_default(),
        ));
        labels.push(("response_flags".into(), key.flags.text()));
        labels
    }

    pub(super) fn tcp_labels(&self, key: TcpKey) -> Labels {
        let mut labels = self.end_labels(key.direction, key.source, key.destination);
        labels.push(("request_protocol".into(), "tcp".to_owned()));
        labels.push(("response_flags".into(), key.flags.text()));
        labels
    }

    /// Source and destination, as seen from this proxy.
    fn end_labels(&self, direction: Direction, source: PeerLabelsId, destination: PeerLabelsId) -> Labels {
        let (from, to) = self.ends(direction, source, destination);
        let (reporter, peer) = match direction {
            Direction::Outbound => ("source", &to),
            Direction::Inbound => ("destination", &from),
        };
        let mut labels: Labels = vec![("reporter".into(), reporter.to_owned())];
        let [names_from, names_to] = END_NAMES;
        add_end(&mut labels, names_from, &from);
        add_end(&mut labels, names_to, &to);
        labels.push(("destination_service".into(), or_unknown(&to.service.host)));
        labels.push(("destination_service_name".into(), or_unknown(&to.service.name)));
        labels.push(("destination_service_namespace".into(), or_unknown(&to.service.namespace)));
        labels.push(("connection_security_policy".into(), security(direction, peer).to_owned()));
        labels
    }
}

/// Unlike Istio's sidecars, a caller's proxy tells whether it used mutual TLS. It does not know when nobody answered.
fn security(direction: Direction, peer: &PeerLabels) -> &'static str {
    match direction {
        _ if peer.mutual_tls => "mutual_tls",
        Direction::Outbound if peer.workload == Workload::default() => UNKNOWN,
        _ => "none",
    }
}

fn add_end(labels: &mut Labels, names: [&'static str; 8], end: &PeerLabels) {
    let workload = &end.workload;
    let values = [
        or_unknown(&workload.name),
        or_unknown(&workload.namespace),
        or_unknown(&end.principal),
        or_unknown(&workload.app),
        or_unknown(&workload.version),
        or_unknown(workload.canonical_service()),
        or_unknown(workload.canonical_revision()),
        or_unknown(&workload.cluster),
    ];
    labels.extend(names.into_iter().map(Into::into).zip(values));
}

fn or_unknown(text: &str) -> String {
    if text.is_empty() { UNKNOWN.to_owned() } else { text.to_owned() }
}
