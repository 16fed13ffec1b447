//! Istio's metrics, with Istio's names and labels.
//!
//! - Each worker counts in a [`Shard`] of its own, by interned label IDs. A scrape merges them and finds the labels.

mod histogram;
mod labels;
mod proxy_stats;
mod scrape;
mod shard;

use std::time::Duration;

use histogram::Histogram;
use xds::{Direction, ResponseFlags};

use super::{PeerLabelsId, TagsId};

pub(crate) use proxy_stats::ProxyStats;
pub(crate) use shard::{ActiveRequest, InFlightId, Shard};

/// The properties by which requests are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RequestKey {
    pub(crate) direction: Direction,
    pub(crate) source: PeerLabelsId,
    pub(crate) destination: PeerLabelsId,
    pub(crate) protocol: RequestProtocol,
    pub(crate) status: u16,
    pub(crate) grpc_status: Option<u32>,
    pub(crate) flags: ResponseFlags,
    pub(crate) tags: TagsId,
    pub(crate) is_denied: bool,
    /// The IDs of its route and of its gRPC method, which the shard sets. Only reports have them.
    pub(crate) routes: [u32; 2],
}

/// The properties by which requests are counted before they complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StreamKey {
    pub(crate) direction: Direction,
    pub(crate) source: PeerLabelsId,
    pub(crate) destination: PeerLabelsId,
    pub(crate) tags: TagsId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RequestProtocol {
    Http,
    Grpc,
}

/// The properties by which TCP connections are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TcpKey {
    pub(crate) direction: Direction,
    pub(crate) source: PeerLabelsId,
    pub(crate) destination: PeerLabelsId,
    pub(crate) flags: ResponseFlags,
    pub(crate) tags: TagsId,
    pub(crate) is_denied: bool,
}

/// What is measured of one request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestStats {
    pub(crate) duration: Duration,
    /// Bytes of the request's body.
    pub(crate) received: u64,
    /// Bytes of the response's body.
    pub(crate) sent: u64,
    /// Messages of gRPC in both directions.
    pub(crate) request_messages: u64,
    pub(crate) response_messages: u64,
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
