//! The paths that Prometheus scrapes: the metrics of the whole mesh, and HTTP service discovery.

use std::{collections::BTreeMap, sync::Arc};

use axum::extract::State;
use control::Namespaces;
use observe::{ProxyNode, workload_of_instance};
use proto::mesh::{ObservedMember, ProxiesResponse};
use serde::Serialize;

use crate::{
    DashboardState,
    access::{ALERT_METRICS, SLO_METRICS},
    error::HandlerResult,
    json::{ApiQuery, CachedBody},
};

/// The scrape targets of all proxies and members, for Prometheus' HTTP service discovery.
pub(crate) async fn targets(State(state): State<Arc<DashboardState>>, api_query: ApiQuery) -> HandlerResult {
    let list = async { Ok(target_groups(&state.observer.recent_proxies_of(&Namespaces::All).await?)) };
    state.bodies.respond(&api_query, list).await
}

/// The metrics of the whole mesh.
pub(crate) async fn metrics(State(state): State<Arc<DashboardState>>, api_query: ApiQuery) -> HandlerResult {
    let write = Box::pin(async { Ok(CachedBody::metrics(state.observer.mesh_metrics().await?)?) });
    state.bodies.respond_with(&api_query, write).await
}

/// The problems of the mesh, as metrics.
pub(crate) async fn conditions(State(state): State<Arc<DashboardState>>, api_query: ApiQuery) -> HandlerResult {
    let write = Box::pin(async { Ok(CachedBody::metrics(state.observer.problem_metrics().await?)?) });
    state.bodies.respond_with(&api_query, write).await
}

/// The metrics of the SLOs.
pub(crate) async fn objectives(State(state): State<Arc<DashboardState>>, api_query: ApiQuery) -> HandlerResult {
    let write = Box::pin(async { Ok(CachedBody::metrics(state.observer.slo_metrics().await)?) });
    state.bodies.respond_with(&api_query, write).await
}

/// A group of targets in the format of Prometheus' HTTP service discovery.
#[derive(Serialize)]
struct TargetGroup {
    targets: [String; 1],
    labels: BTreeMap<&'static str, String>,
}

/// The targets for the metrics of all proxies, members, SLOs and conditions.
fn target_groups(proxies: &ProxiesResponse) -> Vec<TargetGroup> {
    let member = |member: &ObservedMember, path: &str, job: &str| {
        let url: http::Uri = member.urls.first()?.parse().ok()?;
        let labels = [
            ("job", job.to_owned()),
            ("member", member.name.clone()),
            ("__scheme__", url.scheme_str()?.to_owned()),
            ("__metrics_path__", path.to_owned()),
        ];
        Some(TargetGroup { targets: [url.authority()?.to_string()], labels: labels.into() })
    };
    let members = proxies.members.iter().filter_map(|one| member(one, "/metrics", "meshstore-server"));
    // Choose a member without a problem if there is one. Without a quorum, each member that responds has a problem.
    let working = proxies.members.iter().filter(|member| !member.urls.is_empty()).min_by_key(|member| &member.problem);
    let objectives = working.and_then(|one| member(one, SLO_METRICS, "meshstore-objectives"));
    let mut conditions = working.and_then(|one| member(one, ALERT_METRICS, "meshstore-conditions"));
    if let Some(target) = &mut conditions {
        // The target's label `member` would replace the label by which a metric names a member that is down.
        target.labels.remove("member");
    }
    let reachable =
        proxies.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0 && !proxy.metrics_address.is_empty());
    let proxies = reachable.filter_map(|proxy| {
        let state = proxy.state.as_ref()?;
        let node = ProxyNode::parse(&state.id);
        let labels = [
            ("job", "meshstore-proxy".to_owned()),
            ("kind", node.kind.to_owned()),
            ("namespace", node.namespace.to_owned()),
            ("workload", workload_of_instance(node.name, &proxy.owner).to_owned()),
            ("__metrics_path__", "/stats/prometheus".to_owned()),
            ("principal", state.spiffe_id.clone()),
        ];
        Some(TargetGroup { targets: [proxy.metrics_address.clone()], labels: labels.into() })
    });
    members.chain(objectives).chain(conditions).chain(proxies).collect()
}
