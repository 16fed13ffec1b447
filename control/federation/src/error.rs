//! Why a call to a peer cluster failed.

use ca::proof::ProofError;
use serde::{Deserialize, Serialize};
use tls::CredentialsError;
use types::SpiffeId;

/// Why a request to a peer cluster failed. Text that the peer has supplied is already truncated and escaped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerCallError {
    #[error("no server is known")]
    NoServer,
    #[error("{0:?} is not HOST:PORT")]
    Address(String),
    /// None of these servers accepted a connection in time.
    #[error("{0} does not respond: is a firewall blocking it?")]
    Unreachable(String),
    /// The TCP connection failed, or no server completed the TLS handshake.
    #[error("{0}")]
    Connect(String),
    /// This cluster does not accept the server's certificate.
    #[error("{0}")]
    Untrusted(String),
    /// The server has denied the call, or has closed the connection after the TLS handshake. In TLS 1.3, that is when a
    /// client learns that its certificate is rejected.
    #[error("it does not accept this cluster ({0}): it lacks a ClusterPeer for it, or trusts other roots")]
    Refused(String),
    /// The peer returned an error status, or the call timed out.
    #[error("{0}")]
    Status(String),
    /// The peer's stored roots are unusable.
    #[error(transparent)]
    Roots(#[from] CredentialsError),
    #[error("it proves only {proven} entries, but has announced {advertised}")]
    OldTreeHead { proven: u64, advertised: u64 },
    /// The peer's CA log proof does not verify.
    #[error(transparent)]
    Proof(#[from] ProofError),
}

impl PeerCallError {
    pub(crate) fn reason(&self) -> FailureReason {
        match self {
            Self::Untrusted(_) => FailureReason::Untrusted,
            Self::Refused(_) => FailureReason::Refused,
            _ => FailureReason::Unreachable,
        }
    }
}

/// The step at which a peering stream has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FailureReason {
    /// No server of the peer responds.
    #[default]
    Unreachable,
    /// This cluster does not accept the certificate of the peer's server.
    Untrusted,
    /// The peer does not accept this cluster.
    Refused,
}

/// Why a peer has not acknowledged this cluster's trust bundle.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AcknowledgementError {
    #[error(transparent)]
    Call(#[from] PeerCallError),
    #[error("it does not respond")]
    Timeout,
    #[error("it has not received the change")]
    NotReceived,
    #[error("some of its proxies have not acknowledged the change")]
    NotAcknowledged,
}

/// Why a certificate was not verified against a peer's CA log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyError {
    #[error(transparent)]
    Identity(#[from] tls::PeerError),
    #[error("{0} belongs to no trusted peer of this cluster")]
    UnknownPeer(Box<SpiffeId>),
    #[error(transparent)]
    Certificate(#[from] CredentialsError),
    #[error(transparent)]
    Store(#[from] client::ClientError),
    #[error(transparent)]
    Call(#[from] PeerCallError),
    #[error(transparent)]
    Proof(#[from] ProofError),
}
