//! Records which resources of the sidecar a translation has read, so that it runs again only when one of them changes.

use std::{collections::BTreeMap, sync::Arc};

use compiler::{EncodedResource, ProxyConfig, ResourceType};
use prost::Name;

/// The estimated memory of a translation, besides its encoded resources.
const OVERHEAD_BYTES: usize = 2048;

/// A listener with its routes, or a cluster with its endpoints.
#[derive(Debug, Default)]
pub(crate) struct Translation {
    /// The sidecar's resources that the translation has read. `None` stands for one that was missing.
    inputs: BTreeMap<(ResourceType, String), Option<Arc<EncodedResource>>>,
    outputs: Vec<Arc<EncodedResource>>,
}

impl Translation {
    /// Whether translating it from `sidecar` gives the same result.
    pub(crate) fn is_current(&self, sidecar: &ProxyConfig) -> bool {
        self.inputs.iter().all(|((resource_type, name), read)| {
            sidecar.resources(*resource_type).get(name).map(|now| now.version) == read.as_ref().map(|read| read.version)
        })
    }

    /// The names of the clusters that it has read. A route reads each cluster that it refers to.
    pub(crate) fn clusters_read(&self) -> impl Iterator<Item = &str> {
        let clusters = self.inputs.keys().filter(|(resource_type, _)| *resource_type == ResourceType::Cluster);
        clusters.map(|(_, name)| name.as_str())
    }

    pub(crate) fn output(&self, resource_type: ResourceType) -> Option<Arc<EncodedResource>> {
        self.outputs.iter().find(|output| output.body.type_url == resource_type.type_url()).cloned()
    }

    pub(crate) fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.outputs.iter().map(|output| output.body.value.len()).sum::<usize>()
    }
}

/// A translation's only access to the sidecar's resources.
pub(crate) struct TranslationBuilder<'a> {
    sidecar: &'a ProxyConfig,
    translation: Translation,
}

impl<'a> TranslationBuilder<'a> {
    pub(crate) fn new(sidecar: &'a ProxyConfig) -> Self {
        Self { sidecar, translation: Translation::default() }
    }

    /// The sidecar's resource of this type and name.
    pub(crate) fn read<M: Name + Default>(&mut self, name: &str) -> Option<M> {
        let resource_type = ResourceType::of_url(&M::type_url())?;
        let found = self.sidecar.resources(resource_type).get(name);
        self.translation.inputs.insert((resource_type, name.to_owned()), found.cloned());
        filters::protobuf::unpack(&found?.body).ok()
    }

    /// Adds a resource for gRPC.
    pub(crate) fn write<M: Name>(&mut self, name: &str, message: &M) {
        self.translation.outputs.push(EncodedResource::new(name, message, self.sidecar.revision));
    }

    pub(crate) fn finish(self) -> Translation {
        self.translation
    }
}
