//! Istio's metrics, with Istio's names and labels.
//!
//! - Each worker counts in a [`Shard`] of its own, by interned label IDs. A scrape merges them and finds the labels.

mod expiry;
mod histogram;
mod labels;
mod proxy_stats;
mod scrape;
mod shard;

use std::time::Duration;

use filters::{Direction, ResponseFlags};
use histogram::Histogram;
use proto::mesh::Outcome;

use super::{PeerLabelsId, TagsId};

pub(crate) use scrape::CarriedOver;

pub use proxy_stats::ProxyStats;
pub use shard::{ActiveRequest, InFlightId, Shard, UploadProgress};

/// The properties by which requests are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestKey {
    /// Decides the label `reporter`.
    pub direction: Direction,
    /// The `source_*` labels.
    pub source: PeerLabelsId,
    /// The `destination_*` labels.
    pub destination: PeerLabelsId,
    /// The label `request_protocol`.
    pub protocol: RequestProtocol,
    /// The label `response_code`.
    pub status: u16,
    /// The label `grpc_response_status`.
    pub grpc_status: Option<u32>,
    /// The label `response_flags`.
    pub flags: ResponseFlags,
    /// The labels that a `Telemetry` resource adds.
    pub tags: TagsId,
    /// The request's outcome. It appears in reports to the control plane, but is no label of the metrics.
    pub outcome: Outcome,
    /// The IDs of its route and of its gRPC method, which the shard sets. Only reports have them.
    pub routes: [u32; 2],
}

/// The properties by which requests are counted before they complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StreamKey {
    /// Decides the label `reporter`.
    pub direction: Direction,
    /// The `source_*` labels.
    pub source: PeerLabelsId,
    /// The `destination_*` labels.
    pub destination: PeerLabelsId,
    /// The labels that a `Telemetry` resource adds.
    pub tags: TagsId,
}

/// The label `request_protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RequestProtocol {
    /// Any version of HTTP.
    Http,
    /// gRPC, by its content type.
    Grpc,
}

/// The properties by which TCP connections are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TcpKey {
    /// Decides the label `reporter`.
    pub direction: Direction,
    /// The `source_*` labels.
    pub source: PeerLabelsId,
    /// The `destination_*` labels.
    pub destination: PeerLabelsId,
    /// The label `response_flags`.
    pub flags: ResponseFlags,
    /// The labels that a `Telemetry` resource adds.
    pub tags: TagsId,
    /// The connection's outcome. It appears in reports to the control plane, but is no label of the metrics.
    pub outcome: Outcome,
}

/// What is measured of one request.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestStats {
    /// From the start of the request to the end of the response.
    pub duration: Duration,
    /// For a response that may be a stream, the time until the stream began. It is the request's latency in metrics
    /// and reports, because a stream's `duration` is its lifetime.
    pub stream_latency: Option<Duration>,
    /// Bytes of the request's body.
    pub received: u64,
    /// Bytes of the response's body.
    pub sent: u64,
    /// gRPC messages of the request.
    pub request_messages: u64,
    /// gRPC messages of the response.
    pub response_messages: u64,
}

#[derive(Clone, Default)]
struct RequestCounts {
    duration: Histogram,
    received: Histogram,
    sent: Histogram,
}

#[derive(Clone, Copy, Default)]
struct StreamCounts {
    request_messages: u64,
    response_messages: u64,
    retried: u64,
    active: u64,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct TcpCounts {
    opened: u64,
    closed: u64,
    reset: u64,
    received: u64,
    sent: u64,
}

/// A copy of some counts of the shards. Several workers may have the same key.
#[derive(Default)]
struct KeyedCounts {
    requests: Vec<(RequestKey, RequestCounts)>,
    streams: Vec<(StreamKey, StreamCounts)>,
    connections: Vec<(TcpKey, TcpCounts)>,
}

/// Counts that can be added up.
trait Counts: Clone + Default {
    fn merge(&mut self, other: &Self);
}

impl Counts for RequestCounts {
    fn merge(&mut self, other: &Self) {
        self.duration.merge(&other.duration);
        self.received.merge(&other.received);
        self.sent.merge(&other.sent);
    }
}

impl Counts for StreamCounts {
    fn merge(&mut self, other: &Self) {
        self.request_messages += other.request_messages;
        self.response_messages += other.response_messages;
        self.retried += other.retried;
        self.active += other.active;
    }
}

impl Counts for TcpCounts {
    fn merge(&mut self, other: &Self) {
        self.opened += other.opened;
        self.closed += other.closed;
        self.reset += other.reset;
        self.received += other.received;
        self.sent += other.sent;
    }
}
