//! The history of the configuration, with the proxies that run each change, and rollouts.
//!
//! - All sessions with the same namespaces read the history as a viewer does, so they share cached responses. Audit
//!   events are left out.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use axum::{Extension, extract::State};
use control::{Caller, Namespaces};
use observe::{
    Propagation, UnsyncedProxy,
    counts::{error_percent, mean_latency, quantile, requests},
    parse_state,
};
use proto::mesh::{self, HistoryEntry, HistoryRequest, ProxiesResponse};
use serde::Deserialize;

use crate::{
    DashboardState,
    access::SignedIn,
    error::HandlerResult,
    json::ApiQuery,
    parameters::Parameters,
    responses::{ConfigChange, ConfigChanges, Rollout, RolloutVersion},
};

/// The changes in one response.
const PAGE_SIZE: u32 = 50;
/// The proxies that are named for one change.
const UNSYNCED_MAX: usize = 5;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ListParameters {
    before: i64,
}

pub(crate) async fn list(
    State(state): State<Arc<DashboardState>>,
    Extension(signed_in): Extension<SignedIn>,
    api_query: ApiQuery,
    parameters: Parameters<ListParameters>,
) -> HandlerResult {
    let request = HistoryRequest { before: parameters?.before, limit: PAGE_SIZE, ..HistoryRequest::default() };
    let list = async {
        let history = state.clients.mesh_api.history_for(&reader(&state, signed_in), request).await?;
        let proxies = state.observer.recent_proxies_of(&api_query.visible).await?;
        let changes = history.entries.into_iter().map(|entry| change(entry, &proxies)).collect();
        Ok(ConfigChanges { changes, more: history.more })
    };
    state.bodies.respond(&api_query, list).await
}

pub(crate) async fn rollouts(State(state): State<Arc<DashboardState>>, api_query: ApiQuery) -> HandlerResult {
    let list = async {
        let all = state.rollouts.status_of(&api_query.visible, mesh::RolloutsRequest::default()).await?.rollouts;
        Ok(all.into_iter().map(Rollout::from).collect::<Vec<_>>())
    };
    state.bodies.respond(&api_query, list).await
}

impl From<mesh::RolloutStatus> for Rollout {
    fn from(status: mesh::RolloutStatus) -> Self {
        let mesh::RolloutStatus { namespace, name, phase, weight, steps, since, message, stable, canary } = status;
        let version = |version: Option<mesh::RolloutVersion>, weight| {
            let mesh::RolloutVersion { version, ready_endpoints, traffic } = version.unwrap_or_default();
            let traffic = traffic.unwrap_or_default();
            let millis = |latency: Duration| latency.as_secs_f64() * 1000.0;
            RolloutVersion {
                version,
                weight,
                ready_endpoints,
                requests: requests(&traffic),
                error_percent: error_percent(&traffic),
                mean_ms: mean_latency(&traffic).map(millis),
                p95_ms: quantile(&traffic, 0.95).map(millis),
            }
        };
        let phase = parse_state(&phase);
        let stable = version(stable, 100_u32.saturating_sub(weight));
        Self { namespace, name, phase, weight, steps, since, message, stable, canary: version(canary, weight) }
    }
}

fn reader(state: &DashboardState, signed_in: SignedIn) -> Caller {
    signed_in.user.filter(|user| *user.namespaces() != Namespaces::All).unwrap_or_else(|| state.observer.viewer())
}

fn change(entry: HistoryEntry, proxies: &ProxiesResponse) -> ConfigChange {
    let propagation = Propagation::of(proxies, &[entry.revision]);
    let unsynced = propagation.rejecting.iter().chain(&propagation.lagging).take(UNSYNCED_MAX);
    let resources = entry.changes.iter().filter_map(|change| change.resource.as_ref());
    let mut namespaces: BTreeSet<_> = resources.map(|resource| resource.namespace.clone()).collect();
    let is_one_namespace = namespaces.len() == 1 && entry.changes.len() == entry.changes_count as usize;
    ConfigChange {
        namespace: namespaces.pop_first().filter(|_| is_one_namespace).unwrap_or_default(),
        revision: entry.revision,
        time: entry.time / 1_000_000,
        author: entry.author,
        source: entry.source,
        message: entry.message,
        resources: entry.changes.iter().map(ToString::to_string).collect(),
        resources_count: entry.changes_count,
        synced: propagation.synced,
        lagging: propagation.lagging.len(),
        rejecting: propagation.rejecting.len(),
        unsynced: unsynced.map(|UnsyncedProxy { name, reason }| format!("{name}: {reason}")).collect(),
    }
}
