//! The configuration and the observed traffic, joined for one time range.

use std::sync::Arc;

use proto::mesh::{ObserveRequest, ProxiesResponse, TrafficResponse};
use tonic::Status;

use super::{
    catalog::Catalog,
    diagnosis::{Diagnosis, TrafficSums},
    types::MemberProblem,
};
use crate::{ObserveState, history::MINUTE, report::unix_time};

/// The mesh in one time range.
#[derive(Debug)]
pub(crate) struct MeshView {
    pub(crate) catalog: Catalog,
    pub(crate) traffic: TrafficResponse,
    pub(crate) proxies: Arc<ProxiesResponse>,
    /// The health of the last minute, if the time range ends now: an hour of good requests must not hide that.
    pub(crate) diagnosis: Diagnosis,
}

/// The end and the length of a time range, in seconds; 0 for now and for a minute.
pub(crate) type TimeRange = (u64, u32);

impl ObserveState {
    /// The whole mesh. All requests for the same time range within a second get the same view.
    pub(crate) async fn view(&self, (until, seconds): TimeRange) -> Result<Arc<MeshView>, Status> {
        // It is large, and part of every response.
        let compute = Box::pin(async {
            let until = i64::try_from(until).unwrap_or_default();
            let request = ObserveRequest { until, seconds, ..ObserveRequest::default() };
            let (traffic, proxies) = tokio::join!(self.all_traffic(request), self.recent_proxies());
            let traffic = traffic?;
            let proxies = proxies?;
            let catalog = Catalog::new(self.description.services(), &traffic.edges, &proxies.proxies);
            let diagnosis = Box::pin(self.diagnose(&catalog, &traffic, (until.unsigned_abs(), seconds))).await?;
            Ok(Arc::new(MeshView { catalog, traffic, proxies, diagnosis }))
        });
        self.response_cache.views.get((until, seconds), compute).await.unwrap_or_else(too_many_queries)
    }

    async fn diagnose(
        &self,
        catalog: &Catalog,
        traffic: &TrafficResponse,
        (until, seconds): TimeRange,
    ) -> Result<Diagnosis, Status> {
        let is_live = until == 0;
        let earlier = u64::from(seconds).saturating_sub(MINUTE);
        let sums = if is_live && earlier > 0 {
            TrafficSums::new(catalog, &self.all_traffic(ObserveRequest::default()).await?.edges)
        } else {
            TrafficSums::new(catalog, &traffic.edges)
        };
        let now = unix_time().as_secs();
        let until = if is_live { now } else { until.min(now) };
        let baselines = self.baselines(catalog, if is_live { until } else { until.saturating_sub(earlier) }).await;
        let objectives = if is_live { self.objectives().await } else { Vec::new() };
        let diagnosis = Diagnosis::new(catalog, &sums, &baselines, &objectives);
        Ok(Diagnosis { incidents: self.incidents(&diagnosis, &sums, until).await, ..diagnosis })
    }

    /// The proxies of all members, not older than a second.
    pub(crate) async fn recent_proxies(&self) -> Result<Arc<ProxiesResponse>, Status> {
        let proxies = self.response_cache.proxies.get((), Box::pin(async { Arc::new(self.proxies().await) })).await;
        proxies.map_or_else(too_many_queries, Ok)
    }
}

pub(crate) fn too_many_queries<T>() -> Result<T, Status> {
    Err(Status::resource_exhausted("too many dashboard queries: try again"))
}

impl MeshView {
    /// Members whose response is missing or stale.
    pub(crate) fn problems(&self) -> Vec<MemberProblem> {
        let members = self.traffic.members.iter().filter(|member| !member.problem.is_empty());
        members.map(|member| MemberProblem { name: member.name.clone(), problem: member.problem.clone() }).collect()
    }
}
