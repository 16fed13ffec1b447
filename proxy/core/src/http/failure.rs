//! Why a request gets no response from an endpoint, with the status and the message that Envoy gives for it.

use std::sync::Arc;

use bytes::Bytes;
use filters::{Denial, DenialReason, LocalReply, ResponseFlags};
use http::{HeaderMap, StatusCode};
use message::{
    Headers, ResponseHead,
    known::{CONTENT_TYPE, GRPC_STATUS, KnownHeaders, WORKLOAD_CLOSED},
};
use proto::mesh::Outcome;
use types::sidecar_protocol::WORKLOAD_CLOSED_VALUE;

use crate::{
    body::{BodyError, ClientBodyError},
    upstream::{ConnectFailure, HostFailure, SendFailure},
};

/// The longest `grpc-message` of a local reply. Responses can share a body, but each has its own copy of this header.
/// By default, gRPC clients accept 8 KiB of metadata.
pub(super) const GRPC_MESSAGE_BYTES_MAX: usize = 4096;

/// The type of a local reply with a body.
pub(super) const DEFAULT_CONTENT_TYPE: &str = "text/plain";

/// Why a request gets no response from an endpoint.
#[derive(Debug)]
pub(crate) enum Failure {
    Malformed(filters::Malformed),
    NoRoute,
    /// The request has passed too many gateways.
    Loop,
    NoCluster(StatusCode),
    NoHealthyUpstream,
    /// The instance that the client has called is no endpoint any more.
    NoInstance,
    Overflow,
    /// The proxy has exceeded its own budget, and refuses the request.
    Overloaded,
    Connect(Arc<ConnectFailure>),
    /// The connection closed before the request was sent.
    Unsent,
    /// The endpoint has refused the stream of the last attempt.
    RefusedStream,
    Reset,
    /// The endpoint has taken the client's half-close for a close. The client gets no response.
    ClientLeft,
    /// The connection to the endpoint has failed after the response began.
    BrokenResponse,
    /// The route's timeout has expired.
    Timeout,
    /// The per-try timeout has expired.
    PerTryTimeout,
    /// The deadline of a gRPC client is exceeded.
    DeadlineExceeded,
    /// A filter sent a local reply.
    Filter(Box<LocalReply>),
    UpgradeRejected,
    /// The client did not send the whole body.
    Body(ClientBodyError),
    /// Request buffering has no disk space for the body.
    BodyNotStored,
    /// The endpoint's response cannot be parsed.
    BadResponse,
    /// The request names a host outside the service registry, and cannot be sent there.
    Host(HostFailure),
}

impl From<Box<LocalReply>> for Failure {
    fn from(local_reply: Box<LocalReply>) -> Self {
        Self::Filter(local_reply)
    }
}

impl From<SendFailure> for Failure {
    fn from(failure: SendFailure) -> Self {
        match failure {
            SendFailure::Overflow => Self::Overflow,
            SendFailure::Connect(failure) => Self::Connect(failure),
            SendFailure::Unsent => Self::Unsent,
            SendFailure::ClientLeft => Self::ClientLeft,
            SendFailure::Refused => Self::RefusedStream,
            SendFailure::Malformed(error) => {
                tracing::debug!(%error, "the endpoint's response is malformed");
                Self::BadResponse
            }
            SendFailure::Reset(error) => {
                tracing::debug!(%error, "the endpoint closed the connection during the request");
                Self::Reset
            }
        }
    }
}

