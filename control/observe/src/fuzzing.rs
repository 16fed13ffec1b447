//! The entry point of a fuzz target in `tests/fuzz/`, for the telemetry that proxies send.

use std::collections::BTreeSet;

use prost::Message;
use proto::{
    envoy::service::accesslog::v3::StreamAccessLogsMessage,
    mesh::{AccessLogEntries, ProxyReport, TrafficPeer},
};
use types::SpiffeId;

use crate::{
    backends::messages,
    edges::deduplicate,
    history::{Capacity, History},
    metrics,
    report::{count_edges, reporter_workload},
    requests::envoy,
};

/// Decodes `bytes` as a report, as access log entries and as Envoy's access log. Counts each twice, and renders the
/// metrics and the logs. Returns the number of series.
///
/// # Panics
/// If a sum overflows.
pub fn telemetry(bytes: &[u8]) -> usize {
    let identity = SpiffeId::parse("spiffe://cluster.local/ns/default/sa/a").expect("valid");
    let own = reporter_workload(&identity, TrafficPeer::default());
    let mut requests = AccessLogEntries::decode(bytes).unwrap_or_default().requests;
    requests.extend(envoy::access_log_entries(
        StreamAccessLogsMessage::decode(bytes).unwrap_or_default(),
        &identity,
        &own,
    ));
    let _logs = messages::logs(&requests.iter().collect::<Vec<_>>());
    let mut edges = ProxyReport::decode(bytes).unwrap_or_default().edges;
    edges.extend(requests.iter().map(envoy::edge));
    let mut history = History::new(Capacity { edges: 100, service_account_edges: 100, bytes: 1 << 20 });
    for _ in 0..2 {
        count_edges(&mut history, &identity, &own, edges.clone(), &BTreeSet::new());
    }
    let totals = history.totals(|_| true).edges;
    let series = metrics::series(&deduplicate(totals, &BTreeSet::new()), identity.trust_domain());
    let _exposition = metrics::exposition(&series);
    series.len()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use proto::mesh::{AccessLogEntry, ReportedEdge, Traffic};

    use super::*;

    proptest! {
        #[test]
        fn no_count_causes_a_panic(counts in vec(prop_oneof![0_u64..9, Just(1 << 25), Just(u64::MAX), any::<u64>()], 6)) {
            let traffic = Traffic {
                succeeded: counts[0],
                connections: counts[1],
                durations: counts[2..4].to_vec(),
                duration_micros: counts[4],
                request_bytes: counts[5],
                ..Traffic::default()
            };
            let edges = vec![ReportedEdge { traffic: Some(traffic), ..ReportedEdge::default() }];
            telemetry(&ProxyReport { edges, ..ProxyReport::default() }.encode_to_vec());
            let request = AccessLogEntry { duration_micros: counts[0], request_bytes: counts[1], ..Default::default() };
            let logged = AccessLogEntries { requests: vec![request], ..AccessLogEntries::default() };
            prop_assert!(telemetry(&logged.encode_to_vec()) > 0);
        }
    }
}
