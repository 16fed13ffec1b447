//! Streams the access log entries of completed requests, as server-sent events.

use std::{convert::Infallible, sync::Arc};

use axum::{
    Extension,
    extract::{Query, State, rejection::QueryRejection},
    response::sse::{Event, KeepAlive, Sse},
};
use futures_util::{Stream, StreamExt, stream};
use proto::mesh::{LoggedRequest, LoggedRequests, TapFilter, TapRequest, TrafficPeer};
use serde::Deserialize;

use super::{access::SignedIn, error::ApiError, types::TappedRequest};
use crate::{ObserveState, requests};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TapParameters {
    service: String,
    failed: bool,
}

pub(super) async fn tap(
    State(shared): State<Arc<ObserveState>>,
    Extension(SignedIn { user, session, .. }): Extension<SignedIn>,
    parameters: Result<Query<TapParameters>, QueryRejection>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, ApiError> {
    let Query(TapParameters { service, failed }) = parameters?;
    let service = service.split_once('/').map(|(namespace, name)| {
        let name = (namespace.to_owned(), name.to_owned());
        shared.host_of(&name)
    });
    let filter = TapFilter { service: service.unwrap_or_default(), failed, ..TapFilter::default() };
    let request = TapRequest { filter: Some(filter), ..TapRequest::default() };
    let tapped = requests::tap_as(&shared, request, user, session).await?;
    let batches = tapped.take_while(|batch| std::future::ready(batch.is_ok())).filter_map(async |batch| batch.ok());
    let events = batches.flat_map(|LoggedRequests { requests, .. }| stream::iter(requests)).map(event);
    Ok(Sse::new(events.map(Ok)).keep_alive(KeepAlive::default()))
}

fn event(request: LoggedRequest) -> Event {
    Event::default().json_data(tapped(request)).unwrap_or_default()
}

#[expect(clippy::cast_precision_loss, reason = "times of this century and of requests")]
fn tapped(request: LoggedRequest) -> TappedRequest {
    let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
    TappedRequest {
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

/// For example `reviews-v2`, or an external service.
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
        let request =
            LoggedRequest { time: 1_800_000_000_500_000, destination: Some(traffic_peer), ..LoggedRequest::default() };
        let shown = serde_json::to_value(tapped(request)).expect("it is JSON");
        assert_eq!(shown["time"], 1_800_000_000.5);
        assert_eq!((&shown["source"], &shown["destination"]), (&"client".into(), &"reviews-v2".into()));
        assert!(shown.get("details").is_none());
    }
}
