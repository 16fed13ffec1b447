//! What the fake control plane receives from proxies: reports, access log entries and spans.

use std::{pin::Pin, sync::Mutex};

use futures_util::{Stream, StreamExt};
use proto::{
    mesh::{
        AccessLogEntries, AccessLogEntry, AlertsRequest, AlertsResponse, CallsResponse, CreateSilenceRequest,
        DeleteSilenceRequest, DeleteSilenceResponse, GetSegmentRequest, GetSegmentResponse, ListSegmentsRequest,
        ListSegmentsResponse, ObjectivesRequest, ObjectivesResponse, ObserveRequest, ProxiesResponse,
        ProxyConfigRequest, ProxyConfigResponse, ProxyReport, RecordedRequestsRequest, ReportResponse, RolloutsRequest,
        RolloutsResponse, ServicesResponse, SignInRequest, SignInResponse, Silence, SyncLogoutsRequest,
        SyncLogoutsResponse, TapConfig, TapRequest, TraceRequest, TraceResponse, TrafficResponse,
        observe_server::Observe,
    },
    opentelemetry::{
        collector::trace::v1::{
            ExportTraceServiceRequest, ExportTraceServiceResponse, trace_service_server::TraceService,
        },
        common::v1::{KeyValue, any_value::Value},
        trace::v1::Span,
    },
};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap};

use crate::mesh::FakeControlPlane;

/// What has arrived.
#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) reports: Mutex<Vec<ProxyReport>>,
    pub(crate) requests: Mutex<Vec<AccessLogEntry>>,
    /// With the name of the service that sent it, and the metadata of the call.
    pub(crate) spans: Mutex<Vec<(String, MetadataMap, Span)>>,
    /// The tap configuration that is sent to proxies.
    pub(crate) taps: watch::Sender<TapConfig>,
}

/// The value of an attribute, as a string.
pub(crate) fn attribute(attributes: &[KeyValue], name: &str) -> String {
    let found = attributes.iter().find(|attribute| attribute.key == name);
    match found.and_then(|attribute| attribute.value.clone()?.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        _ => String::new(),
    }
}

#[tonic::async_trait]
impl TraceService for FakeControlPlane {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let (metadata, _, message) = request.into_parts();
        let mut spans = self.0.observed.spans.lock().unwrap();
        for resource in message.resource_spans {
            let service = attribute(&resource.resource.unwrap().attributes, "service.name");
            let new = resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
            spans.extend(new.map(|span| (service.clone(), metadata.clone(), span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tonic::async_trait]
impl Observe for FakeControlPlane {
    async fn report(&self, request: Request<Streaming<ProxyReport>>) -> Result<Response<ReportResponse>, Status> {
        let mut reports = request.into_inner();
        while let Some(report) = reports.message().await? {
            self.0.observed.reports.lock().unwrap().push(report);
        }
        Ok(Response::new(ReportResponse {}))
    }

    type LogRequestsStream = Pin<Box<dyn Stream<Item = Result<TapConfig, Status>> + Send>>;

    async fn log_requests(
        &self,
        request: Request<Streaming<AccessLogEntries>>,
    ) -> Result<Response<Self::LogRequestsStream>, Status> {
        let state = self.0.clone();
        let mut batches = request.into_inner();
        let tap_configs = WatchStream::new(state.observed.taps.subscribe()).map(Ok);
        tokio::spawn(async move {
            while let Ok(Some(batch)) = batches.message().await {
                state.observed.requests.lock().unwrap().extend(batch.requests);
            }
        });
        Ok(Response::new(Box::pin(tap_configs)))
    }

    async fn proxies(&self, _: Request<ObserveRequest>) -> Result<Response<ProxiesResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn proxy_config(&self, _: Request<ProxyConfigRequest>) -> Result<Response<ProxyConfigResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn calls(&self, _: Request<ObserveRequest>) -> Result<Response<CallsResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn list_segments(&self, _: Request<ListSegmentsRequest>) -> Result<Response<ListSegmentsResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn get_segment(&self, _: Request<GetSegmentRequest>) -> Result<Response<GetSegmentResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn services(&self, _: Request<ObserveRequest>) -> Result<Response<ServicesResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn traffic(&self, _: Request<ObserveRequest>) -> Result<Response<TrafficResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    type TapStream = Pin<Box<dyn Stream<Item = Result<AccessLogEntries, Status>> + Send>>;

    async fn tap(&self, _: Request<TapRequest>) -> Result<Response<Self::TapStream>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn recorded_requests(
        &self,
        _: Request<RecordedRequestsRequest>,
    ) -> Result<Response<AccessLogEntries>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn trace(&self, _: Request<TraceRequest>) -> Result<Response<TraceResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn sync_logouts(&self, _: Request<SyncLogoutsRequest>) -> Result<Response<SyncLogoutsResponse>, Status> {
        Ok(Response::new(SyncLogoutsResponse::default()))
    }

    async fn sign_in(&self, _: Request<SignInRequest>) -> Result<Response<SignInResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn objectives(&self, _: Request<ObjectivesRequest>) -> Result<Response<ObjectivesResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn alerts(&self, _: Request<AlertsRequest>) -> Result<Response<AlertsResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn create_silence(&self, _: Request<CreateSilenceRequest>) -> Result<Response<Silence>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn delete_silence(
        &self,
        _: Request<DeleteSilenceRequest>,
    ) -> Result<Response<DeleteSilenceResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }

    async fn rollouts(&self, _: Request<RolloutsRequest>) -> Result<Response<RolloutsResponse>, Status> {
        Err(Status::unimplemented("no proxy calls this"))
    }
}
