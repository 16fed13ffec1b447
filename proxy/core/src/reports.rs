//! Reports to the control plane: the proxy's state, and its traffic by caller and callee.
//!
//! - A report has the traffic since the last one. A lost report is not resent.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use agent::{Config, ServerConnection, ServerConnections, node};
use futures_util::{Stream, StreamExt, stream};
use proto::mesh::{ProxyReport, UnhealthyEndpoint, observe_client::ObserveClient};
use tasks::TaskGroup;
use tokio_util::sync::CancellationToken;

use crate::worker::ProxyShared;

/// Time between two reports.
const INTERVAL: Duration = Duration::from_secs(1);
/// Fields of the edges in one message, by which the control plane limits it. More are sent in further messages.
const EDGE_FIELDS_MAX: usize = 15_000;
/// Calls in one message. With the longest strings, they and the edges stay below the control plane's message size
/// limit.
const CALLS_MAX: usize = 300;
/// Maximum number of unhealthy endpoints in a report.
const UNHEALTHY_MAX: usize = 100;

/// Sends the reports of a proxy, its spans, access log entries and tap events.
pub(crate) struct Reporter {
    pub(crate) config: Config,
    pub(crate) shared: Arc<ProxyShared>,
    /// The address of the port with the metrics.
    pub(crate) metrics: Option<SocketAddr>,
    /// The proxy is shutting down, or a hot restart has replaced it. It still serves for a while.
    pub(crate) stopping: CancellationToken,
}

impl Reporter {
    /// Sends to the control plane. Traffic does not depend on these tasks, so they are restarted.
    pub(crate) fn spawn(self, connections: ServerConnections, tasks: &TaskGroup) {
        let sender = (Arc::new(self), connections);
        let for_spans = sender.clone();
        let for_access_logs = sender.clone();
        tasks.spawn_restarting("reports", move || {
            let (reporter, connections) = sender.clone();
            async move { reporter.report(connections).await }
        });
        tasks.spawn_restarting("span-export", move || {
            let (reporter, connections) = for_spans.clone();
            async move { reporter.shared.telemetry.send_spans(connections).await }
        });
        tasks.spawn_restarting("request-export", move || {
            let (reporter, connections) = for_access_logs.clone();
            async move { reporter.shared.telemetry.send_entries(&reporter.config, connections).await }
        });
    }

    async fn report(&self, mut connections: ServerConnections) {
        loop {
            let connection = connections.next().await;
            connection.lost.run_until_cancelled(self.report_to(&connection)).await;
        }
    }

    async fn report_to(&self, connection: &ServerConnection) {
        let node = node(&self.config, self.config.advertise_address(connection.address)).id;
        let metrics_address = self.metrics_address(connection.address).map(|address| address.to_string());
        let own = ProxyReport { node, metrics_address: metrics_address.unwrap_or_default(), ..ProxyReport::default() };
        loop {
            let reports = reports(self.shared.clone(), own.clone(), self.stopping.clone());
            if let Err(status) = ObserveClient::new(connection.channel.clone()).report(reports).await {
                tracing::debug!(error = net::call_error(&status), "the report stream to the control plane closed");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// The address at which others can scrape the proxy's metrics. `None` if only this host can, and the control plane
    /// is on another.
    fn metrics_address(&self, server: SocketAddr) -> Option<SocketAddr> {
        let mut address = self.metrics?;
        if address.ip().is_unspecified() {
            address.set_ip(self.config.advertise_address(server));
        }
        Some(address).filter(|address| !address.ip().is_loopback() || server.ip().is_loopback())
    }
}

/// A report now, one each second, and one as soon as the proxy stops. `own` has the fields that are the same in each
/// report on one control plane connection.
fn reports(
    shared: Arc<ProxyShared>,
    own: ProxyReport,
    stop: CancellationToken,
) -> impl Stream<Item = ProxyReport> + Send {
    // The state is whether the last report has said that the proxy stops. It is `None` before the first.
    let reports = stream::unfold(None, move |reported_stop: Option<bool>| {
        let shared = shared.clone();
        let own = own.clone();
        let stop = stop.clone();
        async move {
            if let Some(reported_stop) = reported_stop {
                tokio::select! {
                    () = tasks::next_tick(INTERVAL) => {}
                    () = stop.cancelled(), if !reported_stop => {}
                }
            }
            let stopping = stop.is_cancelled();
            Some((stream::iter(shared.report(own, stopping)), Some(stopping)))
        }
    });
    reports.flatten()
}

impl ProxyShared {
    /// The state and the traffic since the last report, in one or more messages.
    fn report(&self, own: ProxyReport, stopping: bool) -> Vec<ProxyReport> {
        let not_after = self.credentials.svid().map(|svid| svid.validity().not_after);
        let not_after = not_after.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        let down = self.telemetry.supervisor.down().into_iter().map(|task| format!("the task {task} is down"));
        let state = ProxyReport {
            workload: Some(self.telemetry.local_workload()),
            certificate_not_after: not_after.map_or(0, |time| i64::try_from(time.as_secs()).unwrap_or(i64::MAX)),
            problems: down.chain(self.telemetry.problems.all()).chain(self.scripts.problems(Instant::now())).collect(),
            stopping,
            unhealthy: self.unhealthy(),
            handshakes: self.telemetry.edge_handshakes.recent(Instant::now()),
            ..own
        };
        let edges = self.telemetry.traffic_since_last();
        let (calls, mut dropped_calls) = self.telemetry.calls_since_last();
        let mut recorded = self.telemetry.recorded_since_last();
        let mut edges = edges.into_iter();
        let mut calls = calls.into_iter();
        let mut messages = Vec::new();
        while messages.is_empty() || edges.len() + calls.len() > 0 {
            let mut fields = 0;
            let fitting = edges.as_slice().iter().take_while(|edge| {
                fields += 30
                    + 6 * edge.responses.len()
                    + 3 * edge.traffic.as_ref().map_or(0, |traffic| traffic.latencies.len());
                fields <= EDGE_FIELDS_MAX
            });
            let fitting = fitting.count().max(1);
            messages.push(ProxyReport {
                edges: edges.by_ref().take(fitting).collect(),
                calls: calls.by_ref().take(CALLS_MAX).collect(),
                dropped_calls: std::mem::take(&mut dropped_calls),
                recorded: std::mem::take(&mut recorded),
                continued: !messages.is_empty(),
                ..state.clone()
            });
        }
        messages
    }

    /// Endpoints of other workloads that get no requests now. One that serves several clusters is named once.
    fn unhealthy(&self) -> Vec<UnhealthyEndpoint> {
        let now = Instant::now();
        let snapshot = self.snapshot.load();
        let clusters = snapshot.clusters.values().filter(|cluster| !cluster.config.is_inbound());
        let unhealthy = clusters.flat_map(|cluster| {
            let service = &cluster.config.service.host;
            cluster.unhealthy(now).map(move |(address, reason)| ((service, address), reason))
        });
        let unhealthy = unhealthy.take(UNHEALTHY_MAX).collect::<BTreeMap<_, _>>().into_iter();
        let named = unhealthy.map(|((service, address), reason)| UnhealthyEndpoint {
            service: service.clone(),
            address: address.to_string(),
            reason,
        });
        named.collect()
    }
}
