//! Marks the response of an administrative call for the audit log.

use tonic::Response;

/// What a call has done, as a response extension: for example `revoked the certificates of default/web`. It never holds
/// a secret.
#[derive(Clone, Debug)]
pub struct AuditEvent(pub String);

/// A response whose `event` the server records in the mesh's history, with the caller as its author.
pub fn audited<T>(message: T, event: String) -> Response<T> {
    let mut response = Response::new(message);
    response.extensions_mut().insert(AuditEvent(event));
    response
}
