//! The verifier of peers, for both directions.
//!
//! - [`crate::peer`] parses the identity. It decides whose roots verify the certificate: those of its own trust domain.
//! - webpki checks chain, validity and extended key usage.
//! - A revoked certificate is rejected with the alert `certificate_revoked`.
//! - Roots and revocations are those that the credentials hold at the moment of the handshake.

use std::sync::Arc;

use rustls::{
    CertificateError, DistinguishedName, Error, OtherError,
    client::danger::{ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use types::{Namespace, ServiceAccount, SpiffeId};

use crate::{Credentials, PeerError, RootId, TrustBundle, TrustBundles, anchor::ExtendedKeyUsage, peer};

/// Whether clients need a certificate. If a client sends one, it is always verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// The server does not request one.
    None,
    /// The server requests one. Clients without one are served, without an identity.
    Optional,
    /// Clients without one are rejected.
    Required,
}

/// Which peers are accepted, of those whose certificates are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExpectedPeer {
    /// Any of our own trust domain.
    OwnTrustDomain,
    /// Any of any trust domain whose roots we have.
    AnyTrustDomain,
    /// Any of our own trust domain, and this one service account of the others whose roots we have.
    OwnTrustDomainOr(Namespace, ServiceAccount),
    /// Only these identities. An empty list accepts no peer.
    OneOf(Vec<SpiffeId>),
    /// The workloads among these: no host, administrator or other identity of [`types::RESERVED_NAMESPACES`].
    Workloads(Box<ExpectedPeer>),
    /// These, and all workloads with a certificate of an [external CA](TrustBundle::external). The caller checks the
    /// identities of the latter.
    OrExternal(Box<ExpectedPeer>),
}

impl ExpectedPeer {
    fn accepts_external(&self) -> bool {
        if let Self::Workloads(among) = self { among.accepts_external() } else { matches!(self, Self::OrExternal(_)) }
    }

    fn check(&self, found: SpiffeId, bundles: &TrustBundles) -> Result<(), PeerError> {
        match self {
            Self::Workloads(_) if found.is_reserved() => Err(PeerError::Unexpected(found)),
            Self::Workloads(among) | Self::OrExternal(among) => among.check(found, bundles),
            Self::OneOf(ids) if !ids.contains(&found) => Err(PeerError::Unexpected(found)),
            Self::OwnTrustDomainOr(namespace, service_account)
                if found.service_account() == Some((namespace, service_account)) =>
            {
                Ok(())
            }
            Self::OwnTrustDomain | Self::OwnTrustDomainOr(..)
                if found.trust_domain() != bundles.own().trust_domain() =>
            {
                Err(other_trust_domain(&found, bundles))
            }
            Self::OneOf(_) | Self::OwnTrustDomain | Self::OwnTrustDomainOr(..) | Self::AnyTrustDomain => Ok(()),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Verifier {
    credentials: Credentials,
    expect: ExpectedPeer,
    client_auth: ClientAuth,
}

impl Verifier {
    /// `client_auth` matters only to servers.
    pub(crate) fn new(credentials: &Credentials, expect: ExpectedPeer, client_auth: ClientAuth) -> Arc<Self> {
        Arc::new(Self { credentials: credentials.clone(), expect, client_auth })
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: ExtendedKeyUsage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let state = self.credentials.state();
        let bundle = self.roots(leaf, &state.bundles).map_err(certificate_error)?;
        bundle.verify(leaf, intermediates, usage, now)?;
        let is_revoked = state.revoked_by(bundle).reject_if_revoked(leaf);
        if is_revoked { Err(Error::InvalidCertificate(CertificateError::Revoked)) } else { Ok(()) }
    }

    /// The roots that must verify `leaf`, if its identity is accepted.
    fn roots<'a>(&self, leaf: &CertificateDer<'_>, bundles: &'a TrustBundles) -> Result<&'a TrustBundle, PeerError> {
        let leaf = peer::parse(leaf)?;
        let id = peer::leaf_id(&leaf)?;
        if self.expect.accepts_external()
            && !id.is_reserved()
            && let Some(issuer) = RootId::of_directly_issued(&leaf)
            && let Some(external) = bundles.external_with(id.trust_domain(), issuer)
        {
            return Ok(external);
        }
        let bundle = bundles.get(id.trust_domain()).ok_or_else(|| other_trust_domain(&id, bundles))?;
        self.expect.check(id, bundles)?;
        Ok(bundle)
    }
}

fn other_trust_domain(found: &SpiffeId, bundles: &TrustBundles) -> PeerError {
    PeerError::TrustDomain { found: found.trust_domain().clone(), ours: bundles.own().trust_domain().clone() }
}

fn certificate_error(error: PeerError) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates, ExtendedKeyUsage::ServerAuth, now).map(|()| ServerCertVerified::assertion())
    }

    crate::verify_handshake_signatures!();
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.client_auth != ClientAuth::None
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    /// The handshake names no CAs: the roots may be rotated while a configuration lives, and mesh clients have only one
    /// certificate.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates, ExtendedKeyUsage::ClientAuth, now).map(|()| ClientCertVerified::assertion())
    }

    crate::verify_handshake_signatures!();
}

#[cfg(test)]
mod tests;
