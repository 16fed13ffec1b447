//! Members and proxies.

use control::Namespaces;
use proto::mesh::{ObservedProxy, ProxiesResponse};
use tonic::Status;

use super::{
    telemetry,
    types::{Member, MeshStatus, ProxyStatus},
};
use crate::{
    Observer,
    proxies::{ProxyNode, SyncStatus, proxy_problems},
    states::{ProxyConfigState, parse_state},
    visibility,
};

pub(super) async fn status(shared: &Observer, visible: &Namespaces) -> Result<MeshStatus, Status> {
    let all = visibility::proxies(visible, ProxiesResponse::clone(&*shared.recent_proxies().await?));
    let mut objectives = telemetry::objectives(shared, None).await;
    objectives.retain(|objective| visible.contains(&objective.namespace));
    let max_applied_index = all.members.iter().map(|member| member.applied_index).max().unwrap_or_default();
    let mut members: Vec<_> = shared.raft_members(&all.members).await?.into_values().collect();
    members.sort_by(|left, right| left.name.cmp(&right.name));
    let peers = shared.if_store_responds(Box::pin(shared.peers.read())).await.and_then(Result::ok);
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
        trust_domain: shared.trust_domain.to_string(),
        members: members.collect(),
        peers: peers
            .filter(|_| *visible == Namespaces::All)
            .unwrap_or_default()
            .peers
            .into_iter()
            .map(Into::into)
            .collect(),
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
