//! The documents by which a cloud or Vault verifies JWT-SVIDs as OIDC tokens. Source: OIDC Discovery 1.0.
//!
//! - The issuer's URL comes from the server's flag, and never from a request.
//! - A fetch of the keys counts as one of the SPIFFE bundle. So a rotation publishes the next key for longer than
//!   [`OidcDocument::MAX_AGE`] before it signs.
//! - The previous key is published until its last JWT-SVID has expired.

use std::time::Duration;

use jsonwebtoken::jwk::PublicKeyUse;
use serde_json::json;

use super::{IssueError, Issuer};
use crate::{bundle::REFRESH_HINT, ca_log::TrustedCa, time::Time};

const KEYS_PATH: &str = "/.well-known/jwks.json";

/// A public document of the issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OidcDocument {
    /// The provider's metadata.
    Discovery,
    /// The JWKS.
    Keys,
}

impl OidcDocument {
    /// How long a verifier may cache either document.
    pub const MAX_AGE: Duration = REFRESH_HINT;

    /// The document at this path of a server.
    pub fn at(path: &str) -> Option<Self> {
        match path {
            "/.well-known/openid-configuration" => Some(Self::Discovery),
            KEYS_PATH => Some(Self::Keys),
            _ => None,
        }
    }
}

impl Issuer {
    /// With a `url`, JWT-SVIDs have it as their claim `iss`, and [`Self::oidc_document`] describes it.
    #[must_use]
    pub fn with_jwt_issuer(self, url: Option<String>) -> Self {
        Self { discovery_url: url, ..self }
    }

    /// The document as JSON. `None` without an issuer's URL.
    ///
    /// # Errors
    /// The CA log cannot be read.
    pub async fn oidc_document(&self, document: OidcDocument) -> Result<Option<String>, IssueError> {
        let Some(url) = &self.discovery_url else { return Ok(None) };
        let content = match document {
            OidcDocument::Discovery => json!({
                "issuer": url,
                "jwks_uri": format!("{}{KEYS_PATH}", url.trim_end_matches('/')),
                "response_types_supported": ["id_token"],
                "subject_types_supported": ["public"],
                "id_token_signing_alg_values_supported": ["ES256"],
                "claims_supported": ["iss", "sub", "aud", "exp", "iat"],
            }),
            OidcDocument::Keys => {
                // The request fails until this member knows the CA. A member that has just joined would otherwise
                // publish an empty JWKS, and verifiers would cache it.
                self.ca_init()?;
                self.note_bundle_fetch();
                let ca = self.ca.clone();
                let keys = tokio::task::spawn_blocking(move || ca.jwt_keys()).await;
                let mut keys = keys.map_err(|_| IssueError::Interrupted)??;
                for key in &mut keys {
                    // OIDC libraries skip a key with SPIFFE's `use`, which is `jwt-svid`.
                    key.common.public_key_use = Some(PublicKeyUse::Signature);
                }
                json!({ "keys": keys })
            }
        };
        Ok(Some(content.to_string()))
    }

    /// Until when the JWT-SVIDs of an old CA are valid; `None` once they have expired, and without an issuer's URL.
    pub(super) fn jwt_svids_valid_until(&self, old: &TrustedCa) -> Option<Time> {
        let until = old.since.saturating_add(self.limits.jwt_svid_ttl);
        (self.discovery_url.is_some() && Time::now() < until).then_some(until)
    }
}
