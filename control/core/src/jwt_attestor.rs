//! Verifies the OIDC token by which a workload joins, against the `RegistrationEntry` resources of its identity.
//!
//! In:   a token and the identity that it requests, both from an unauthenticated caller.
//! Out:  what the CA log records of an accepted token.
//!
//! - Only keys that the configuration has are used. A token causes no fetch, and a key in its header is ignored.
//! - Exactly one entry must accept the token, because that entry decides the workload's labels and its revocation.

use std::sync::Arc;

use compiler::{CompiledMesh, Snapshot};
use jsonwebtoken::{
    DecodingKey, Validation,
    dangerous::insecure_decode_claims,
    decode, decode_header,
    errors::ErrorKind,
    jwk::{AlgorithmParameters, JwkSet},
};
use resources::kinds::{
    jwks_name,
    registration_entry::{
        RegistrationEntry,
        jwt::{JwtAttestation, VOLATILE_CLAIMS},
    },
};
use serde_json::Value;
use tokio::sync::watch;
use tonic::Status;
use types::{AttestedJwt, SpiffeId};

const TOKEN_BYTES_MAX: usize = 16 << 10;
/// The CA log keeps these bytes of claims for each certificate. A token of GitHub Actions has about 1.5 KiB.
const CLAIMS_BYTES_MAX: usize = 4 << 10;
/// How far the issuer's clock may be ahead of this member's, in seconds.
const CLOCK_SKEW: u64 = 60;

/// Verifies tokens by this member's newest configuration.
#[derive(Clone, Debug)]
pub struct JwtAttestor(pub(crate) watch::Receiver<Option<Arc<CompiledMesh>>>);

impl JwtAttestor {
    /// Checks that an entry of `identity` names the token's issuer. This takes no cryptography.
    ///
    /// # Errors
    /// As for [`Self::attest`].
    pub fn check_issuer(&self, identity: &SpiffeId, token: &str) -> Result<(), Status> {
        candidates(&self.compiled()?.snapshot, identity, &unverified_claims(token)?).map(drop)
    }

    /// Verifies the token.
    ///
    /// # Errors
    /// `Unauthenticated` or `PermissionDenied` if it is refused. `Unavailable` while this member lacks the
    /// configuration or the token's key.
    pub fn attest(&self, identity: &SpiffeId, token: &str) -> Result<AttestedJwt, Status> {
        attest(&self.compiled()?.snapshot, identity, token)
    }

    fn compiled(&self) -> Result<Arc<CompiledMesh>, Status> {
        let compiled = self.0.borrow().clone();
        compiled.ok_or_else(|| Status::unavailable("this member has not read the mesh's configuration yet"))
    }
}

fn attest(snapshot: &Snapshot, identity: &SpiffeId, token: &str) -> Result<AttestedJwt, Status> {
    let claims = unverified_claims(token)?;
    let candidates = candidates(snapshot, identity, &claims)?;
    let mismatch = |jwt: &JwtAttestation| jwt.mismatch(&claims, identity.trust_domain());
    let mut matching = candidates.iter().filter(|(_, jwt)| mismatch(jwt).is_none());
    let (name, jwt) = matching.next().unwrap_or(&candidates[0]);
    // The signature comes first, so that a forged token learns nothing about the entries.
    verify(token, jwt, snapshot)?;
    if let Some(reason) = mismatch(jwt) {
        return Err(Status::permission_denied(format!("the RegistrationEntry {name} refuses the token: {reason}")));
    }
    if let Some((other, _)) = matching.next() {
        return Err(Status::permission_denied(format!(
            "the RegistrationEntries {name} and {other} both accept the token: delete one, or give them different claims"
        )));
    }
    let recorded = claims.to_string();
    if recorded.len() > CLAIMS_BYTES_MAX {
        return Err(refused(&format!("its claims, without lists, have more than {CLAIMS_BYTES_MAX} bytes")));
    }
    let subject = claims["sub"].as_str().ok_or_else(|| refused("it lacks the claim sub"))?.to_owned();
    Ok(AttestedJwt { entry: (*name).to_owned(), issuer: jwt.issuer.clone(), subject, claims: recorded })
}

/// The claims that an entry can name. That excludes lists other than `aud`, such as hundreds of groups.
fn unverified_claims(token: &str) -> Result<Value, Status> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(refused(&format!("it has more than {TOKEN_BYTES_MAX} bytes")));
    }
    let mut claims: serde_json::Map<String, Value> =
        insecure_decode_claims(token).map_err(|_| refused("it is neither a join token nor a JWT"))?;
    claims.retain(|name, value| name == "aud" || (!VOLATILE_CLAIMS.contains(&name.as_str()) && drop_lists(value)));
    Ok(claims.into())
}

