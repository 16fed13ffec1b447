//! A configuration together with what the mesh knows besides its resources.

use std::sync::Arc;

use types::TrustDomain;

use super::{Mesh, mutual_tls::PeerAuthentications};

/// The configuration at one revision, with the inputs of the compiler that are not stored resources.
#[derive(Debug, derive_more::Deref)]
pub struct MeshContext {
    #[deref]
    pub(crate) mesh: Mesh,
    pub(crate) trust_domain: TrustDomain,
    /// The mTLS policies of this revision, and the earlier policies that some proxies may still have.
    pub(crate) peer_authentications: Arc<PeerAuthentications>,
}

impl MeshContext {
    /// The trust domain of the mesh.
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }
}
