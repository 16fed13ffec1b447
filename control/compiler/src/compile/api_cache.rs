//! Shares the compiled API products among all gateways.

use std::sync::Arc;

use super::{CompiledMesh, Dependencies};
use crate::encode::filters::api_products::{ApiConfig, compile};

/// The last [`ApiConfig`] of any revision.
pub(super) type ApiCache = parking_lot::Mutex<Option<(Arc<ApiConfig>, Dependencies)>>;

impl CompiledMesh {
    /// The compiled API products, which all gateways share. The result is the same allocation until a product, client,
    /// key or `EditorGrant` changes.
    pub fn api(&self) -> Arc<ApiConfig> {
        // The lock is held while compiling, so that many gateways cost one pass over all keys.
        let mut cached = self.caches.api.lock();
        if let Some((api, dependencies)) =
            cached.as_ref().filter(|(_, dependencies)| dependencies.is_current(&self.changes))
        {
            dependencies.reads.record_read();
            return api.clone();
        }
        let (api, dependencies) = self.compile(|| Arc::new(compile(&self.snapshot)));
        *cached = Some((api.clone(), dependencies));
        api
    }
}
