//! gRPC calls, counted and traced.
//!
//! Owns: one set of counters for each worker thread.
//!
//! - Counting touches only memory of the worker thread. A scrape adds up the counters of all threads.
//! - A call counts as started when its headers have arrived. It counts as handled once: with the status that was sent,
//!   or as `Canceled` if the client disconnected first.
//!
//! Source of names and label values: go-grpc-prometheus, as etcd uses it.

use std::{
    collections::HashMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use http::HeaderMap;
use parking_lot::Mutex;
use prost_reflect::DescriptorPool;
use types::{DurationHistogram, names::GRPC_CODES, prometheus::Exposition};

use crate::telemetry::traces::{Span, Traces};

const CANCELED: usize = 1;
const UNKNOWN: usize = 2;
const STATUS: &str = "grpc-status";

/// The methods that are counted: those of etcd's services.
#[derive(Debug)]
struct Methods {
    /// The labels `grpc_type`, `grpc_service` and `grpc_method` of each method.
    labels: Vec<[String; 3]>,
    by_path: HashMap<String, usize>,
}

impl Methods {
    fn all() -> &'static Self {
        static METHODS: OnceLock<Methods> = OnceLock::new();
        METHODS.get_or_init(|| {
            let pool =
                DescriptorPool::decode(proto::ETCD_DESCRIPTORS).expect("the descriptors are checked in, and tested");
            let mut methods = Self { labels: Vec::new(), by_path: HashMap::new() };
            for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
                let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
                    (false, false) => "unary",
                    (false, true) => "server_stream",
                    (true, false) => "client_stream",
                    (true, true) => "bidi_stream",
                };
                let service = method.parent_service().full_name().to_owned();
                methods.by_path.insert(format!("/{service}/{}", method.name()), methods.labels.len());
                methods.labels.push([kind.to_owned(), service, method.name().to_owned()]);
            }
            methods
        })
    }
}

/// The counters of one worker thread.
#[derive(Debug)]
pub(crate) struct Counters {
    /// The number of started calls, by method.
    started: Box<[AtomicU64]>,
    /// The number of handled calls, by method and then by status code.
    handled: Box<[AtomicU64]>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    /// The latency of calls by method, if it is measured.
    seconds: Option<Box<[DurationHistogram]>>,
}

impl Counters {
    fn new(methods: usize, timed: bool) -> Self {
        let zeros = |count: usize| (0..count).map(|_| AtomicU64::new(0)).collect();
        let seconds = timed.then(|| (0..methods).map(|_| DurationHistogram::new(DurationHistogram::REQUEST)).collect());
        Self {
            started: zeros(methods),
            handled: zeros(methods * GRPC_CODES.len()),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            seconds,
        }
    }

    pub(crate) fn add_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// The counters of all threads, and the traces.
#[derive(Debug)]
pub(crate) struct CallMetrics {
    threads: Mutex<Vec<Arc<Counters>>>,
    timed: bool,
    traces: Option<Traces>,
}

impl CallMetrics {
    /// Creates the counters. `timed` says whether to measure the latency of calls.
    pub(crate) fn new(timed: bool, traces: Option<Traces>) -> Self {
        Self { threads: Mutex::default(), timed, traces }
    }

    /// Makes the counters of one more thread.
    pub(crate) fn add_thread(&self) -> Arc<Counters> {
        let counters = Arc::new(Counters::new(Methods::all().labels.len(), self.timed));
        self.threads.lock().push(Arc::clone(&counters));
        counters
    }

    /// Counts a call to `path` as started.
    pub(crate) fn start(&self, counters: &Arc<Counters>, path: &str, headers: &HeaderMap) -> Call {
        let method = Methods::all().by_path.get(path).copied();
        if let Some(method) = method {
            counters.started[method].fetch_add(1, Ordering::Relaxed);
        }
        let started_at = counters.seconds.as_ref().map(|_| Instant::now());
        let span = method.and_then(|method| self.start_span(method, headers));
        Call { counters: Arc::clone(counters), method, started_at, span }
    }

