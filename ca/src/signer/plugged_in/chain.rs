//! The certification path from a plugged-in CA to its root. Source: RFC 5280, section 6.
//!
//! webpki does the final verification, but its errors name no certificate, and it checks neither key usage, URI name
//! constraints nor the root.

use std::time::Duration;

use bytes::Bytes;
use tls::rustls::pki_types::{CertificateDer, UnixTime};
use types::TrustDomain;
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, GeneralSubtree},
    prelude::FromDer,
};

use super::{ExternalCa, PlugInError};
use crate::profile::{KeyId, key_id};
use crate::{
    ca_log::{CA_BYTES_MAX, PARENTS_MAX},
    time::Time,
};

/// For how long each certificate must still be valid, so that the rotation can complete.
const VALIDITY_MIN: Duration = Duration::from_mins(2);

/// The certificates of the path, DER.
pub(super) struct Chain {
    pub(super) issuing: Bytes,
    /// The certificates from its issuer up to the root. Empty if the issuing CA is the root itself.
    pub(super) parents: Vec<Bytes>,
    has_uri_constraints: bool,
}

impl Chain {
    /// Finds the path from the certificate of `key` to one of the roots, and checks each certificate on it.
    pub(super) fn build(
        external: &ExternalCa,
        key: Option<KeyId>,
        trust_domain: &TrustDomain,
        now: Time,
    ) -> Result<Self, PlugInError> {
        let given = tls::certificates(&external.cert_chain, "the certificate chain")?;
        let roots = if external.root_cert.is_empty() {
            given.iter().filter(|one| is_top(one, &given)).cloned().collect()
        } else {
            tls::certificates(&external.root_cert, "the root certificate")?
        };
        let has_key =
            |der: &&CertificateDer<'_>| parse(der).is_ok_and(|ca| key.is_some() && key_id(ca.public_key().raw) == key);
        // If no certificate has the key, the first one is used, and the caller reports why it does not fit.
        let first = given.iter().find(has_key).or(given.first()).ok_or(PlugInError::Malformed)?;
        let mut chain = Self { issuing: first.to_vec().into(), parents: Vec::new(), has_uri_constraints: false };
        let mut current = first;
        loop {
            let ca = parse(current)?;
            require(&ca, current.len() <= CA_BYTES_MAX, format!("has more than {CA_BYTES_MAX} bytes"))?;
            check_ca(&ca, chain.parents.len(), now)?;
            chain.has_uri_constraints |= check_uri_constraints(&ca, trust_domain)?;
            if roots.contains(current) {
                return Ok(chain);
            }
            require(
                &ca,
                chain.parents.len() < PARENTS_MAX,
                format!("is not the root, but at most {PARENTS_MAX} CAs may be above the mesh's"),
            )?;
            let issuer = roots.iter().chain(&given).find(|other| *other != current && has_signed(other, &ca));
            current = issuer.ok_or_else(|| {
                let issuer = ca.issuer();
                unusable(
                    &ca,
                    format!(
                        "is signed by \"{issuer}\", which is neither the given root nor an intermediate of the chain"
                    ),
                )
            })?;
            chain.parents.push(current.to_vec().into());
        }
    }

    /// Verifies a leaf as a peer does that trusts only the root.
    pub(super) fn verify(&self, leaf: &CertificateDer<'_>, now: Time) -> Result<(), PlugInError> {
        let path: Vec<_> =
            std::iter::once(&self.issuing).chain(&self.parents).map(|der| CertificateDer::from(&der[..])).collect();
        let (root, intermediates) = path.split_last().ok_or(PlugInError::Malformed)?;
        let anchors = [webpki::anchor_from_trusted_cert(root).map_err(PlugInError::Unverifiable)?];
        let leaf = EndEntityCert::try_from(leaf).map_err(PlugInError::Unverifiable)?;
        let algorithms = tls::provider().signature_verification_algorithms.all;
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.get()));
        for usage in [KeyUsage::server_auth(), KeyUsage::client_auth()] {
            match leaf.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, None) {
                Ok(_) => {}
                // webpki treats every URI name constraint as violated, so `check_uri_constraints` has checked those
                // instead.
                Err(webpki::Error::NameConstraintViolation) if self.has_uri_constraints => {}
                Err(error) => return Err(PlugInError::Unverifiable(error)),
            }
        }
        Ok(())
    }
}

