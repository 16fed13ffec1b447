//! JWT-SVIDs for workloads, and the trust bundle that verifies them and the X.509-SVIDs.
//!
//! - JWT-SVIDs are valid for minutes and are not in the CA log. Each is logged.

use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tls::TrustBundle;
use tracing::info;
use types::SpiffeId;

use super::{IssueError, Issuer};
use crate::{bundle, signer::CaError};

/// Maximum number of audiences of a JWT-SVID, and the maximum length of one.
const AUDIENCES_MAX: usize = 16;
const AUDIENCE_BYTES_MAX: usize = 2048;

/// The claims. Source: `JWT-SVID.md`, section 3.
#[derive(Serialize)]
struct Claims<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    iss: Option<String>,
    sub: String,
    aud: &'a [String],
    exp: u64,
    iat: u64,
}

impl Issuer {
    /// Issues a JWT-SVID for `identity` to the proxy with the certificate `serial`. The caller has checked that the
    /// proxy may have it. `entry`: the registration entry that allows it, unless it is the proxy's own identity.
    pub(crate) async fn issue_jwt_svid(
        &self,
        proxy: &SpiffeId,
        serial: Option<[u8; 16]>,
        identity: &SpiffeId,
        audience: Vec<String>,
        entry: Option<&str>,
    ) -> Result<String, IssueError> {
        if audience.is_empty() || audience.len() > AUDIENCES_MAX {
            return Err(IssueError::Invalid(format!("a JWT-SVID needs 1 to {AUDIENCES_MAX} audiences")));
        }
        if audience.iter().any(|one| one.is_empty() || one.len() > AUDIENCE_BYTES_MAX) {
            return Err(IssueError::Invalid(format!("an audience must have 1 to {AUDIENCE_BYTES_MAX} bytes")));
        }
        let quota_identity = self.quota_identity(proxy, serial).await?;
        let certificate = serial.map(|serial| self.ca_log.record(&serial)).transpose()?.flatten();
        let jwt = certificate.map(|record| self.ca_log.attested_jwt(&record)).transpose()?.flatten();
        self.rate_limits.check_request(&quota_identity, jwt.as_ref())?;
        let _permit = self.acquire_permit()?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let sub = identity.to_string();
        let iss = self.discovery_url.clone();
        let exp = now + self.limits.jwt_svid_ttl.as_secs();
        let ca = self.ca.clone();
        let to = audience.join(" ");
        let signed = move || ca.jwt_key()?.sign(&Claims { iss, sub, aud: &audience, exp, iat: now });
        let token = self.run_blocking(signed).await??;
        info!(%proxy, spiffe_id = %identity, audience = to, entry, "JWT-SVID issued");
        Ok(token)
    }

    /// The roots and the JWT signing keys, in SPIFFE's format. Blocks: do not call it on an async worker.
    ///
    /// # Errors
    /// [`IssueError`] before the CA is initialized, or if the CA log cannot be read.
    pub fn bundle(&self) -> Result<String, IssueError> {
        let trust_bundle = self.trust_bundle()?;
        let roots = TrustBundle::from_pem(trust_bundle.roots.as_bytes());
        let roots = roots.map_err(|_| CaError::Crypto("read the roots"))?;
        Ok(bundle::write(roots.roots(), &self.ca.jwt_keys()?, trust_bundle.version))
    }
}
