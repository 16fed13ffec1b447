//! Converts errors of the store to gRPC statuses.

use client::ClientError;
use tonic::{Code, Status};

/// The status that a caller of the mesh API gets for an error of the store.
pub fn status(error: &ClientError) -> Status {
    let code = match error {
        ClientError::Unavailable { .. } => Code::Unavailable,
        ClientError::Uncertain { .. } => Code::Unknown,
        ClientError::Compacted { .. } => Code::OutOfRange,
        ClientError::Busy { .. } => Code::ResourceExhausted,
        // The store denied the control plane's own request, not the caller's.
        ClientError::Denied { .. }
        | ClientError::InvalidChange { .. }
        | ClientError::Protocol(_)
        | ClientError::Config(_) => Code::Internal,
        ClientError::Rejected { code, .. } => *code,
    };
    Status::new(code, error.to_string())
}
