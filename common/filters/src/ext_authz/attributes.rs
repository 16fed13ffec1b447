//! Builds the `AttributeContext` of a check request. Source: Envoy's `envoy.service.auth.v3.CheckRequest`.

use std::{
    collections::HashMap,
    net::SocketAddr,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use http::Version;
use message::Headers;
use proto::{
    envoy::{
        config::core::v3::{Address, Metadata, SocketAddress, address, socket_address::PortSpecifier},
        service::auth::v3::{
            AttributeContext,
            attribute_context::{HttpRequest, Peer, Request},
        },
        r#type::matcher::v3::ListStringMatcher,
    },
    google::protobuf::Timestamp,
};

use crate::{
    ConnectionInfo, FilterRequest,
    matcher::StringMatcher,
    protobuf::{XdsError, reject_unread_fields},
    sanitizer::WithheldHeaders,
};

/// Indicates to the service whether it gets a part of the body only.
const PARTIAL_BODY: &str = "x-envoy-auth-partial-body";

/// The beginning of a request's body, as a service gets it.
#[derive(Debug)]
pub struct BufferedBody {
    /// The first bytes of the body, at most as many as the filter's settings allow.
    pub bytes: Bytes,
    /// The number of bytes that the client has sent so far.
    pub received: u64,
    /// Whether the body continues.
    pub is_partial: bool,
}

/// Which headers of a request a service gets.
#[derive(Debug, Default)]
pub(super) struct AllowedHeaders {
    /// The headers that the service may get. `None` means all.
    pub(super) allowed: Option<Vec<StringMatcher>>,
    disallowed: Vec<StringMatcher>,
}

impl AllowedHeaders {
    /// `always`: those that the service gets besides `allowed`.
    pub(super) fn compile(
        allowed: Option<ListStringMatcher>,
        always: &[&str],
        disallowed: Option<ListStringMatcher>,
    ) -> Result<Self, XdsError> {
        let mut allowed = allowed.map(matchers).transpose()?;
        if !always.is_empty() {
            allowed.get_or_insert_default().extend(always.iter().map(|name| StringMatcher::exact(name)));
        }
        Ok(Self { allowed, disallowed: disallowed.map(matchers).transpose()?.unwrap_or_default() })
    }

    fn allows(&self, name: &str) -> bool {
        let matches = |matchers: &[StringMatcher]| matchers.iter().any(|matcher| matcher.matches(name.as_bytes()));
        !matches(&self.disallowed) && self.allowed.as_deref().is_none_or(matches)
    }
}

/// Parses a list of matchers.
pub(super) fn matchers(mut list: ListStringMatcher) -> Result<Vec<StringMatcher>, XdsError> {
    let matchers = std::mem::take(&mut list.patterns).into_iter().map(StringMatcher::compile).collect();
    reject_unread_fields(&list)?;
    matchers
}

/// The attributes of a connection. `local_id` is the proxy's SPIFFE ID.
pub(super) fn of_connection(connection: &ConnectionInfo, local_id: &str) -> AttributeContext {
    let peer = |address, principal: Option<&str>| Peer {
        address: Some(wire_address(address)),
        principal: principal.unwrap_or_default().to_owned(),
        ..Peer::default()
    };
    let identity = connection.peer_identity.as_deref();
    AttributeContext {
        source: Some(peer(connection.peer_address, identity)),
        // The proxy presents its own identity only to authenticated peers.
        destination: Some(peer(connection.local_address, identity.map(|_| local_id))),
        ..AttributeContext::default()
    }
}

/// The attributes of a request.
pub(super) fn of_request(
    request: &FilterRequest<'_>,
    local_id: &str,
    allowed_headers: &AllowedHeaders,
    body: Option<&BufferedBody>,
) -> AttributeContext {
    let mut attributes = of_connection(request.connection, local_id);
    if let (Some(source), Some(service)) =
        (&mut attributes.source, request.head.headers.get("x-envoy-downstream-service-cluster"))
    {
        source.service = text(service);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = Timestamp {
        seconds: i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(now.subsec_nanos()).unwrap_or_default(),
    };
    attributes.request = Some(Request { time: Some(time), http: Some(http_request(request, allowed_headers, body)) });
    // Envoy sends these messages in every check request, even if they are empty.
    attributes.metadata_context = Some(Metadata::default());
    attributes.route_metadata_context = Some(Metadata::default());
    attributes
}

fn http_request(
    request: &FilterRequest<'_>,
    allowed_headers: &AllowedHeaders,
    body: Option<&BufferedBody>,
) -> HttpRequest {
    let view = request.view();
    let scheme = view.headers.get("x-forwarded-proto").map_or(view.scheme.into(), text);
    let target = request.head.uri.path_and_query().map_or("/", |target| target.as_str()).to_owned();
    let pseudo_headers =
        [(":authority", view.authority), (":method", view.method.as_str()), (":path", &target), (":scheme", &scheme)];
    let withheld = request.head.extensions.get().into_iter().flat_map(|WithheldHeaders(withheld)| withheld);
    // If an earlier filter has set a withheld header, the service gets the filter's value in place of the client's
    // value.
    let joined = withheld.cloned().collect::<Headers>().joined().into_iter().chain(view.headers.joined());
    let mut headers: HashMap<_, _> = joined.map(|(name, value)| (name, text(&value))).collect();
    headers.extend(pseudo_headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
    headers.retain(|name, _| name != "host" && name != PARTIAL_BODY && allowed_headers.allows(name));
    if let Some(body) = body {
        headers.insert(PARTIAL_BODY.to_owned(), body.is_partial.to_string());
    }
    let protocol = match request.head.version {
        Version::HTTP_10 => "HTTP/1.0",
        Version::HTTP_2 => "HTTP/2",
        _ => "HTTP/1.1",
    };
    HttpRequest {
        id: rand::random::<u64>().to_string(),
        method: view.method.to_string(),
        headers,
        path: target.clone(),
        host: view.authority.to_owned(),
        scheme,
        size: body.and_then(|body| i64::try_from(body.received).ok()).unwrap_or_default(),
        protocol: protocol.to_owned(),
        ..HttpRequest::default()
    }
}

/// Bytes that are not UTF-8 become exclamation marks, as in Envoy.
pub(super) fn text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| '!'));
    }
    text
}

fn wire_address(address: SocketAddr) -> Address {
    let socket = SocketAddress {
        address: address.ip().to_canonical().to_string(),
        port_specifier: Some(PortSpecifier::PortValue(address.port().into())),
        ..SocketAddress::default()
    };
    Address { address: Some(address::Address::SocketAddress(socket)) }
}
