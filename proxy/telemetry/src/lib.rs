//! Metrics, access logs and traces.
//!
//! Owns: counters, their labels, log lines, and spans.
//! In:   one `StreamInfo` for each request and connection, from the worker that served it.
//! Out:  Istio's metrics in Prometheus' text format and log lines; to the control plane a report a second, spans, and
//! access log entries for backends and taps.
//!
//! - Each worker counts in a shard of its own. A scrape merges the shards. Only the worker and the scrape lock a shard.
//! - Label cardinality is bounded. Beyond the bound, the labels are `unknown`.
//! - Idle series expire, and free their labels.
//! - Logging a request or sending a span never waits. If a queue is full, the line or span is dropped and counted.
//! - A request that is neither logged nor tapped nor traced is only counted, unless it has failed or is the slowest of
//!   its kind.

mod access_log;
mod byte_counters;
mod calls;
mod dns_failures;
mod edges;
mod export_queue;
mod handshakes;
mod label_table;
mod metrics;
mod peer_labels;
pub mod peer_metadata;
mod requests;
mod tags;
mod taps;
mod trace;

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use agent::{Config, Problems};
use filters::{PeerLabels, StreamInfo, Workload};
use http::HeaderValue;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use proto::{
    mesh::{AccessLogEntry, ReportedCall},
    opentelemetry::trace::v1::Span,
};
use tasks::Supervisor;
use tokio::sync::Notify;
use xds::{LogConfig, LogSink, SpanTarget};

use self::{
    access_log::LogFiles, dns_failures::DnsFailures, export_queue::ExportQueue, handshakes::EdgeHandshakes,
    label_table::LabelTable, peer_labels::OwnWorkload, tags::Tags, taps::Taps,
};

pub use byte_counters::ByteCounters;
pub use calls::{Call, CallTable, OpenCall};
pub use dns_failures::DnsFailure;
pub use metrics::{
    ActiveRequest, InFlightId, ProxyStats, RequestKey, RequestProtocol, RequestStats, Shard, StreamKey, TcpKey,
    UploadProgress,
};
pub use peer_labels::{InternedPeer, LocalWorkload, PeerLabelsId};
pub use tags::TagsId;
pub use trace::{ClientSpans, Trace, trace_of};

/// The telemetry of all workers.
pub struct Telemetry {
    /// The workload as the proxy's flags describe it.
    configured: OwnWorkload,
    /// The workload with the names of its pod, once the control plane has sent them.
    named: OnceLock<OwnWorkload>,
    peers: Mutex<LabelTable<PeerLabels>>,
    tags: Mutex<LabelTable<Tags>>,
    shards: Box<[Mutex<Shard>]>,
    /// A scrape and an expiry each hold this lock throughout, so that a scrape sees each count exactly once.
    carried_over: Mutex<metrics::CarriedOver>,
    /// The distinct calls, in one table for each worker.
    pub calls: Box<[CallTable]>,
    logs: LogFiles,
    taps: Taps,
    /// The access log entries that wait to be sent to the control plane.
    log_entries: ExportQueue<AccessLogEntry>,
    /// The spans that wait to be sent to the control plane.
    spans: ExportQueue<(Arc<SpanTarget>, Span)>,

    /// The DNS names that did not resolve at the last lookup.
    pub dns_failures: DnsFailures,
    /// The TLS handshakes with clients outside the mesh.
    pub edge_handshakes: EdgeHandshakes,
    /// Failed and slow requests for the control plane's flight recorder. The next report takes them.
    recorded: Mutex<Vec<AccessLogEntry>>,
    /// What is wrong with this proxy, for its reports.
    pub problems: Problems,
    /// The metrics of the proxy itself.
    pub proxy_stats: Arc<ProxyStats>,
    /// The state of its tasks is a part of the metrics, of readiness and of the reports.
    pub supervisor: Supervisor,
    /// A port of this host refused a connection, perhaps the workload's.
    pub refused_locally: Arc<Notify>,
}

