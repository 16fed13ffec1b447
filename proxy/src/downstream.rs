//! The client of a connection, as both the HTTP and the TCP proxy know it.

use std::{fmt, net::SocketAddr, sync::Arc};

use http::HeaderValue;
use parking_lot::Mutex;
use xds::ConnectionInfo;

use crate::telemetry::{PeerLabelsId, Telemetry};

/// The client at the other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Downstream {
    pub(crate) info: ConnectionInfo,
    /// The `x-forwarded-client-cert` header, which passes the client's identity to endpoints.
    pub(crate) client_cert: Option<HeaderValue>,
    pub(crate) labels: PeerLabelsId,
    /// The workload that the client's sidecar announced last, and its labels.
    pub(crate) announced: Arc<Mutex<Option<(HeaderValue, PeerLabelsId)>>>,
    /// The original destination, if the connection was captured.
    pub(crate) destination: Option<Destination>,
}

impl Downstream {
    /// The labels of the client that sent a request with this announcement.
    pub(crate) fn labels_of(&self, metadata: Option<HeaderValue>, telemetry: &Telemetry) -> PeerLabelsId {
        let Some(metadata) = metadata else { return self.labels };
        let mut last = self.announced.lock();
        if let Some((known, labels)) = &*last
            && *known == metadata
        {
            return *labels;
        }
        let labels = telemetry.announced(self.labels, &metadata).unwrap_or(self.labels);
        *last = Some((metadata, labels));
        labels
    }
}

/// The original destination of a captured connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// A port of a host that the mesh knows.
    Host(Arc<str>, u16),
    /// Any other address.
    Address(SocketAddr),
}

impl Destination {
    pub(crate) fn port(&self) -> u16 {
        match self {
            Self::Host(_, port) => *port,
            Self::Address(address) => address.port(),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host, port) => write!(f, "{host}:{port}"),
            Self::Address(address) => address.fmt(f),
        }
    }
}
