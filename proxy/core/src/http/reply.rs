//! Local replies: responses from the proxy itself, with Envoy's messages.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use types::sidecar_protocol::{WORKLOAD_CLOSED_HEADER, WORKLOAD_CLOSED_VALUE};
use xds::{LocalReply, ResponseFlags};

use super::response_body::ResponseBody;
use crate::{
    body::{BodyError, ClientBodyError},
    upstream::{ConnectFailure, HostFailure},
};

/// Each response has its own copy of `grpc-message`, unlike of a body. By default, gRPC clients accept 8 KiB of metadata.
const GRPC_MESSAGE_BYTES_MAX: usize = 4096;

pub(crate) const WORKLOAD_CLOSED: HeaderName = HeaderName::from_static(WORKLOAD_CLOSED_HEADER);
/// In the response of an open circuit breaker, as in Envoy.
const OVERLOADED: HeaderName = HeaderName::from_static("x-envoy-overloaded");
/// The type of a local reply with a body.
pub(super) static DEFAULT_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("text/plain");

/// Among the extensions of a response: the endpoint's sidecar could not connect to its workload, so the request is safe to retry.
#[derive(Clone, Copy)]
pub(super) struct WorkloadClosed;

/// Why a request gets no response from an endpoint.
#[derive(Debug)]
pub(crate) enum Failure {
    Malformed(xds::Malformed),
    NoRoute,
    /// The request has passed too many gateways.
    Loop,
    NoCluster(StatusCode),
    NoHealthyUpstream,
    /// The instance that the client has called is no endpoint any more.
    NoInstance,
    Overflow,
    Connect(Arc<ConnectFailure>),
    /// The connection closed before the request was sent.
    Unsent,
    /// The endpoint has refused the stream of the last attempt.
    RefusedStream,
    Reset,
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
    /// The endpoint's response cannot be parsed.
    BadResponse,
    /// The request names a host outside the service registry, and cannot be sent there.
    Host(HostFailure),
}

impl Failure {
    /// Why a response was aborted. `None` if the endpoint has reset the stream itself, whose code is propagated.
    pub(super) fn of_response_body(error: &BodyError) -> Option<Self> {
        match error {
            BodyError::Peer(error) if error.is_reset() && error.is_remote() => None,
            BodyError::Timeout => Some(Self::Timeout),
            _ => Some(Self::BrokenResponse),
        }
    }

