//! Members and proxies.

use std::sync::Arc;

use axum::extract::State;
use control::Namespaces;
use observe::{ProxyNode, SyncStatus, parse_state, proxy_problems};
use proto::mesh::ObservedProxy;
use tonic::Status;

use crate::{
    DashboardState,
    error::HandlerResult,
    json::ApiQuery,
    responses::{Member, MeshStatus, ProxyConfigState, ProxyStatus},
    telemetry,
};

pub(crate) async fn status(State(state): State<Arc<DashboardState>>, api_query: ApiQuery) -> HandlerResult {
    let compute = async { Ok(mesh_status(&state, &api_query.visible).await?) };
    state.bodies.respond(&api_query, compute).await
}

async fn mesh_status(state: &DashboardState, visible: &Namespaces) -> Result<MeshStatus, Status> {
    let all = state.observer.recent_proxies_of(visible).await?;
    let objectives = telemetry::objectives(&state.observer, visible, None).await;
    let max_applied_index = all.members.iter().map(|member| member.applied_index).max().unwrap_or_default();
    let mut members: Vec<_> = state.observer.raft_members(&all.members).await?.into_values().collect();
    members.sort_by(|left, right| left.name.cmp(&right.name));
    let peers = state.observer.peers().await;
    let members = members.iter().map(|member| Member {
        name: member.name.clone(),
        address: member.address.clone(),
        role: parse_state(&member.role),
        lag: (!member.role.is_empty()).then_some(max_applied_index - member.applied_index),
        database_bytes: (!member.role.is_empty()).then_some(member.database_bytes),
        problem: member.problem.clone(),
    });
    Ok(MeshStatus {
        revision: all.revisions.last().copied().unwrap_or_default(),
        trust_domain: state.credentials.trust_domain().to_string(),
        members: members.collect(),
        peers: peers.filter(|_| *visible == Namespaces::All).unwrap_or_default().into_iter().map(Into::into).collect(),
        proxies: all.proxies.iter().map(|proxy| describe(proxy, &all.revisions)).collect(),
        backends: all.backends.iter().map(Into::into).collect(),
        objectives,
    })
}

fn describe(proxy: &ObservedProxy, revisions: &[i64]) -> ProxyStatus {
    let state = proxy.state.clone().unwrap_or_default();
    let node = ProxyNode::of(&state);
    ProxyStatus {
        namespace: node.namespace.to_owned(),
        name: node.name.to_owned(),
        kind: node.kind.to_owned(),
        spiffe_id: state.spiffe_id.clone(),
        member: proxy.member.clone(),
        state: match SyncStatus::of(proxy, revisions) {
            SyncStatus::Disconnected => ProxyConfigState::Disconnected,
            _ if proxy.stopping => ProxyConfigState::Stopping,
            SyncStatus::Rejected => ProxyConfigState::Rejected,
            SyncStatus::Synced => ProxyConfigState::Synced,
            SyncStatus::Starting | SyncStatus::Behind(_) => ProxyConfigState::Updating,
        },
        problems: proxy_problems(proxy),
        revision: state.types.iter().map(|one| one.acknowledged).min().unwrap_or_default(),
        certificate_not_after: Some(proxy.certificate_not_after).filter(|not_after| *not_after > 0),
    }
}
