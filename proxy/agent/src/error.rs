//! Why a proxy cannot run.

use std::{io, net::SocketAddr, path::PathBuf, process::ExitStatus};

use tasks::TaskFailure;
use tonic::Status;

use crate::identity::IdentityError;

/// Why a proxy cannot run.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// A directory, a file or a thread is not available.
    #[error("cannot {action}: {source}")]
    Io {
        /// What the proxy tried to do.
        action: &'static str,
        /// The OS error.
        source: io::Error,
    },
    /// The port of the admin server or of the metrics cannot be bound.
    #[error("cannot listen on the {port} address {address}: {}", net::listen_error(.source))]
    Admin {
        /// `admin` or `metrics`.
        port: &'static str,
        /// The address.
        address: SocketAddr,
        /// The OS error.
        source: io::Error,
    },
    /// The socket of the Workload API cannot be bound.
    #[error("cannot open the socket {} of the Workload API: {source}", .path.display())]
    WorkloadApi {
        /// The path of the socket.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The proxy has no identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The control plane does not register the workload, and another attempt cannot succeed.
    #[error("the control plane refused to register the workload: {}", .0.message())]
    Registration(Box<Status>),
    /// No administrator has bound the labels or the role of the proxy to its identity.
    #[error("the control plane refused this proxy: {}", .0.message())]
    NotAuthorized(Box<Status>),
    /// The Envoy that runs in place of our data plane has exited.
    #[error("Envoy has exited: {0}")]
    EnvoyExited(ExitStatus),
    /// A task has failed without which the proxy must not continue.
    #[error(transparent)]
    Task(#[from] TaskFailure),
}

/// Wraps an OS error. `action` completes the message "cannot …".
pub fn cannot(action: &'static str) -> impl FnOnce(io::Error) -> ProxyError {
    move |source| ProxyError::Io { action, source }
}
