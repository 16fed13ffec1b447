//! The downstream client of a request.

use std::{collections::VecDeque, mem, sync::Arc};

use http::StatusCode;
use message::ResponseHead;
use parking_lot::Mutex;

use super::{ClientAddresses, DownstreamId, PinnedConnections};

/// Interim responses that wait for their client. More are dropped.
const WAITING_MAX: usize = 16;

/// What the connection to an endpoint needs of a request's client. The default is for the proxy's own requests.
#[derive(Clone, Copy, Default)]
pub(crate) struct DownstreamContext<'a> {
    pub(crate) addresses: Option<ClientAddresses>,
    /// Keeps the connections on which the client authenticates. Without it, such a connection is closed after its
    /// response.
    pub(crate) pinned: Option<&'a Arc<PinnedConnections>>,
    pub(crate) interim: Option<&'a InterimResponses>,
    /// Only if the request does not share an HTTP/2 connection with those of other clients.
    pub(crate) downstream_id: Option<DownstreamId>,
    pub(crate) multiplexing: Multiplexing,
}

/// Whether a request travels in HTTP/2 between two sidecars, although the application behind the second one is to get
/// HTTP/1.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Multiplexing {
    #[default]
    Off,
    /// This is the first sidecar. It uses HTTP/2 if the endpoint agrees.
    Begins,
    /// This is the second sidecar. It treats the request as one that has come by HTTP/1.1.
    Ends,
}

/// The 1xx responses of an endpoint on their way to the client (RFC 9110, section 15.2). One task adds and takes them,
/// so nothing has to be woken.
#[derive(Default)]
pub(crate) struct InterimResponses(Mutex<Interim>);

#[derive(Default)]
struct Interim {
    waiting: VecDeque<ResponseHead>,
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
        self.add(StatusCode::CONTINUE.into());
    }

    pub(super) fn add(&self, head: ResponseHead) {
        let mut interim = self.0.lock();
        // The client gets one `100 Continue`, however many attempts there are.
        let is_wanted = if head.status == StatusCode::CONTINUE {
            mem::take(&mut interim.awaits_continue)
        } else {
            interim.waiting.len() < WAITING_MAX
        };
        if is_wanted {
            interim.waiting.push_back(head);
        }
    }

    /// Takes the oldest response that waits.
    pub(crate) fn take_next(&self) -> Option<ResponseHead> {
        self.0.lock().waiting.pop_front()
    }
}
