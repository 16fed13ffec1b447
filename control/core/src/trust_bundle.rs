//! The trust bundle that proxies verify each other with: the mesh's root certificates and CRLs.
//!
//! - All proxies get the same, as the secret `ROOTCA`, apart from their configuration. So a revocation never waits for
//!   the compiler.

use std::sync::Arc;

use compiler::{EncodedResource, ResourceMap, named, roots_secret};
use types::Revision;

/// The mesh's trust bundle and CRLs, ready to be sent. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct TrustBundleSecret {
    pub(crate) secrets: Arc<ResourceMap>,
}

impl TrustBundleSecret {
    /// `version`: greater for later states, by which each proxy's progress is known. `roots` and `crls`:
    /// certificates and their CAs' CRLs, PEM. Without CRLs, nothing is revoked.
    pub fn new(version: Revision, roots: &str, crls: &str) -> Self {
        let secret = roots_secret(roots, crls);
        Self { secrets: named([EncodedResource::new(&secret.name, &secret, version)], None) }
    }
}
