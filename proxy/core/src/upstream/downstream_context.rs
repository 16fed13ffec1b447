//! The downstream client of a request.

use std::sync::Arc;

use super::{ClientAddresses, DownstreamId, PinnedConnections, interim::InterimResponses};

/// What the connection to an endpoint needs of a request's client. The default is for the proxy's own requests.
#[derive(Clone, Copy, Default)]
pub(crate) struct DownstreamContext<'a> {
    pub(crate) addresses: Option<ClientAddresses>,
    /// Keeps the connections on which the client authenticates. Without it, such a connection is closed after its
    /// response.
    pub(crate) pinned: Option<&'a Arc<PinnedConnections>>,
    pub(crate) interim: Option<&'a InterimResponses>,
    /// Identifies the client's connection, if the request must not share an HTTP/2 connection with other clients.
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