/// Removes the lists in a value. Returns `false` if the value itself is a list.
fn drop_lists(value: &mut Value) -> bool {
    if let Value::Object(members) = value {
        members.retain(|_, member| drop_lists(member));
    }
    !value.is_array()
}

/// The entries of `identity` that name the token's issuer, with their names. There is at least one.
fn candidates<'a>(
    snapshot: &'a Snapshot,
    identity: &SpiffeId,
    claims: &Value,
) -> Result<Vec<(&'a str, &'a JwtAttestation)>, Status> {
    let unknown = || refused(&format!("no RegistrationEntry of {identity} names its issuer"));
    let (namespace, service_account) = identity.service_account().ok_or_else(unknown)?;
    let entries = snapshot.all_in::<RegistrationEntry>(namespace.as_str()).filter_map(|stored| {
        let entry =
            stored.spec::<RegistrationEntry>().filter(|entry| entry.service_account == service_account.as_str())?;
        Some((stored.id().name.as_str(), entry.jwt.as_ref().filter(|jwt| claims["iss"] == *jwt.issuer)?))
    });
    Some(entries.collect::<Vec<_>>()).filter(|found| !found.is_empty()).ok_or_else(unknown)
}

/// Checks the signature and the times.
fn verify(token: &str, jwt: &JwtAttestation, snapshot: &Snapshot) -> Result<(), Status> {
    let header = decode_header(token).map_err(|_| refused("it is not signed by a known algorithm"))?;
    let jwks = jwt.jwks_url().map_or(Some(&jwt.jwks), |url| snapshot.jwks.get(&jwks_name(&url)));
    let jwks: JwkSet = jwks.and_then(|jwks| serde_json::from_str(jwks).ok()).ok_or_else(|| {
        Status::unavailable("the servers have not fetched the keys of the token's issuer yet: their log says why")
    })?;
    // OIDC Core 1.0, section 10.1, requires a `kid` if the issuer has several keys. That also bounds the work for one
    // token.
    if header.kid.is_none() && jwks.keys.len() > 1 {
        return Err(refused("its header lacks kid, although its issuer has several keys"));
    }
    // Symmetric keys are ignored, because each reader of the JWKS could sign with them.
    let public = jwks.keys.iter().filter(|key| !matches!(key.algorithm, AlgorithmParameters::OctetKey(_)));
    let mut named = public.filter(|key| header.kid.is_none() || key.common.key_id == header.kid).peekable();
    if named.peek().is_none() {
        return Err(Status::unavailable("the token's key is not in the issuer's JWKS, which is fetched each minute"));
    }
    let mut keys = named.filter_map(|key| DecodingKey::from_jwk(key).ok());
    let key = keys.find(|key| key.family().algorithms().contains(&header.alg));
    let key = key.ok_or_else(|| refused("its algorithm is not that of the issuer's key"))?;
    let mut validation = Validation::new(header.alg);
    validation.validate_aud = false;
    validation.validate_nbf = true;
    // The clock skew is allowed only for `nbf`. The leeway also applies to `exp`, so the second setting cancels it
    // there.
    validation.leeway = CLOCK_SKEW;
    validation.reject_tokens_expiring_in_less_than = CLOCK_SKEW;
    decode::<serde::de::IgnoredAny>(token, &key, &validation).map(drop).map_err(|error| {
        refused(match error.kind() {
            ErrorKind::ExpiredSignature => "it has expired",
            ErrorKind::ImmatureSignature => "it is not valid yet: check the clocks",
            ErrorKind::MissingRequiredClaim(_) => "it lacks the claim exp",
            _ => "its signature is wrong, or it is malformed",
        })
    })
}

fn refused(reason: &str) -> Status {
    Status::unauthenticated(format!("the token is refused: {reason}"))
}

/// Whether `entry` still allows the certificate that `identity` has obtained with `jwt`.
pub(crate) fn still_allows(entry: &RegistrationEntry, identity: &SpiffeId, jwt: &AttestedJwt) -> bool {
    let claims = serde_json::from_str(&jwt.claims).unwrap_or_default();
    identity.service_account().is_some_and(|(_, name)| entry.service_account == name.as_str())
        && entry.jwt.as_ref().is_some_and(|accepted| accepted.mismatch(&claims, identity.trust_domain()).is_none())
}

#[cfg(test)]
mod tests;
