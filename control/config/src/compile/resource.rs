//! Encoded xDS resources. Each is encoded once and shared by all proxies that get it.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, Weak},
};

use prost::Name;
use proto::google::protobuf::Any;
use types::Revision;

use super::wire::any;
use crate::mesh::OrderedMap;

/// The changes that are retained. A proxy that is further behind compares all resources.
const CHANGES_MAX: usize = 16;
/// Maximum number of names of one change that are retained.
const CHANGED_NAMES_MAX: usize = 1000;

/// The version of a resource: a hash of its content, and the revision that created the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
// `REVISION-FINGERPRINT`. The revision is that of the store when this member first compiled the content. Members of
// different releases may compile different content at the same revision, so only the content hash is compared.
#[display("{since}-{content_hash:016x}")]
pub struct Version {
    since: Revision,
    content_hash: u64,
}

impl Version {
    /// The revision that created the content.
    pub fn since(self) -> Revision {
        self.since
    }

    /// Whether both versions have the same content.
    pub fn is_same_content(self, other: Self) -> bool {
        self.content_hash == other.content_hash
    }

    /// Whether `text` is a version with the same content. It may come from another member.
    pub fn matches(self, text: &str) -> bool {
        let content_hash =
            text.split_once('-').and_then(|(_, content_hash)| u64::from_str_radix(content_hash, 16).ok());
        content_hash == Some(self.content_hash)
    }
}

/// A resource in its encoded form.
#[derive(Debug)]
pub struct EncodedResource {
    /// The name by which proxies subscribe to it.
    pub name: String,
    /// Changes when its bytes do.
    pub version: Version,
    /// The encoded message.
    pub body: Any,
}

impl EncodedResource {
    /// Encodes a resource. `since`: the revision that is being compiled.
    pub fn new<M: Name>(name: &str, message: &M, since: Revision) -> Arc<Self> {
        let body = any(message);
        let mut hasher = DefaultHasher::new();
        body.value.hash(&mut hasher);
        let version = Version { since, content_hash: hasher.finish() };
        Arc::new(Self { name: name.to_owned(), version, body })
    }

    /// Returns the earlier resource instead if both have the same content.
    pub(crate) fn or_unchanged(self: Arc<Self>, earlier: Option<&Arc<Self>>) -> Arc<Self> {
        match earlier {
            Some(earlier) if earlier.body == self.body => earlier.clone(),
            _ => self,
        }
    }
}

/// Resources by name, and what the last changes have changed. So the cost of a change for each proxy depends on its size, not
/// on that of the mesh.
#[derive(Debug, Default, derive_more::Deref)]
pub struct ResourceMap {
    #[deref]
    resources: OrderedMap<String, Arc<EncodedResource>>,
    /// The resources before each change, and the names that it changed. The newest is the last.
    changes: Vec<(Weak<Self>, Arc<[String]>)>,
}

impl ResourceMap {
    /// The names that differ from `earlier`, some of them several times; `None` if that is unknown.
    fn changed_since(self: &Arc<Self>, earlier: &Arc<Self>) -> Option<impl Iterator<Item = &String> + use<'_>> {
        let first = if Arc::ptr_eq(self, earlier) {
            self.changes.len()
        } else {
            self.changes.iter().position(|(before, _)| std::ptr::eq(before.as_ptr(), Arc::as_ptr(earlier)))?
        };
        Some(self.changes[first..].iter().flat_map(|(_, names)| names.iter()))
    }
}

/// All resources of one type for one proxy. Some are shared with other proxies. No name is in both parts.
#[derive(Clone, Debug, Default)]
pub struct Resources {
    pub(crate) shared: Arc<ResourceMap>,
    pub(crate) own: Arc<ResourceMap>,
}

impl Resources {
    /// The resource with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<EncodedResource>> {
        self.own.get(name).or_else(|| self.shared.get(name))
    }

    /// All resources.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<EncodedResource>> {
        self.shared.values().chain(self.own.values())
    }

    /// The names whose resources differ from `earlier`; `None` if that is unknown.
    pub fn changed_since(&self, earlier: &Self) -> Option<impl Iterator<Item = &String> + use<'_>> {
        let shared = self.shared.changed_since(&earlier.shared)?;
        let own = self.own.changed_since(&earlier.own)?;
        Some(shared.chain(own))
    }
}

/// Collects resources by name. Those that did not change are taken from `earlier`.
pub fn named(
    resources: impl IntoIterator<Item = Arc<EncodedResource>>,
    earlier: Option<&Arc<ResourceMap>>,
) -> Arc<ResourceMap> {
    let mut all = OrderedMap::default();
    let mut names = Vec::new();
    for resource in resources {
        let before = earlier.and_then(|earlier| earlier.get(&resource.name));
        let resource = resource.or_unchanged(before);
        if !before.is_some_and(|before| Arc::ptr_eq(before, &resource)) {
            names.push(resource.name.clone());
        }
        all.insert(resource.name.clone(), resource);
    }
    let Some(earlier) = earlier else { return Arc::new(ResourceMap { resources: all, changes: Vec::new() }) };
    names.extend(earlier.keys().filter(|name| !all.contains_key(*name)).cloned());
    changed(all, names, earlier)
}

/// Replaces some resources of `earlier`. `None` removes one.
pub(crate) fn replaced(
    earlier: &Arc<ResourceMap>,
    some: Vec<(String, Option<Arc<EncodedResource>>)>,
) -> Arc<ResourceMap> {
    let mut all = earlier.resources.clone();
    let mut names = Vec::new();
    for (name, resource) in some {
        let before = earlier.get(&name);
        match resource.map(|resource| resource.or_unchanged(before)) {
            Some(resource) if !before.is_some_and(|before| Arc::ptr_eq(before, &resource)) => {
                all.insert(name.clone(), resource);
                names.push(name);
            }
            None if before.is_some() => {
                all.remove(&name);
                names.push(name);
            }
            _ => {}
        }
    }
    changed(all, names, earlier)
}

/// The resources that follow `earlier`, of which those with these names differ.
fn changed(
    all: OrderedMap<String, Arc<EncodedResource>>,
    names: Vec<String>,
    earlier: &Arc<ResourceMap>,
) -> Arc<ResourceMap> {
    // Sessions compare pointers, so the same allocation means that there is nothing to push.
    if names.is_empty() {
        return earlier.clone();
    }
    let mut changes = Vec::new();
    // After a large change the history is dropped: comparing all resources then costs a session about the same.
    if names.len() <= CHANGED_NAMES_MAX {
        changes.extend(earlier.changes.iter().skip((earlier.changes.len() + 1).saturating_sub(CHANGES_MAX)).cloned());
        changes.push((Arc::downgrade(earlier), names.into()));
    }
    Arc::new(ResourceMap { resources: all, changes })
}
