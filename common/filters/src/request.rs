//! A request as HTTP filters see it, and the local reply that they may give.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use message::RequestHead;
use proto::mesh::Outcome;

use crate::{ConnectionInfo, Denial, DenialReason, Direction, HttpInfo, RequestView, ResponseFlags, StreamInfo};

/// A request as filters see it.
pub struct FilterRequest<'a> {
    /// The normalized head. Its extensions carry what a filter verified, such as JWT claims, to later filters.
    pub head: &'a mut RequestHead,
    /// Its downstream connection.
    pub connection: &'a ConnectionInfo,
    /// The client's address, if a trusted proxy has forwarded it.
    pub client: Option<IpAddr>,
}

/// Stored in a request's extensions: the client's address by the trusted proxies of its route.
#[derive(Clone)]
pub(crate) struct RealClient(pub(crate) IpAddr);

/// Parses an entry of `x-forwarded-for`. Azure's Application Gateway writes it with the client's port
/// (traefik/traefik#11508). Anything else is `0.0.0.0`.
pub fn forwarded_address(entry: &[u8]) -> IpAddr {
    let entry = str::from_utf8(entry.trim_ascii()).unwrap_or_default();
    let with_port = |_| entry.parse().map(|address: std::net::SocketAddr| address.ip());
    entry.trim_matches(['[', ']']).parse().or_else(with_port).unwrap_or([0; 4].into())
}

impl FilterRequest<'_> {
    /// The original client's address, or the peer's if no proxy forwarded the request.
    pub fn client(&self) -> IpAddr {
        let of_route = self.head.extensions.get().map(|RealClient(address)| *address);
        of_route.or(self.client).unwrap_or(self.connection.peer_address.ip())
    }

    /// The request as command operators see it. It has no upstream and no response yet.
    pub(crate) fn stream_info(&self) -> StreamInfo {
        let http = HttpInfo {
            method: self.head.method.to_string(),
            path: self.head.uri.path_and_query().map_or_default(ToString::to_string),
            authority: self.view().authority.to_owned(),
            version: self.head.version,
            client: self.head.extensions.get().map(|RealClient(address)| *address).or(self.client),
            headers: self.head.headers.clone(),
            ..HttpInfo::default()
        };
        StreamInfo::begin(Direction::Inbound, self.connection.clone(), Some(http))
    }

    /// As [`Self::stream_info`], with the path as the client has spelled it, unless that has a `..` segment.
    pub(crate) fn stream_info_as_sent(&self) -> StreamInfo {
        let mut record = self.stream_info();
        if let Some(http) = &mut record.http {
            http.path = crate::OriginalPath::target_of(self.head).path_and_query().map_or_default(ToString::to_string);
        }
        record
    }

    /// As [`Self::stream_info_as_sent`], for a URL to which the client is redirected.
    pub(crate) fn public_stream_info(&self) -> StreamInfo {
        let mut record = self.stream_info_as_sent();
        if let Some(http) = &mut record.http {
            crate::PublicAuthority::of(self.head).clone_into(&mut http.authority);
        }
        record
    }

    /// The request as matchers see it.
    #[inline]
    pub fn view(&self) -> RequestView<'_> {
        RequestView::new(self.head, self.connection)
    }
}

/// A response that the proxy generates itself, without an endpoint.
///
/// It has no default, so that no filter can reply without an outcome.
#[derive(Clone, Debug)]
pub struct LocalReply {
    /// Why the proxy replies. Telemetry then does not count the request for the backend.
    pub outcome: Outcome,
    /// The response's status.
    pub status: StatusCode,
    /// The response's body, which may be empty.
    pub body: Bytes,
    /// Response headers, which replace the proxy's own headers of the same names.
    pub headers: HeaderMap,
    /// Sent as a gRPC response to any client. Without it, a gRPC client gets the gRPC status that `status` maps to.
    pub grpc_status: Option<u32>,
    /// Envoy's response flags, for metrics and access logs.
    pub flags: ResponseFlags,
    /// Envoy's response code details, for the access log.
    pub details: Option<Arc<str>>,
    /// `None` if the reply denies nothing, such as the response to a CORS preflight request.
    pub denial: Option<Box<Denial>>,
}

impl LocalReply {
    /// A local reply with a plain body.
    pub fn new(outcome: Outcome, status: StatusCode, body: &'static str) -> Self {
        Self {
            outcome,
            status,
            body: Bytes::from_static(body.as_bytes()),
            headers: HeaderMap::new(),
            grpc_status: None,
            flags: ResponseFlags::default(),
            details: None,
            denial: None,
        }
    }

    /// A denial with a plain body, and with these response code details.
    pub fn denying(reason: DenialReason, details: impl Into<Arc<str>>, status: StatusCode, body: &'static str) -> Self {
        let reply = Self::new(reason.outcome(), status, body);
        Self { details: Some(details.into()), denial: Some(Box::new(Denial { reason, source: None })), ..reply }
    }

    /// The denial of a request whose body exceeds a limit.
    pub fn body_too_large() -> Self {
        let status = StatusCode::PAYLOAD_TOO_LARGE;
        Self::denying(DenialReason::BodyTooLarge, "request_payload_too_large", status, "Payload Too Large")
    }

    /// Names the source of a denial that has none yet. The runner does this for the filters that a route has of its
    /// own.
    #[must_use]
    pub fn with_source(mut self, source: Option<String>) -> Self {
        if let Some(denial) = self.denial.as_mut().filter(|denial| denial.source.is_none()) {
            denial.source = source;
        }
        self
    }
}

/// Stored in a request's extensions: a dry-run policy would have denied the request.
#[derive(Clone, Debug)]
pub struct DryRun(pub String);
