//! Finds out who the client is, and tells the next hop by the `x-forwarded-…` headers, the request ID and the hop
//! count.

use std::net::IpAddr;

use message::{
    Headers,
    known::{HOPS, X_ENVOY_EXTERNAL_ADDRESS, X_FORWARDED_FOR, X_FORWARDED_PORT, X_FORWARDED_PROTO, X_REQUEST_ID},
};
use uuid::{Builder, Uuid};

use crate::{
    downstream::Downstream,
    http::{
        connection::HttpConnection,
        exchange::{Exchange, Flow},
        failure::Failure,
    },
};

/// The most gateways that a request may pass. Without a limit, a route back to its gateway would exhaust that gateway's
/// connections.
pub(super) const HOPS_MAX: u8 = 5;
/// The most hops with which a script may make a call. It covers the sidecar behind the last gateway, so that the script
/// can also call for a mirrored request, and for a request whose client has sent a count to the gateway.
pub(super) const CALLING_HOPS_MAX: u8 = HOPS_MAX + 1;
/// The number of gateways that may retry a request. The first two are an ingress and an egress gateway. In a routing
/// loop, retries after a timeout would multiply at each hop.
pub(super) const RETRYING_HOPS_MAX: u8 = 2;
/// How the SNI of a proxy of the mesh begins. Source: Istio.
const MESH_SNI_PREFIX: &str = "outbound_.";

/// Counts this gateway, and rejects a request that is in a routing loop.
pub(in crate::http) fn count_hops(exchange: &mut Exchange) -> Flow<'_> {
    let hops = exchange.head.headers.get_number::<u8>(HOPS).unwrap_or_default().saturating_add(1);
    exchange.hops = Some(hops);
    if hops > HOPS_MAX { Failure::Loop.into() } else { remove_hops(exchange) }
}

/// Counts a listener with scripts as a hop, because a script that calls its own service makes a loop without any
/// gateway.
///
/// The listener rejects no request. At the limit, the script's own call fails instead. Otherwise a client could forge
/// the count, and silently suppress a call that reports its request.
pub(in crate::http) fn count_hops_of_scripts(exchange: &mut Exchange) -> Flow<'_> {
    if exchange.connection.config.filters.has_scripts {
        exchange.hops = Some(exchange.head.headers.get_number::<u8>(HOPS).unwrap_or_default().saturating_add(1));
    }
    remove_hops(exchange)
}

/// Neither a workload nor an authorization service gets the hop count.
fn remove_hops(exchange: &mut Exchange) -> Flow<'_> {
    exchange.head.headers.remove(HOPS);
    Flow::Continue
}

/// Passes the hop count on. This comes after the route's header mutations, which must not reset it.
pub(in crate::http) fn set_hops(exchange: &mut Exchange) -> Flow<'_> {
    exchange.head.headers.insert_number(HOPS, exchange.hops.unwrap_or_default());
    Flow::Continue
}

/// Believes the `x-forwarded-…` headers only as far as trusted proxies have written them, and appends the peer's
/// address. This is the only step that derives the URL which the client has used.
pub(in crate::http) fn distrust_client(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, record, .. } = exchange;
    let config = &connection.config;
    let info = &connection.downstream.info;
    let headers = &mut head.headers;
    let forwarded = trusted_client(headers, config.xff_num_trusted_hops);
    record.client = Some(forwarded.unwrap_or(info.peer_address.ip().to_canonical()));
    headers.append_to_list(X_FORWARDED_FOR, &connection.peer_ip);
    let forwarded = forwarded.map(|client| client.to_string());
    headers.insert(X_ENVOY_EXTERNAL_ADDRESS, forwarded.as_ref().unwrap_or(&connection.peer_ip));
    let is_first_proxy = config.xff_num_trusted_hops == 0;
    if is_first_proxy && config.headers.forwarded_port {
        headers.remove(X_FORWARDED_PORT);
    }
    // A client outside the mesh cannot choose the ID by which its request is found in logs.
    if config.headers.request_id {
        headers.remove(X_REQUEST_ID);
    }
    config.public_url.apply(head, info, connection.downstream.proxied, !is_first_proxy);
    Flow::Continue
}

