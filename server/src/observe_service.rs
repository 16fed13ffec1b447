//! The service `Observe`. `control::authorize` has already authorized each call.

use std::{sync::Arc, time::Duration};

use futures_util::stream::BoxStream;
use proto::mesh::{
    AccessLogEntries, AlertsRequest, AlertsResponse, CallsResponse, CreateSilenceRequest, DeleteSilenceRequest,
    DeleteSilenceResponse, GetSegmentRequest, GetSegmentResponse, ListSegmentsRequest, ListSegmentsResponse,
    ObjectivesRequest, ObjectivesResponse, ObserveRequest, ProxiesResponse, ProxyReport, RecordedRequestsRequest,
    ReportResponse, RolloutsRequest, RolloutsResponse, ServicesResponse, SignInRequest, SignInResponse, Silence,
    SyncLogoutsRequest, SyncLogoutsResponse, TapConfig, TapRequest, TraceRequest, TraceResponse, TrafficResponse,
    observe_server::{Observe, ObserveServer},
};
use tasks::TaskGroup;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    Dashboard, ObserveService, Observer, alerts, api::ServiceHealth, backends::MetricsSource, objectives, persistence,
    report::ReportingProxy, requests, rollouts, sessions::SESSION_TTL, visibility,
};

/// The minimum interval between two reports of a proxy. It sends one per second.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(50);

#[tonic::async_trait]
impl Observe for ObserveService {
    type LogRequestsStream = BoxStream<'static, Result<TapConfig, Status>>;
    type TapStream = BoxStream<'static, Result<AccessLogEntries, Status>>;

    async fn log_requests(
        &self,
        request: Request<Streaming<AccessLogEntries>>,
    ) -> Result<Response<Self::LogRequestsStream>, Status> {
        requests::log_requests(&self.0, request).map(Response::new)
    }

    async fn tap(&self, request: Request<TapRequest>) -> Result<Response<Self::TapStream>, Status> {
        let user = control::caller(&request)?;
        requests::tap_as(&self.0, request.into_inner(), Some(user), None).await.map(Response::new)
    }

    async fn recorded_requests(
        &self,
        request: Request<RecordedRequestsRequest>,
    ) -> Result<Response<AccessLogEntries>, Status> {
        let user = control::caller(&request)?;
        let requests = self.0.recorded_requests(request.into_inner(), Some(&user)).await?;
        Ok(Response::new(AccessLogEntries { requests, dropped: 0 }))
    }

    async fn trace(&self, request: Request<TraceRequest>) -> Result<Response<TraceResponse>, Status> {
        let user = control::caller(&request)?;
        Ok(Response::new(TraceResponse { spans: self.0.trace(request.into_inner(), Some(&user)).await? }))
    }

    async fn sync_logouts(
        &self,
        request: Request<SyncLogoutsRequest>,
    ) -> Result<Response<SyncLogoutsResponse>, Status> {
        let snapshot = self.0.clients.config_store.snapshot();
        let snapshot = snapshot.ok_or_else(|| Status::unavailable("this member has not read the configuration yet"))?;
        self.0.logouts.sync(&snapshot, request.into_inner()).await.map(Response::new)
    }

    async fn sign_in(&self, request: Request<SignInRequest>) -> Result<Response<SignInResponse>, Status> {
        let peer = request.extensions().get().ok_or_else(|| Status::internal("the connection's peer is not known"))?;
        let SignInRequest { session: is_for_script, ttl_seconds } = *request.get_ref();
        let ttl = if ttl_seconds == 0 { SESSION_TTL } else { Duration::from_secs(ttl_seconds) };
        let session = self.0.sessions.begin(peer, ttl, is_for_script)?;
        let token = if is_for_script { session } else { self.0.sessions.link(session) };
        Ok(Response::new(SignInResponse { token, urls: self.0.dashboard.urls.clone() }))
    }

    async fn objectives(&self, request: Request<ObjectivesRequest>) -> Result<Response<ObjectivesResponse>, Status> {
        let user = control::caller(&request)?;
        let mut objectives = if request.into_inner().local_only {
            self.0.objectives.own().map(|own| own.to_vec()).unwrap_or_default()
        } else {
            self.0.objectives().await
        };
        objectives.retain(|objective| user.namespaces().contains(&objective.namespace));
        Ok(Response::new(ObjectivesResponse { objectives }))
    }

    async fn rollouts(&self, request: Request<RolloutsRequest>) -> Result<Response<RolloutsResponse>, Status> {
        let user = control::caller(&request)?;
        let mut response = self.0.rollouts(request.into_inner()).await?;
        response.rollouts.retain(|rollout| user.namespaces().contains(&rollout.namespace));
        Ok(Response::new(response))
    }

    async fn alerts(&self, request: Request<AlertsRequest>) -> Result<Response<AlertsResponse>, Status> {
        Ok(Response::new(self.0.alerts_of(control::caller(&request)?.namespaces()).await?))
    }

    async fn create_silence(&self, request: Request<CreateSilenceRequest>) -> Result<Response<Silence>, Status> {
        let user = control::caller(&request)?;
        Ok(Response::new(self.0.create_silence(&user, request.into_inner()).await?))
    }

    async fn delete_silence(
        &self,
        request: Request<DeleteSilenceRequest>,
    ) -> Result<Response<DeleteSilenceResponse>, Status> {
        self.0.delete_silence(&control::caller(&request)?, &request.get_ref().id).await?;
        Ok(Response::new(DeleteSilenceResponse {}))
    }

