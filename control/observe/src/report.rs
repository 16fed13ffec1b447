//! Receives the reports of one proxy.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use proto::mesh::{ProxyReport, ReportedEdge, TrafficPeer};
use types::{Durations, SpiffeId};

use crate::{ObserveState, history::EdgeKey, proxies::ProxyKey};

/// Characters of a name in a report.
const NAME_LENGTH_MAX: usize = 253;

/// The reports of one proxy. Dropping it marks the proxy as disconnected.
pub(crate) struct ReportingProxy {
    shared: Arc<ObserveState>,
    stream: u64,
    key: Option<ProxyKey>,
}

impl ReportingProxy {
    pub(crate) fn new(shared: Arc<ObserveState>) -> Self {
        let stream = shared.reports.lock().new_stream();
        Self { shared, stream, key: None }
    }

    /// `account`: that of the proxy's certificate.
    pub(crate) fn receive(&mut self, account: &SpiffeId, report: ProxyReport) {
        // A stream belongs to one proxy: the first report names it.
        let node = || ProxyKey { account: account.clone(), node: shorten(&report.node) };
        let key = self.key.get_or_insert_with(node);
        self.shared.reports.lock().put(key, self.stream, &report);
        self.shared.add_edges(&own_peer(account, report.workload.unwrap_or_default()), report.edges);
    }
}

impl ObserveState {
    /// Counts the traffic of a proxy. `own`: its workload, with the account of its certificate.
    pub(crate) fn add_edges(&self, own: &TrafficPeer, edges: Vec<ReportedEdge>) {
        let now = unix_time();
        let mut history = self.history.lock();
        for edge in edges {
            let Some(mut traffic) = edge.traffic else { continue };
            for counts in [&mut traffic.durations, &mut traffic.request_sizes, &mut traffic.response_sizes] {
                counts.truncate(Durations::MESH.len() + 1);
            }
            let peer = truncated(edge.peer.unwrap_or_default());
            let (source, mut destination) = if edge.inbound { (peer, own.clone()) } else { (own.clone(), peer) };
            destination.service = shorten(&edge.service);
            let key = EdgeKey { source, destination, mutual_tls: edge.mutual_tls, inbound: edge.inbound };
            history.add(key, &traffic, &edge.responses, now);
        }
    }
}

impl Drop for ReportingProxy {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.shared.reports.lock().end(key, self.stream);
        }
    }
}

/// The time since the Unix epoch.
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// A proxy's own workload. Its account is that of the certificate, whatever the report says.
pub(crate) fn own_peer(account: &SpiffeId, workload: TrafficPeer) -> TrafficPeer {
    let account = account.account();
    let (namespace, service_account) =
        account.map(|(namespace, account)| (namespace.to_string(), account.to_string())).unwrap_or_default();
    TrafficPeer { namespace, service_account, service: String::new(), ..truncated(workload) }
}

pub(crate) fn truncated(traffic_peer: TrafficPeer) -> TrafficPeer {
    let TrafficPeer { namespace, service_account, app, version, service, workload } = traffic_peer;
    TrafficPeer {
        namespace: shorten(&namespace),
        service_account: shorten(&service_account),
        app: shorten(&app),
        version: shorten(&version),
        service: shorten(&service),
        workload: shorten(&workload),
    }
}

fn shorten(name: &str) -> String {
    name.chars().take(NAME_LENGTH_MAX).collect()
}