/// Notes the client's address for policies and logs.
pub(in crate::http) fn find_client(exchange: &mut Exchange) -> Flow<'_> {
    exchange.record.client = (exchange.connection.client_address)(&exchange.connection, &exchange.head.headers);
    Flow::Continue
}

/// The address that [`distrust_client`] has established.
pub(in crate::http) fn external_address(_: &HttpConnection, headers: &Headers) -> Option<IpAddr> {
    headers.get_str(X_ENVOY_EXTERNAL_ADDRESS)?.parse().ok()
}

/// The client's address at an inbound listener, which trusts a gateway of the mesh. The gateway has appended its own
/// peer to `x-forwarded-for`.
pub(in crate::http) fn client_of_gateway(connection: &HttpConnection, headers: &Headers) -> Option<IpAddr> {
    trusted_client(headers, connection.config.xff_num_trusted_hops.max(connection.downstream.is_gateway.into()))
}

/// The client's address at an outbound listener, which trusts the proxy's own workload. That workload may itself be a
/// reverse proxy.
pub(in crate::http) fn client_of_workload(connection: &HttpConnection, headers: &Headers) -> Option<IpAddr> {
    trusted_client(headers, connection.config.xff_num_trusted_hops.max(1))
}

/// Adds the scheme, the port and the request ID unless an earlier hop has, and describes the peer's certificate.
pub(in crate::http) fn add_missing(exchange: &mut Exchange) -> Flow<'_> {
    let config = &exchange.connection.config;
    let downstream = &exchange.connection.downstream;
    if config.headers.forwarded_port && !exchange.head.headers.contains(X_FORWARDED_PORT) {
        let port = filters::PublicAuthority::port_of(&exchange.head).unwrap_or(downstream.info.local_address.port());
        exchange.head.headers.insert_number(X_FORWARDED_PORT, port);
    }
    let headers = &mut exchange.head.headers;
    if !headers.contains(X_FORWARDED_PROTO) {
        headers.insert(X_FORWARDED_PROTO, client_scheme(downstream));
    }
    let keeps_elements = downstream.is_gateway && config.gateway_headers.client_cert;
    config.headers.client_cert.apply(headers, exchange.connection.client_cert.as_ref(), keeps_elements);
    if config.headers.request_id && !headers.contains(X_REQUEST_ID) {
        // A version 4 UUID. It identifies the request in logs, and is not secret.
        let id = Builder::from_random_bytes(rand::random::<u128>().to_ne_bytes()).into_uuid();
        headers.insert(X_REQUEST_ID, id.hyphenated().encode_lower(&mut Uuid::encode_buffer()).as_bytes());
    }
    Flow::Continue
}

/// The scheme that the client itself has used. A client's sidecar may have forwarded plaintext as TCP, and so without
/// `x-forwarded-proto`. The mutual TLS of that sidecar does not count. A gateway may have terminated the client's own
/// TLS.
fn client_scheme(Downstream { info, is_gateway, .. }: &Downstream) -> &'static str {
    let has_mesh_sni = info.server_name.as_deref().is_some_and(|name| name.starts_with(MESH_SNI_PREFIX));
    if info.tls && (*is_gateway || !has_mesh_sni) { "https" } else { "http" }
}

/// The client's address, as the first of `trusted` hops saw it: the entry of `x-forwarded-for` at that position from
/// the end. `None` without such a hop or entry, so that the peer is the client.
///
/// The header is split as bytes, because a trusted proxy may have appended its entry to a value in which the client has
/// put any byte. An entry that is no address gives `0.0.0.0`. The peer's address would be wrong here, because policies
/// often trust the load balancer's network.
fn trusted_client(headers: &Headers, trusted: u32) -> Option<IpAddr> {
    let index = usize::try_from(trusted).ok()?.checked_sub(1)?;
    let lines = headers.get_all(X_FORWARDED_FOR).filter(|line| !line.is_empty());
    let entry = lines.flat_map(|line| line.split(|byte| *byte == b',')).nth_back(index)?;
    Some(filters::forwarded_address(entry))
}

