//! The join tokens of a workload that runs with the administrator's credentials.

use std::{collections::BTreeMap, time::Duration};

use client::ClientError;
use proxy::{JoinToken, TokenSource};
use tonic::Status;
use types::{Namespace, ServiceAccount};

use crate::mesh::AdminFlags;

/// Creates a token with the administrator's credentials whenever a proxy's certificate has expired.
pub(super) fn token_source(
    admin: AdminFlags,
    namespace: Namespace,
    service_account: ServiceAccount,
    labels: BTreeMap<String, String>,
) -> TokenSource {
    let settings = std::sync::Arc::new((admin, namespace, service_account, labels));
    TokenSource::new(move || {
        let settings = settings.clone();
        async move {
            let (admin, namespace, service_account, labels) = &*settings;
            let client = admin.client().await.map_err(|failure| Status::unauthenticated(failure.to_string()))?;
            match client.create_join_token(namespace, service_account, labels, Some(Duration::from_mins(1))).await {
                Ok(created) => Ok(JoinToken::new(&created.token)),
                Err(error @ ClientError::Denied { .. }) => Err(Status::permission_denied(error.to_string())),
                Err(error) => Err(status_of(error.to_string())),
            }
        }
    })
}

/// The status of a call that got no response. The proxy retries `UNAVAILABLE`, and exits on `UNAUTHENTICATED`.
fn status_of(error: String) -> Status {
    if tls::mentions_revocation(&error) {
        Status::unauthenticated("the administrator's credential was revoked: start again with other --credentials")
    } else if tls::mentions_untrusted(&error) {
        Status::unauthenticated(
            "the CA of the administrator's credential was removed: start again with other --credentials",
        )
    } else {
        Status::unavailable(error)
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn a_revoked_credential_is_not_retried() {
        for (error, expected) in [
            ("10.0.0.1:15012: received fatal alert: CertificateRevoked", Code::Unauthenticated),
            ("10.0.0.1:15012: received fatal alert: UnknownCA", Code::Unauthenticated),
            ("10.0.0.1:15012: our certificate was revoked", Code::Unauthenticated),
            ("10.0.0.1:15012: the server's certificate was revoked", Code::Unavailable),
        ] {
            assert_eq!(status_of(error.to_owned()).code(), expected, "{error}");
        }
    }
}
