//! Shares the encoded API clients among all gateways.

use std::sync::Arc;

use super::{CompiledMesh, Dependencies};
use crate::encode::{filters::api_products::client_secrets, resource::EncodedResource};

/// The SDS secrets of API clients that were compiled last, at any revision, with their dependencies.
pub(super) type ApiCache = parking_lot::Mutex<Option<(Arc<[Arc<EncodedResource>]>, Dependencies)>>;

impl CompiledMesh {
    /// The SDS secrets with the clients of all API products, which all gateways share. The result is the same
    /// allocation until a product, a client or a key changes.
    pub fn api_clients(&self) -> Arc<[Arc<EncodedResource>]> {
        // The lock is held while compiling, so that many gateways cost one pass over all keys.
        let mut cached = self.caches.api.lock();
        if let Some((secrets, dependencies)) =
            cached.as_ref().filter(|(_, dependencies)| dependencies.is_current(&self.changes))
        {
            dependencies.reads.record_read();
            return secrets.clone();
        }
        let (secrets, dependencies) = self.compile(|| client_secrets(&self.snapshot));
        *cached = Some((secrets.clone(), dependencies));
        secrets
    }
}
