//! The errors of the client, by what the caller can do about them.

use proto::mesh::Rejection;
use std::error::Error;
use tonic::{Code, Status};
use types::Revision;

/// Why a call failed. `text` is the server's message. For etcd's errors, it is exactly etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// No endpoint could be reached, or none could serve a read in time. Nothing was changed. Try again later.
    #[error("{text}")]
    Unavailable {
        /// The error of the last endpoint.
        text: String,
    },
    /// A write was sent, but its response was lost. It may have happened, or may still happen. Read before writing
    /// again.
    #[error("{text} (the outcome of the write is unknown)")]
    Uncertain {
        /// Why there is no response.
        text: String,
    },
    /// The requested revision is compacted. Read the latest state instead.
    #[error("{text}")]
    Compacted {
        /// The oldest available revision. Only watches report it.
        oldest: Option<Revision>,
        /// The server's message.
        text: String,
    },
    /// The server is overloaded, and did nothing. Try again later.
    #[error("{text}")]
    Busy {
        /// The server's message.
        text: String,
    },
    /// The caller is not logged in, or has no permission.
    #[error("{text}")]
    Denied {
        /// `PermissionDenied` or `Unauthenticated`.
        code: Code,
        /// The server's message.
        text: String,
    },
    /// The server rejected the request, and did nothing. It will reject it again.
    #[error("{text}")]
    Rejected {
        /// The gRPC status code.
        code: Code,
        /// The server's message.
        text: String,
    },
    /// A change of the mesh's configuration has errors. Nothing was stored.
    #[error("{text}")]
    InvalidChange {
        /// The errors, with their files, lines and fields.
        rejection: Box<Rejection>,
        /// The server's message, which has the first error.
        text: String,
    },
    /// The server's response is invalid.
    #[error("invalid response from the server: {0}")]
    Protocol(&'static str),
    /// The client's configuration is invalid.
    #[error("{0}")]
    Config(String),
}

/// etcd's error for a compacted revision.
pub(crate) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// etcd's error for an overloaded server. A full disk has the same code, but is not transient.
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

impl ClientError {
    /// The error message if the server speaks TLS only.
    pub const TLS_SERVER: &'static str = "the server speaks TLS, not plaintext";

    /// The gRPC status code. `None` without a valid response.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Compacted { .. } => Some(Code::OutOfRange),
            Self::InvalidChange { .. } => Some(Code::InvalidArgument),
            Self::Busy { .. } => Some(Code::ResourceExhausted),
            Self::Denied { code, .. } | Self::Rejected { code, .. } => Some(*code),
            Self::Unavailable { .. } | Self::Uncertain { .. } | Self::Protocol(_) | Self::Config(_) => None,
        }
    }

    /// Whether the same call may succeed later, and is safe to retry.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Busy { .. })
    }

    /// The error for a status that the server sent.
    pub(crate) fn from_server(status: &Status) -> Self {
        let text = status.message().to_owned();
        match status.code() {
            Code::OutOfRange if text == COMPACTED => Self::Compacted { oldest: None, text },
            Code::ResourceExhausted if text == TOO_MANY_REQUESTS => Self::Busy { text },
            code @ (Code::PermissionDenied | Code::Unauthenticated) => Self::Denied { code, text },
            Code::InvalidArgument if let Some(rejection) = Rejection::from_status(status) => {
                Self::InvalidChange { rejection: Box::new(rejection), text }
            }
            code => Self::Rejected { code, text },
        }
    }

    pub(crate) fn unavailable(endpoint: &str, status: &Status) -> Self {
        Self::Unavailable { text: format!("{endpoint}: {}", cause(status)) }
    }

    pub(crate) fn uncertain(endpoint: &str, status: &Status) -> Self {
        Self::Uncertain { text: format!("{endpoint}: {}", cause(status)) }
    }
}

/// How a call failed, which decides whether it may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The request was not sent, or the server did not process it.
    NotSent,
    /// The request was sent, and its outcome is unknown.
    Lost,
    /// The server responded.
    Responded,
}

impl FailureKind {
    /// Classifies a status. Only proof that there was no connection counts as `NotSent`.
    pub(crate) fn of(status: &Status) -> Self {
        let mut link: Option<&(dyn Error + 'static)> = status.source();
        let has_cause = link.is_some();
        while let Some(error) = link {
            if is_unsent(error) {
                return Self::NotSent;
            }
            link = error.source();
        }
        // These codes do not show whether a write happened.
        let is_ambiguous = matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded);
        if has_cause || is_ambiguous { Self::Lost } else { Self::Responded }
    }
}

fn is_unsent(error: &(dyn Error + 'static)) -> bool {
    error.is::<tonic::ConnectError>()
        || error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled)
        || error.downcast_ref::<h2::Error>().is_some_and(|error| error.reason() == Some(h2::Reason::REFUSED_STREAM))
}

/// The root cause, which is the most helpful, such as "connection refused".
fn cause(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut link = status.source();
    while let Some(error) = link {
        if let Some(reason) = dial::handshake_error(error) {
            return reason;
        }
        text = error.to_string();
        link = error.source();
    }
    // This error means that the server has sent a TLS alert, which a plaintext client has parsed as an HTTP/2 frame.
    if text.contains("frame with invalid size") { ClientError::TLS_SERVER.to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_classified() {
        type ErrorPredicate = fn(&ClientError) -> bool;
        let cases: [(Code, &str, bool, ErrorPredicate); 6] = [
            (Code::OutOfRange, COMPACTED, false, |e| matches!(e, ClientError::Compacted { .. })),
            (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision", false, |e| {
                matches!(e, ClientError::Rejected { .. })
            }),
            (Code::ResourceExhausted, TOO_MANY_REQUESTS, true, |e| matches!(e, ClientError::Busy { .. })),
            (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", false, |e| {
                matches!(e, ClientError::Rejected { .. })
            }),
            (Code::PermissionDenied, "etcdserver: permission denied", false, |e| {
                matches!(e, ClientError::Denied { .. })
            }),
            (Code::NotFound, "etcdserver: requested lease not found", false, |e| {
                matches!(e, ClientError::Rejected { .. })
            }),
        ];
        for (code, text, retryable, is) in cases {
            let error = ClientError::from_server(&Status::new(code, text));
            assert!(is(&error), "{error:?}");
            assert_eq!((error.code(), error.is_retryable()), (Some(code), retryable), "{text}");
            assert_eq!(error.to_string(), text);
        }
    }

    #[test]
    fn only_a_failed_connection_counts_as_not_sent() {
        let connect_error = tonic::ConnectError("refused".into());
        assert_eq!(FailureKind::of(&Status::from_error(Box::new(connect_error))), FailureKind::NotSent);
        let refused = Status::from_error(Box::new(h2::Error::from(h2::Reason::REFUSED_STREAM)));
        assert_eq!(FailureKind::of(&refused), FailureKind::NotSent);
        let broken = Status::from_error(Box::new(h2::Error::from(h2::Reason::INTERNAL_ERROR)));
        assert_eq!(FailureKind::of(&broken), FailureKind::Lost);
        assert_eq!(FailureKind::of(&Status::unavailable("etcdserver: request timed out")), FailureKind::Lost);
        assert_eq!(FailureKind::of(&Status::deadline_exceeded("context deadline exceeded")), FailureKind::Lost);
        assert_eq!(
            FailureKind::of(&Status::invalid_argument("etcdserver: key is not provided")),
            FailureKind::Responded
        );
    }
}