#[cfg(test)]
mod tests {
    use super::{super::testing::*, *};

    const FORWARDED: &str = "GET / HTTP/1.1\nX-Forwarded-For: 6.6.6.6\nX-Forwarded-Proto: https\nx-request-id: 1";

    #[tokio::test]
    async fn a_gateway_believes_only_trusted_proxies() {
        for (trusted, scheme, client) in [(0, "http", "10.0.0.7"), (1, "https", "6.6.6.6")] {
            let mut listener = TestListener::gateway();
            listener.manager.xff_num_trusted_hops = trusted;
            let mut request = exchange(listener.connection(), FORWARDED);
            pass(&mut request, &[distrust_client]).await;
            let expected = format!(
                "X-Forwarded-For: 6.6.6.6,10.0.0.7|X-Forwarded-Proto: {scheme}|x-envoy-external-address: {client}"
            );
            assert_eq!((lines(&request.head.headers), request.record.client), (expected, client.parse().ok()));
            pass(&mut request, &[add_missing]).await;
            let id = Uuid::try_parse_ascii(request.head.headers.get(X_REQUEST_ID).expect("a new ID"));
            assert_eq!(id.map(|id| id.get_version_num()), Ok(4));
        }
    }

    #[tokio::test]
    async fn a_sidecar_believes_a_gateway_and_its_own_workload() {
        for (listener, is_gateway, is_believed) in [
            (TestListener::inbound(), false, false),
            (TestListener::inbound(), true, true),
            (TestListener::outbound(), false, true),
        ] {
            let mut connection = listener.connection();
            std::sync::Arc::make_mut(&mut connection.downstream).is_gateway = is_gateway;
            let mut request = exchange(connection, FORWARDED);
            pass(&mut request, &[find_client, add_missing]).await;
            assert_eq!(request.record.client.is_some(), is_believed);
            assert_eq!(
                lines(&request.head.headers),
                "X-Forwarded-For: 6.6.6.6|X-Forwarded-Proto: https|x-request-id: 1"
            );
        }
    }

    #[tokio::test]
    async fn the_hop_count_ends_a_routing_loop() {
        for (sent, status, forwarded) in
            [("many", None, 1), ("4", None, 5), ("5", Some(508), 5), ("255", Some(508), 255)]
        {
            let head = format!("GET / HTTP/1.1\nx-meshstore-hops: {sent}");
            let mut request = exchange(TestListener::gateway().connection(), &head);
            assert_eq!(pass(&mut request, &[count_hops, set_hops]).await, status, "{sent}");
            assert_eq!(request.head.headers.get_number(HOPS), Some(forwarded));
        }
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
            ("[2001:db8::1]", 1, Some("2001:db8::1")),
            ("[2001:db8::1]:50001", 1, Some("2001:db8::1")),
            ("é, 203.0.113.7", 1, Some("203.0.113.7")),
            ("10.0.0.1\né, 203.0.113.7", 1, Some("203.0.113.7")),
            ("10.0.0.1, unknown", 1, Some("0.0.0.0")),
            ("10.0.0.1,", 1, Some("0.0.0.0")),
        ] {
            let headers = lines.split('\n').map(|line| (X_FORWARDED_FOR, line)).collect();
            let client = trusted_client(&headers, trusted).map(|client| client.to_string());
            assert_eq!(client.as_deref(), expected, "{lines:?} {trusted}");
        }
    }

    #[tokio::test]
    async fn the_mtls_of_a_sidecar_is_not_the_scheme_of_its_client() {
        for (sni, is_gateway, expected) in
            [("outbound_.80_._.web", false, "http"), ("outbound_.80_._.web", true, "https"), ("web", false, "https")]
        {
            let mut client =
                Downstream { is_gateway, ..Downstream::clone(&TestListener::inbound().connection().downstream) };
            client.info.tls = true;
            client.info.server_name = Some(sni.into());
            assert_eq!(client_scheme(&client), expected, "{sni} {is_gateway}");
        }
    }
}
