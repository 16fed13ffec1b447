//! A plugged-in CA: an issuing CA whose certificate is signed by an external CA, usually a company's root.
//!
//! - That root never enters the trust bundle, since it also signs other CAs. The bundle gets a trust anchor instead: a
//!   self-signed certificate with the plugged-in CA's name and key. It verifies the certificates of this CA and of no
//!   other. It also names the trust domain and allows signing CRLs, which the company's certificate may not.
//! - Workloads present the whole chain, so that others can verify them by the company's root.

mod chain;

use std::time::Duration;

use bytes::Bytes;
use tls::{CredentialsError, TrustBundle, rustls::pki_types::CertificateDer};
use types::{SpiffeId, TrustDomain};

use super::{
    CaError, CaSigner, SigningKey,
    key_store::{BACKDATE, IssuerInfo, LIFETIME, chain_not_after},
    random_serial,
};
use crate::{
    ca_log::{CaInit, CaLogError, PendingCsr, PluggedInCa, PrepareCa},
    profile,
    profile::{IssuerFields, Leaf},
    time::Time,
};

/// Why a CA cannot be plugged in. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum PlugInError {
    /// A file is not PEM, or the mesh's own proxies would reject the CA's certificates.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// A certificate is not X.509.
    #[error("a certificate is malformed: check the files with 'openssl x509 -text'")]
    Malformed,
    /// One certificate of the chain is unusable.
    #[error("the certificate \"{subject}\" {problem}")]
    Certificate {
        /// The certificate's subject.
        subject: String,
        /// What is wrong with the certificate, and what would be right.
        problem: String,
    },
    /// The key has an unsupported type or size.
    #[error("the CA's key must be ECDSA P-256 or P-384, or RSA with 2048 to 8192 bits")]
    UnsupportedKey,
    /// The given key is that of another certificate.
    #[error("ca-key.pem is not the key of ca-cert.pem")]
    KeyMismatch,
    /// No key is given, and the certificate is not for that of the pending CSR.
    #[error("the chain is not for the pending CSR: have the output of 'meshstore identity csr' signed")]
    NotRequested,
    /// The mesh already has a CA with this key. A rotation must replace the key.
    #[error(
        "the mesh already has a CA with this key: a rotation needs a new key, such as that of 'meshstore identity csr'"
    )]
    KeyInUse,
    /// A verifier with the external root would reject the CA's certificates.
    #[error(
        "a workload's certificate would not verify against the root ({0}): each CA of the chain must allow serverAuth, clientAuth and this path length"
    )]
    Unverifiable(webpki::Error),
    /// This member cannot sign or encrypt.
    #[error(transparent)]
    Keys(#[from] CaError),
    /// This member cannot read its CA log.
    #[error(transparent)]
    CaLog(#[from] CaLogError),
}

/// The files of a CA, PEM.
#[derive(Default)]
pub struct ExternalCa {
    /// The CA's certificate and the certificates above it, in any order.
    pub cert_chain: Bytes,
    /// The external root certificate. If it is empty, the topmost certificate of the chain is the root.
    pub root_cert: Bytes,
    /// The CA's private key. If it is empty, the key of the pending CSR is used.
    pub key: Bytes,
}

impl CaSigner {
    /// Generates the key of a CA that is yet to be plugged in, and its CSR.
    pub(crate) fn generate_csr(&self, trust_domain: &TrustDomain, now: Time) -> Result<PendingCsr, CaError> {
        let key = SigningKey::generate()?;
        let csr = key.sign_x509(&profile::ca_request_tbs(&key.spki, &key.id, trust_domain));
        let csr = csr.ok_or(CaError::Crypto("sign a CSR"))?.into();
        Ok(PendingCsr { time: now, key_id: key.id, sealed_key: self.seal(&key)?, csr })
    }

    /// Validates `external` as the successor of `active`. `reason`: the administrator who requested it.
    pub(crate) fn plugged_in_successor(
        &self,
        external: &ExternalCa,
        active: &CaInit,
        now: Time,
        reason: String,
    ) -> Result<PrepareCa, PlugInError> {
        let trust_domain = &active.trust_domain;
        let (key, mismatch) = if external.key.is_empty() {
            let pending = self.ca_log.pending_csr()?;
            (pending.and_then(|pending| self.unseal(&pending.key_id, &pending.sealed_key)), PlugInError::NotRequested)
        } else {
            (Some(parse_key(&external.key)?), PlugInError::KeyMismatch)
        };
        let chain = chain::Chain::build(external, key.as_ref().map(|key| key.id), trust_domain, now)?;
        let info = IssuerInfo::of(&chain.issuing).ok_or(PlugInError::UnsupportedKey)?;
        if self.ca_log.trusted_cas()?.iter().any(|trusted| trusted.issuer_key_id == info.key) {
            return Err(PlugInError::KeyInUse);
        }
        let key = key.filter(|key| key.id == info.key).ok_or(mismatch)?;
        let issuer_not_after = chain_not_after(info.not_after, &chain.parents);
        // The anchor outlives the chain, so that an administrator can still connect to replace an expired CA.
        let validity = (now.saturating_sub(BACKDATE), issuer_not_after.saturating_add(LIFETIME));
        let anchor =
            key.sign_x509(&profile::anchor_tbs(&info.fields, &key.spki, &random_serial()?, trust_domain, validity));
        let anchor = anchor.ok_or(CaError::Crypto("sign a trust anchor"))?;

        let leaf = sample_certificate(&key, &info.fields, trust_domain, now)?;
        chain.verify(&leaf, now)?;
        let at = std::time::UNIX_EPOCH + Duration::from_secs(now.get());
        TrustBundle::from_pem(tls::certificate_pem(&anchor).as_bytes())?.verify_chain(&[leaf], at)?;

        Ok(PrepareCa {
            time: now,
            root: anchor.into(),
            issuing: chain.issuing,
            issuer_key_id: key.id,
            issuer_not_after,
            plugged_in: Some(PluggedInCa { fields: info.fields, parents: chain.parents }),
            sealed_key: self.seal(&key)?,
            sealed_active_key: self.seal_active(active)?,
            requested: true,
            reason,
        })
    }
}

fn parse_key(pem: &[u8]) -> Result<SigningKey, PlugInError> {
    let der = zeroize::Zeroizing::new(tls::private_key(pem, "ca-key.pem, which must not be encrypted")?);
    SigningKey::parse(der.secret_der()).ok_or(PlugInError::UnsupportedKey)
}

/// A certificate as the CA would issue it. It needs no CA log entry: it never leaves this module, and its key is
/// discarded.
fn sample_certificate(
    key: &SigningKey,
    issuer: &IssuerFields,
    trust_domain: &TrustDomain,
    now: Time,
) -> Result<CertificateDer<'static>, CaError> {
    let subject = SigningKey::generate()?;
    let tbs = profile::leaf_tbs(&Leaf {
        serial: &random_serial()?,
        issuer,
        not_before: now,
        not_after: now,
        spiffe_id: &SpiffeId::server(trust_domain.clone()),
        dns: &[],
        ips: &[],
        spki: &subject.spki,
        subject_key: &subject.id,
    });
    key.sign_x509(&tbs).map(Into::into).ok_or(CaError::Crypto("sign a certificate"))
}

#[cfg(test)]
mod tests;
