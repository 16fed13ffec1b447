//! The accepted resources as they were received: for the disk, for reconnecting, and for the admin server.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher, RandomState},
    mem,
    sync::Arc,
};

use parking_lot::Mutex;
use prost::{Message, Name};
use proto::{
    envoy::{
        extensions::transport_sockets::tls::v3::Secret,
        service::discovery::v3::{DeltaDiscoveryResponse, Resource as WireResource},
    },
    google::protobuf::Any,
};
use serde_json::{Value, json};
use tokio::sync::Notify;
use types::names::ROOTS_SECRET;

use crate::snapshot::{RESOURCE_TYPES, ResourceType};

/// Accepted resources by type URL and name. Clones share them. Requests never take the lock.
#[derive(Clone, Default)]
pub(crate) struct Resources {
    accepted: Arc<Mutex<BTreeMap<&'static str, ByName>>>,
    unsaved: Arc<Mutex<UnsavedChanges>>,
    committed: Arc<Notify>,
    /// Hashes the content of resources. The key is random, so a tenant cannot craft two contents with the same hash.
    hasher: RandomState,
}

type ByName = BTreeMap<Arc<str>, AcceptedResource>;

#[derive(PartialEq)]
struct AcceptedResource {
    version: Box<str>,
    content_hash: u64,
}

/// Identifies a resource. Keys sort in the order of [`RESOURCE_TYPES`], in which a proxy restores its resources.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResourceKey {
    pub(super) type_index: usize,
    pub(super) name: Arc<str>,
}

impl ResourceKey {
    pub(super) fn new(resource_type: &ResourceType, name: &str) -> Self {
        let earlier_types = RESOURCE_TYPES.iter().take_while(|known| known.type_url != resource_type.type_url);
        Self { type_index: earlier_types.count(), name: name.into() }
    }
}

/// The new content of each changed resource, or `None` if it was removed. The content is a whole encoded response,
/// because concatenating encoded messages merges them.
pub(super) type Changes = BTreeMap<ResourceKey, Option<Box<[u8]>>>;

#[derive(Default)]
struct UnsavedChanges {
    /// The changes of a response that is not applied yet. The disk must not get half of a response.
    staged: Changes,
    committed: Changes,
}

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
            .is_some_and(|old| !old.version.is_empty() && old.content_hash == self.content_hash(any))
    }

    fn content_hash(&self, any: &Any) -> u64 {
        self.hasher.hash_one((&any.type_url, &any.value))
    }

    /// Whether any version of a resource was accepted.
    pub(crate) fn has(&self, resource_type: &ResourceType, name: &str) -> bool {
        self.accepted.lock().get(resource_type.type_url).is_some_and(|accepted| accepted.contains_key(name))
    }

    pub(crate) fn insert(&self, NamedResource { resource_type, name, version, any }: NamedResource) {
        let key = ResourceKey::new(resource_type, &name);
        let new = AcceptedResource { version: version.as_str().into(), content_hash: self.content_hash(&any) };
        let mut accepted = self.accepted.lock();
        let accepted = accepted.entry(resource_type.type_url).or_default();
        if accepted.get(&key.name) == Some(&new) {
            return;
        }
        accepted.insert(key.name.clone(), new);
        let wire = WireResource { name, version, resource: Some(any), ..WireResource::default() };
        let response = DeltaDiscoveryResponse { resources: vec![wire], ..DeltaDiscoveryResponse::default() };
        self.unsaved.lock().staged.insert(key, Some(response.encode_to_vec().into()));
    }

    pub(crate) fn remove(&self, resource_type: &ResourceType, name: &str) {
        if self.accepted.lock().get_mut(resource_type.type_url).is_some_and(|all| all.remove(name).is_some()) {
            self.unsaved.lock().staged.insert(ResourceKey::new(resource_type, name), None);
        }
    }

    /// Names and versions, which a client sends when it reconnects.
    pub(crate) fn versions(&self, resource_type: &ResourceType) -> HashMap<String, String> {
        let accepted = self.accepted.lock();
        let accepted = accepted.get(resource_type.type_url).into_iter().flatten();
        accepted.map(|(name, resource)| (name.to_string(), resource.version.to_string())).collect()
    }

    /// Names and versions by type URL, for the admin server.
    pub(crate) fn summary(&self) -> Value {
        let versions = |resource_type| -> BTreeMap<_, _> { self.versions(resource_type).into_iter().collect() };
        RESOURCE_TYPES.iter().map(|known| (known.type_url.to_owned(), json!(versions(known)))).collect()
    }

    /// Releases the changes so far to the disk, which saves all of them or none.
    pub(super) fn commit(&self) {
        let UnsavedChanges { staged, committed } = &mut *self.unsaved.lock();
        committed.extend(mem::take(staged));
        self.committed.notify_one();
    }

    /// Waits until changes are committed. Returns at once if there was a commit since the last call.
    pub(super) async fn committed(&self) {
        self.committed.notified().await;
    }

    /// The committed changes since the last call.
    pub(super) fn take_changes(&self) -> Changes {
        mem::take(&mut self.unsaved.lock().committed)
    }
}
