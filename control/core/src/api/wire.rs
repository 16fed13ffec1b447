//! Converts messages of the mesh API.

use compiler::{ResourceType, diagnostic};
use proto::mesh::{self, ProxyState, RevisionRange, TypeStatus};
use resources::Diagnostic;
use tonic::Status;
use types::Revision;

use crate::registry::{AckState, Protocol, ProxyStatus};

/// Converts diagnostics, in the order of files and lines.
pub(super) fn diagnostics(mut diagnostics: Vec<Diagnostic>) -> Vec<mesh::Diagnostic> {
    diagnostics.sort();
    diagnostics.into_iter().map(diagnostic).collect()
}

pub(super) fn proxy(status: ProxyStatus) -> ProxyState {
    let protocol = match status.protocol {
        Protocol::Delta => "delta",
        Protocol::StateOfTheWorld => "sotw",
    };
    ProxyState {
        id: status.node,
        unenforced: status.unenforced,
        ignored: status.ignored,
        spiffe_id: status.spiffe_id.to_string(),
        client_version: status.client_version,
        protocol: protocol.to_owned(),
        types: status.types.into_iter().map(type_status).collect(),
        trust_bundle_version: status.trust_bundle_version.map_or(0, Revision::get),
        pending: status
            .pending
            .iter()
            .map(|range| RevisionRange { first: range.start().get(), last: range.end().get() })
            .collect(),
        pending_until: status.pending_until.map_or(0, Revision::get),
    }
}

fn type_status((resource_type, ack_state): (ResourceType, AckState)) -> TypeStatus {
    let (rejected, reject_reason) = ack_state.rejected.map_or((0, String::new()), |(at, why)| (at.get(), why));
    TypeStatus {
        type_url: resource_type.type_url().to_owned(),
        sent: ack_state.sent.map_or(0, Revision::get),
        acknowledged: ack_state.acknowledged.map_or(0, Revision::get),
        rejected,
        reject_reason,
    }
}

/// The status for a kind that a request misspells.
pub(super) fn unknown_kind(message: &str, suggestion: &str) -> Status {
    let separator = if suggestion.is_empty() { "" } else { ": " };
    Status::invalid_argument(format!("{message}{separator}{suggestion}"))
}
