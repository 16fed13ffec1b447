//! Trust bundles: the trusted root certificates, by trust domain.
//!
//! - The roots of a trust domain verify its own identities, and no other domain's.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use rustls::{
    RootCertStore, pki_types::CertificateDer, server::WebPkiClientVerifier, server::danger::ClientCertVerifier,
};
use types::TrustDomain;

use crate::{CredentialsError, Revocations, RootId, peer, pem, provider};

/// The roots of one trust domain: one, or several during a rotation. A clone shares them.
#[derive(Clone, derive_more::Debug)]
#[debug("TrustBundle {{ trust_domain: {trust_domain:?}, roots: {} }}", roots.len())]
pub struct TrustBundle {
    trust_domain: TrustDomain,
    roots: Vec<CertificateDer<'static>>,
    /// In the same order. The control plane sends the root of the active CA first.
    pub(crate) root_ids: Vec<RootId>,
    /// The trust anchors for webpki, and its client certificate verifier for them.
    pub(crate) anchors: Arc<RootCertStore>,
    pub(crate) client_verifier: Arc<dyn ClientCertVerifier>,
    /// What another trust domain has revoked. Those of our own are in the credentials, since they change apart from the roots.
    pub(crate) revocations: Revocations,
}

impl TrustBundle {
    /// The roots of `trust_domain`, as DER.
    pub fn new(trust_domain: TrustDomain, roots: Vec<CertificateDer<'static>>) -> Result<Self, CredentialsError> {
        let mut anchors = RootCertStore::empty();
        for root in &roots {
            anchors.add(root.clone()).map_err(|error| CredentialsError::Root(error.to_string()))?;
        }
        let anchors = Arc::new(anchors);
        let client_verifier = WebPkiClientVerifier::builder_with_provider(anchors.clone(), provider())
            .build()
            .map_err(|error| CredentialsError::Root(error.to_string()))?;
        let root_ids = roots.iter().filter_map(RootId::of_root).collect();
        Ok(Self { trust_domain, roots, root_ids, anchors, client_verifier, revocations: Revocations::default() })
    }

    /// Parses PEM roots. Each root states its trust domain as a URI SAN, `spiffe://TRUST_DOMAIN`; it must be the same for all.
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
        Self { own: self.own.clone(), federated: federated.map(|other| (other.trust_domain.clone(), other)).collect() }
    }

    /// Whether this is the root of the active CA of any trust domain.
    pub(crate) fn is_active(&self, root: RootId) -> bool {
        std::iter::once(&self.own).chain(self.federated.values()).any(|bundle| bundle.root_ids.first() == Some(&root))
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
        Self { own, federated: BTreeMap::new() }
    }
}
