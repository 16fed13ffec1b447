//! The mesh API: configuration of the mesh, and the status of its proxies. It needs the administrator's certificate.
//!
//! The messages are documented in `meshstore/mesh.proto` and `meshstore/monitoring.proto`.

mod watch;

pub use watch::ResourceWatch;

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};
pub use proto::mesh::{
    AccessLogEntries, AccessLogEntry, AlertsResponse, ApplyRequest, ApplyResponse, Change, Condition,
    CreateSilenceRequest, DeleteRequest, DeleteResponse, DescribeResponse, Diagnostic, DiffRequest, Edge, FieldChange,
    GetGraphRequest, GetGraphResponse, GetRequest, GetResponse, GetStatusRequest, GetStatusResponse, GraphEdge,
    HistoryEntry, HistoryRequest, HistoryResponse, Incident, MemberStatus, MeshReplies, ObjectiveState, ObserveRequest,
    ObservedMember, ObservedProxy, Outcome, Problem, ProxiesResponse, ProxyConfigRequest, ProxyConfigResponse,
    ProxyState, ProxyStatus, RecordedRequestsRequest, Rejection, Resource, ResourceDiff, ResourceName, ResourceStatus,
    RollbackRequest, RollbackResponse, RolloutStatus, RolloutVersion, RolloutsRequest, RolloutsResponse, ServiceState,
    ServicesResponse, SignInRequest, SignInResponse, Silence, Source, TapFilter, TapRequest, TraceSpan, Traffic,
    TrafficPeer, TrafficResponse, TypeStatus, UpdateRolloutRequest, UpdateRolloutResponse, WatchRequest, WatchResponse,
    XdsStream, XdsTypeSummary, change::Action, update_rollout_request::Action as RolloutAction,
};
use proto::mesh::{
    AlertsRequest, DeleteSilenceRequest, ObjectivesRequest, TraceRequest, mesh_client::MeshClient,
    monitoring_client::MonitoringClient, observe_client::ObserveClient,
};
use tonic::Streaming;

impl Client {
    /// Validates all documents, and stores them in one transaction. A dry run only validates them.
    ///
    /// # Errors
    /// [`ClientError::InvalidChange`] if a document is invalid.
    pub async fn mesh_apply(&self, request: ApplyRequest) -> Result<ApplyResponse, ClientError> {
        let retry = if request.dry_run { Retry::Always } else { Retry::IfUnsent };
        rpc!(self, retry, MeshClient::apply(request))
    }

    /// Reads resources at one revision.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the kind is unknown.
    pub async fn mesh_get(&self, request: GetRequest) -> Result<GetResponse, ClientError> {
        rpc!(self, Retry::Always, MeshClient::get(request))
    }

    /// One resource as YAML, with its conditions, its warnings and its references.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the kind is unknown, or the resource does not exist.
    pub async fn mesh_describe(&self, name: ResourceName) -> Result<DescribeResponse, ClientError> {
        rpc!(self, Retry::Always, MeshClient::describe(name))
    }

    /// Deletes resources in one transaction.
    ///
    /// # Errors
    /// [`ClientError::InvalidChange`] if a resource is missing.
    pub async fn mesh_delete(&self, request: DeleteRequest) -> Result<DeleteResponse, ClientError> {
        rpc!(self, Retry::IfUnsent, MeshClient::delete(request))
    }

    /// The newest changes of the configuration, and audit events.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the filter names an unknown kind.
    pub async fn mesh_history(&self, request: HistoryRequest) -> Result<HistoryResponse, ClientError> {
        rpc!(self, Retry::Always, MeshClient::history(request))
    }

    /// Compares the configuration at two revisions.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the history does not cover a revision.
    pub async fn mesh_diff(&self, request: DiffRequest) -> Result<Vec<ResourceDiff>, ClientError> {
        let response: proto::mesh::DiffResponse = rpc!(self, Retry::Always, MeshClient::diff(request))?;
        Ok(response.diffs)
    }

    /// Restores resources as they were at a revision, by a new change.
    ///
    /// # Errors
    /// As for [`Client::mesh_diff`], and [`ClientError::InvalidChange`] if the change is rejected.
    pub async fn mesh_rollback(&self, request: RollbackRequest) -> Result<RollbackResponse, ClientError> {
        let retry = if request.dry_run { Retry::Always } else { Retry::IfUnsent };
        rpc!(self, retry, MeshClient::rollback(request))
    }

    /// The calls between services, with their rates, errors and latencies.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the request selects no service or gateway.
    pub async fn mesh_graph(&self, request: GetGraphRequest) -> Result<GetGraphResponse, ClientError> {
        rpc!(self, Retry::Always, MonitoringClient::get_graph(request))
    }