impl Telemetry {
    /// Opens the access logs, and fails if one cannot be opened.
    pub fn new(own: LocalWorkload, config: &Config) -> io::Result<Self> {
        let limits = &config.limits;
        Ok(Self {
            configured: OwnWorkload::new(own),
            named: OnceLock::new(),
            peers: Mutex::new(LabelTable::new(PeerLabels::default(), limits.metric_label_sets_max)),
            tags: Mutex::new(LabelTable::new(Tags::default(), limits.metric_tag_values_max)),
            shards: (0..limits.worker_count()).map(|_| Mutex::default()).collect(),
            carried_over: Mutex::default(),
            calls: (0..limits.worker_count()).map(|_| CallTable::default()).collect(),
            logs: LogFiles::open(config)?,
            taps: Taps::default(),
            log_entries: ExportQueue::new(limits.logged_requests_queue, AccessLogEntry::encoded_len),
            spans: ExportQueue::new(limits.spans_queue, |(_, span)| span.encoded_len()),
            dns_failures: DnsFailures::default(),
            edge_handshakes: EdgeHandshakes::default(),
            recorded: Mutex::default(),
            problems: Problems::default(),
            proxy_stats: Arc::default(),
            supervisor: config.supervisor.clone(),
            refused_locally: Arc::default(),
        })
    }

    /// The number of workers, each of which has a shard.
    pub fn workers(&self) -> usize {
        self.shards.len()
    }

    /// The metadata exchange header of this proxy's workload.
    pub fn own_metadata(&self) -> Option<&HeaderValue> {
        self.own().metadata.as_ref()
    }

    /// The labels of a client with the workload from its peer metadata. `None` if the client is unauthenticated.
    pub fn labels_from_metadata(&self, client: PeerLabelsId, metadata: &[u8]) -> Option<InternedPeer> {
        let mut labels = PeerLabels::clone(&self.peer(client));
        let workload = peer_metadata::decode(metadata).filter(|_| labels.mutual_tls)?;
        let namespace = std::mem::take(&mut labels.workload.namespace);
        labels.workload = Workload { namespace, ..workload };
        Some(self.peer_labels(labels))
    }

    /// The counts of a worker.
    pub fn shard(&self, worker: usize) -> MutexGuard<'_, Shard> {
        self.shards[worker].lock()
    }

    /// The distinct calls since the last report, and the number of calls that were not recorded.
    pub fn calls_since_last(&self) -> (Vec<ReportedCall>, u64) {
        let mut calls = Vec::new();
        let dropped = self.calls.iter().map(|table| table.report(&mut calls)).sum();
        (calls, dropped)
    }

    /// Whether requests are recorded although their listener has no log.
    pub fn records_all_requests(&self) -> bool {
        self.logs.has_default_log() || self.taps.is_active()
    }

    /// Logs a request or connection that has completed, in its listener's logs and for open taps.
    pub fn log(&self, stream_info: &StreamInfo, logs: &[LogConfig]) {
        self.logs.write_default_log(stream_info);
        let mut backends = Vec::new();
        for log in logs.iter().filter(|log| log.accepts(stream_info)) {
            match &log.sink {
                LogSink::File(path, format) => self.logs.write(path, format.line(stream_info)),
                LogSink::Backend(name) => backends.push(name.to_string()),
            }
        }
        if self.taps.is_active() || !backends.is_empty() {
            self.send(stream_info, backends);
        }
    }
}

/// A counter that all workers share, for rare events.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Counts one event.
    pub fn add(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    pub(crate) fn inc_by(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// The events since the proxy has started.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A flag that all threads share.
#[derive(Debug, Default)]
pub struct SharedFlag(AtomicBool);

impl SharedFlag {
    /// Sets or clears it.
    pub fn set(&self, on: bool) {
        self.0.store(on, Relaxed);
    }

    /// Whether it is set.
    pub fn get(&self) -> bool {
        self.0.load(Relaxed)
    }
}