    fn start_span(&self, method: usize, headers: &HeaderMap) -> Option<Box<Span>> {
        let [_, service, method] = &Methods::all().labels[method];
        self.traces.as_ref()?.begin(headers, service, method)
    }

    /// Flushes the remaining spans. Blocks until they are exported, or until a timeout.
    pub(crate) fn flush_traces(&self) {
        self.traces.iter().for_each(Traces::shutdown);
    }

    /// Writes the sums over all threads. Codes that never occurred are left out, except `OK`.
    pub(crate) fn write(&self, exposition: &mut Exposition) {
        let threads = self.threads.lock().clone();
        let methods = &Methods::all().labels;
        let sum = |pick: &dyn Fn(&Counters) -> &AtomicU64| -> u64 {
            threads.iter().map(|counters| pick(counters).load(Ordering::Relaxed)).sum()
        };
        let mut started = exposition.counter("grpc_server_started_total", "Started RPCs.");
        for (at, method) in methods.iter().enumerate() {
            started.with(&labels(method), sum(&|counters| &counters.started[at]));
        }
        let mut handled = exposition.counter("grpc_server_handled_total", "Completed RPCs, by status.");
        for (at, method) in methods.iter().enumerate() {
            for (code, name) in GRPC_CODES.iter().enumerate() {
                let count = sum(&|counters| &counters.handled[at * GRPC_CODES.len() + code]);
                if count > 0 || code == 0 {
                    let [kind, service, method] = labels(method);
                    handled.with(&[("grpc_code", name), method, service, kind], count);
                }
            }
        }
        exposition
            .counter("etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients.")
            .set(sum(&|counters| &counters.received_bytes));
        exposition
            .counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients.")
            .set(sum(&|counters| &counters.sent_bytes));
        if self.timed {
            write_seconds(&threads, methods, exposition);
        }
    }
}

fn write_seconds(threads: &[Arc<Counters>], methods: &[[String; 3]], exposition: &mut Exposition) {
    let mut family = exposition.histogram("grpc_server_handling_seconds", "Duration of RPCs.");
    for (at, method) in methods.iter().enumerate() {
        let total = DurationHistogram::new(DurationHistogram::REQUEST);
        threads.iter().filter_map(|counters| counters.seconds.as_ref()).for_each(|seconds| total.add(&seconds[at]));
        family.durations(&labels(method), &total);
    }
}

fn labels(method: &[String; 3]) -> [(&str, &str); 3] {
    let [kind, service, method] = method;
    [("grpc_type", kind), ("grpc_service", service), ("grpc_method", method)]
}

/// One call. Dropping it counts the call as handled, at the latest.
#[derive(Debug)]
pub(crate) struct Call {
    counters: Arc<Counters>,
    /// The index of the call's method. `None` once the call is counted, or if the method is not counted.
    method: Option<usize>,
    started_at: Option<Instant>,
    /// The call's span. `None` if the call is not traced.
    span: Option<Box<Span>>,
}

impl Call {
    pub(crate) fn add_sent(&self, bytes: usize) {
        self.counters.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts the call as handled if `headers` hold its status.
    pub(crate) fn record_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = headers.get(STATUS) {
            let code = status.to_str().ok().and_then(|text| text.parse().ok());
            self.handled(code.filter(|code| *code < GRPC_CODES.len()).unwrap_or(UNKNOWN));
        }
    }

    fn handled(&mut self, code: usize) {
        let Some(method) = self.method.take() else { return };
        self.counters.handled[method * GRPC_CODES.len() + code].fetch_add(1, Ordering::Relaxed);
        if let (Some(seconds), Some(started_at)) = (&self.counters.seconds, self.started_at) {
            seconds[method].record(started_at.elapsed());
        }
        if let Some(span) = self.span.take() {
            span.end(code);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.handled(CANCELED);
    }
}
