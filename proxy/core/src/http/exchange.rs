//! A request on its way to an endpoint, as the layers see it.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use codecs::http1::OriginalHead;
use http::{Request, Response, StatusCode, request::Parts};
use telemetry::{ClientSpans, InFlightId, PeerLabelsId, UploadProgress};
use xds::{EndpointId, ResponseFlags, RetryPolicy};

use super::{reply::Failure, response_body::ResponseBody};
use crate::{
    body::{BodyStats, RequestBody, RetryBuffer, RetryBufferBudget},
    downstream::Instance,
    upstream::{Cluster, DownstreamContext, Endpoint, Permit},
};

/// The response, whose body still streams, or the reason why there is none.
pub(crate) type Outcome = Result<Response<ResponseBody>, Failure>;

/// A request, its destination, and what has happened so far.
pub(crate) struct Exchange {
    /// `None` while an attempt sends it.
    pub(crate) request: Option<Request<RequestBody>>,
    pub(crate) body_stats: Option<Arc<BodyStats>>,
    pub(crate) retry_buffer: Option<RetryBuffer>,
    /// Whether the client wants to switch protocols.
    pub(crate) upgrade: bool,
    pub(crate) worker: usize,
    pub(crate) downstream: DownstreamContext,
    /// The one endpoint that the client has called.
    pub(crate) instance: Option<Instance>,
    pub(crate) cluster: Result<Arc<Cluster>, StatusCode>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) retry: Option<Arc<RetryPolicy>>,
    /// Without it, the policy only limits the time of the first attempt.
    pub(crate) may_retry: bool,
    /// Only for a client's request with a body, until that is buffered.
    pub(crate) retry_buffer_budget: Option<RetryBufferBudget>,
    pub(crate) count_attempts: bool,
    /// The circuit breaker's permit for the next attempt.
    pub(crate) permit: Option<Permit>,
    /// The hash of the request's key, for consistent hashing.
    pub(crate) hash: Option<u64>,
    pub(crate) tried: Vec<EndpointId>,
    pub(crate) stats: AttemptStats,
}

/// What telemetry reports about the attempts.
#[derive(Debug, Default)]
pub(crate) struct AttemptStats {
    pub(crate) flags: ResponseFlags,
    pub(crate) attempts: u32,
    /// The endpoint of the last attempt.
    pub(crate) endpoint: Option<EndpointId>,
    pub(crate) upstream: Option<SocketAddr>,
    pub(crate) labels: Option<PeerLabelsId>,
    /// The request among those in flight, so that a hung or abandoned one counts for its endpoint.
    pub(crate) in_flight: Option<InFlightId>,
    /// The endpoints of the attempts before the last.
    pub(crate) retried: Vec<PeerLabelsId>,
    /// From the start of the last attempt to its response's head.
    pub(crate) upstream_time: Option<Duration>,
    /// The client spans, if the request's trace is sampled.
    pub(crate) spans: Option<ClientSpans>,
}

impl Exchange {
    /// A request of the proxy itself, which is not retried.
    pub(crate) fn once(
        request: Request<RequestBody>,
        worker: usize,
        cluster: Result<Arc<Cluster>, StatusCode>,
        timeout: Option<Duration>,
    ) -> Self {
        Self {
            request: Some(request),
            downstream: DownstreamContext::default(),
            instance: None,
            body_stats: None,
            retry_buffer: None,
            upgrade: false,
            worker,
            cluster,
            timeout,
            retry: None,
            may_retry: false,
            retry_buffer_budget: None,
            count_attempts: false,
            permit: None,
            hash: None,
            tried: Vec::new(),
            stats: AttemptStats::default(),
        }
    }

    /// Buffers the body while it is sent, so that another attempt can send it again.
    pub(crate) fn buffer_body(&mut self) {
        let (Some(request), Some(budget)) = (&mut self.request, self.retry_buffer_budget.take()) else { return };
        let body = std::mem::replace(request.body_mut(), RequestBody::Empty);
        *request.body_mut() = match body {
            RequestBody::Streaming(body) => {
                let (buffer, replay) = RetryBuffer::new(*body, budget);
                self.retry_buffer = Some(buffer);
                RequestBody::Replay(replay)
            }
            other => other,
        };
    }

    /// Restores the request for another attempt: the original if it was not sent, else a copy. Returns false if part of
    /// the body is no longer buffered.
    pub(crate) fn restore(&mut self, saved_head: Option<Parts>) -> bool {
        if self.request.is_some() {
            return true;
        }
        let Some(head) = saved_head else { return false };
        let body = match (&self.retry_buffer, &self.body_stats) {
            (Some(buffer), Some(_)) => match buffer.rewind() {
                Some(body) => RequestBody::Replay(body),
                None => return false,
            },
            (None, Some(_)) => return false,
            (_, None) => RequestBody::Empty,
        };
        self.request = Some(Request::from_parts(head, body));
        true
    }

    /// Reports to outlier detection that the last attempt got no response. A request that was not sent, or a slow or broken
    /// upload, does not count against the endpoint: otherwise any client could eject endpoints.
    pub(crate) fn record_no_response(&self, failure: Failure) -> Failure {
        if let (Ok(cluster), Some(endpoint), None) = (&self.cluster, self.stats.endpoint, &self.request)
            && !self.body_stats.as_ref().is_some_and(|body_stats| body_stats.awaits_client())
        {
            cluster.record_no_response(endpoint);
        }
        failure
    }

    /// Records the start of an attempt and returns its time, for [`AttemptStats::upstream_time`].
    pub(crate) fn begin_attempt(&mut self, endpoint: &Endpoint) -> Instant {
        let labels = endpoint.expected_labels();
        self.stats.retried.extend(self.stats.labels.replace(labels));
        if let Some(in_flight) = self.stats.in_flight {
            endpoint.telemetry.shard(self.worker).attempt_began(in_flight, labels);
        }
        let endpoint = endpoint.id();
        self.stats.attempts += 1;
        self.stats.endpoint = Some(endpoint);
        self.stats.upstream = Some(endpoint.address);
        Instant::now()
    }
}

/// A copy of a request's head.
pub(super) fn head_of(request: &Request<RequestBody>) -> Parts {
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = request.method().clone();
    parts.uri = request.uri().clone();
    parts.version = request.version();
    parts.headers = request.headers().clone();
    if let Some(original) = request.extensions().get::<OriginalHead>() {
        parts.extensions.insert(original.clone());
    }
    parts
}