impl Failure {
    /// A script has failed. The client learns nothing about its fault.
    pub(super) fn of_script() -> Self {
        let reply =
            LocalReply::new(Outcome::ProviderFailed, StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error");
        Self::Filter(Box::new(LocalReply { details: Some("lua_error".into()), ..reply }))
    }

    /// Why a response was aborted. `None` if the endpoint has reset the stream itself, whose code is propagated.
    pub(super) fn of_response_body(error: &BodyError) -> Option<Self> {
        match error {
            BodyError::Peer(error) if error.is_reset() && error.is_remote() => None,
            BodyError::Timeout => Some(Self::Timeout),
            BodyError::Filtered => Some(Self::of_script()),
            _ => Some(Self::BrokenResponse),
        }
    }

    /// Whether the proxy has decided to reply, or at which stage its attempt has failed.
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Self::Filter(local_reply) => local_reply.outcome,
            Self::Body(ClientBodyError::TooLarge) => Outcome::Limited,
            Self::Malformed(_)
            | Self::UpgradeRejected
            | Self::Body(ClientBodyError::Malformed | ClientBodyError::Stalled) => Outcome::BadRequest,
            Self::NoRoute | Self::Loop | Self::NoCluster(_) => Outcome::NoRoute,
            Self::Overflow | Self::Overloaded | Self::BodyNotStored => Outcome::Overloaded,
            Self::NoHealthyUpstream | Self::NoInstance => Outcome::NoEndpoint,
            Self::Host(failure) => failure.outcome(),
            Self::Connect(failure) => failure.outcome(),
            Self::Unsent | Self::RefusedStream | Self::Reset | Self::BrokenResponse | Self::BadResponse => {
                Outcome::Reset
            }
            Self::Timeout | Self::PerTryTimeout | Self::DeadlineExceeded => Outcome::ResponseTimeout,
            Self::ClientLeft => Outcome::ClientLeft,
        }
    }

    pub(crate) fn flags(&self) -> ResponseFlags {
        match self {
            Self::Body(ClientBodyError::TooLarge) | Self::BodyNotStored => ResponseFlags::default(),
            Self::Malformed(_) | Self::UpgradeRejected | Self::Body(_) => ResponseFlags::DOWNSTREAM_PROTOCOL_ERROR,
            Self::BadResponse => ResponseFlags::UPSTREAM_PROTOCOL_ERROR,
            Self::NoRoute | Self::Loop => ResponseFlags::NO_ROUTE_FOUND,
            Self::NoCluster(_) | Self::Host(HostFailure::NotLoaded(_)) => ResponseFlags::NO_CLUSTER_FOUND,
            Self::Host(_) => ResponseFlags::DNS_RESOLUTION_FAILED,
            Self::NoHealthyUpstream | Self::NoInstance => ResponseFlags::NO_HEALTHY_UPSTREAM,
            Self::Overflow => ResponseFlags::UPSTREAM_OVERFLOW,
            Self::Overloaded => ResponseFlags::OVERLOAD_MANAGER,
            Self::Connect(_) => ResponseFlags::UPSTREAM_CONNECTION_FAILURE,
            Self::Unsent | Self::Reset | Self::BrokenResponse => ResponseFlags::UPSTREAM_CONNECTION_TERMINATION,
            Self::ClientLeft => ResponseFlags::DOWNSTREAM_CONNECTION_TERMINATION,
            Self::RefusedStream => ResponseFlags::UPSTREAM_REMOTE_RESET,
            Self::Timeout | Self::PerTryTimeout | Self::DeadlineExceeded => ResponseFlags::UPSTREAM_REQUEST_TIMEOUT,
            Self::Filter(local_reply) => local_reply.flags,
        }
    }

    /// The response code details, for the access log.
    pub(crate) fn details(&self) -> Option<&str> {
        match self {
            Self::Filter(local_reply) => local_reply.details.as_deref(),
            Self::Body(ClientBodyError::TooLarge) => Some("request_payload_too_large"),
            Self::Overloaded => Some("overload"),
            Self::BodyNotStored => Some("request_buffer_full"),
            _ => None,
        }
    }

    /// The denial, if a policy has stopped the request.
    pub(super) fn denial(&self) -> Option<Box<Denial>> {
        match self {
            Self::Filter(local_reply) => local_reply.denial.clone(),
            Self::Body(ClientBodyError::TooLarge) => {
                Some(Box::new(Denial { reason: DenialReason::BodyTooLarge, source: None }))
            }
            _ => None,
        }
    }

    /// Why there is no response, for the access log.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::NoCluster(_) => "no such cluster".to_owned(),
            other => String::from_utf8_lossy(&other.status_and_text().1).into_owned(),
        }
    }

    pub(super) fn status_and_text(&self) -> (StatusCode, Bytes) {
        const RESET: &str = "upstream connect error or disconnect/reset before headers. reset reason: ";
        let unavailable = |text: String| (StatusCode::SERVICE_UNAVAILABLE, Bytes::from(text));
        match self {
            Self::Malformed(why) => (StatusCode::BAD_REQUEST, Bytes::from(format!("bad request: {why}"))),
            Self::NoRoute => (StatusCode::NOT_FOUND, Bytes::new()),
            Self::Loop => {
                (StatusCode::LOOP_DETECTED, Bytes::from_static(b"routing loop: a route points back to a gateway"))
            }
            Self::NoCluster(status) => (*status, Bytes::new()),
            Self::NoHealthyUpstream | Self::NoInstance => unavailable("no healthy upstream".to_owned()),
            Self::Overflow => unavailable(format!("{RESET}overflow")),
            Self::Overloaded => unavailable("proxy overloaded".to_owned()),
            Self::Connect(failure) if matches!(**failure, ConnectFailure::Timeout) => {
                unavailable(format!("{RESET}connection timeout"))
            }
            Self::Connect(_) => unavailable(format!("{RESET}remote connection failure")),
            Self::Unsent | Self::Reset | Self::ClientLeft => unavailable(format!("{RESET}connection termination")),
            Self::BrokenResponse => unavailable("upstream connection termination".to_owned()),
            Self::RefusedStream => unavailable(format!("{RESET}remote refused stream reset")),
            Self::Timeout | Self::PerTryTimeout | Self::DeadlineExceeded => {
                (StatusCode::GATEWAY_TIMEOUT, Bytes::from_static(b"upstream request timeout"))
            }
            Self::Filter(local_reply) => (local_reply.status, local_reply.body.clone()),
            Self::UpgradeRejected => (StatusCode::FORBIDDEN, Bytes::new()),
            Self::Body(ClientBodyError::Malformed) => {
                (StatusCode::BAD_REQUEST, "bad request: a chunk of the body is malformed".into())
            }
            Self::Body(ClientBodyError::Stalled) => {
                (StatusCode::REQUEST_TIMEOUT, "timed out waiting for the request body".into())
            }
            Self::Body(ClientBodyError::TooLarge) => (StatusCode::PAYLOAD_TOO_LARGE, "Payload Too Large".into()),
            Self::BodyNotStored => unavailable("the gateway has no disk space to buffer the request body".to_owned()),
            Self::BadResponse => (StatusCode::BAD_GATEWAY, Bytes::from(format!("{RESET}protocol error"))),
            Self::Host(why) => unavailable(why.to_string()),
        }
    }

    /// The trailers that end a gRPC response which has begun.
    pub(super) fn grpc_trailers(&self) -> HeaderMap {
        self.local_reply(true).0.headers.to_map(const { KnownHeaders::of(&[CONTENT_TYPE]) }).unwrap_or_default()
    }

    /// The head and the body of the response. A gRPC client gets a gRPC status.
    pub(super) fn local_reply(&self, grpc_client: bool) -> (ResponseHead, Bytes) {
        let (status, text) = self.status_and_text();
        let grpc = match self {
            Self::Filter(local_reply) if local_reply.grpc_status.is_some() => local_reply.grpc_status,
            // The gateways before this one recognize the status, which no route can change.
            Self::Loop => None,
            Self::DeadlineExceeded => Some(tonic::Code::DeadlineExceeded as u32),
            _ => grpc_client.then(|| grpc_status(status)),
        };
        let (mut head, body) = match grpc {
            Some(code) => (grpc_head(code, &text), Bytes::new()),
            None => (plain_head(status, &text), text),
        };
        let headers = &mut head.headers;
        match self {
            Self::Connect(failure) if matches!(**failure, ConnectFailure::WorkloadClosed(_)) => {
                headers.insert(WORKLOAD_CLOSED, WORKLOAD_CLOSED_VALUE);
            }
            // Envoy also sets this header when a circuit breaker rejects a request.
            Self::Overflow => headers.insert("x-envoy-overloaded", "true"),
            Self::Filter(local_reply) => replace(headers, &local_reply.headers, grpc.is_some()),
            _ => {}
        }
        (head, body)
    }
}

