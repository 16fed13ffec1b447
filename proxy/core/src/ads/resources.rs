//! The accepted resources as they were received: for the disk, for reconnecting, and for the admin server.

use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    hash::{BuildHasher, RandomState},
    io,
    os::unix::fs::FileExt,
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
use tokio::sync::watch;
use types::names::ROOTS_SECRET;

use crate::snapshot::{RESOURCE_TYPES, ResourceType};

/// Accepted resources by type URL and name. Clones share them. Requests never take the lock.
#[derive(Clone, Default)]
pub(crate) struct Resources {
    accepted: Arc<Mutex<BTreeMap<&'static str, ByName>>>,
    changed: watch::Sender<()>,
    /// Its key is random, so a tenant cannot craft two contents with the same hash.
    hasher: RandomState,
}

type ByName = BTreeMap<Box<str>, AcceptedResource>;

struct AcceptedResource {
    version: Box<str>,
    content_hash: u64,
    record: Arc<Mutex<Record>>,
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

    pub(crate) fn insert(&self, resource: NamedResource) {
        let type_url = resource.resource_type.type_url;
        let name = resource.name.as_str().into();
        let accepted = AcceptedResource {
            version: resource.version.as_str().into(),
            content_hash: self.content_hash(&resource.any),
            record: Arc::new(Mutex::new(Record::new(resource))),
        };
        self.accepted.lock().entry(type_url).or_default().insert(name, accepted);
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
        accepted.map(|(name, resource)| (name.to_string(), resource.version.to_string())).collect()
    }

    /// All resources, for the disk.
    pub(super) fn records(&self) -> Vec<Arc<Mutex<Record>>> {
        let accepted = self.accepted.lock();
        let by_type = RESOURCE_TYPES.iter().filter_map(|resource_type| accepted.get(resource_type.type_url));
        by_type.flat_map(BTreeMap::values).map(|resource| resource.record.clone()).collect()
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

/// One resource as a part of the file. It is a whole response, because concatenating encoded messages merges them.
pub(super) enum Record {
    Unsaved(Box<[u8]>),
    Saved { file: Arc<File>, offset: u64, length: usize },
}

impl Record {
    pub(super) fn new(NamedResource { name, version, any, .. }: NamedResource) -> Self {
        let wire = WireResource { name, version, resource: Some(any), ..WireResource::default() };
        let response = DeltaDiscoveryResponse { resources: vec![wire], ..DeltaDiscoveryResponse::default() };
        Self::Unsaved(response.encode_to_vec().into())
    }

    pub(super) fn read(&self) -> io::Result<Vec<u8>> {
        match self {
            Self::Unsaved(bytes) => Ok(bytes.to_vec()),
            Self::Saved { file, offset, length } => {
                let mut bytes = vec![0; *length];
                file.read_exact_at(&mut bytes, *offset)?;
                Ok(bytes)
            }
        }
    }
}
