//! Sends a request to a cluster. From the outside in:
//!
//! 1. The timeout covers all attempts together, and the response's body.
//! 2. A failed attempt is retried, if the retry policy and the cluster's circuit breaker allow it.
//! 3. The circuit breaker for requests rejects an attempt immediately, and queues nothing.
//! 4. The per-try timeout covers one attempt, up to the response's head. The idle timeout begins anew with each
//!    attempt.
//! 5. The load balancer chooses the attempt's endpoint.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::{Duration, Instant},
};

use filters::ResponseFlags;
use http::StatusCode;
use message::{
    RequestHead,
    known::{UPGRADE, WORKLOAD_CLOSED, X_ENVOY_ATTEMPT_COUNT},
};
use proto::mesh::Outcome;
use telemetry::UploadProgress;
use tokio::task::unconstrained;
use types::sidecar_protocol::WORKLOAD_CLOSED_VALUE;
use xds::{EndpointId, Protocol, RetryPolicy};

use super::{
    failure::Failure,
    hop_by_hop::strip_hop_by_hop,
    record::Attempts,
    reply::{Response, ResponseResult},
    response_body::ResponseBody,
};
use crate::{
    body::{BodyStats, IdleTimer, RequestBody, RetryBuffer, RetryBufferBudget},
    downstream::Instance,
    overload,
    upstream::{
        BreakerResource, Cluster, DownstreamContext, Endpoint, LoadBalancerContext, Multiplexing, Permit,
        REFUSED_BACKOFF, UpstreamResponse, send,
    },
    websocket::mark_upgrade,
};

/// How a request is sent.
#[derive(Default)]
pub(super) struct ForwardOptions<'a> {
    pub(super) downstream: DownstreamContext<'a>,
    /// The one endpoint that the client has called.
    pub(super) instance: Option<&'a Instance>,
    /// The hash of the request's key, for consistent hashing.
    pub(super) hash: Option<u64>,
    pub(super) timeout: Option<Duration>,
    pub(super) idle_timeout: Option<Duration>,
    /// The [`Endpoint::session_key`] that the client's session names.
    pub(super) session: Option<u64>,
    pub(super) retry: Option<&'a RetryPolicy>,
    /// Whether a failed attempt may be retried. If not, only the per-try timeout of the retry policy applies.
    pub(super) may_retry: bool,
    /// The progress of the client's body, and the memory in which a retry may buffer it. `None` without such a body.
    pub(super) upload: Option<(&'a BodyStats, &'a RetryBufferBudget)>,
    /// Whether the request gets `x-envoy-attempt-count`.
    pub(super) counts_attempts: bool,
    /// Whether the client wants to switch protocols.
    pub(super) is_upgrade: bool,
}

/// A request on its way to the endpoints of a cluster.
pub(super) struct UpstreamRequest<'a> {
    cluster: &'a Cluster,
    worker: usize,
    head: &'a mut RequestHead,
    /// The request's body. `None` once an endpoint may have received it.
    body: Option<RequestBody>,
    options: &'a ForwardOptions<'a>,
    attempts: &'a mut Attempts,
    /// The endpoint of the attempt that is under way.
    endpoint: Option<Arc<Endpoint>>,
    /// The endpoints that a retry avoids. `last_tried` is added only when a retry begins, so a first attempt allocates
    /// nothing.
    tried: Vec<EndpointId>,
    last_tried: Option<EndpointId>,
    /// Whether the last response came from a sidecar that could not connect to its workload.
    is_workload_closed: bool,
}

