//! The counts of one worker, and its open requests and connections.
//!
//! - What is open counts while it lasts: each scrape and each report first collects its progress.

use std::{
    collections::BTreeMap,
    hash::Hash,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use filters::ResponseFlags;
use foldhash::HashMap;
use proto::mesh::{Outcome, Responses, Traffic};
use slab::Slab;
use types::micros;

use super::{
    KeyedCounts, RequestCounts, RequestKey, RequestProtocol, RequestStats, StreamCounts, StreamKey, TcpCounts, TcpKey,
};
use crate::{
    ByteCounters, PeerLabelsId,
    edges::{EdgeKey, Edges},
    label_table::LabelTable,
};

/// The cardinality limit of one worker. Beyond it, source and destination are `unknown`.
const SERIES_MAX: usize = 20_000;
/// The routes, and the gRPC methods, that a worker distinguishes.
const ROUTES_MAX: usize = 500;
/// The longest path of a gRPC method that gets a label.
const ROUTE_BYTES_MAX: usize = 253;
/// A request without a response counts as hung after this time.
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// The failures of one series that the flight recorder gets with one report.
const RECORDED_FAILURES_MAX: u8 = 10;
/// The flight recorder gets the slowest request of each series within this many reports.
const SLOWEST_REPORTS: u32 = 60;

/// An open request or connection of a shard.
#[derive(Clone, Copy, Debug)]
pub struct InFlightId(usize);

/// How far the body of a request in flight has arrived.
pub trait UploadProgress: Send + Sync {
    /// The gRPC messages that have begun.
    fn messages(&self) -> u64;

    /// Whether the request is stalled by its client, and not by the endpoint.
    fn awaits_client(&self) -> bool;
}

/// A request in flight.
pub struct ActiveRequest {
    key: StreamKey,
    /// Since when the proxy has waited for the head of the response, or for more of its body.
    waiting_since: Option<Instant>,
    body: Option<Arc<dyn UploadProgress>>,
    response_messages: u64,
    /// The messages of the request and of the response that are counted already.
    counted: [u64; 2],
}

impl ActiveRequest {
    /// A request that has waited for its response since it `started`.
    pub fn new(key: StreamKey, started: Instant, body: Option<Arc<dyn UploadProgress>>) -> Self {
        Self { key, waiting_since: Some(started), body, response_messages: 0, counted: [0; 2] }
    }

    /// How long it has waited for the server. A server may well wait for the rest of an upload or of a client's stream.
    fn waited(&self, now: Instant) -> Option<Duration> {
        let awaits_client = self.body.as_ref().is_some_and(|body| body.awaits_client());
        Some(now.duration_since(self.waiting_since?)).filter(|age| !awaits_client && *age >= HUNG_AFTER)
    }
}

struct OpenConnection {
    key: TcpKey,
    bytes: Arc<ByteCounters>,
    counted: (u64, u64),
}

impl OpenConnection {
    fn count_bytes(&mut self, counts: &mut TcpCounts) {
        let now = self.bytes.bytes();
        let before = mem::replace(&mut self.counted, now);
        counts.received += now.0 - before.0;
        counts.sent += now.1 - before.1;
    }
}

/// Cumulative counts, and what has happened since the last report.
#[derive(Default)]
struct Entry<C> {
    counts: C,
    reported: C,
    latencies: BTreeMap<u64, u64>,
    recorded_failures: u8,
    slowest: Duration,
    /// The sum of its counters at the last expiry. `None` if it is newer than that.
    total_at_expiry: Option<u64>,
}

impl<C> Entry<C> {
    /// Whether the sum of its counters was `total` at the previous call, too. So requests need not record their time.
    fn is_unchanged(&mut self, total: u64) -> bool {
        self.total_at_expiry.replace(total) == Some(total)
    }

    fn records_failure(&mut self) -> bool {
        self.recorded_failures = self.recorded_failures.saturating_add(1);
        self.recorded_failures <= RECORDED_FAILURES_MAX
    }
}

/// The counts of one worker.
pub struct Shard {
    requests: HashMap<RequestKey, Entry<RequestCounts>>,
    streams: HashMap<StreamKey, Entry<StreamCounts>>,
    connections: HashMap<TcpKey, Entry<TcpCounts>>,
    active: Slab<ActiveRequest>,
    open: Slab<OpenConnection>,
    /// The labels of routes, and the paths of gRPC methods.
    routes: [LabelTable<str>; 2],
    reports: u32,
}

impl Default for Shard {
    fn default() -> Self {
        Self {
            requests: HashMap::default(),
            streams: HashMap::default(),
            connections: HashMap::default(),
            active: Slab::new(),
            open: Slab::new(),
            routes: [(); 2].map(|()| LabelTable::new("", ROUTES_MAX)),
            reports: 0,
        }
    }
}

/// The entry of `key`, or that of `overflow` if there are too many.
fn entry<K: Eq + Hash, C: Default>(all: &mut HashMap<K, Entry<C>>, key: K, overflow: K) -> &mut Entry<C> {
    let is_full = all.len() >= SERIES_MAX && !all.contains_key(&key);
    all.entry(if is_full { overflow } else { key }).or_default()
}

fn stream(all: &mut HashMap<StreamKey, Entry<StreamCounts>>, key: StreamKey) -> &mut StreamCounts {
    let overflow = StreamKey { source: PeerLabelsId::UNKNOWN, destination: PeerLabelsId::UNKNOWN, ..key };
    &mut entry(all, key, overflow).counts
}

fn tcp(all: &mut HashMap<TcpKey, Entry<TcpCounts>>, key: TcpKey) -> &mut Entry<TcpCounts> {
    entry(all, key, TcpKey { source: PeerLabelsId::UNKNOWN, destination: PeerLabelsId::UNKNOWN, ..key })
}

impl Shard {
    /// Counts a request as active, until [`Self::request`] completes it.
    pub fn request_began(&mut self, request: ActiveRequest) -> InFlightId {
        InFlightId(self.active.insert(request))
    }

    /// An attempt goes to this endpoint.
    pub fn attempt_began(&mut self, open: InFlightId, destination: PeerLabelsId) {
        if let Some(request) = self.active.get_mut(open.0) {
            request.key.destination = destination;
        }
    }

    /// The response has begun. `messages`: those of a gRPC response so far. `stalled`: since when more of it is
    /// expected.
    pub fn response_began(
        &mut self,
        open: InFlightId,
        key: StreamKey,
        messages: Option<u64>,
        stalled: Option<Instant>,
    ) {
        if let Some(request) = self.active.get_mut(open.0) {
            (request.key, request.waiting_since) = (key, stalled);
            request.response_messages = messages.unwrap_or_default();
        }
    }

    /// Counts an attempt that has failed, and is retried.
    pub fn retried(&mut self, key: StreamKey) {
        stream(&mut self.streams, key).retried += 1;
    }

    /// Counts a request that has completed. `routes`: the label of its route and the path of its gRPC method, each
    /// perhaps empty. Returns whether the flight recorder should get it.
    pub fn request(
        &mut self,
        open: Option<InFlightId>,
        mut key: RequestKey,
        routes: [&str; 2],
        stats: &RequestStats,
    ) -> bool {
        let active = open.and_then(|open| self.active.try_remove(open.0));
        key.destination = active.as_ref().map_or(key.destination, |request| request.key.destination);
        let counted = active.map_or([0; 2], |request| request.counted);
        if key.protocol == RequestProtocol::Grpc {
            let RequestKey { direction, source, destination, tags, .. } = key;
            let counts = stream(&mut self.streams, StreamKey { direction, source, destination, tags });
            counts.request_messages += stats.request_messages.saturating_sub(counted[0]);
            counts.response_messages += stats.response_messages.saturating_sub(counted[1]);
        }
        for ((id, table), route) in key.routes.iter_mut().zip(&mut self.routes).zip(routes) {
            if (1..=ROUTE_BYTES_MAX).contains(&route.len()) {
                *id = table.intern(route).unwrap_or_default();
            }
        }
        // Route labels multiply the series. New keys lose them once half of the limit is used, which leaves the rest
        // for new peers.
        if self.requests.len() >= SERIES_MAX / 2 && !self.requests.contains_key(&key) {
            key.routes = [0; 2];
        }
        let unknown = PeerLabelsId::UNKNOWN;
        let entry = entry(&mut self.requests, key, RequestKey { source: unknown, destination: unknown, ..key });
        let latency = stats.stream_latency.unwrap_or(stats.duration);
        entry.counts.duration.observe(latency.as_secs_f64() * 1_000.0);
        entry.counts.received.observe(bytes(stats.received));
        entry.counts.sent.observe(bytes(stats.sent));
        proto::add_latency(&mut entry.latencies, micros(latency), 1);
        let is_slowest = latency > entry.slowest;
        entry.slowest = entry.slowest.max(latency);
        let is_plain_success = (100..400).contains(&key.status)
            && key.grpc_status.unwrap_or_default() == 0
            && key.flags == ResponseFlags::default();
        is_slowest || (!is_plain_success && entry.records_failure())
    }

    /// Counts a connection, and its `bytes` until it closes.
    pub fn tcp_opened(&mut self, mut key: TcpKey, bytes: Arc<ByteCounters>) -> InFlightId {
        tcp(&mut self.connections, key).counts.opened += 1;
        // The connection must close in the series in which it has opened, even if an expiry makes room for its own.
        if !self.connections.contains_key(&key) {
            key = TcpKey { source: PeerLabelsId::UNKNOWN, destination: PeerLabelsId::UNKNOWN, ..key };
        }
        InFlightId(self.open.insert(OpenConnection { key, bytes, counted: (0, 0) }))
    }

    /// Counts a closed connection. `is_reset` means that the server has reset it in place of a response. Returns
    /// whether the flight recorder should get the connection.
    pub fn tcp_closed(&mut self, open: InFlightId, is_reset: bool) -> bool {
        let Some(mut connection) = self.open.try_remove(open.0) else { return false };
        let entry = tcp(&mut self.connections, connection.key);
        connection.count_bytes(&mut entry.counts);
        entry.counts.closed += 1;
        entry.counts.reset += u64::from(is_reset);
        (is_reset || connection.key.outcome != Outcome::Answered) && entry.records_failure()
    }

    /// Counts a connection that was closed immediately. Returns whether the flight recorder should get it.
    pub fn tcp_rejected(&mut self, key: TcpKey) -> bool {
        let entry = tcp(&mut self.connections, key);
        entry.counts.opened += 1;
        entry.counts.closed += 1;
        entry.records_failure()
    }

    /// Adds a copy of all its counts to `all`.
    pub(super) fn copy_counts(&mut self, all: &mut KeyedCounts) {
        self.count_open();
        all.requests.extend(self.requests.iter().map(|(key, entry)| (*key, entry.counts.clone())));
        all.streams.extend(self.streams.iter().map(|(key, entry)| (*key, entry.counts)));
        all.connections.extend(self.connections.iter().map(|(key, entry)| (*key, entry.counts)));
    }

    /// Moves the counts that have not changed since the previous call to `expired`. Counts stay while they have an open
    /// request or connection, and until a report has had them.
    pub(super) fn expire(&mut self, expired: &mut KeyedCounts) {
        self.count_open();
        let requests = self
            .requests
            .extract_if(|_, entry| entry.is_unchanged(entry.counts.duration.count()) && entry.latencies.is_empty());
        expired.requests.extend(requests.map(|(key, entry)| (key, entry.counts)));
        let streams = self.streams.extract_if(|_, entry| {
            let StreamCounts { request_messages, response_messages, retried, active } = entry.counts;
            let total = request_messages + response_messages + retried;
            entry.is_unchanged(total) && active == 0 && retried == entry.reported.retried
        });
        expired.streams.extend(streams.map(|(key, entry)| (key, entry.counts)));
        let connections = self.connections.extract_if(|_, entry| {
            let TcpCounts { opened, closed, .. } = entry.counts;
            entry.is_unchanged(opened + closed) && opened == closed && entry.counts == entry.reported
        });
        expired.connections.extend(connections.map(|(key, entry)| (key, entry.counts)));
        for (index, table) in self.routes.iter_mut().enumerate() {
            self.requests.keys().for_each(|key| table.keep(key.routes[index]));
            table.expire(|_| false);
        }
    }

    /// Counts the progress of all that is open.
    fn count_open(&mut self) {
        for (_, connection) in &mut self.open {
            connection.count_bytes(&mut tcp(&mut self.connections, connection.key).counts);
        }
        self.streams.values_mut().for_each(|entry| entry.counts.active = 0);
        for (_, request) in &mut self.active {
            let messages = [request.body.as_ref().map_or(0, |body| body.messages()), request.response_messages];
            let before = mem::replace(&mut request.counted, messages);
            let counts = stream(&mut self.streams, request.key);
            counts.request_messages += messages[0].saturating_sub(before[0]);
            counts.response_messages += messages[1].saturating_sub(before[1]);
            counts.active += 1;
        }
    }

    /// Adds what has happened since the last report, and what is open now.
    pub(crate) fn report(&mut self, edges: &mut Edges, now: Instant) {
        self.count_open();
        self.reports = (self.reports + 1) % SLOWEST_REPORTS;
        self.report_requests(edges);
        for (key, entry) in self
            .streams
            .iter_mut()
            .filter(|(_, entry)| entry.counts.active > 0 || entry.counts.retried > entry.reported.retried)
        {
            let traffic = edges.traffic(EdgeKey::new(key.direction, key.source, key.destination));
            traffic.active_requests += entry.counts.active;
            traffic.retried_attempts += entry.counts.retried - mem::replace(&mut entry.reported, entry.counts).retried;
        }
        for (key, waited) in self.active.iter().filter_map(|(_, request)| Some((request.key, request.waited(now)?))) {
            let traffic = edges.traffic(EdgeKey::new(key.direction, key.source, key.destination));
            traffic.hung_requests += 1;
            traffic.longest_wait_micros = traffic.longest_wait_micros.max(micros(waited));
        }
        self.report_connections(edges);
    }

    fn report_requests(&mut self, edges: &mut Edges) {
        for (key, entry) in &mut self.requests {
            entry.recorded_failures = 0;
            if self.reports == 0 {
                entry.slowest = Duration::ZERO;
            }
            if entry.latencies.is_empty() {
                continue;
            }
            let before = mem::replace(&mut entry.reported, entry.counts.clone());
            let duration = entry.counts.duration.since(&before.duration);
            let received = entry.counts.received.since(&before.received);
            let sent = entry.counts.sent.since(&before.sent);
            let count = duration.count();
            let mut traffic = Traffic {
                duration_micros: duration.total_micros(),
                request_bytes: received.total(),
                response_bytes: sent.total(),
                ..Traffic::default()
            };
            let flags = key.flags.text();
            let latencies = mem::take(&mut entry.latencies);
            traffic.add_outcome(key.outcome, count);
            if !key.outcome.is_reply() {
                *traffic.class_mut(key.status.into(), key.grpc_status, &flags) = count;
                traffic.latencies = latencies;
            }
            let edge = EdgeKey::new(key.direction, key.source, key.destination);
            for (id, table) in key.routes.into_iter().zip(&self.routes).filter(|(id, _)| *id != 0) {
                edges.traffic(EdgeKey { route: Some(table.get(id)), ..edge.clone() }).add(&traffic);
            }
            duration.add_to(&mut traffic.durations);
            received.add_to(&mut traffic.request_sizes);
            sent.add_to(&mut traffic.response_sizes);
            let grpc = key.protocol == RequestProtocol::Grpc;
            let grpc_status = key.grpc_status.unwrap_or_default();
            let outcome = key.outcome.into();
            edges.add(edge, &traffic, Responses { code: key.status.into(), grpc, grpc_status, flags, count, outcome });
        }
    }

    fn report_connections(&mut self, edges: &mut Edges) {
        for (key, entry) in &mut self.connections {
            entry.recorded_failures = 0;
            let now = entry.counts;
            let before = mem::replace(&mut entry.reported, now);
            if now == before && now.opened == now.closed {
                continue;
            }
            let traffic = edges.traffic(EdgeKey::new(key.direction, key.source, key.destination));
            let opened = now.opened - before.opened;
            traffic.add_outcome(key.outcome, opened);
            if key.outcome.is_reply() {
                continue;
            }
            traffic.connections += opened;
            traffic.closed_connections += now.closed - before.closed;
            traffic.open_connections += now.opened - now.closed;
            traffic.tcp_received_bytes += now.received - before.received;
            traffic.tcp_sent_bytes += now.sent - before.sent;
            let reset = now.reset - before.reset;
            traffic.add_outcome(Outcome::Reset, reset);
            traffic.failed_connections += if key.outcome.is_failed_attempt() { opened } else { reset };
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "a size in a histogram; 2^53 bytes are exact")]
fn bytes(count: u64) -> f64 {
    count as f64
}
