//! The innermost layer: chooses an endpoint and sends the request.

use http::{HeaderName, HeaderValue, Response, StatusCode, header::UPGRADE};
use telemetry::peer_metadata;
use types::sidecar_protocol::WORKLOAD_CLOSED_VALUE;
use xds::Transport;

use super::Handler;
use crate::{
    http::{
        exchange::{Exchange, Outcome},
        headers::strip_hop_by_hop,
        reply::{Failure, WORKLOAD_CLOSED, WorkloadClosed},
        response_body::ResponseBody,
    },
    upstream::{
        BreakerResource, LoadBalancerContext, REFUSED_BACKOFF, SendFailure, SentRequest, UpstreamResponse, send,
    },
    websocket::mark_upgrade,
};

const ATTEMPT_COUNT: HeaderName = HeaderName::from_static("x-envoy-attempt-count");

pub(crate) struct Balance;

impl Handler for Balance {
    async fn handle(&self, exchange: &mut Exchange) -> Outcome {
        let cluster = exchange.cluster.clone().map_err(Failure::NoCluster)?;
        let skips_previous_hosts =
            exchange.retry.as_ref().is_some_and(|policy| policy.host_selection_attempts.is_some());
        let per_priority = exchange.retry.as_ref().and_then(|policy| policy.attempts_per_priority);
        let priorities_tried = per_priority.map_or(0, |attempts| exchange.stats.attempts / attempts) as usize;
        let context = LoadBalancerContext { hash: exchange.hash, tried: &exchange.tried, priorities_tried };
        let pinned = exchange.downstream.pinned.as_ref().and_then(|pinned| pinned.endpoint_in(&cluster));
        let endpoint = match (&exchange.instance, pinned) {
            (Some(instance), _) => cluster.instance(instance).ok_or(Failure::NoInstance)?.clone(),
            (None, Some(pinned)) => pinned,
            (None, None) => cluster.balancer.choose(context).await.ok_or(Failure::NoHealthyUpstream)?.clone(),
        };
        if let Some(client) = &mut exchange.downstream.addresses {
            client.names_instance = cluster.checks_name(exchange.instance.as_ref(), &endpoint);
        }
        let Some(mut request) = exchange.request.take() else { return Err(Failure::Reset) };
        let permit = exchange.permit.take();
        let permit = permit.unwrap_or_else(|| cluster.breakers.acquire_unchecked(BreakerResource::Requests));
        if skips_previous_hosts {
            exchange.tried.push(endpoint.id());
        }
        let begun = exchange.begin_attempt(&endpoint);
        if exchange.count_attempts {
            request.headers_mut().insert(ATTEMPT_COUNT, HeaderValue::from(exchange.stats.attempts));
        }
        // Only a sidecar of the mesh receives the peer metadata.
        peer_metadata::take(request.headers_mut());
        if let Transport::Tls(_) = endpoint.connector.settings.transport
            && let Some(own) = endpoint.telemetry.own_metadata()
        {
            peer_metadata::set(request.headers_mut(), own.clone());
        }
        if let Some(spans) = &mut exchange.stats.spans {
            spans.begin(request.headers_mut(), endpoint.address);
        }
        match send(&cluster, &endpoint, exchange.worker, request, permit, &exchange.downstream).await {
            Ok(mut sent) => {
                exchange.stats.labels = Some(sent.labels);
                exchange.stats.upstream = Some(sent.address);
                exchange.stats.upstream_time = Some(begun.elapsed());
                if let Some(spans) = &mut exchange.stats.spans {
                    spans.end(Ok(sent.response.status().as_u16()));
                }
                let request = sent.response.extensions_mut().remove::<SentRequest>();
                // The header is always removed, so that a workload's own copy never reaches the next proxy. Only a sidecar that
                // mutual TLS has authenticated is believed: any other server might echo what a client has sent.
                let closed = sent.response.headers_mut().remove(WORKLOAD_CLOSED);
                if endpoint.connector.settings.is_proxy && closed.is_some_and(|value| value == WORKLOAD_CLOSED_VALUE) {
                    endpoint.health.mark_unreachable(REFUSED_BACKOFF);
                    sent.response.extensions_mut().insert(WorkloadClosed);
                    exchange.request = request.map(Into::into);
                }
                respond(exchange, sent)
            }
            Err(failure) => {
                let failure = keep_unsent(exchange, failure);
                if let Some(spans) = &mut exchange.stats.spans {
                    spans.end(Err(failure.reason()));
                }
                Err(exchange.record_no_response(failure))
            }
        }
    }
}

fn respond(exchange: &Exchange, sent: UpstreamResponse) -> Outcome {
    let (mut parts, body) = sent.response.into_parts();
    let body = ResponseBody::upstream(body, sent.pooled);
    let protocol = parts.headers.get(UPGRADE).cloned();
    strip_hop_by_hop(&mut parts.headers);
    // Each hop has its own version of HTTP.
    parts.version = http::Version::default();
    if parts.status == StatusCode::SWITCHING_PROTOCOLS {
        match protocol.filter(|_| exchange.upgrade) {
            Some(protocol) => mark_upgrade(&mut parts.headers, protocol),
            None => return Err(Failure::BadResponse),
        }
    } else if parts.status == StatusCode::UPGRADE_REQUIRED {
        // It indicates to the client which protocol to request (RFC 9110, section 15.5.22).
        parts.headers.extend(protocol.map(|protocol| (UPGRADE, protocol)));
    }
    Ok(Response::from_parts(parts, body))
}

/// Keeps a request that was not sent, for another attempt.
fn keep_unsent(exchange: &mut Exchange, failure: SendFailure) -> Failure {
    let (request, failure) = match failure {
        SendFailure::Overflow(request) => (Some(request), Failure::Overflow),
        SendFailure::Connect(request, failure) => (Some(request), Failure::Connect(failure)),
        SendFailure::Unsent(request) => (Some(request), Failure::Unsent),
        SendFailure::Refused => (None, Failure::RefusedStream),
        SendFailure::Malformed(error) => {
            tracing::debug!(%error, "the endpoint's response is malformed");
            (None, Failure::BadResponse)
        }
        SendFailure::Reset(error) => {
            tracing::debug!(%error, "the endpoint closed the connection during the request");
            (None, Failure::Reset)
        }
    };
    exchange.request = request;
    failure
}