    /// The members and the proxies, with their state.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the request selects no proxy.
    pub async fn mesh_status(&self, request: GetStatusRequest) -> Result<GetStatusResponse, ClientError> {
        rpc!(self, Retry::Always, MonitoringClient::get_status(request))
    }

    /// The xDS resources that the members have sent to a proxy, without their secrets.
    ///
    /// # Errors
    /// See [`ClientError`]. For a proxy that is not connected, the response has no streams.
    pub async fn mesh_proxy_config(&self, request: ProxyConfigRequest) -> Result<ProxyConfigResponse, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::proxy_config(request))
    }

    /// The proxies of the whole cluster: the configuration that each one runs, and its problems.
    ///
    /// # Errors
    /// See [`ClientError`]. A member that does not respond is not an error: it is in `members` of the response.
    pub async fn mesh_proxies(&self) -> Result<ProxiesResponse, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::proxies(ObserveRequest::default()))
    }

    /// The traffic between workloads, in the whole cluster. The default request covers the last minute.
    ///
    /// # Errors
    /// As for [`Client::mesh_proxies`].
    pub async fn mesh_traffic(&self, request: ObserveRequest) -> Result<TrafficResponse, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::traffic(request))
    }

    /// All services with their traffic and health. The default request covers the last minute.
    ///
    /// # Errors
    /// As for [`Client::mesh_proxies`].
    pub async fn mesh_services(&self, request: ObserveRequest) -> Result<ServicesResponse, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::services(request))
    }

    /// The current problems of the mesh, with the state of their alerts, and the silences. It needs no quorum.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn mesh_alerts(&self) -> Result<AlertsResponse, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::alerts(AlertsRequest {}))
    }

    /// Keeps matching alerts from firing for some time.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if a matcher or the duration is invalid, or if there are too many silences.
    pub async fn create_silence(&self, request: CreateSilenceRequest) -> Result<Silence, ClientError> {
        rpc!(self, Retry::IfUnsent, ObserveClient::create_silence(request))
    }

    /// Ends a silence early.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if there is no silence with this ID.
    pub async fn delete_silence(&self, id: String) -> Result<(), ClientError> {
        rpc!(self, Retry::IfUnsent, ObserveClient::delete_silence(DeleteSilenceRequest { id })).map(drop)
    }

    /// A token for the dashboard of the member that responds, and its URLs.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn dashboard_sign_in(&self, request: SignInRequest) -> Result<SignInResponse, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::sign_in(request))
    }

    /// Streams the access log entries of the whole cluster, until the result is dropped.
    ///
    /// # Errors
    /// As for [`Client::mesh_proxies`]. The stream ends with the server's status when the connection is lost.
    pub async fn mesh_tap(&self, request: TapRequest) -> Result<Streaming<AccessLogEntries>, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::tap(request))
    }

    /// Failed and slow requests that the flight recorder has kept.
    ///
    /// # Errors
    /// As for [`Client::mesh_proxies`].
    pub async fn mesh_requests(&self, request: RecordedRequestsRequest) -> Result<Vec<AccessLogEntry>, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::recorded_requests(request)).map(|response| response.requests)
    }

    /// The spans of a trace, each after its parent. Empty if the control plane has none.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] unless `trace_id` has 32 hexadecimal digits.
    pub async fn mesh_trace(&self, trace_id: String) -> Result<Vec<TraceSpan>, ClientError> {
        let request = TraceRequest { trace_id, local_only: false };
        rpc!(self, Retry::Always, ObserveClient::trace(request)).map(|response| response.spans)
    }

    /// Rollouts, with the analysis of their current steps.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn mesh_rollouts(&self, request: RolloutsRequest) -> Result<RolloutsResponse, ClientError> {
        rpc!(self, Retry::Always, ObserveClient::rollouts(request))
    }

    /// Pauses, resumes, aborts, promotes or retries a rollout.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if there is no such rollout, or the action does not apply in its phase.
    pub async fn mesh_update_rollout(
        &self,
        request: UpdateRolloutRequest,
    ) -> Result<UpdateRolloutResponse, ClientError> {
        rpc!(self, Retry::IfUnsent, MeshClient::update_rollout(request))
    }

    /// The state of all SLOs.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn mesh_slos(&self) -> Result<Vec<ObjectiveState>, ClientError> {
        Ok(rpc!(self, Retry::Always, ObserveClient::objectives(ObjectivesRequest::default()))?.objectives)
    }
}
