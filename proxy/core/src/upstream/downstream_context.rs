//! The downstream client of a request.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use codecs::http2::ActiveStreams;
use http::{HeaderName, Response, StatusCode, response};
use parking_lot::Mutex;

use super::{ChannelId, ClientAddresses, DownstreamId, PinnedConnections};

/// Interim responses that wait for their client. More are dropped.
const WAITING_MAX: usize = 16;

/// What the connection to an endpoint needs of a request's client. The default is for the proxy's own requests.
#[derive(Default)]
pub(crate) struct DownstreamContext {
    pub(crate) addresses: Option<ClientAddresses>,
    /// Keeps the connections on which the client authenticates. Without it, such a connection is closed after its response.
    pub(crate) pinned: Option<Arc<PinnedConnections>>,
    pub(crate) interim: Option<Arc<InterimResponses>>,
    /// Only if the request does not share an HTTP/2 connection with those of other clients.
    pub(crate) downstream_id: Option<DownstreamId>,
    /// Only for a gRPC call that waits at its server's limit of streams.
    pub(crate) channel: Option<ChannelId>,
    /// The open streams of the client's connection, if it speaks HTTP/2.
    pub(crate) streams: Option<ActiveStreams>,
    /// Only if the client speaks HTTP/2 to one server.
    pub(crate) goaway: Option<Arc<GoawayRelay>>,
    /// Whether the endpoint gets a `CONNECT` request. Otherwise the connection to it is the tunnel.
    pub(crate) forwards_connect: bool,
}

/// Tells a client that its server has sent `GOAWAY`. By that, gRPC's `MaxConnectionAge` makes a client resolve its target again, and find new instances.
#[derive(Default)]
pub(crate) struct GoawayRelay {
    /// The `GOAWAY`s behind the upstream connection of the last request, and their count at that time.
    last: Mutex<(Arc<AtomicU32>, u32)>,
    is_due: AtomicBool,
}

impl GoawayRelay {
    /// In a response to another proxy, in place of a `GOAWAY`. A proxy also sends those for reasons of its own, which no application should see.
    pub(crate) const HEADER: HeaderName = HeaderName::from_static(types::names::GOAWAY_HEADER);

    /// Records the upstream connection of a request.
    pub(super) fn record(&self, goaways: &Arc<AtomicU32>) {
        let (earlier, seen) = mem::replace(&mut *self.last.lock(), (goaways.clone(), goaways.load(Relaxed)));
        self.is_due.fetch_or(earlier.load(Relaxed) != seen, Relaxed);
    }

    /// Whether the client has to be told now.
    pub(crate) fn take_due(&self) -> bool {
        self.is_due.swap(false, Relaxed)
    }
}

/// The 1xx responses of an endpoint on their way to the client (RFC 9110, section 15.2). One task adds and takes them, so
/// nothing has to be woken.
#[derive(Default)]
pub(crate) struct InterimResponses(Mutex<Interim>);

#[derive(Default)]
struct Interim {
    waiting: Vec<response::Parts>,
    awaits_continue: bool,
}

impl InterimResponses {
    /// Begins a request. `expects_continue`: its client waits for `100 Continue` before it sends the body.
    pub(crate) fn begin(&self, expects_continue: bool) {
        self.0.lock().awaits_continue = expects_continue;
    }

    /// Whether the client still waits for `100 Continue`.
    pub(crate) fn awaits_continue(&self) -> bool {
        self.0.lock().awaits_continue
    }

    /// Sends `100 Continue` on behalf of the endpoint, since the proxy itself needs the body.
    pub(crate) fn send_continue(&self) {
        let (mut head, ()) = Response::new(()).into_parts();
        head.status = StatusCode::CONTINUE;
        self.add(head);
    }

    pub(super) fn add(&self, head: response::Parts) {
        let mut interim = self.0.lock();
        // The client gets one `100 Continue`, however many attempts there are.
        let is_wanted = if head.status == StatusCode::CONTINUE {
            mem::take(&mut interim.awaits_continue)
        } else {
            interim.waiting.len() < WAITING_MAX
        };
        if is_wanted {
            interim.waiting.push(head);
        }
    }

    pub(crate) fn take(&self) -> Vec<response::Parts> {
        mem::take(&mut self.0.lock().waiting)
    }
}
