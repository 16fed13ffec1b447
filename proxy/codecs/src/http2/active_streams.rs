//! Knows for each open stream the HTTP/2 connections on both sides of the proxy, so that one can probe the peers behind the other.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::meter::{FrameMeter, WeakFrameMeter};

/// For this long, data or an acknowledgement proves that a peer is alive. A PING right after data is a BDP probe.
pub(super) const ALIVE_FOR: Duration = Duration::from_secs(1);

/// The open streams of one HTTP/2 connection. Clones share them.
#[derive(Clone, Default)]
pub struct ActiveStreams(Arc<Mutex<Streams>>);

#[derive(Default)]
struct Streams {
    /// The connection itself, if it is a downstream one whose client may be probed.
    downstream: Option<WeakFrameMeter>,
    open: Vec<Weak<Connections>>,
    last_opened: Option<Instant>,
    /// The downstream connection of the last stream, if this is an upstream one.
    last_client: Option<WeakFrameMeter>,
    /// The upstream connection of the last stream that has closed without a response, and since when, until its server responds.
    unanswered: Option<(WeakFrameMeter, Instant)>,
}

/// The connections of one stream.
struct Connections {
    /// `None` if the client is not probed, as with HTTP/1.1.
    downstream: Option<WeakFrameMeter>,
    upstream: FrameMeter,
}

/// Guard of one stream in the [`ActiveStreams`] of its connections.
pub struct ActiveStreamGuard {
    connections: Arc<Connections>,
    /// The streams of the downstream connection, until the response begins.
    waiting_in: Option<ActiveStreams>,
}

impl ActiveStreamGuard {
    /// Records that the stream's response has begun.
    #[must_use]
    pub fn responded(mut self) -> Self {
        self.waiting_in = None;
        self
    }
}

impl Drop for ActiveStreamGuard {
    fn drop(&mut self) {
        if let Some(streams) = &self.waiting_in {
            streams.0.lock().unanswered = Some((WeakFrameMeter::new(&self.connections.upstream), Instant::now()));
        }
    }
}

impl ActiveStreams {
    /// Records the downstream connection of these streams, so that the PINGs of their servers wait for its client.
    pub fn set_downstream(&self, meter: &FrameMeter) {
        self.0.lock().downstream = Some(WeakFrameMeter::new(meter));
    }

    /// Adds a stream of the `upstream` connection to these, and to those of its `downstream` connection, until the guard is dropped.
    pub fn add(&self, upstream: &FrameMeter, downstream: Option<&Self>) -> ActiveStreamGuard {
        let connections = Arc::new(Connections {
            downstream: downstream.and_then(|streams| streams.0.lock().downstream.clone()),
            upstream: upstream.clone(),
        });
        self.0.lock().last_client.clone_from(&connections.downstream);
        let now = Instant::now();
        for streams in [self].into_iter().chain(downstream) {
            let Streams { open, last_opened, .. } = &mut *streams.0.lock();
            // Before the list grows, the entries of finished streams are removed.
            if open.len() == open.capacity() {
                open.retain(|one| one.strong_count() > 0);
                open.reserve(open.len());
            }
            open.push(Arc::downgrade(&connections));
            *last_opened = Some(now);
        }
        ActiveStreamGuard { connections, waiting_in: downstream.cloned() }
    }

    /// Whether the client of the last stream has disconnected. `false` if that is not known.
    pub fn has_lost_client(&self) -> bool {
        self.0.lock().last_client.as_ref().is_some_and(|client| client.upgrade().is_none_or(|meter| meter.is_closed()))
    }

    /// Probes the servers that have not responded to a client's probe of that time. Returns whether all have.
    pub(super) fn probe_servers(&self, arrived: Instant) -> bool {
        let is_recent = recent_at(arrived);
        let mut streams = self.0.lock();
        streams.unanswered.take_if(|(upstream, since)| {
            upstream
                .upgrade()
                .is_none_or(|upstream| upstream.probe(|responded| responded > *since || is_recent(responded)))
        });
        let mut all_responded = streams.unanswered.is_none();
        for stream in streams.open.iter().filter_map(Weak::upgrade) {
            all_responded &= stream.upstream.probe(is_recent);
        }
        all_responded
    }

    /// Probes the clients for a server's probe of that time. Returns whether one has responded, or none has a stream. One is enough,
    /// since the server would close the connection that they share.
    pub(super) fn probe_clients(&self, arrived: Instant) -> bool {
        let is_recent = recent_at(arrived);
        let streams = self.0.lock();
        let mut open = streams.open.iter().filter_map(Weak::upgrade).peekable();
        streams.last_opened.is_some_and(is_recent)
            || open.peek().is_none()
            || open.any(|stream| {
                let client = stream.downstream.as_ref().and_then(WeakFrameMeter::upgrade);
                client.is_none_or(|client| client.probe(is_recent))
            })
    }
}

/// Whether a sign of life counts for a probe that has `arrived` at that time.
fn recent_at(arrived: Instant) -> impl Fn(Instant) -> bool + Copy {
    move |seen| arrived.saturating_duration_since(seen) < ALIVE_FOR
}