    pub(crate) fn flags(&self) -> ResponseFlags {
        match self {
            Self::Body(ClientBodyError::TooLarge) => ResponseFlags::default(),
            Self::Malformed(_) | Self::UpgradeRejected | Self::Body(_) => ResponseFlags::DOWNSTREAM_PROTOCOL_ERROR,
            Self::BadResponse => ResponseFlags::UPSTREAM_PROTOCOL_ERROR,
            Self::NoRoute | Self::Loop => ResponseFlags::NO_ROUTE_FOUND,
            Self::NoCluster(_) | Self::Host(HostFailure::NotLoaded(_)) => ResponseFlags::NO_CLUSTER_FOUND,
            Self::Host(_) => ResponseFlags::DNS_RESOLUTION_FAILED,
            Self::NoHealthyUpstream | Self::NoInstance => ResponseFlags::NO_HEALTHY_UPSTREAM,
            Self::Overflow => ResponseFlags::UPSTREAM_OVERFLOW,
            Self::Connect(_) => ResponseFlags::UPSTREAM_CONNECTION_FAILURE,
            Self::Unsent | Self::Reset | Self::BrokenResponse => ResponseFlags::UPSTREAM_CONNECTION_TERMINATION,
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

    fn status_and_text(&self) -> (StatusCode, Bytes) {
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
            Self::Connect(failure) if matches!(**failure, ConnectFailure::Timeout) => {
                unavailable(format!("{RESET}connection timeout"))
            }
            Self::Connect(_) => unavailable(format!("{RESET}remote connection failure")),
            Self::Unsent | Self::Reset => unavailable(format!("{RESET}connection termination")),
            Self::BrokenResponse => unavailable("upstream connection termination".to_owned()),
            Self::RefusedStream => unavailable(format!("{RESET}remote refused stream reset")),
            Self::Timeout | Self::PerTryTimeout | Self::DeadlineExceeded => {
                (StatusCode::GATEWAY_TIMEOUT, Bytes::from_static(b"upstream request timeout"))
            }
            Self::Filter(local_reply) => (local_reply.status, local_reply.body.clone()),
            Self::UpgradeRejected => (StatusCode::FORBIDDEN, Bytes::new()),
            Self::Body(client_error) => (client_error.status(), Bytes::from_static(client_error.text().as_bytes())),
            Self::BadResponse => (StatusCode::BAD_GATEWAY, Bytes::from(format!("{RESET}protocol error"))),
            Self::Host(why) => unavailable(why.to_string()),
        }
    }

    /// The trailers that end a gRPC response which has begun.
    pub(super) fn grpc_trailers(&self) -> HeaderMap {
        let mut trailers = std::mem::take(self.reply(true).headers_mut());
        trailers.remove(header::CONTENT_TYPE);
        trailers
    }

    /// The response. A gRPC client gets a gRPC status.
    pub(crate) fn reply(&self, grpc_client: bool) -> Response<ResponseBody> {
        let (status, text) = self.status_and_text();
        let grpc = match self {
            Self::Filter(local_reply) if local_reply.grpc_status.is_some() => local_reply.grpc_status,
            // The gateways before this one recognize the status, which no route can change.
            Self::Loop => None,
            Self::DeadlineExceeded => Some(tonic::Code::DeadlineExceeded as u32),
            _ => grpc_client.then(|| grpc_status(status)),
        };
        let mut response = match grpc {
            Some(code) => grpc_reply(code, &text),
            None => plain(status, text),
        };
        match self {
            Self::Connect(failure) if matches!(**failure, ConnectFailure::WorkloadClosed(_)) => {
                response.headers_mut().insert(WORKLOAD_CLOSED, HeaderValue::from_static(WORKLOAD_CLOSED_VALUE));
            }
            Self::Overflow => {
                response.headers_mut().insert(OVERLOADED, HeaderValue::from_static("true"));
            }
            Self::Filter(local_reply) => replace(response.headers_mut(), &local_reply.headers, grpc.is_some()),
            _ => {}
        }
        response
    }
}

/// Sets the headers of a filter's local reply. They may occur several times. A gRPC response keeps its content type.
fn replace(headers: &mut HeaderMap, with: &HeaderMap, grpc: bool) {
    let names = with.keys().filter(|name| !grpc || **name != header::CONTENT_TYPE);
    for name in names {
        headers.remove(name);
        for value in with.get_all(name) {
            headers.append(name, value.clone());
        }
    }
}

/// A response with a plain-text body or without a body.
pub(crate) fn plain(status: StatusCode, text: Bytes) -> Response<ResponseBody> {
    let typed = !text.is_empty();
    let mut response = Response::new(ResponseBody::full(text));
    *response.status_mut() = status;
    if typed {
        response.headers_mut().insert(header::CONTENT_TYPE, DEFAULT_CONTENT_TYPE.clone());
    }
    response
}

/// A route's direct response. A gRPC client gets it as a gRPC status.
pub(super) fn direct_reply(status: StatusCode, text: Bytes, grpc_client: bool) -> Response<ResponseBody> {
    if grpc_client {
        return grpc_reply(grpc_status(status), &text);
    }
    // The response to HEAD has no body from which its length follows.
    let length = (!text.is_empty()).then(|| (header::CONTENT_LENGTH, HeaderValue::from(text.len())));
    let mut response = plain(status, text);
    response.headers_mut().extend(length);
    response
}

fn grpc_reply(code: u32, text: &[u8]) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::full(Bytes::new()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert("grpc-status", HeaderValue::from(code));
    if let Ok(message) = HeaderValue::from_bytes(&text[..text.len().min(GRPC_MESSAGE_BYTES_MAX)])
        && !text.is_empty()
    {
        headers.insert("grpc-message", message);
    }
    response
}

/// Source: gRPC's mapping of HTTP to gRPC status codes.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grpc_client_gets_a_grpc_status() {
        assert_eq!(Failure::NoHealthyUpstream.reply(false).status(), 503);
        let reply = Failure::NoHealthyUpstream.reply(true);
        assert_eq!((reply.status().as_u16(), &reply.headers()["grpc-status"]), (200, &HeaderValue::from(14)));
        assert_eq!(reply.headers()["grpc-message"], "no healthy upstream");
    }

    #[test]
    fn a_long_body_is_not_copied_into_a_grpc_message() {
        let response = direct_reply(StatusCode::OK, vec![b'a'; 1 << 20].into(), true);
        assert_eq!(response.headers()["grpc-message"].len(), GRPC_MESSAGE_BYTES_MAX);
    }
}
