//! Trust bundles: the trusted root certificates, by trust domain.
//!
//! - The roots of a trust domain verify its own identities, and no other domain's.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use rustls::{
    CertificateError, Error,
    pki_types::{CertificateDer, UnixTime},
};
use types::TrustDomain;

use crate::{
    CredentialsError, Revocations, RootId,
    anchor::{Anchor, ExtendedKeyUsage},
    peer, pem,
};

/// The roots of one trust domain: one, or several during a rotation. A clone shares them.
#[derive(Clone, derive_more::Debug)]
#[debug("TrustBundle {{ trust_domain: {trust_domain:?}, roots: {} }}", roots.len())]
pub struct TrustBundle {
    trust_domain: TrustDomain,
    roots: Vec<CertificateDer<'static>>,
    /// The IDs of the roots, in the order of their certificates. The control plane sends the root of the active CA
    /// first.
    pub(crate) root_ids: Vec<RootId>,
    pub(crate) anchors: Arc<[Anchor]>,
    /// The revoked certificates of a federated trust domain. Those of our own domain are in the credentials, since they
    /// change apart from the roots.
    pub(crate) revocations: Revocations,
}

impl TrustBundle {
    /// The roots of `trust_domain`, as DER.
    pub fn new(trust_domain: TrustDomain, roots: Vec<CertificateDer<'static>>) -> Result<Self, CredentialsError> {
        Self::with_anchors(trust_domain, roots, Anchor::root)
    }

    /// Parses CAs outside the mesh that issue certificates to workloads of `trust_domain`, PEM. CAs that these have
    /// signed are not trusted.
    pub fn external(trust_domain: TrustDomain, issuers: &[u8]) -> Result<Self, CredentialsError> {
        Self::with_anchors(trust_domain, pem::certificates(issuers, "the text")?, Anchor::issuer)
    }

    fn with_anchors(
        trust_domain: TrustDomain,
        roots: Vec<CertificateDer<'static>>,
        anchor: fn(&CertificateDer<'static>) -> Result<Anchor, CredentialsError>,
    ) -> Result<Self, CredentialsError> {
        if roots.is_empty() {
            return Err(CredentialsError::Root("none is given".to_owned()));
        }
        let anchors: Arc<[Anchor]> = roots.iter().map(anchor).collect::<Result<_, _>>()?;
        let root_ids = anchors.iter().map(|anchor| anchor.id).collect();
        Ok(Self { trust_domain, roots, root_ids, anchors, revocations: Revocations::default() })
    }

    /// Checks the signatures, validity and extended key usage of a chain.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: ExtendedKeyUsage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let id = RootId::of_leaf(leaf, intermediates);
        let named = self.anchors.iter().filter(|anchor| anchor.id == id);
        let verified = named.map(|anchor| anchor.verify(leaf, intermediates, usage, now)).reduce(Result::or);
        verified.unwrap_or(Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)))
    }

    /// Whether any of the certificates is its own issuer.
    pub fn has_self_signed(&self) -> bool {
        self.roots.iter().any(|root| peer::parse(root).is_ok_and(|root| root.subject() == root.issuer()))
    }

    /// Whether it has all CAs of `other`. A CA that was signed again with the same key counts as the same.
    pub fn includes(&self, other: &Self) -> bool {
        self.trust_domain == other.trust_domain && other.root_ids.iter().all(|id| self.root_ids.contains(id))
    }

    /// Parses PEM roots. Each root states its trust domain as a URI SAN, `spiffe://TRUST_DOMAIN`; it must be the same
    /// for all.
    pub fn from_pem(text: &[u8]) -> Result<Self, CredentialsError> {
        Self::of_roots(pem::certificates(text, "trust bundle")?)
    }

    /// Parses the roots and the CRLs of a federated trust domain, both PEM. The CRLs apply to that domain only.
    ///
    /// # Errors
    /// [`CredentialsError::TrustDomain`] if a root states another trust domain.
    pub fn federated(trust_domain: &TrustDomain, roots: &[u8], crls: &[u8]) -> Result<Self, CredentialsError> {
        let bundle = Self::from_pem(roots)?;
        if bundle.trust_domain != *trust_domain {
            return Err(CredentialsError::TrustDomain { found: bundle.trust_domain, expected: trust_domain.clone() });
        }
        Ok(Self { revocations: Revocations::from_pem(crls)?, ..bundle })
    }

    /// Reads a file of PEM roots; see [`TrustBundle::from_pem`].
    pub fn from_file(path: &Path) -> Result<Self, CredentialsError> {
        Self::of_roots(pem::certificates_in_file(path)?)
    }

    fn of_roots(roots: Vec<CertificateDer<'static>>) -> Result<Self, CredentialsError> {
        let mut stated: Option<TrustDomain> = None;
        for root in &roots {
            let found = peer::parse(root).and_then(|root| peer::ca_trust_domain(&root));
            let found = found.map_err(|error| CredentialsError::Root(error.to_string()))?;
            match &stated {
                Some(expected) if *expected != found => {
                    return Err(CredentialsError::TrustDomain { found, expected: expected.clone() });
                }
                _ => stated = Some(found),
            }
        }
        let trust_domain = stated.ok_or_else(|| CredentialsError::Root("none is given".to_owned()))?;
        Self::new(trust_domain, roots)
    }

    /// The trust domain whose identities the roots verify.
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// The roots as PEM, as [`TrustBundle::from_pem`] parses them.
    pub fn to_pem(&self) -> String {
        self.roots.iter().map(|root| pem::certificate_pem(root)).collect()
    }

    /// The roots, DER.
    pub fn roots(&self) -> &[CertificateDer<'static>] {
        &self.roots
    }
}