    async fn report(&self, request: Request<Streaming<ProxyReport>>) -> Result<Response<ReportResponse>, Status> {
        let open = self.0.streams.open(&request)?;
        let address = request.extensions().get::<tls::PeerInfo>().map(|peer| peer.addr.ip());
        let mut proxy = ReportingProxy::new(Arc::clone(&self.0), address);
        let mut reports = request.into_inner();
        loop {
            let next = tokio::select! {
                closed = open.closed() => return Err(closed),
                next = timeout(self.0.limits.proxy_report_timeout, reports.message()) => next,
            };
            let next = next.map_err(|_| Status::deadline_exceeded("the proxy sent no report in time"))?;
            let Some(report) = next? else { return Ok(Response::new(ReportResponse {})) };
            proxy.receive(&open, report);
            sleep(REPORT_INTERVAL_MIN).await;
        }
    }

    async fn proxies(&self, request: Request<ObserveRequest>) -> Result<Response<ProxiesResponse>, Status> {
        let user = control::caller(&request)?;
        let local_only = request.into_inner().local_only;
        let response = if local_only { self.0.own_proxies().await } else { self.all_proxies().await };
        Ok(Response::new(visibility::proxies(user.namespaces(), response)))
    }

    async fn traffic(&self, request: Request<ObserveRequest>) -> Result<Response<TrafficResponse>, Status> {
        let user = control::caller(&request)?;
        let request = request.into_inner();
        let response =
            if request.local_only { self.0.own_traffic(request).await } else { self.0.all_traffic(request).await };
        Ok(Response::new(visibility::traffic(user.namespaces(), response?)))
    }

    async fn calls(&self, request: Request<ObserveRequest>) -> Result<Response<CallsResponse>, Status> {
        Ok(Response::new(self.0.own_calls(request.into_inner().seconds)))
    }

    async fn list_segments(&self, _: Request<ListSegmentsRequest>) -> Result<Response<ListSegmentsResponse>, Status> {
        Ok(Response::new(self.0.list_segments()))
    }

    async fn get_segment(&self, request: Request<GetSegmentRequest>) -> Result<Response<GetSegmentResponse>, Status> {
        Ok(Response::new(self.0.get_segment(&request.get_ref().name).await?))
    }

    async fn services(&self, request: Request<ObserveRequest>) -> Result<Response<ServicesResponse>, Status> {
        let user = control::caller(&request)?;
        let ObserveRequest { until, seconds, .. } = request.into_inner();
        let view = self.0.view_of(user.namespaces(), (u64::try_from(until).unwrap_or_default(), seconds)).await?;
        let services = view.services(user.namespaces()).into_iter().map(ServiceHealth::state).collect();
        let incidents = view.diagnosis.incidents.iter().map(Into::into).collect();
        let TrafficResponse { members, seconds, .. } = &view.traffic;
        Ok(Response::new(ServicesResponse { services, members: members.clone(), seconds: *seconds, incidents }))
    }
}

impl ObserveService {
    /// The gRPC service.
    pub fn server(&self) -> ObserveServer<Self> {
        ObserveServer::new(self.clone()).max_decoding_message_size(self.0.limits.report_bytes_max)
    }

    /// The dashboard, and its API.
    pub fn dashboard(&self) -> Dashboard {
        Dashboard::new(Arc::clone(&self.0))
    }

    /// Sends telemetry to backends, evaluates SLOs and alerts, and runs rollouts, until `tasks` stops. Each of them is
    /// restarted on its own.
    pub fn start(&self, tasks: &TaskGroup) {
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("telemetry-export", move || export(Arc::clone(&shared)));
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("traffic-history", move || persistence::save(Arc::clone(&shared)));
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("traffic-replication", move || persistence::replicate(Arc::clone(&shared)));
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("slo-evaluator", move || objectives::run(Arc::clone(&shared)));
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("rollout-controller", move || rollouts::run(Arc::clone(&shared)));
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("alert-evaluator", move || alerts::run(Arc::clone(&shared)));
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("problem-monitor", move || alerts::monitor(Arc::clone(&shared)));
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("audit-export", move || export_audit_log(Arc::clone(&shared)));
        let shared = Arc::clone(&self.0);
        tasks.spawn_restarting("login-refresh", move || crate::api::refresh_logins(Arc::clone(&shared)));
        let logouts = Arc::clone(&self.0.logouts);
        tasks.spawn_restarting("logout-expiry", move || Arc::clone(&logouts).sweep());
    }

    /// Writes this member's metrics of the telemetry backends.
    pub fn write_metrics(&self, exposition: &mut types::prometheus::Exposition) {
        self.0.backends.write_metrics(exposition);
    }

    /// Saves the traffic history, and drains the queues of the backends for at most this time.
    pub async fn flush(&self, limit: Duration) {
        tokio::join!(self.0.save_history(), self.0.backends.flush(limit));
    }

    /// The proxies of all members. Members that do not respond are named.
    pub async fn all_proxies(&self) -> ProxiesResponse {
        self.0.proxies().await
    }
}

async fn export_audit_log(shared: Arc<Observer>) {
    shared.backends.export_audit_log(&shared.clients.store, shared.settings.clone()).await;
}

async fn export(shared: Arc<Observer>) {
    let source = Arc::clone(&shared);
    let metrics =
        MetricsSource { member: shared.local_server.server.name.clone(), read: Arc::new(move || source.own_series()) };
    shared.backends.run(shared.settings.clone(), metrics).await;
}
