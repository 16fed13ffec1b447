//! What the control plane needs of the CA log. The binary wires the two together.

use std::{collections::BTreeMap, fmt::Debug, sync::Arc};

use resources::{Id, Kind};
use tonic::Status;
use types::{AttestedJwt, SpiffeId};

use crate::login::Login;

/// A certificate that the CA has issued.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// Its identity.
    pub spiffe_id: SpiffeId,
    /// Its serial number.
    pub serial: [u8; 16],
    /// Its expiry, in Unix seconds.
    pub expires_at: i64,
    /// The labels that its join token binds, or those of [`types::pod`] that name its pod.
    pub labels: BTreeMap<String, String>,
    /// The joined host that it belongs to or descends from.
    pub host: Option<SpiffeId>,
    /// Whether the host obtained it by a `HostGrant`.
    pub is_granted: bool,
    /// The OIDC token by which it was obtained.
    pub jwt: Option<AttestedJwt>,
    /// Whether the CA log has this certificate. A log that was restored from a backup lacks later certificates.
    pub is_recorded: bool,
}

impl IssuedCertificate {
    /// Whether a Kubernetes pod has obtained it by its service account token.
    pub(crate) fn is_of_pod(&self) -> bool {
        self.labels.contains_key(types::pod::UID_LABEL)
    }

    /// Whether a resource binds its labels, so that they may be taken away. Those of a join token never change.
    pub(crate) fn has_changeable_labels(&self) -> bool {
        self.is_granted || self.jwt.is_some()
    }

    /// The `RegistrationEntry` that has accepted its OIDC token.
    pub(crate) fn entry(&self) -> Option<Id> {
        let (namespace, _) = self.spiffe_id.service_account()?;
        Some(Id::new(Kind::RegistrationEntry, namespace.as_str(), &self.jwt.as_ref()?.entry))
    }

    pub(crate) fn host_name(&self) -> Option<&str> {
        self.host.as_ref()?.host()
    }
}

/// Certificates to revoke, each with its descendants.
#[derive(Clone, Debug)]
pub enum RevokeTarget {
    /// The certificates of an identity, and its unused join tokens.
    Identity(SpiffeId),
    /// The certificate with this serial number.
    Serial([u8; 16]),
    /// The certificates with these serial numbers, of which there are at most 256.
    Serials(Vec<[u8; 16]>),
}

/// The CA log.
#[tonic::async_trait]
pub trait CertificateLog: Debug + Send + Sync {
    /// The host that a certificate descends from, as far as this member has applied the CA log.
    fn host_of(&self, serial: &[u8; 16]) -> Option<SpiffeId>;

    /// Whether a certificate is revoked, as far as this member has applied the CA log.
    fn is_revoked(&self, serial: &[u8; 16]) -> bool;

    /// Whether a rotation has removed the CA of a certificate.
    fn is_ca_removed(&self, serial: &[u8; 16]) -> bool;

    /// Whether the CA log was restored from a backup that lacks this certificate, so that it cannot be revoked.
    fn is_lost_by_restore(&self, serial: &[u8; 16]) -> bool;

    /// The login that a certificate was issued for, as far as this member has applied the CA log.
    fn login(&self, serial: &[u8; 16]) -> Option<Login>;

    /// Issues the certificate of a login for a CSR. Returns each certificate of its chain, and then all roots. All are
    /// PEM.
    async fn issue(&self, login: &Login, csr: String) -> Result<Vec<String>, Status>;

    /// The certificates of the active CA and of its issuers, in DER.
    fn active_chain(&self) -> Option<Vec<Vec<u8>>>;

    /// A certificate, even if another member has issued it a moment ago.
    async fn certificate(&self, serial: &[u8; 16]) -> Result<Option<IssuedCertificate>, Status>;

    /// The valid certificates of hosts, and those that descend from them. Reads the whole CA log.
    async fn of_hosts(&self) -> Result<Vec<IssuedCertificate>, Status>;

    /// The valid certificates that were obtained by OIDC tokens. Reads the whole CA log.
    async fn of_jwts(&self) -> Result<Vec<IssuedCertificate>, Status>;

    /// Revokes certificates at the request of `by`. Returns how many were valid; `None` if there was nothing to revoke.
    async fn revoke(&self, target: RevokeTarget, reason: String, by: &SpiffeId) -> Result<Option<u32>, Status>;
}

/// A shared [`CertificateLog`].
pub type SharedCertificateLog = Arc<dyn CertificateLog>;
