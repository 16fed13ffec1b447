//! What a route does with a request that has passed its policies.

use std::sync::Arc;

use crate::{Destination, PathRewrite, Policy, Reason};

/// The one action of an HTTP route.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Shares the requests among the backends, by weight.
    Forward(Vec<Backend>),
    /// Responds with a `Location` that is derived from the request's URL.
    Redirect(Redirect),
    /// Responds without a backend.
    Respond {
        /// The HTTP status.
        status: u32,
        /// The body of the response, which has at most 1 MiB.
        body: Option<Arc<[u8]>>,
    },
    /// Fails every request.
    Closed(Closed),
}

/// A share of a route's requests or connections.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Backend {
    /// The backend's weight. Its share is this weight divided by the sum of the route's weights. A backend with weight
    /// 0 gets nothing.
    pub weight: u32,
    /// The policies of this share. They precede the policies of the route.
    pub policies: Vec<Policy>,
    /// Where the share goes.
    pub target: Target,
}

/// What happens to the share of one backend.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// The share is forwarded.
    Destination(Destination),
    /// The share is redirected. The Gateway API allows this filter on a backend.
    Redirect(Redirect),
    /// The share fails, and the other backends keep their shares.
    Closed(Closed),
}

/// The parts of the request's URL that a redirect replaces. An empty field keeps the request's value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Redirect {
    /// The HTTP status: 301, 302, 303, 307 or 308.
    pub status: u32,
    /// The new scheme: `http` or `https`.
    pub scheme: String,
    /// Replaces the request's host together with its port.
    pub host: String,
    /// The new port. `Location` names this port even if it is the default port of the scheme.
    pub port: Option<u32>,
    /// The new path. The query stays, unless the new path has one.
    pub path: Option<PathRewrite>,
    /// Whether the request's query is left out in any case.
    pub drops_query: bool,
}

/// Why a route or a backend serves nothing, or why a filter denies everything.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Closed {
    /// The kind of failure, which decides the response that clients get.
    pub cause: Cause,
    /// The setting at fault.
    pub reason: Reason,
    /// The hosts to which the route must not forward any longer. Proxies end their open streams to these hosts.
    pub revoked_hosts: Vec<String>,
}

/// The kinds of failures that a client can tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// A reference is invalid. Requests pass the route's policies, and then get the status that the route's API
    /// prescribes.
    InvalidReference(u32),
    /// No proxy can enforce one of the policies, for example because a Secret is missing. Requests get status 503 at
    /// once.
    Unenforceable,
    /// This xDS client cannot enforce one of the policies. Requests get status 503 at once.
    Unsupported,
}

impl Action {
    /// Sends all requests to one destination.
    pub fn forward(destination: Destination) -> Self {
        Self::Forward(vec![Backend::new(destination, 1)])
    }

    /// A response without a body.
    pub fn status(status: u32) -> Self {
        Self::Respond { status, body: None }
    }
}

impl Backend {
    /// A backend without policies of its own.
    pub fn new(destination: Destination, weight: u32) -> Self {
        Self { weight, policies: Vec::new(), target: Target::Destination(destination) }
    }

    /// The destination of this backend's share of the traffic. `None` if the share is not forwarded.
    pub fn destination(&self) -> Option<&Destination> {
        if let Target::Destination(destination) = &self.target { Some(destination) } else { None }
    }

    /// Why this backend is closed. `None` if the backend forwards or redirects.
    pub fn closed(&self) -> Option<&Closed> {
        if let Target::Closed(closed) = &self.target { Some(closed) } else { None }
    }

    /// Closes the backend, so that its share of the traffic fails. Proxies also end their open streams to its host.
    pub fn close(&mut self, cause: Cause, reason: Reason) {
        self.target = Target::Closed(Closed { cause, reason, revoked_hosts: self.hosts().to_vec() });
    }

    /// The hosts that open streams of this backend may have.
    pub(crate) fn hosts(&self) -> &[String] {
        match &self.target {
            Target::Destination(destination) => std::slice::from_ref(&destination.host),
            Target::Closed(closed) => &closed.revoked_hosts,
            Target::Redirect(_) => &[],
        }
    }
}
