//! The accepted resources as they were received: for the disk, for reconnecting, and for the admin server.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use parking_lot::Mutex;
use prost::Name;
use proto::{envoy::extensions::transport_sockets::tls::v3::Secret, google::protobuf::Any};
use serde_json::{Value, json};
use tokio::sync::watch;
use types::names::ROOTS_SECRET;

use crate::snapshot::{RESOURCE_TYPES, ResourceType};

/// Accepted resources by type URL and name. Clones share them. Requests never take the lock.
#[derive(Clone, Default)]
pub(crate) struct Resources {
    accepted: Arc<Mutex<BTreeMap<&'static str, ByName>>>,
    changed: watch::Sender<()>,
}

type ByName = BTreeMap<String, Arc<NamedResource>>;

/// One resource with its name and version.
pub(crate) struct NamedResource {
    pub(crate) resource_type: &'static ResourceType,
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) any: Any,
}

impl NamedResource {
    /// Whether it holds the mesh's trust bundle, which belongs to the proxy's identity.
    pub(crate) fn is_roots(&self) -> bool {
        self.name == ROOTS_SECRET && self.any.type_url == Secret::type_url()
    }
}

impl Resources {
    /// Whether exactly this content was accepted under the name, with no part of it rejected.
    pub(crate) fn contains(&self, resource_type: &ResourceType, name: &str, any: &Any) -> bool {
        let accepted = self.accepted.lock();
        accepted
            .get(resource_type.type_url)
            .and_then(|accepted| accepted.get(name))
            .is_some_and(|old| !old.version.is_empty() && old.any == *any)
    }

    /// Whether any version of a resource was accepted.
    pub(crate) fn has(&self, resource_type: &ResourceType, name: &str) -> bool {
        self.accepted.lock().get(resource_type.type_url).is_some_and(|accepted| accepted.contains_key(name))
    }

    pub(crate) fn insert(&self, resource: NamedResource) {
        let mut accepted = self.accepted.lock();
        accepted.entry(resource.resource_type.type_url).or_default().insert(resource.name.clone(), Arc::new(resource));
    }

    pub(crate) fn remove(&self, resource_type: &ResourceType, name: &str) {
        if let Some(accepted) = self.accepted.lock().get_mut(resource_type.type_url) {
            accepted.remove(name);
        }
    }

    /// Names and versions, which a client sends when it reconnects.
    pub(crate) fn versions(&self, resource_type: &ResourceType) -> HashMap<String, String> {
        let accepted = self.accepted.lock();
        let accepted = accepted.get(resource_type.type_url).into_iter().flatten();
        accepted.map(|(name, resource)| (name.clone(), resource.version.clone())).collect()
    }

    /// All resources, for the disk.
    pub(crate) fn all(&self) -> Vec<Arc<NamedResource>> {
        let accepted = self.accepted.lock();
        let by_type = RESOURCE_TYPES.iter().filter_map(|resource_type| accepted.get(resource_type.type_url));
        by_type.flat_map(BTreeMap::values).cloned().collect()
    }

    /// Names and versions by type URL, for the admin server.
    pub(crate) fn summary(&self) -> Value {
        let versions = |resource_type| -> BTreeMap<_, _> { self.versions(resource_type).into_iter().collect() };
        RESOURCE_TYPES.iter().map(|known| (known.type_url.to_owned(), json!(versions(known)))).collect()
    }

    pub(crate) fn mark_changed(&self) {
        self.changed.send_replace(());
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}
