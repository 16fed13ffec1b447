//! The configuration and the observed traffic, joined for one time range.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use control::Namespaces;
use proto::mesh::{Edge, ObjectiveState, ObserveRequest, ObservedProxy, ProxiesResponse, TrafficResponse};
use tonic::Status;

use super::{
    catalog::{Catalog, NodeKey},
    causes::CauseAnalysis,
    diagnosis::{Diagnosis, TrafficSums, baselines},
    incidents::add_incidents,
    network::Timings,
    source::DiagnosisSource,
};
use crate::{Observer, edges::both_sides, history::MINUTE, visibility};

/// The mesh in one time range.
#[derive(Debug, Default)]
pub(crate) struct MeshView {
    pub(crate) catalog: Catalog,
    pub(crate) traffic: TrafficResponse,
    pub(crate) proxies: Arc<ProxiesResponse>,
    /// The health of the last minute, if the time range ends now: an hour of good requests must not hide that.
    pub(crate) diagnosis: Diagnosis,
}

/// The end and the length of a time range, in seconds; 0 for now and for a minute.
pub(crate) type TimeRange = (u64, u32);

impl Observer {
    /// The whole mesh. All requests for the same time range within a second get the same view.
    pub(crate) async fn view(&self, (until, seconds): TimeRange) -> Result<Arc<MeshView>, Status> {
        let seconds = if u64::from(seconds) == MINUTE { 0 } else { seconds };
        // It is large, and part of every response.
        let compute = Box::pin(async {
            let until = i64::try_from(until).unwrap_or_default();
            let request = ObserveRequest { until, seconds, ..ObserveRequest::default() };
            let (traffic, proxies) = tokio::join!(self.all_reports(request), self.recent_proxies());
            let (traffic, inbound) = both_sides(traffic?);
            let proxies = proxies?;
            // A member without a leader has sent its proxies away. They may be with members that it cannot reach.
            let known =
                proxies.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0 || self.directory.has_leader());
            let catalog =
                Catalog::new(self.description.services(), &traffic.edges, known).with_peers(&self.description.peers());
            let objectives = if until == 0 { Box::pin(self.objectives()).await } else { Vec::new() };
            let time = (until.unsigned_abs(), seconds);
            let diagnosis = Box::pin(diagnose(self, &catalog, &traffic.edges, &inbound, &objectives, time)).await?;
            Ok(Arc::new(MeshView { catalog, traffic, proxies, diagnosis }))
        });
        let caches = &self.response_cache;
        let cache = if (until, seconds) == (0, 0) { &caches.live_view } else { &caches.views };
        cache.get((until, seconds), compute).await.unwrap_or_else(too_many_queries)
    }

    /// The part of [`Self::view`] that a user sees.
    pub(crate) async fn view_of(&self, visible: &Namespaces, time: TimeRange) -> Result<Arc<MeshView>, Status> {
        let whole = self.view(time).await?;
        if *visible == Namespaces::All {
            return Ok(whole);
        }
        let traffic = visibility::traffic(visible, whole.traffic.clone());
        let proxies = visibility::proxies(visible, ProxiesResponse::clone(&whole.proxies));
        let services = self
            .description
            .services()
            .iter()
            .filter(|service| visible.contains(&service.namespace))
            .cloned()
            .collect();
        // Only its proxies tell that a caller is a gateway.
        let callers = traffic.edges.iter().filter_map(|edge| Some(whole.catalog.caller(edge.source.as_ref()?)));
        let gateways: HashSet<_> = callers.filter(|node| matches!(node, NodeKey::Gateway(_))).collect();
        let of_gateways = whole.proxies.proxies.iter().filter(|proxy| gateways.contains(&whole.catalog.node_of(proxy)));
        let catalog = Catalog::new(Arc::new(services), &traffic.edges, proxies.proxies.iter().chain(of_gateways))
            .with_peers(&self.description.peers());
        let incidents = whole.diagnosis.incidents.iter().filter_map(|incident| incident.limited_to(visible)).collect();
        let diagnosis = Diagnosis { incidents, ..whole.diagnosis.clone() };
        Ok(Arc::new(MeshView { catalog, traffic, proxies: Arc::new(proxies), diagnosis }))
    }

    /// The proxies of all members, not older than a second.
    pub(crate) async fn recent_proxies(&self) -> Result<Arc<ProxiesResponse>, Status> {
        let proxies = self.response_cache.proxies.get((), Box::pin(async { Arc::new(self.proxies().await) })).await;
        proxies.map_or_else(too_many_queries, Ok)
    }
}