impl<'a> UpstreamRequest<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        worker: usize,
        (head, body): (&'a mut RequestHead, RequestBody),
        options: &'a ForwardOptions<'a>,
        attempts: &'a mut Attempts,
    ) -> Self {
        let body = Some(body);
        Self {
            cluster,
            worker,
            head,
            body,
            options,
            attempts,
            endpoint: None,
            tried: Vec::new(),
            last_tried: None,
            is_workload_closed: false,
        }
    }

    /// Waits for the head of the response. Dropping the future cancels the request upstream.
    pub(super) async fn send(&mut self) -> ResponseResult {
        let timeout = self.options.timeout;
        let deadline = timeout.map(|limit| tokio::time::Instant::now() + limit);
        let outcome = within(timeout, pin!(self.send_with_retries())).await;
        let mut response = outcome.ok_or_else(|| self.record_no_response(Failure::Timeout))??;
        if let Some(deadline) = deadline {
            response.body.set_deadline(deadline);
        }
        Ok(response)
    }

    async fn send_with_retries(&mut self) -> ResponseResult {
        let Cluster { config, breakers, .. } = self.cluster;
        let policy = self.options.retry.filter(|_| self.options.may_retry);
        let is_multiplexed = self.options.downstream.multiplexing == Multiplexing::Begins;
        let protocol = if is_multiplexed { Protocol::Negotiated } else { config.http.protocol };
        let replays = policy.is_some_and(|policy| {
            policy.needs_replay(protocol, self.head.version) || policy.retries_idempotent(&self.head.method)
        });
        let buffer = replays.then(|| self.buffer_body()).flatten();
        let per_try_timeout = self.options.retry.and_then(|policy| policy.per_try_timeout);
        let mut retry_permit = None;
        let mut retries = 0;
        loop {
            let permit = breakers.acquire(BreakerResource::Requests, config.thresholds.requests);
            let permit = permit.ok_or(Failure::Overflow)?;
            if retries == 0 {
                breakers.record_request(&config.thresholds);
            }
            let options = self.options;
            let outcome =
                within(per_try_timeout, pin!(unless_idle(options, pin!(self.attempt(permit))))).await.flatten();
            let outcome = outcome.unwrap_or_else(|| Err(self.record_no_response(Failure::PerTryTimeout)));
            let Some(policy) = policy.filter(|policy| self.should_retry(policy, &outcome)) else { return outcome };
            if retries >= policy.retries {
                self.attempts.flags.add(ResponseFlags::UPSTREAM_RETRY_LIMIT_EXCEEDED);
                return outcome;
            }
            if self.body.is_none() && replays {
                self.body = self.replayed_body(buffer.as_ref());
            }
            if self.body.is_none() {
                return outcome;
            }
            // Release the previous permit first: a request counts as one retry at a time.
            drop(retry_permit.take());
            retry_permit = breakers.acquire_retry(&config.thresholds);
            if retry_permit.is_none() {
                self.attempts.flags.add(ResponseFlags::UPSTREAM_OVERFLOW);
                return outcome;
            }
            retries += 1;
            self.tried.extend(self.last_tried.take());
            // This is Envoy's full jitter, which route policies promise. `tasks::Backoff` uses equal jitter.
            Box::pin(tokio::time::sleep(policy.back_off(retries).mul_f64(rand::random()))).await;
        }
    }

    /// Buffers a client's body while it is sent, so that another attempt can send it again.
    fn buffer_body(&mut self) -> Option<RetryBuffer> {
        let (_, budget) = self.options.upload?;
        let is_streaming = |body: &mut RequestBody| matches!(body, RequestBody::Streaming(_));
        let Some(RequestBody::Streaming(body)) = self.body.take_if(is_streaming) else { return None };
        let (buffer, replay) = RetryBuffer::new(*body, budget.clone());
        self.body = Some(RequestBody::Replay(replay));
        Some(buffer)
    }

    /// The body for another attempt. `None` if a part of it is no longer buffered.
    fn replayed_body(&self, buffer: Option<&RetryBuffer>) -> Option<RequestBody> {
        match self.options.upload {
            Some(_) => buffer?.rewind().map(RequestBody::Replay),
            None => Some(RequestBody::Empty),
        }
    }

    fn should_retry(&self, policy: &RetryPolicy, outcome: &ResponseResult) -> bool {
        let on = policy.on;
        let any_error = on.any_5xx || on.gateway_error;
        let on_connect_failure = any_error || on.reset || on.reset_before_request || on.connect_failure;
        match outcome {
            // Retries at each hop of a routing loop would multiply.
            Ok(response) if response.head.status == StatusCode::LOOP_DETECTED => false,
            Ok(_) if on_connect_failure && self.is_workload_closed => true,
            Ok(response) => policy.retries_response(response.head.status, &response.head.headers),
            Err(Failure::Connect(_)) => on_connect_failure,
            Err(Failure::Unsent) => any_error || on.reset || on.reset_before_request,
            Err(Failure::RefusedStream) => any_error || on.reset || on.refused_stream,
            Err(Failure::Reset | Failure::BadResponse | Failure::PerTryTimeout) => {
                any_error || on.reset || policy.retries_idempotent(&self.head.method)
            }
            Err(_) => false,
        }
    }

    async fn attempt(&mut self, permit: Permit) -> ResponseResult {
        let began = Instant::now();
        let mut endpoint = self.pick_endpoint(began)?;
        if endpoint.is_none() {
            endpoint = Box::pin(self.cluster.balancer.choose(self.balancer_context())).await.cloned();
        }
        let endpoint = endpoint.ok_or(Failure::NoHealthyUpstream)?;
        self.begin_attempt(&endpoint);
        let mut downstream = self.options.downstream;
        if let Some(client) = &mut downstream.addresses {
            client.names_instance = self.cluster.checks_name(self.options.instance, &endpoint);
        }
        let endpoint = self.endpoint.insert(endpoint);
        let request = (&mut *self.head, &mut self.body);
        match send(self.cluster, endpoint, self.worker, request, permit, &downstream).await {
            Ok(response) => self.accept_response(response, began),
            Err(failure) => {
                let failure = Failure::from(failure);
                if let Some(spans) = &mut self.attempts.spans {
                    spans.end(Err(failure.reason()));
                }
                // A request that was not sent, or whose client has left, does not count against the endpoint.
                self.endpoint.take_if(|_| self.body.is_some() || matches!(failure, Failure::ClientLeft));
                Err(self.record_no_response(failure))
            }
        }
    }

    /// Chooses the endpoint of the next attempt. `None` if no endpoint is healthy yet.
    fn pick_endpoint(&self, now: Instant) -> Result<Option<Arc<Endpoint>>, Failure> {
        if let Some(instance) = self.options.instance {
            return Ok(Some(self.cluster.instance(instance).ok_or(Failure::NoInstance)?.clone()));
        }
        let pinned = self.options.downstream.pinned.and_then(|pinned| pinned.endpoint_in(self.cluster));
        let session = self.options.session.filter(|_| self.attempts.count == 0);
        let pinned = pinned.or_else(|| self.cluster.balancer.of_session(session?, now).cloned());
        Ok(pinned.or_else(|| self.cluster.balancer.pick(now, self.balancer_context()).cloned()))
    }

    fn balancer_context(&self) -> LoadBalancerContext<'_> {
        let per_priority = self.options.retry.and_then(|policy| policy.attempts_per_priority);
        let priorities_tried = per_priority.map_or(0, |attempts| self.attempts.count / attempts) as usize;
        LoadBalancerContext { hash: self.options.hash, tried: &self.tried, priorities_tried }
    }

    /// Counts the attempt, and sets the headers that depend on it or on its endpoint.
    fn begin_attempt(&mut self, endpoint: &Endpoint) {
        let Self { head: RequestHead { headers, .. }, attempts, options, .. } = self;
        if options.retry.is_some_and(|policy| policy.host_selection_attempts.is_some()) {
            self.last_tried = Some(endpoint.id());
        }
        let labels = endpoint.expected_labels();
        attempts.retried.extend(attempts.labels.replace(labels));
        attempts.count += 1;
        attempts.upstream = Some(endpoint.address);
        attempts.session_key = endpoint.session_key;
        if let Some(in_flight) = attempts.in_flight {
            endpoint.telemetry.shard(self.worker).attempt_began(in_flight, labels);
        }
        if options.counts_attempts {
            headers.insert_number(X_ENVOY_ATTEMPT_COUNT, attempts.count);
        }
        if let Some(spans) = &mut attempts.spans {
            spans.begin(headers, endpoint.address);
        }
    }

    fn accept_response(&mut self, response: UpstreamResponse, began: Instant) -> ResponseResult {
        let UpstreamResponse { head, body, pooled, labels, address } = response;
        let body = ResponseBody::upstream(body, pooled);
        let mut response = Box::new(Response { head, body, is_local: false, outcome: Outcome::Answered });
        let status = response.head.status;
        let headers = &mut response.head.headers;
        self.attempts.labels = Some(labels);
        self.attempts.upstream = Some(address);
        self.attempts.upstream_time = Some(began.elapsed());
        if let Some(spans) = &mut self.attempts.spans {
            spans.end(Ok(status.as_u16()));
        }
        // Only a sidecar that mutual TLS has authenticated is believed: any other server might echo what a client has
        // sent. The header is always removed, so that a workload's own copy never reaches the next proxy.
        let sidecar = self.endpoint.take().filter(|endpoint| endpoint.connector.settings.is_proxy);
        self.is_workload_closed = false;
        if let Some((endpoint, signal)) = sidecar.zip(headers.get(WORKLOAD_CLOSED)) {
            response.outcome = signalled_outcome(signal);
            self.is_workload_closed = signal == WORKLOAD_CLOSED_VALUE.as_bytes();
            if self.is_workload_closed {
                endpoint.health.mark_unreachable(REFUSED_BACKOFF);
            }
        }
        headers.remove(WORKLOAD_CLOSED);
        let protocol = headers.get(UPGRADE).map(<[u8]>::to_vec);
        strip_hop_by_hop(headers);
        match (status, protocol) {
            (StatusCode::SWITCHING_PROTOCOLS, Some(protocol)) if self.options.is_upgrade => {
                mark_upgrade(headers, &protocol);
            }
            (StatusCode::SWITCHING_PROTOCOLS, _) => return Err(Failure::BadResponse),
            // In a 426 response, `Upgrade` tells the client which protocol to request (RFC 9110, section 15.5.22).
            (StatusCode::UPGRADE_REQUIRED, Some(protocol)) => headers.insert(UPGRADE, protocol),
            _ => {}
        }
        Ok(response)
    }

    /// Reports to outlier detection that the attempt under way got no response. A slow or broken upload does not count
    /// against the endpoint: otherwise any client could eject endpoints.
    fn record_no_response(&mut self, failure: Failure) -> Failure {
        let awaits_client = self.options.upload.is_some_and(|(body_stats, _)| body_stats.awaits_client());
        if let Some(endpoint) = self.endpoint.take().filter(|_| !awaits_client) {
            self.cluster.record_no_response(endpoint.id());
        }
        failure
    }
}

