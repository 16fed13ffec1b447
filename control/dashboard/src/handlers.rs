//! The handlers of the JSON API.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{Path, Query, State, rejection::QueryRejection},
    response::Response,
};
use control::Namespaces;
use http::StatusCode;
use proto::mesh::ObserveRequest;
use serde::Deserialize;

use super::{
    access::SignedIn,
    error::ApiError,
    graph::{GraphFilter, add_unserved_gateways, draw},
    hosts,
    json::{ApiQuery, CachedBody},
    search::{RESULTS_MAX, search as find},
    series::{series, steps},
    service_page,
    status::status as describe,
    types::{Alerts, Graph, Session, TrafficStats},
};
use crate::{
    Observer, TRAFFIC_RETENTION,
    counts::sum,
    metrics::{exposition, scrape, targets},
    objectives,
    report::unix_time,
    visibility,
};

type Parameters<T> = Result<Query<T>, QueryRejection>;
type HandlerResult = Result<Response, ApiError>;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct GraphParameters {
    until: u64,
    seconds: Option<u32>,
    expand: String,
    service: String,
}

pub(super) async fn graph(
    State(shared): State<Arc<Observer>>,
    api_query: ApiQuery,
    parameters: Parameters<GraphParameters>,
) -> HandlerResult {
    let Query(GraphParameters { until, seconds, expand, service }) = parameters?;
    let (until, seconds) = TimeParameters { until, seconds }.range(60);
    let graph_filter = GraphFilter {
        expand: expand.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect(),
        service: service.split_once('/').map(|(namespace, name)| (namespace.to_owned(), name.to_owned())),
    };
    let draw = async {
        let (view, alerts) = tokio::try_join!(
            shared.view_of(&api_query.visible, (until, seconds)),
            Box::pin(shared.alerts_of(&api_query.visible))
        )?;
        let problems = Alerts::from(alerts).problems;
        let (mut nodes, edges) =
            draw(&view.catalog, &view.diagnosis, &view.traffic.edges, &graph_filter, view.traffic.seconds);
        if until == 0 && graph_filter.service.is_none() {
            add_unserved_gateways(&mut nodes, &problems);
        }
        let total = sum(view.traffic.edges.iter().filter_map(|edge| edge.traffic.as_ref()));
        Ok(Graph {
            until: if until == 0 { unix_time().as_secs() } else { until },
            seconds: u64::from(seconds),
            total: TrafficStats::new(&total, view.traffic.seconds),
            nodes,
            edges,
            incidents: view.diagnosis.incidents.clone(),
            proxies: view.proxies.proxies.len(),
            problems,
        })
    };
    shared.response_cache.bodies.respond(&api_query, draw).await
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TimeParameters {
    until: u64,
    seconds: Option<u32>,
}

impl TimeParameters {
    fn range(&self, default: u32) -> (u64, u32) {
        let seconds_max = u32::try_from(TRAFFIC_RETENTION.as_secs()).unwrap_or(u32::MAX);
        (self.until, self.seconds.unwrap_or(default).clamp(5, seconds_max))
    }
}

/// The traffic of the whole mesh over time, as the callers' proxies report it.
pub(super) async fn mesh_series(
    State(shared): State<Arc<Observer>>,
    api_query: ApiQuery,
    parameters: Parameters<TimeParameters>,
) -> HandlerResult {
    let (until, seconds) = parameters?.range(900);
    let until = i64::try_from(until).unwrap_or_default();
    let merged = api_query.visible == Namespaces::All;
    let (request, steps) = steps(ObserveRequest { until, seconds, merged, ..ObserveRequest::default() });
    let sum = async {
        let edges = shared.all_reports(request).await?.edges;
        Ok(series(edges.iter().filter(|edge| !edge.inbound && visibility::has_edge(&api_query.visible, edge)), steps))
    };
    shared.response_cache.bodies.respond(&api_query, sum).await
}

pub(super) async fn services(
    State(shared): State<Arc<Observer>>,
    api_query: ApiQuery,
    parameters: Parameters<TimeParameters>,
) -> HandlerResult {
    let time = parameters?.range(60);
    let list = async { Ok(service_page::list(&*shared.view_of(&api_query.visible, time).await?, &api_query.visible)) };
    shared.response_cache.bodies.respond(&api_query, list).await
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ServiceParameters {
    until: u64,
    seconds: Option<u32>,
    instance: String,
}

pub(super) async fn service(
    State(shared): State<Arc<Observer>>,
    Path(name): Path<(String, String)>,
    api_query: ApiQuery,
    parameters: Parameters<ServiceParameters>,
) -> HandlerResult {
    let Query(ServiceParameters { until, seconds, instance }) = parameters?;
    let time = TimeParameters { until, seconds };
    let describe = async {
        let service =
            Box::pin(shared.service(&api_query.visible, &name, &instance, time.range(60), time.range(900))).await?;
        service.ok_or_else(|| {
            let text = format!("there is no service {}/{}, and no requests to it", name.0, name.1);
            ApiError::new(StatusCode::NOT_FOUND, text)
        })
    };
    shared.response_cache.bodies.respond(&api_query, describe).await
}

pub(super) async fn hosts(State(shared): State<Arc<Observer>>, api_query: ApiQuery) -> HandlerResult {
    let list = async {
        let view = shared.view_of(&api_query.visible, (0, 0)).await?;
        Ok(hosts::list(
            &view,
            shared.clients.config_store.snapshot().as_ref().filter(|_| api_query.visible == Namespaces::All),
        ))
    };
    shared.response_cache.bodies.respond(&api_query, list).await
}

pub(super) async fn status(State(shared): State<Arc<Observer>>, api_query: ApiQuery) -> HandlerResult {
    let describe = async { Ok(describe(&shared, &api_query.visible).await?) };
    shared.response_cache.bodies.respond(&api_query, describe).await
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SearchParameters {
    q: String,
}

pub(super) async fn search(
    State(shared): State<Arc<Observer>>,
    api_query: ApiQuery,
    parameters: Parameters<SearchParameters>,
) -> HandlerResult {
    let text = parameters?.q.trim().to_lowercase();
    let find = async {
        let view = shared.view_of(&api_query.visible, (0, 60)).await?;
        let is_visible = |namespace: &str| api_query.visible.contains(namespace);
        let mut found = find(&view, &text, shared.description.find(&text, is_visible, RESULTS_MAX));
        found.results.retain(|result| is_visible(&result.namespace));
        Ok(found)
    };
    shared.response_cache.bodies.respond(&api_query, find).await
}

/// Responds only with a session.
pub(super) async fn session(
    State(shared): State<Arc<Observer>>,
    Extension(signed_in): Extension<SignedIn>,
) -> Json<Session> {
    let member = shared.local_server.server.name.clone();
    let release = env!("CARGO_PKG_VERSION").to_owned();
    let namespaces = match signed_in.namespaces() {
        Namespaces::All => None,
        Namespaces::Only(names) => Some(names.iter().cloned().collect()),
    };
    Json(Session {
        member,
        release,
        namespaces,
        user: signed_in.user.map(|user| user.name()),
        may_write: signed_in.may_write,
    })
}

/// The scrape targets of all proxies and members, for Prometheus' HTTP service discovery.
pub(super) async fn prometheus_targets(State(shared): State<Arc<Observer>>, api_query: ApiQuery) -> HandlerResult {
    let list = async { Ok(targets(&*shared.recent_proxies().await?)) };
    shared.response_cache.bodies.respond(&api_query, list).await
}

/// The metrics of the whole mesh.
pub(super) async fn prometheus_metrics(State(shared): State<Arc<Observer>>, api_query: ApiQuery) -> HandlerResult {
    let write = async {
        let totals = shared.all_traffic(ObserveRequest { totals: true, ..ObserveRequest::default() }).await?;
        let mut more = objectives::series(&shared.objectives().await);
        more.push(shared.build_series());
        Ok(CachedBody::metrics(scrape(&totals, more, &shared.trust_domain))?)
    };
    shared.response_cache.bodies.respond_with(&api_query, write).await
}

/// The problems of the mesh, as metrics.
pub(super) async fn prometheus_conditions(State(shared): State<Arc<Observer>>, api_query: ApiQuery) -> HandlerResult {
    let write = Box::pin(async { Ok(CachedBody::metrics(shared.problem_metrics().await?)?) });
    shared.response_cache.bodies.respond_with(&api_query, write).await
}

/// The metrics of the SLOs.
pub(super) async fn prometheus_objectives(State(shared): State<Arc<Observer>>, api_query: ApiQuery) -> HandlerResult {
    let write = async { Ok(CachedBody::metrics(exposition(&objectives::series(&shared.objectives().await)))?) };
    shared.response_cache.bodies.respond_with(&api_query, write).await
}
