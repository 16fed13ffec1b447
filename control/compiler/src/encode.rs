//! The back end: encodes the mesh and the [`model`] of its routes as Envoy's resources.
//!
//! Its folders are in the order of xDS. Each may use only those after it:
//! [`listeners`], [`routes`], [`filters`], [`clusters`], [`endpoints`].
//!
//! - Nothing here knows the API in which a route was written.
//! - Nothing here is cached. `compile` decides what each proxy gets, and what is reused.

pub(crate) mod clusters;
pub(crate) mod endpoints;
pub(crate) mod filters;
pub(crate) mod listeners;
pub(crate) mod names;
pub(crate) mod proxy_protocol;
pub(crate) mod resource;
pub(crate) mod routes;
pub(crate) mod tls;
pub(crate) mod udp;
pub(crate) mod wire;

use std::sync::Arc;

use types::TrustDomain;

use crate::mesh::{Mesh, mutual_tls::PeerAuthentications};

/// The configuration at one revision, with the inputs of the back end that are not stored resources.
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