/// The outcome that a sidecar has sent as the value of [`WORKLOAD_CLOSED`]. An unknown value is ignored.
fn signalled_outcome(signal: &[u8]) -> Outcome {
    if signal == WORKLOAD_CLOSED_VALUE.as_bytes() {
        return Outcome::ConnectRefused;
    }
    let outcome = str::from_utf8(signal).ok().and_then(|key| Outcome::from_key(key.parse().ok()?));
    outcome.filter(|outcome| outcome.is_reply() || outcome.is_failed_attempt()).unwrap_or(Outcome::Answered)
}

/// Runs an attempt with the route's idle timeout, which then continues in the response's body. `None` if it expires.
fn unless_idle(
    options: &ForwardOptions<'_>,
    mut attempt: Pin<&mut impl Future<Output = ResponseResult>>,
) -> impl Future<Output = Option<ResponseResult>> {
    let mut timer = options.idle_timeout.map(|limit| Box::new(IdleTimer::new(limit)));
    poll_fn(move |cx| {
        let Poll::Ready(mut outcome) = attempt.as_mut().poll(cx) else {
            let upload = options.upload.map(|(body_stats, _)| body_stats);
            return timer.as_mut().map_or(Poll::Pending, |timer| timer.poll_expired(cx, upload).map(|()| None));
        };
        if let (Ok(response), Some(mut timer)) = (&mut outcome, timer.take()) {
            timer.restart();
            response.body.idle_timer = Some(timer);
        }
        Poll::Ready(Some(outcome))
    })
}

