//! Streams the access log entries of completed requests, as server-sent events, and lists those of the flight recorder.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use axum::{
    Extension, Json,
    extract::{Path, Query, State},
    response::sse::{Event, KeepAlive, Sse},
};
use futures_util::{Stream, StreamExt, stream};
use observe::counts::number;
use proto::mesh::{
    AccessLogEntries, AccessLogEntry, RecordedRequestsRequest, TapFilter, TapRequest, TraceRequest, TrafficPeer,
};
use serde::Deserialize;
use tokio::time::sleep;

use crate::{
    DashboardState,
    access::SignedIn,
    error::ApiError,
    parameters::Parameters,
    responses::{TappedRequest, TraceSpan},
};

/// How often the session of an open tap is checked again.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TapParameters {
    service: String,
    failed: bool,
}

pub(crate) async fn tap(
    State(state): State<Arc<DashboardState>>,
    Extension(SignedIn { user, session, .. }): Extension<SignedIn>,
    parameters: Parameters<TapParameters>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, ApiError> {
    let Query(TapParameters { service, failed }) = parameters?;
    let filter = TapFilter { service: host(&state, &service), failed, ..TapFilter::default() };
    let request = TapRequest { filter: Some(filter), ..TapRequest::default() };
    let tapped = state.observer.tap(request, user)?.take_until(end_of_session(state, session));
    let batches = tapped.take_while(|batch| std::future::ready(batch.is_ok())).filter_map(async |batch| batch.ok());
    let events = batches.flat_map(|AccessLogEntries { requests, .. }| stream::iter(requests)).map(event);
    Ok(Sse::new(events.map(Ok)).keep_alive(KeepAlive::default()))
}

/// Completes when the session is no longer valid. Anonymous access has no session, and never ends.
async fn end_of_session(state: Arc<DashboardState>, session: Option<String>) {
    let Some(session) = session else { return pending().await };
    loop {
        sleep(SESSION_CHECK_INTERVAL).await;
        if state.logins.sessions.user(&session).await.is_none() {
            return;
        }
    }
}

/// The host name of `NAMESPACE/NAME`. Any other text is already a host name, as an external service has.
fn host(state: &DashboardState, service: &str) -> String {
    let name = service.split_once('/').map(|(namespace, name)| (namespace.to_owned(), name.to_owned()));
    name.map_or_else(|| service.to_owned(), |name| state.observer.host_of(&name))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RecordedParameters {
    service: String,
    workload: String,
    failed: bool,
    slowest: bool,
    id: String,
    until: i64,
    seconds: u32,
}

/// Not cached, since the response depends on the user.
pub(crate) async fn recorded(
    State(state): State<Arc<DashboardState>>,
    Extension(SignedIn { user, .. }): Extension<SignedIn>,
    parameters: Parameters<RecordedParameters>,
) -> Result<Json<Vec<TappedRequest>>, ApiError> {
    let Query(RecordedParameters { service, workload, failed, slowest, id, until, seconds }) = parameters?;
    let filter = Some(TapFilter { service: host(&state, &service), workload, failed, ..TapFilter::default() });
    let query = RecordedRequestsRequest { filter, id, slowest, until, seconds, ..RecordedRequestsRequest::default() };
    Ok(Json(state.observer.recorded_requests(query, user.as_ref()).await?.into_iter().map(tapped).collect()))
}

pub(crate) async fn trace(
    State(state): State<Arc<DashboardState>>,
    Extension(SignedIn { user, .. }): Extension<SignedIn>,
    Path(trace_id): Path<String>,
) -> Result<Json<Vec<TraceSpan>>, ApiError> {
    let spans = state.observer.trace(TraceRequest { trace_id, local_only: false }, user.as_ref()).await?;
    Ok(Json(TraceSpan::of_trace(spans)))
}

impl TraceSpan {
    /// Converts the spans of one trace.
    pub fn of_trace(spans: Vec<proto::mesh::TraceSpan>) -> Vec<Self> {
        let first = spans.iter().map(|span| span.start).min().unwrap_or_default();
        let span = |span: proto::mesh::TraceSpan| Self {
            span_id: span.span_id,
            parent_span_id: span.parent_span_id,
            time: span.start,
            start_ms: number(span.start - first) / 1000.0,
            duration_ms: number(span.duration_micros) / 1000.0,
            depth: span.depth,
            failed: span.failed,
            service: span.service,
            name: span.name,
            message: span.message,
        };
        spans.into_iter().map(span).collect()
    }
}

fn event(request: AccessLogEntry) -> Event {
    Event::default().json_data(tapped(request)).unwrap_or_default()
}

#[expect(clippy::cast_precision_loss, reason = "times of this century and of requests")]
fn tapped(request: AccessLogEntry) -> TappedRequest {
    let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
    TappedRequest {
        outcome: request.outcome().name(),
        time: request.time as f64 / 1e6,
        source: name(request.source),
        destination: name(request.destination),
        mutual_tls: request.mutual_tls,
        method: request.method,
        authority: request.authority,
        path: request.path,
        response_code: request.response_code,
        grpc_status: request.grpc_status,
        response_flags: request.response_flags,
        details: non_empty(request.details),
        duration_ms: request.duration_micros as f64 / 1000.0,
        route: request.route,
        upstream: non_empty(request.upstream),
        request_id: request.request_id,
        trace_id: non_empty(request.trace_id),
    }
}

/// The display name of a caller or callee, for example `reviews-v2` or an external service.
fn name(traffic_peer: Option<TrafficPeer>) -> String {
    let TrafficPeer { workload, app, service, service_account, .. } = traffic_peer.unwrap_or_default();
    let mut names = [workload, app, service, service_account].into_iter().filter(|name| !name.is_empty());
    names.next().unwrap_or_else(|| "client".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_named_by_their_workloads() {
        let traffic_peer =
            TrafficPeer { workload: "reviews-v2".to_owned(), app: "reviews".to_owned(), ..TrafficPeer::default() };
        let request = AccessLogEntry {
            time: 1_800_000_000_500_000,
            destination: Some(traffic_peer),
            ..AccessLogEntry::default()
        };
        let shown = serde_json::to_value(tapped(request)).expect("it is JSON");
        assert_eq!(shown["time"], 1_800_000_000.5);
        assert_eq!((&shown["source"], &shown["destination"]), (&"client".into(), &"reviews-v2".into()));
        assert!(shown.get("details").is_none());
    }
}
