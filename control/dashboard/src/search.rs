//! Finds services, workloads, SPIFFE IDs and resources by a part of their names.

use compiler::FoundResource;

use super::{
    catalog::{NamespacedName, NodeKey},
    types::{SearchResult, SearchResultKind, SearchResults},
    view::MeshView,
};
use crate::proxies::ProxyNode;

/// Maximum number of results of each kind.
pub(super) const RESULTS_MAX: usize = 20;

/// `text`: in lower case. `resources`: those that match it.
pub(super) fn search(view: &MeshView, text: &str, resources: Vec<FoundResource>) -> SearchResults {
    let results = services(view, text).chain(workloads(view, text)).chain(resources.into_iter().map(resource));
    SearchResults { results: results.collect() }
}

fn services<'a>(view: &'a MeshView, text: &'a str) -> impl Iterator<Item = SearchResult> + 'a {
    let services = view.catalog.declared().filter(|node_key| matches!(node_key, NodeKey::Service(_)));
    let services = services.filter_map(|node_key| node_key.service().cloned());
    let host =
        |name: &NamespacedName| view.catalog.description(name).map(|service| service.host.clone()).unwrap_or_default();
    let services = services
        .map(move |name| (host(&name), name))
        .filter(move |(host, (_, name))| host.to_lowercase().contains(text) || name.to_lowercase().contains(text));
    services.take(RESULTS_MAX).map(|(host, name)| SearchResult {
        kind: SearchResultKind::Service,
        detail: host,
        link: link(&name),
        namespace: name.0,
        name: name.1,
    })
}

fn workloads<'a>(view: &'a MeshView, text: &'a str) -> impl Iterator<Item = SearchResult> + 'a {
    let found = view.proxies.proxies.iter().filter_map(|proxy| proxy.state.as_ref());
    let found = found.filter(move |state| {
        ProxyNode::parse(&state.id).name.to_lowercase().contains(text) || state.spiffe_id.to_lowercase().contains(text)
    });
    found.take(RESULTS_MAX).map(|state| {
        let node = ProxyNode::parse(&state.id);
        let name = (node.namespace.to_owned(), node.name.to_owned());
        let service = view.catalog.service_of(&name);
        SearchResult {
            kind: SearchResultKind::Workload,
            detail: state.spiffe_id.clone(),
            link: service.map_or_else(|| "#/mesh".to_owned(), link),
            namespace: name.0,
            name: name.1,
        }
    })
}

fn resource(found: FoundResource) -> SearchResult {
    SearchResult {
        kind: SearchResultKind::Resource,
        detail: found.kind,
        link: found.service.as_ref().map_or_else(|| "#/mesh".to_owned(), link),
        namespace: found.namespace,
        name: found.name,
    }
}

/// The page of a service.
fn link((namespace, name): &NamespacedName) -> String {
    format!("#/service/{namespace}/{name}")
}
