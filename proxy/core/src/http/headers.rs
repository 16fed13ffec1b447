//! Hop-by-hop headers, and the headers that the proxy sets.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use codecs::http2::strip_connection_headers;
use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{CONNECTION, COOKIE, UPGRADE},
};
use types::sidecar_protocol::HOPS_HEADER;
use xds::{ConnectionInfo, Direction, HttpConfig, X_FORWARDED_PROTO};

use super::connection::HttpConnection;
use crate::downstream::Downstream;

pub(crate) static X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
pub(crate) static X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// The hop count: the number of gateways that a request has traversed.
pub(crate) static HOPS: HeaderName = HeaderName::from_static(HOPS_HEADER);
/// The maximum hop count. Without a limit, a route back to its gateway would exhaust that gateway's connections.
pub(crate) const HOPS_MAX: u8 = 5;
/// Only the first gateways retry a request: an ingress and an egress gateway. In a routing loop, retries after a timeout would multiply at each hop.
pub(crate) const RETRYING_HOPS_MAX: u8 = 2;
static X_ENVOY_EXTERNAL_ADDRESS: HeaderName = HeaderName::from_static("x-envoy-external-address");
static X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");

/// How the SNI of a proxy of the mesh begins. Source: Istio.
const MESH_SNI_PREFIX: &str = "outbound_.";

/// Headers that a `connection` header cannot remove: the proxy's own, and those that frame the message.
const PROTECTED: [&str; 7] = [
    "host",
    HOPS_HEADER,
    "content-length",
    "x-forwarded-client-cert",
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-request-id",
];

/// The protocols of a valid upgrade request. An offer of HTTP/2 or TLS is ignored, and its client continues with HTTP/1.1: such a
/// tunnel would carry requests that no policy sees.
pub(crate) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let value = headers.get(UPGRADE)?;
    let mut names =
        value.to_str().ok()?.split(',').map(|protocol| protocol.split('/').next().unwrap_or_default().trim());
    if names.any(|name| ["h2c", "h2", "http", "tls"].iter().any(|ignored| name.eq_ignore_ascii_case(ignored))) {
        return None;
    }
    let tokens = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let is_listed = tokens.flat_map(|value| value.split(',')).any(|token| token.trim().eq_ignore_ascii_case("upgrade"));
    is_listed.then(|| value.clone())
}

/// Concatenates the fields into which HTTP/2 may split the `cookie` header (RFC 9113, section 8.2.3).
/// Returns these fields, if there were several.
pub(crate) fn concatenate_cookies(headers: &mut HeaderMap) -> Vec<HeaderValue> {
    let parts: Vec<_> = headers.get_all(COOKIE).iter().cloned().collect();
    let Some(whole) = joined_cookies(&parts) else { return Vec::new() };
    headers.insert(COOKIE, whole);
    parts
}

/// Undoes [`concatenate_cookies`], unless a filter or a route has changed the header.
pub(crate) fn restore_cookies(headers: &mut HeaderMap, parts: Vec<HeaderValue>) {
    if joined_cookies(&parts).is_some_and(|whole| headers.get_all(COOKIE).iter().eq([&whole])) {
        headers.remove(COOKIE);
        headers.extend(parts.into_iter().map(|part| (COOKIE, part)));
    }
}

fn joined_cookies(parts: &[HeaderValue]) -> Option<HeaderValue> {
    if parts.len() < 2 {
        return None;
    }
    let parts: Vec<_> = parts.iter().map(HeaderValue::as_bytes).collect();
    HeaderValue::from_bytes(&parts.join(&b"; "[..])).ok()
}

/// Removes hop-by-hop headers.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap) {
    let listed: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        // The usual value names a header that is removed anyway.
        .filter(|value| *value != "keep-alive")
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|token| token.trim().parse().ok())
        .filter(|name: &HeaderName| !PROTECTED.contains(&name.as_str()))
        .collect();
    for name in listed {
        headers.remove(name);
    }
    strip_connection_headers(headers);
}

/// The value of [`HOPS`] at a gateway. A sidecar removes the header before its workload gets the request.
pub(crate) fn take_hops(headers: &mut HeaderMap, config: &HttpConfig) -> Option<u8> {
    let header = config.is_inbound_or_gateway().then(|| headers.remove(&HOPS))?;
    config.is_edge_proxy.then(|| header.and_then(|hops| hops.to_str().ok()?.parse().ok()).unwrap_or_default())
}