/// Checks one CA certificate of the path. `below` is the number of CAs between it and the leaves.
fn check_ca(ca: &X509Certificate<'_>, below: usize, now: Time) -> Result<(), PlugInError> {
    require(ca, ca.is_ca(), "is not a CA: it needs basicConstraints=CA:true")?;
    let usage = ca.key_usage().map_err(|_| PlugInError::Malformed)?;
    require(
        ca,
        usage.is_none_or(|usage| usage.value.key_cert_sign()),
        "may not sign certificates: it needs keyUsage=keyCertSign",
    )?;
    require(ca, below > 0 || tls::subject_key_identifier(ca).is_some(), "needs a subjectKeyIdentifier")?;
    let path_length =
        ca.basic_constraints().ok().flatten().and_then(|constraints| constraints.value.path_len_constraint);
    require(ca, path_length.is_none_or(|most| below <= most as usize), format!("needs a pathlen of at least {below}"))?;
    let not_before = ca.validity.not_before;
    require(ca, not_before.timestamp() <= now.to_wire(), format!("is not valid before {not_before}"))?;
    let not_after = ca.validity.not_after;
    let is_valid_long_enough = not_after.timestamp() >= now.saturating_add(VALIDITY_MIN).to_wire();
    require(ca, is_valid_long_enough, format!("is valid only until {not_after}: it needs at least two more minutes"))
}

/// Checks that the CA's URI name constraints allow the trust domain. Returns whether it has any. Source: RFC 5280,
/// section 4.2.1.10.
fn check_uri_constraints(ca: &X509Certificate<'_>, trust_domain: &TrustDomain) -> Result<bool, PlugInError> {
    let Some(constraints) = ca.name_constraints().map_err(|_| PlugInError::Malformed)? else { return Ok(false) };
    let matches = |subtree: &GeneralSubtree<'_>| match subtree.base {
        GeneralName::URI(suffix) if suffix.starts_with('.') => {
            Some(trust_domain.as_str().ends_with(&suffix.to_ascii_lowercase()))
        }
        GeneralName::URI(host) => Some(host.eq_ignore_ascii_case(trust_domain.as_str())),
        _ => None,
    };
    let permitted: Vec<_> = constraints.value.permitted_subtrees.iter().flatten().filter_map(matches).collect();
    let excluded: Vec<_> = constraints.value.excluded_subtrees.iter().flatten().filter_map(matches).collect();
    let is_allowed = (permitted.is_empty() || permitted.contains(&true)) && !excluded.contains(&true);
    require(
        ca,
        is_allowed,
        format!("has name constraints that forbid the mesh's trust domain: it must permit URI:{trust_domain}"),
    )?;
    Ok(!permitted.is_empty() || !excluded.is_empty())
}

/// Whether no other certificate of the chain has signed this one.
fn is_top(der: &CertificateDer<'_>, chain: &[CertificateDer<'_>]) -> bool {
    parse(der).is_ok_and(|ca| !chain.iter().any(|other| other != der && has_signed(other, &ca)))
}

fn has_signed(issuer: &[u8], ca: &X509Certificate<'_>) -> bool {
    parse(issuer)
        .is_ok_and(|issuer| issuer.subject() == ca.issuer() && ca.verify_signature(Some(issuer.public_key())).is_ok())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, PlugInError> {
    let Ok(([], certificate)) = X509Certificate::from_der(der) else { return Err(PlugInError::Malformed) };
    Ok(certificate)
}

fn require(ca: &X509Certificate<'_>, holds: bool, problem: impl Into<String>) -> Result<(), PlugInError> {
    if holds { Ok(()) } else { Err(unusable(ca, problem.into())) }
}

fn unusable(ca: &X509Certificate<'_>, problem: String) -> PlugInError {
    PlugInError::Certificate { subject: ca.subject().to_string(), problem }
}