/// Sends a request of the proxy itself, without retries. The request and its response count against the current
/// account.
pub(super) async fn send_once(
    cluster: &Cluster,
    worker: usize,
    (mut head, body): (RequestHead, RequestBody),
    timeout: Option<Duration>,
) -> ResponseResult {
    let body_bytes = if let RequestBody::Full(bytes) = &body { bytes.len() } else { 0 };
    let mut reserved = overload::reserve_copy(overload::head_bytes(&head) + body_bytes);
    let options = ForwardOptions { timeout, ..ForwardOptions::default() };
    let mut attempts = Attempts::default();
    let mut response = UpstreamRequest::new(cluster, worker, (&mut head, body), &options, &mut attempts).send().await?;
    reserved.resize(reserved.bytes() + response.head.headers.http1_bytes_max());
    response.body.own_request = Some(reserved);
    Ok(response)
}

/// Runs `future` with an optional timeout. `None` if that expires. The caller pins the future, so that it is never
/// copied.
///
/// The future is polled in only one place, so that the compiler can inline it. A request passes several such layers on
/// each poll.
pub(super) fn within<F: Future>(
    limit: Option<Duration>,
    mut future: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    // The timer must expire even if the future always uses up the task's cooperative budget.
    let mut timer = limit.map(|limit| Box::pin(unconstrained(tokio::time::sleep(limit))));
    poll_fn(move |cx| match (future.as_mut().poll(cx), &mut timer) {
        (Poll::Pending, Some(timer)) => timer.as_mut().poll(cx).map(|()| None),
        (polled, _) => polled.map(Some),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_signals_of_a_sidecar_are_outcomes() {
        for (signal, expected) in [
            (&b"1"[..], Outcome::ConnectRefused),
            (b"10", Outcome::Denied),
            (b"36", Outcome::ResponseTimeout),
            (b"0", Outcome::Answered),
            (b"29", Outcome::Answered),
            (b"4294967306", Outcome::Answered),
            (b"\xff", Outcome::Answered),
        ] {
            assert_eq!(signalled_outcome(signal), expected, "{signal:?}");
        }
    }
}
