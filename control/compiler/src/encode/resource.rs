//! Encoded xDS resources. Each is encoded once and shared by all proxies that get it.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use prost::Name;
use proto::google::protobuf::Any;
use types::Revision;

use super::wire::any;
use crate::mesh::OrderedMap;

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
    pub name: Arc<str>,
    /// The version, which changes when the encoded bytes change.
    pub version: Version,
    /// The encoded message.
    pub body: Any,
}

impl EncodedResource {
    /// Encodes a resource. `since`: the revision that is being compiled.
    pub fn new<M: Name>(name: &str, message: &M, since: Revision) -> Arc<Self> {
        Self::of_body(name, any(message), since)
    }

    pub(crate) fn of_body(name: &str, body: Any, since: Revision) -> Arc<Self> {
        let mut hasher = DefaultHasher::new();
        body.value.hash(&mut hasher);
        let version = Version { since, content_hash: hasher.finish() };
        Arc::new(Self { name: name.into(), version, body })
    }
}

/// Resources by name. A changed map shares the rest with its predecessor, so the cost of comparing both is proportional
/// to the change, not to the mesh.
#[derive(Debug, Default, derive_more::Deref)]
pub struct ResourceMap(OrderedMap<Arc<str>, Arc<EncodedResource>>);

impl ResourceMap {
    /// Its own resource, if that is equal to `new`. So an unchanged resource keeps its version, and is not held twice.
    pub(crate) fn unless_changed(&self, new: Arc<EncodedResource>) -> Arc<EncodedResource> {
        self.get(&new.name).filter(|old| old.body == new.body).cloned().unwrap_or(new)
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

    /// The names whose resources may differ from `earlier`.
    pub fn changed_since(&self, earlier: &Self) -> Vec<Arc<str>> {
        let pairs = [(&self.shared, &earlier.shared), (&self.own, &earlier.own)];
        let changed = pairs.into_iter().filter(|(now, earlier)| !Arc::ptr_eq(now, earlier));
        changed.flat_map(|(now, earlier)| now.differences(earlier, Arc::ptr_eq)).map(|one| one.key).collect()
    }
}

/// Collects resources by name. Those that did not change are taken from `earlier`.
pub fn named(
    resources: impl IntoIterator<Item = Arc<EncodedResource>>,
    earlier: Option<&Arc<ResourceMap>>,
) -> Arc<ResourceMap> {
    let earlier = earlier.cloned().unwrap_or_default();
    let removed = earlier.keys().map(|name| (name.clone(), None));
    let added = resources.into_iter().map(|resource| (resource.name.clone(), Some(resource)));
    replaced(&earlier, removed.chain(added).collect())
}

/// The resources of `lower` and of `upper`, which wins if both have a name. The cost does not depend on the size of
/// `lower`. Those of `upper` that did not change are taken from `earlier`.
pub(crate) fn overlaid(
    lower: &Arc<ResourceMap>,
    upper: impl IntoIterator<Item = Arc<EncodedResource>>,
    earlier: Option<&Arc<ResourceMap>>,
) -> Arc<ResourceMap> {
    let earlier = earlier.cloned().unwrap_or_default();
    let all =
        replaced(lower, upper.into_iter().map(|new| (new.name.clone(), Some(earlier.unless_changed(new)))).collect());
    if all.differences(&earlier, Arc::ptr_eq).is_empty() { earlier } else { all }
}

/// Replaces some resources of `earlier`. `None` removes one. Without a difference, the result is the same allocation.
pub(crate) fn replaced(
    earlier: &Arc<ResourceMap>,
    mut some: BTreeMap<Arc<str>, Option<Arc<EncodedResource>>>,
) -> Arc<ResourceMap> {
    some.retain(|name, resource| match (earlier.get(name), resource) {
        (Some(old), Some(new)) => !Arc::ptr_eq(old, new) && old.body != new.body,
        (old, new) => old.is_some() || new.is_some(),
    });
    if some.is_empty() {
        return earlier.clone();
    }
    let mut all = earlier.0.clone();
    for (name, resource) in some {
        match resource {
            Some(resource) => all.insert(name, resource),
            None => all.remove(&name),
        }
    }
    Arc::new(ResourceMap(all))
}