/// Sets the `x-forwarded-…` headers. A gateway appends the peer's address to `x-forwarded-for`.
/// It trusts `x-forwarded-proto` only if a trusted proxy is in front of it.
pub(crate) fn set_forwarded(headers: &mut HeaderMap, connection: &HttpConnection) {
    let HttpConnection { config, downstream, peer_ip, .. } = connection;
    if config.is_edge_proxy {
        let forwarded = forwarded_for(headers);
        let client = trusted_client(&forwarded, config.xff_num_trusted_hops);
        let all = (!forwarded.is_empty()).then(|| [&forwarded[..], b",", peer_ip.as_bytes()].concat());
        headers.insert(&X_FORWARDED_FOR, all.and_then(|all| all.try_into().ok()).unwrap_or_else(|| peer_ip.clone()));
        headers.insert(&X_ENVOY_EXTERNAL_ADDRESS, client.map_or_else(|| peer_ip.clone(), ip_header));
    }
    let is_first_proxy = config.is_edge_proxy && config.xff_num_trusted_hops == 0;
    if config.headers.forwarded_port && (is_first_proxy || !headers.contains_key(&X_FORWARDED_PORT)) {
        headers.insert(&X_FORWARDED_PORT, downstream.info.local_address.port().into());
    }
    if is_first_proxy || !headers.contains_key(&X_FORWARDED_PROTO) {
        let scheme = client_scheme(&downstream.info, config.is_edge_proxy || downstream.is_gateway);
        headers.insert(&X_FORWARDED_PROTO, HeaderValue::from_static(scheme));
    }
    let keeps_elements = downstream.is_gateway && config.gateway_headers.client_cert;
    config.headers.client_cert.apply(headers, downstream.client_cert.as_ref(), keeps_elements);
    // A client outside the mesh cannot choose the ID by which its request is found in logs.
    if config.headers.request_id && (config.is_edge_proxy || !headers.contains_key(&X_REQUEST_ID)) {
        headers.insert(&X_REQUEST_ID, request_id());
    }
}

/// An address as the value of a header.
pub(crate) fn ip_header(address: IpAddr) -> HeaderValue {
    address.to_string().try_into().expect("an address is ASCII")
}

/// The scheme that the client itself has used. Its sidecar may have forwarded its plaintext as TCP, and so without `x-forwarded-proto`.
/// `has_gateway`: this proxy or its peer is a gateway, which may have terminated the client's own TLS.
fn client_scheme(connection: &ConnectionInfo, has_gateway: bool) -> &'static str {
    let has_mesh_sni = connection.server_name.as_deref().is_some_and(|name| name.starts_with(MESH_SNI_PREFIX));
    if connection.tls && (has_gateway || !has_mesh_sni) { "https" } else { "http" }
}

/// All values of `x-forwarded-for`, separated by commas. They stay bytes: a trusted proxy may have appended its entry to a value
/// in which the client has put any byte.
fn forwarded_for(headers: &HeaderMap) -> Vec<u8> {
    let values = headers.get_all(&X_FORWARDED_FOR).iter().map(HeaderValue::as_bytes);
    values.filter(|value| !value.trim_ascii().is_empty()).collect::<Vec<_>>().join(&b',')
}

/// The client's address, as the first of `trusted` hops saw it: the entry at that position from the end. `None` without such a hop
/// or entry, so that the peer is the client.
///
/// An entry that is no address gives `0.0.0.0`. The peer's address would be wrong here, because policies often trust the load
/// balancer's network.
fn trusted_client(forwarded: &[u8], trusted: u32) -> Option<IpAddr> {
    let index = usize::try_from(trusted).ok()?.checked_sub(1).filter(|_| !forwarded.is_empty())?;
    let entry = forwarded.rsplit(|byte| *byte == b',').nth(index)?;
    Some(entry_address(entry).unwrap_or(Ipv4Addr::UNSPECIFIED.into()))
}

/// Parses an entry of `x-forwarded-for`. Azure's Application Gateway writes it with the client's port (traefik/traefik#11508).
fn entry_address(entry: &[u8]) -> Option<IpAddr> {
    let entry = str::from_utf8(entry.trim_ascii()).ok()?;
    entry.parse().or_else(|_| entry.parse().map(|with_port: SocketAddr| with_port.ip())).ok()
}

/// The client's address after [`set_forwarded`]. `None` if no trusted proxy has forwarded the request.
pub(crate) fn client_address(headers: &HeaderMap, config: &HttpConfig, downstream: &Downstream) -> Option<IpAddr> {
    if config.is_edge_proxy {
        return headers.get(&X_ENVOY_EXTERNAL_ADDRESS)?.to_str().ok()?.parse().ok();
    }
    // A gateway has appended its own peer, also as an egress gateway. On an outbound listener, the peer is the proxy's own workload.
    let trusts_peer = downstream.is_gateway || config.direction == Direction::Outbound;
    trusted_client(&forwarded_for(headers), config.xff_num_trusted_hops.max(trusts_peer.into()))
}

