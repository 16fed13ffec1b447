//! Why an endpoint gives no connection or no response, and whether the request may have reached it.

use std::{io, sync::Arc};

use codecs::http1::Malformed;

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
