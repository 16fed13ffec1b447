//! The downstream client of a request.

use std::sync::Arc;

use http::{StatusCode, response};
use parking_lot::Mutex;

use super::{ClientAddresses, PinnedConnections};

/// Interim responses that wait for their client. More are dropped.
const WAITING_MAX: usize = 16;

/// What the connection to an endpoint needs of a request's client. The default is for the proxy's own requests.
#[derive(Default)]
pub(crate) struct Requester {
    pub(crate) addresses: Option<ClientAddresses>,
    /// Keeps the connections on which the client authenticates. Without it, such a connection is closed after its response.
    pub(crate) pinned: Option<Arc<PinnedConnections>>,
    pub(crate) interim: Option<Arc<InterimResponses>>,
}

/// The 1xx responses of an endpoint on their way to the client (RFC 9110, section 15.2). One task adds and takes them, so
/// nothing has to be woken.
#[derive(Default)]
pub(crate) struct InterimResponses(Mutex<Vec<response::Parts>>);

impl InterimResponses {
    pub(super) fn add(&self, head: response::Parts) {
        let mut waiting = self.0.lock();
        // The proxy sends `100 Continue` itself.
        if head.status != StatusCode::CONTINUE && waiting.len() < WAITING_MAX {
            waiting.push(head);
        }
    }

    pub(crate) fn take(&self) -> Vec<response::Parts> {
        std::mem::take(&mut self.0.lock())
    }
}