/// A random version 4 UUID. It identifies a request in logs and is not secret.
fn request_id() -> HeaderValue {
    let id = uuid::Builder::from_random_bytes(rand::random()).into_uuid();
    HeaderValue::from_str(id.hyphenated().encode_lower(&mut uuid::Uuid::encode_buffer())).expect("a UUID is ASCII")
}

#[cfg(test)]
mod tests {
    use http::header::TE;

    use super::*;

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "close, x-mine, host"),
            ("keep-alive", "1"),
            ("proxy-connection", "x"),
            ("transfer-encoding", "chunked"),
            ("te", "gzip"),
            ("x-mine", "1"),
            ("host", "h"),
            ("x-other", "1"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        strip_hop_by_hop(&mut headers);
        let mut left: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
        left.sort_unstable();
        assert_eq!(left, ["host", "x-other"]);
        headers.insert(TE, HeaderValue::from_static("trailers"));
        strip_hop_by_hop(&mut headers);
        assert!(headers.contains_key(TE));
    }

    #[test]
    fn the_client_is_the_peer_of_the_first_trusted_proxy() {
        for (lines, trusted, expected) in [
            ("", 0, None),
            ("", 1, None),
            ("203.0.113.7", 0, None),
            ("203.0.113.7", 1, Some("203.0.113.7")),
            ("6.6.6.6, 203.0.113.7,10.0.0.2", 2, Some("203.0.113.7")),
            ("203.0.113.7", 2, None),
            ("203.0.113.7:50001", 1, Some("203.0.113.7")),
            ("[2001:db8::1]:50001", 1, Some("2001:db8::1")),
            ("é, 203.0.113.7", 1, Some("203.0.113.7")),
            ("10.0.0.1\né, 203.0.113.7", 1, Some("203.0.113.7")),
            ("10.0.0.1, unknown", 1, Some("0.0.0.0")),
            ("10.0.0.1,", 1, Some("0.0.0.0")),
        ] {
            let line =
                |line: &str| (X_FORWARDED_FOR.clone(), HeaderValue::from_bytes(line.as_bytes()).expect("a value"));
            let headers = lines.split('\n').map(line).collect();
            let client = trusted_client(&forwarded_for(&headers), trusted).map(|client| client.to_string());
            assert_eq!(client.as_deref(), expected, "{lines:?} {trusted}");
        }
    }

    #[test]
    fn the_mtls_of_a_sidecar_is_not_the_scheme_of_its_client() {
        let address = SocketAddr::from(([10, 0, 0, 1], 80));
        for (sni, has_gateway, expected) in
            [("outbound_.80_._.web", false, "http"), ("outbound_.80_._.web", true, "https"), ("web", false, "https")]
        {
            let plaintext = ConnectionInfo::plaintext(address, address);
            let connection = ConnectionInfo { tls: true, server_name: Some(sni.into()), ..plaintext };
            assert_eq!(client_scheme(&connection, has_gateway), expected, "{sni} {has_gateway}");
        }
    }

    #[test]
    fn cookies_are_concatenated() {
        let mut headers = HeaderMap::new();
        for cookie in ["a=1", "b=2; c=3"] {
            headers.append(COOKIE, HeaderValue::from_static(cookie));
        }
        let parts = concatenate_cookies(&mut headers);
        let cookies: Vec<_> = headers.get_all(COOKIE).iter().collect();
        assert_eq!(cookies, ["a=1; b=2; c=3"]);
        headers.insert(COOKIE, HeaderValue::from_static("a=1"));
        restore_cookies(&mut headers, parts);
        assert!(headers.get_all(COOKIE).iter().eq(["a=1"]), "a cookie that a filter has removed stays removed");
    }

    #[test]
    fn a_request_id_is_a_uuid() {
        let one = request_id();
        let two = request_id();
        let text = one.to_str().expect("text");
        assert_eq!((text.len(), &text[14..15]), (36, "4"));
        assert!(matches!(&text[19..20], "8" | "9" | "a" | "b"), "{text}");
        assert_ne!(one, two);
    }

    #[test]
    fn an_upgrade_needs_both_headers() {
        let mut headers = HeaderMap::new();
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        assert_eq!(upgrade(&headers), None);
        headers.insert(CONNECTION, HeaderValue::from_static("keep-alive, Upgrade"));
        assert_eq!(upgrade(&headers), Some(HeaderValue::from_static("websocket")));
        for (protocols, passes) in [("SPDY/3.1", true), ("tcp, H2C", false), ("TLS/1.2", false), ("HTTP/2.0", false)] {
            headers.insert(UPGRADE, HeaderValue::from_static(protocols));
            assert_eq!(upgrade(&headers).is_some(), passes, "{protocols}");
        }
    }
}