/// Sets the headers of a filter's local reply. They may occur several times. A gRPC response keeps its content type.
fn replace(headers: &mut Headers, with: &HeaderMap, grpc: bool) {
    for name in with.keys().filter(|name| !grpc || **name != CONTENT_TYPE.name()) {
        headers.remove(name);
        headers.extend(with.get_all(name).iter().map(|value| (name, value)));
    }
}

/// The head of a local reply whose body is `text`, which may be empty.
pub(super) fn plain_head(status: StatusCode, text: &[u8]) -> ResponseHead {
    let mut head = ResponseHead::from(status);
    if !text.is_empty() {
        head.headers.insert(CONTENT_TYPE, DEFAULT_CONTENT_TYPE);
    }
    head
}

/// The head of a local reply to a gRPC call, which has the status and the message. Such a reply has no body.
pub(super) fn grpc_head(code: u32, text: &[u8]) -> ResponseHead {
    let mut head = ResponseHead::from(StatusCode::OK);
    let headers = &mut head.headers;
    headers.insert(CONTENT_TYPE, "application/grpc");
    headers.insert_number(GRPC_STATUS, code);
    if !text.is_empty() {
        headers.insert("grpc-message", &text[..text.len().min(GRPC_MESSAGE_BYTES_MAX)]);
    }
    head
}

/// The gRPC status for an HTTP status. Source: gRPC's mapping of HTTP to gRPC status codes.
pub(super) fn grpc_status(status: StatusCode) -> u32 {
    match status.as_u16() {
        400 => 13,
        401 => 16,
        403 => 7,
        404 => 12,
        429 | 502 | 503 | 504 => 14,
        _ => 2,
    }
}