/// The health and the incidents of a time range. `edges` and `inbound` are its traffic, from [`both_sides`].
pub(crate) async fn diagnose(
    source: &impl DiagnosisSource,
    catalog: &Catalog,
    edges: &[Edge],
    inbound: &[Edge],
    objectives: &[ObjectiveState],
    (until, seconds): TimeRange,
) -> Result<Diagnosis, Status> {
    let is_live = until == 0;
    let earlier = u64::from(seconds).saturating_sub(MINUTE);
    let sum =
        |edges: &[Edge], inbound: &[Edge]| (TrafficSums::new(catalog, edges), Timings::new(catalog, edges, inbound));
    let (sums, timings) = if is_live && earlier > 0 {
        let (last_minute, inbound) = both_sides(source.reports(ObserveRequest::default()).await?);
        sum(&last_minute.edges, &inbound)
    } else {
        sum(edges, inbound)
    };
    let now = source.now().as_secs();
    let until = if is_live { now } else { until.min(now) };
    let baselines = baselines(source, catalog, if is_live { until } else { until.saturating_sub(earlier) }).await;
    let diagnosis = Diagnosis::new(catalog, &sums, &baselines, objectives);
    let analysis =
        CauseAnalysis { catalog, diagnosis: &diagnosis, sums: &sums, baselines: &baselines, timings: &timings };
    Ok(add_incidents(source, analysis, until).await)
}

pub(crate) fn too_many_queries<T>() -> Result<T, Status> {
    Err(Status::resource_exhausted("too many dashboard queries: try again"))
}

impl MeshView {
    /// The proxies that should be running. That leaves out a proxy that is stopping, and a disconnected proxy whose
    /// workload has started another one since, as a supervisor does after a crash.
    pub(crate) fn current_proxies(&self) -> Vec<&ObservedProxy> {
        let running = self.proxies.proxies.iter().filter(|proxy| !proxy.stopping);
        let mut youngest = HashMap::new();
        for proxy in running.clone().filter(|proxy| proxy.disconnected_seconds == 0) {
            let age = youngest.entry(self.catalog.node_of(proxy)).or_insert(u64::MAX);
            *age = proxy.age_seconds.min(*age);
        }
        let is_replaced = |proxy: &ObservedProxy| {
            proxy.disconnected_seconds > 0
                && youngest.get(&self.catalog.node_of(proxy)).is_some_and(|age| *age <= proxy.disconnected_seconds)
        };
        running.filter(|proxy| !is_replaced(proxy)).collect()
    }
}

impl super::Incident {
    /// `None` if the incident touches no visible service. Its cause is named in any namespace.
    pub(crate) fn limited_to(&self, visible: &Namespaces) -> Option<Self> {
        let mut shown = self.clone();
        shown.affected.retain(|node| visible.contains(&node.namespace));
        let has_cause = visible.contains(&self.cause.namespace);
        if !has_cause || shown.affected.len() < self.affected.len() {
            let reason = self.cause.reason.as_deref().unwrap_or_default();
            shown.summary = format!("{} is {}: {reason}.", self.cause.name, self.cause.health);
        }
        (has_cause || !shown.affected.is_empty()).then_some(shown)
    }
}
