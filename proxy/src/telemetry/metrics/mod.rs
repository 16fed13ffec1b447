//! Istio's metrics, with Istio's names and labels.
//!
//! - Each worker counts in a [`Shard`] of its own, by interned label IDs. A scrape merges them and finds the labels.

mod gauges;
mod histogram;
mod labels;
mod scrape;

use std::{collections::HashMap, time::Duration};

use histogram::Histogram;
use xds::{Direction, ResponseFlags};

use super::{PeerLabelsId, TagsId};

pub(crate) use gauges::Gauges;

/// The cardinality limit of one worker. Beyond it, source and destination are `unknown`.
const SERIES_MAX: usize = 20_000;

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

/// The counts of one worker.
#[derive(Default)]
pub(super) struct Shard {
    requests: HashMap<RequestKey, RequestCounts>,
    connections: HashMap<TcpKey, TcpCounts>,
}

#[derive(Clone, Default)]
pub(super) struct RequestCounts {
    pub(super) duration: Histogram,
    pub(super) received: Histogram,
    pub(super) sent: Histogram,
    request_messages: u64,
    response_messages: u64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct TcpCounts {
    pub(super) opened: u64,
    pub(super) closed: u64,
    pub(super) received: u64,
    pub(super) sent: u64,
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
        self.request_messages += other.request_messages;
        self.response_messages += other.response_messages;
    }
}

impl Counts for TcpCounts {
    fn merge(&mut self, other: &Self) {
        self.opened += other.opened;
        self.closed += other.closed;
        self.received += other.received;
        self.sent += other.sent;
    }
}

impl Shard {
    pub(super) fn request(&mut self, key: RequestKey, request_stats: &RequestStats) {
        let full = self.requests.len() >= SERIES_MAX && !self.requests.contains_key(&key);
        let key = if full {
            RequestKey { source: PeerLabelsId::UNKNOWN, destination: PeerLabelsId::UNKNOWN, ..key }
        } else {
            key
        };
        let counts = self.requests.entry(key).or_default();
        counts.duration.observe(request_stats.duration.as_secs_f64() * 1_000.0);
        counts.received.observe(bytes(request_stats.received));
        counts.sent.observe(bytes(request_stats.sent));
        counts.request_messages += request_stats.request_messages;
        counts.response_messages += request_stats.response_messages;
    }

    pub(super) fn tcp(&mut self, key: TcpKey, count: impl FnOnce(&mut TcpCounts)) {
        let full = self.connections.len() >= SERIES_MAX && !self.connections.contains_key(&key);
        let key = if full {
            TcpKey { source: PeerLabelsId::UNKNOWN, destination: PeerLabelsId::UNKNOWN, ..key }
        } else {
            key
        };
        count(self.connections.entry(key).or_default());
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = (&RequestKey, &RequestCounts)> {
        self.requests.iter()
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = (&TcpKey, &TcpCounts)> {
        self.connections.iter()
    }
}

#[expect(clippy::cast_precision_loss, reason = "a size in a histogram; 2^53 bytes are exact")]
fn bytes(count: u64) -> f64 {
    count as f64
}
