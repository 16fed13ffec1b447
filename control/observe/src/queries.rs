//! The queries of other crates for proxies, traffic, SLOs and metrics.
//!
//! A query whose name ends in `_of` takes the namespaces that its user sees, and limits its result to them.

use control::Namespaces;
use proto::mesh::{
    ObjectiveState, ObjectivesRequest, ObserveRequest, ProxiesResponse, ServicesResponse, TrafficResponse,
};
use tonic::Status;

use crate::{
    Observer,
    diagnosis::ServiceHealth,
    metrics::{exposition, scrape},
    objectives, visibility,
};

impl Observer {
    /// The members and their proxies. With `local_only`, only this member.
    pub async fn proxies_of(&self, visible: &Namespaces, request: &ObserveRequest) -> ProxiesResponse {
        let response = if request.local_only { self.own_proxies().await } else { self.all_proxies().await };
        visibility::proxies(visible, response)
    }

    /// All members and their proxies, from a cache that is not older than a second.
    pub async fn recent_proxies_of(&self, visible: &Namespaces) -> Result<ProxiesResponse, Status> {
        Ok(visibility::proxies(visible, ProxiesResponse::clone(&*self.recent_proxies().await?)))
    }

    /// The traffic of the mesh, with each call in one edge. With `local_only`, what this member's proxies have
    /// reported.
    pub async fn traffic_of(&self, visible: &Namespaces, request: ObserveRequest) -> Result<TrafficResponse, Status> {
        let response =
            if request.local_only { self.own_traffic(request).await } else { self.all_traffic(request).await };
        Ok(visibility::traffic(visible, response?))
    }

    /// The traffic of the mesh as each proxy has reported it, so that most calls are in two edges.
    pub async fn reports_of(&self, visible: &Namespaces, request: ObserveRequest) -> Result<TrafficResponse, Status> {
        Ok(visibility::traffic(visible, self.all_reports(request).await?))
    }

    /// The health of each service and gateway, and the incidents, in the time range of `request`.
    pub async fn services_of(
        &self,
        visible: &Namespaces,
        request: &ObserveRequest,
    ) -> Result<ServicesResponse, Status> {
        let view = self.view_of(visible, (u64::try_from(request.until).unwrap_or_default(), request.seconds)).await?;
        let services = view.services(visible).into_iter().map(ServiceHealth::state).collect();
        let gateways = view.gateways(visible).into_iter().map(ServiceHealth::state).collect();
        let incidents = view.diagnosis.incidents.iter().map(Into::into).collect();
        let TrafficResponse { members, seconds, .. } = &view.traffic;
        Ok(ServicesResponse { services, gateways, members: members.clone(), seconds: *seconds, incidents })
    }

    /// The states of the SLOs. With `local_only`, there are none unless this member evaluates them.
    pub async fn objectives_of(&self, visible: &Namespaces, request: ObjectivesRequest) -> Vec<ObjectiveState> {
        let mut objectives =
            if request.local_only { self.own_objectives().unwrap_or_default() } else { self.objectives().await };
        objectives.retain(|objective| visible.contains(&objective.namespace));
        objectives
    }

    /// Istio's metrics of the whole mesh, and those of the SLOs, in Prometheus' text format.
    pub async fn mesh_metrics(&self) -> Result<String, Status> {
        let totals = self.all_traffic(ObserveRequest { totals: true, ..ObserveRequest::default() }).await?;
        let mut more = objectives::series(&self.objectives().await);
        more.push(self.build_series());
        Ok(scrape(&totals, more, &self.trust_domain))
    }

    /// The metrics of the SLOs alone, in Prometheus' text format.
    pub async fn slo_metrics(&self) -> String {
        exposition(&objectives::series(&self.objectives().await))
    }
}