/// The roots of every trust domain that we trust: our own, and those that we are federated with.
#[derive(Clone, Debug)]
pub struct TrustBundles {
    own: TrustBundle,
    federated: BTreeMap<TrustDomain, TrustBundle>,
    /// See [`TrustBundle::external`].
    pub(crate) external: Vec<TrustBundle>,
}

impl TrustBundles {
    /// Adds the roots of another trust domain, or replaces those that it had. Our own bundle is replaced likewise.
    pub fn insert(&mut self, bundle: TrustBundle) {
        if bundle.trust_domain == self.own.trust_domain {
            self.own = bundle;
        } else {
            self.federated.insert(bundle.trust_domain.clone(), bundle);
        }
    }

    /// Whether the other trust domains have clones of exactly these bundles.
    pub(crate) fn has_federated(&self, federated: &[TrustBundle]) -> bool {
        let is_known = |other: &TrustBundle| {
            self.federated.get(&other.trust_domain).is_some_and(|known| Arc::ptr_eq(&known.anchors, &other.anchors))
        };
        self.federated.len() == federated.len() && federated.iter().all(is_known)
    }

    /// Replaces the roots of all other trust domains. Those for our own are ignored.
    pub(crate) fn with_federated(&self, federated: impl Iterator<Item = TrustBundle>) -> Self {
        let federated = federated.filter(|other| other.trust_domain != self.own.trust_domain);
        Self { federated: federated.map(|other| (other.trust_domain.clone(), other)).collect(), ..self.clone() }
    }

    /// The external CAs of this trust domain that include `root`.
    pub(crate) fn external_with(&self, trust_domain: &TrustDomain, root: RootId) -> Option<&TrustBundle> {
        self.external.iter().find(|bundle| bundle.trust_domain == *trust_domain && bundle.root_ids.contains(&root))
    }

    /// Whether this is the root of the active CA of any trust domain, or an external CA.
    pub(crate) fn is_active(&self, root: RootId) -> bool {
        std::iter::once(&self.own).chain(self.federated.values()).any(|bundle| bundle.root_ids.first() == Some(&root))
            || self.external.iter().any(|bundle| bundle.root_ids.contains(&root))
    }

    /// The roots of our own trust domain.
    pub fn own(&self) -> &TrustBundle {
        &self.own
    }

    /// The roots of a trust domain; `None` if we do not trust it.
    pub fn get(&self, trust_domain: &TrustDomain) -> Option<&TrustBundle> {
        if *trust_domain == self.own.trust_domain { Some(&self.own) } else { self.federated.get(trust_domain) }
    }
}

impl From<TrustBundle> for TrustBundles {
    /// Our own trust domain alone.
    fn from(own: TrustBundle) -> Self {
        Self { own, federated: BTreeMap::new(), external: Vec::new() }
    }
}
