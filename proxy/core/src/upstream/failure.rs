//! Why an endpoint gives no connection or no response, and whether the request may have reached it.

use std::{io, sync::Arc};

use codecs::http1::Malformed;
use proto::mesh::Outcome;

use crate::body::BodyError;

/// Why a connection could not be opened. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectFailure {
    #[error("connection timeout")]
    Timeout,
    #[error("{0}")]
    Io(#[from] io::Error),
    /// A port of this host is closed: the workload is down.
    #[error("{0}")]
    WorkloadClosed(io::Error),
    #[error("TLS handshake: {0}")]
    Tls(io::Error),
    #[error("the endpoint's identity is not accepted: {0}")]
    Peer(#[from] tls::PeerError),
    #[error("HTTP handshake: {0}")]
    Http(h2::Error),
    #[error("the HTTP proxy opened no tunnel: {0}")]
    Tunnel(String),
}

impl ConnectFailure {
    /// The stage at which the attempt has failed.
    pub(crate) fn outcome(&self) -> Outcome {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        match self {
            Self::Timeout => Outcome::ConnectTimeout,
            Self::Io(error) if matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable) => {
                Outcome::ConnectTimeout
            }
            Self::Io(error) if error.kind() == ConnectionRefused => Outcome::ConnectRefused,
            Self::WorkloadClosed(_) | Self::Tunnel(_) => Outcome::ConnectRefused,
            Self::Tls(_) | Self::Peer(_) => Outcome::TlsFailed,
            Self::Io(_) | Self::Http(_) => Outcome::Reset,
        }
    }
}

/// Why there is no response.
pub(crate) enum SendFailure {
    /// A circuit breaker is open.
    Overflow,
    Connect(Arc<ConnectFailure>),
    /// The connection closed before the request was written, or an idle one closed during an idempotent request.
    Unsent,
    /// The endpoint refused the stream, which means that it did not process the request.
    Refused,
    /// The response cannot be parsed.
    Malformed(Malformed),
    /// The connection or stream was closed. The endpoint may have processed the request.
    Reset(BodyError),
    /// The endpoint has closed the connection after it got the client's half-close.
    ClientLeft,
}
