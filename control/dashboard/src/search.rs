//! Finds services, workloads, SPIFFE IDs and resources by a part of their names.

use std::sync::Arc;

use axum::extract::State;
use observe::{
    ProxyNode,
    diagnosis::{MeshView, NamespacedName, NodeKey},
};
use resources::Id;
use serde::Deserialize;

use crate::{
    DashboardState,
    error::HandlerResult,
    json::ApiQuery,
    parameters::Parameters,
    responses::{SearchResult, SearchResultKind, SearchResults},
};

/// Maximum number of results of each kind.
const RESULTS_MAX: usize = 20;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SearchParameters {
    q: String,
}

pub(crate) async fn search(
    State(state): State<Arc<DashboardState>>,
    api_query: ApiQuery,
    parameters: Parameters<SearchParameters>,
) -> HandlerResult {
    let text = parameters?.q.trim().to_lowercase();
    let find = async {
        let view = state.observer.view_of(&api_query.visible, (0, 60)).await?;
        let is_visible = |namespace: &str| api_query.visible.contains(namespace);
        let mut found = results(&view, &text, state.description.find(&text, is_visible, RESULTS_MAX));
        found.results.retain(|result| is_visible(&result.namespace));
        Ok(found)
    };
    state.bodies.respond(&api_query, find).await
}

/// The search results for `text`, which is in lower case. `resources` are the resources that match it.
fn results(view: &MeshView, text: &str, resources: Vec<Id>) -> SearchResults {
    let results = services(view, text).chain(workloads(view, text)).chain(resources.into_iter().map(resource));
    SearchResults { results: results.collect() }
}

fn services<'a>(view: &'a MeshView, text: &'a str) -> impl Iterator<Item = SearchResult> + 'a {
    let services = view.catalog.declared().filter(|node_key| matches!(node_key, NodeKey::Service(_)));
    let services = services.filter_map(|node_key| node_key.service().cloned());
    let host = |name: &NamespacedName| view.catalog.description(name).map_or_default(|service| service.host.clone());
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

fn resource(id: Id) -> SearchResult {
    let namespace = if id.namespace.is_empty() { "-" } else { &id.namespace };
    SearchResult {
        kind: SearchResultKind::Resource,
        detail: id.kind.name().to_owned(),
        link: format!("#/resource/{}/{}/{namespace}/{}", id.kind.key_group(), id.kind.name(), id.name),
        namespace: id.namespace,
        name: id.name,
    }
}

/// The page of a service.
fn link((namespace, name): &NamespacedName) -> String {
    format!("#/service/{namespace}/{name}")
}
