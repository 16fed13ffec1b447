//! The interim responses (status 1xx) of an endpoint, on their way to the client. The client's half-close takes the
//! opposite way.

use std::{
    collections::VecDeque,
    mem,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use http::StatusCode;
use message::ResponseHead;
use parking_lot::Mutex;

/// Interim responses that wait for their client. More are dropped.
const WAITING_MAX: usize = 16;

/// The 1xx responses of an endpoint on their way to the client (RFC 9110, section 15.2). One task adds and takes them,
/// so nothing has to be woken.
#[derive(Default)]
pub(crate) struct InterimResponses {
    state: Mutex<Interim>,
    is_half_closed: AtomicBool,
}

#[derive(Default)]
struct Interim {
    waiting: VecDeque<ResponseHead>,
    awaits_continue: bool,
}

impl InterimResponses {
    /// Begins a request. `expects_continue`: its client waits for `100 Continue` before it sends the body.
    pub(crate) fn begin(&self, expects_continue: bool) {
        self.state.lock().awaits_continue = expects_continue;
    }

    /// Whether the client still waits for `100 Continue`.
    pub(crate) fn awaits_continue(&self) -> bool {
        self.state.lock().awaits_continue
    }

    /// Sends `100 Continue` on behalf of the endpoint, since the proxy itself needs the body.
    pub(crate) fn send_continue(&self) {
        self.add(StatusCode::CONTINUE.into());
    }

    pub(super) fn add(&self, head: ResponseHead) {
        let mut interim = self.state.lock();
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

    /// Records that the client has sent a FIN, and may still want its response. Returns whether that is new.
    pub(crate) fn record_half_close(&self) -> bool {
        !self.is_half_closed.swap(true, Relaxed)
    }

    /// Whether the client has half-closed its connection.
    pub(crate) fn is_half_closed(&self) -> bool {
        self.is_half_closed.load(Relaxed)
    }

    /// Takes the oldest response that waits.
    pub(crate) fn take_next(&self) -> Option<ResponseHead> {
        self.state.lock().waiting.pop_front()
    }
}
