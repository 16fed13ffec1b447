//! Translates the xDS resources of a sidecar into those that gRPC accepts, for clients and servers without a proxy.
//!
//! Owns: the translated resources of one xDS stream.
//! In:   what the compiler produces for a sidecar; the listeners and clusters that gRPC subscribes to.
//! Out:  a [`ProxyConfig`] with gRPC's listeners, routes, clusters and endpoints.
//!
//! - It never reads the mesh's configuration. So scopes, visibility and precedence are those of a sidecar.
//! - gRPC silently ignores most fields. So each resource is built anew from an allow-list, and what gRPC cannot enforce
//!   denies.
//! - Every target and every cluster of a route exists, if need be without endpoints. gRPC would wait 15 seconds for a
//!   missing one.
//! - A resource is translated again only if one changed that it was translated from.

mod client;
mod cluster;
mod rbac;
mod route_match;
mod server;
mod tls;
mod translation;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use compiler::{Proxy, ProxyConfig, ResourceMap, ResourceType, named};
use xds::proxyless::server_address;

use translation::{Translation, TranslationBuilder};

/// Maximum number of clusters that are kept for a client after its routes have left them.
const UNROUTED_CLUSTERS_MAX: usize = 256;

/// The subscriptions of one gRPC stream, and their translated resources.
#[derive(Debug, Default)]
pub struct Translator {
    /// Whether the library is gRPC's C core, as in C++, Python, Ruby and PHP.
    is_c_core: bool,
    listener_names: BTreeSet<String>,
    cluster_names: BTreeSet<String>,
    listeners: BTreeMap<String, Translation>,
    clusters: BTreeMap<String, Translation>,
    resources: BTreeMap<ResourceType, Arc<ResourceMap>>,
}

impl Translator {
    /// Creates a translator for the gRPC library with this `user_agent_name` in its xDS node.
    pub fn new(user_agent: &str) -> Self {
        Self { is_c_core: user_agent.starts_with("gRPC C-core"), ..Self::default() }
    }

    /// Replaces the subscription to a type. Returns whether that can change the translation.
    pub fn subscribe(&mut self, resource_type: ResourceType, names: &[String]) -> bool {
        let subscribed = match resource_type {
            ResourceType::Listener => &mut self.listener_names,
            ResourceType::Cluster => &mut self.cluster_names,
            _ => return false,
        };
        let before = std::mem::replace(subscribed, names.iter().cloned().collect());
        before != *subscribed
    }

    /// The ports on which gRPC servers listen.
    pub fn server_ports(&self) -> BTreeSet<u16> {
        self.listener_names.iter().filter_map(|name| server_address(name)).map(|address| address.port()).collect()
    }

    /// Gives `proxy` the hosts and ports of the subscribed listeners, so that the compiler produces their resources.
    pub fn configure(&self, proxy: &mut Proxy) {
        let hosts = self.listener_names.iter().filter_map(|name| client::host(name));
        proxy.set_grpc_listeners(hosts.map(Arc::from).collect(), &self.server_ports());
    }

    /// The estimated memory of the listeners and their routes, in bytes. The client chooses their names.
    pub fn listener_bytes(&self) -> usize {
        self.listeners.values().map(Translation::bytes).sum()
    }

    /// Translates the configuration of a proxy that [`configure`](Self::configure) has prepared.
    pub fn translate(&mut self, sidecar: &ProxyConfig) -> ProxyConfig {
        self.translate_listeners(sidecar);
        self.translate_clusters(sidecar);
        for resource_type in ResourceType::all() {
            let translations = self.listeners.values().chain(self.clusters.values());
            let all = named(
                translations.filter_map(|translation| translation.output(resource_type)),
                self.resources.get(&resource_type),
            );
            self.resources.insert(resource_type, all);
        }
        sidecar.with_resources(&self.resources)
    }

    fn translate_listeners(&mut self, sidecar: &ProxyConfig) {
        let mut earlier = std::mem::take(&mut self.listeners);
        for name in &self.listener_names {
            let current = earlier.remove(name).filter(|translation| translation.is_current(sidecar));
            let translation = current.or_else(|| match server_address(name) {
                Some(address) => server::translate(name, address, TranslationBuilder::new(sidecar)),
                None => client::translate(name, self.is_c_core, TranslationBuilder::new(sidecar)),
            });
            self.listeners.extend(translation.map(|translation| (name.clone(), translation)));
        }
    }

    fn translate_clusters(&mut self, sidecar: &ProxyConfig) {
        let mut earlier = std::mem::take(&mut self.clusters);
        // A client that reconnects may request its clusters first. A response with only some of them would delete the
        // others.
        if self.listeners.is_empty() {
            return;
        }
        let routed = self.listeners.values().flat_map(Translation::clusters_read);
        let subscribed = self.cluster_names.iter().map(String::as_str);
        let existing = subscribed.filter(|name| sidecar.resources(ResourceType::Cluster).get(name).is_some());
        for name in routed.chain(existing).collect::<BTreeSet<_>>() {
            let current = earlier.remove(name).filter(|translation| translation.is_current(sidecar));
            let translation = current.unwrap_or_else(|| cluster::translate(name, TranslationBuilder::new(sidecar)));
            self.clusters.insert(name.to_owned(), translation);
        }
        // gRPC acknowledges a route before it has that route's clusters, and uses the old ones until it unsubscribes
        // from them.
        let in_use = earlier.into_iter().filter(|(name, _)| self.cluster_names.contains(name));
        self.clusters.extend(in_use.take(UNROUTED_CLUSTERS_MAX));
    }
}

#[cfg(test)]
mod tests;
