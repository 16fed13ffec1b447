//! Brings a request into the one form that routes, policies and the endpoint all see.

use filters::Malformed;
use http::{Method, Version};
use message::{
    Headers,
    known::{COOKIE, HOST, PROXY_AUTHORIZATION, UPGRADE, X_ENVOY_PEER_METADATA},
};
use telemetry::peer_metadata;

use crate::http::{
    connection::HttpConnection,
    exchange::{Exchange, Flow},
    failure::Failure,
    hop_by_hop::{requested_upgrade, strip_hop_by_hop},
};

/// Notes what later steps may change: the target and the host for access logs, and the content coding that the client
/// accepts.
pub(in crate::http) fn record_arrival(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, record, .. } = exchange;
    record.arrived(head);
    if connection.config.filters.has_compressors && !matches!(head.method, Method::HEAD | Method::CONNECT) {
        exchange.coding = connection.config.filters.accepted_coding(&head.headers);
    }
    Flow::Continue
}

/// Normalizes the host and the path, or rejects the request.
pub(in crate::http) fn normalize(exchange: &mut Exchange) -> Flow<'_> {
    normalize_head(exchange).map_err(Failure::Malformed).into()
}

/// As [`normalize`], but a captured request needs no valid host. HTTP/1.0 needs no `Host`, and old Docker clients send
/// a path in it. The address that the application has connected to names the service, so policies and the server get
/// that as the host.
pub(in crate::http) fn normalize_captured(exchange: &mut Exchange) -> Flow<'_> {
    let result = normalize_head(exchange);
    let Exchange { connection, head, .. } = exchange;
    let (Err(Malformed::NoHost | Malformed::HostSyntax), Some(called)) = (result, &connection.downstream.destination)
    else {
        return result.map_err(Failure::Malformed).into();
    };
    head.headers.insert(HOST, &*called.authority);
    if let Some(target) = head.uri.path_and_query().filter(|_| head.version == Version::HTTP_2) {
        head.uri = target.clone().into();
    }
    normalize(exchange)
}

fn normalize_head(Exchange { connection, head, .. }: &mut Exchange) -> Result<(), Malformed> {
    filters::normalize(head, connection.config.request_rules(connection.shared.limits.uri_bytes_max))
}

/// Removes the `Upgrade` header of an HTTP/1.0 request, because HTTP/1.0 has no upgrades (RFC 9110, section 7.8).
pub(in crate::http) fn ignore_upgrade_of_http10(exchange: &mut Exchange) -> Flow<'_> {
    if exchange.head.version == Version::HTTP_10 {
        exchange.head.headers.remove(UPGRADE);
    }
    Flow::Continue
}

/// Removes `Proxy-Authorization` if the client uses this proxy as its HTTP proxy. Those credentials are not meant for
/// the endpoint.
pub(in crate::http) fn remove_proxy_credentials(exchange: &mut Exchange) -> Flow<'_> {
    if is_proxy_client(&exchange.connection) {
        exchange.head.headers.remove(PROXY_AUTHORIZATION);
    }
    Flow::Continue
}

/// Takes the headers out that are meant for this hop, and removes those that the client must not send.
pub(in crate::http) fn sanitize(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, record, .. } = exchange;
    let downstream = &connection.downstream;
    record.source = downstream.labels_of(head.headers.get(X_ENVOY_PEER_METADATA), &connection.shared.telemetry);
    peer_metadata::remove(&mut head.headers);
    exchange.upgrade = requested_upgrade(&head.headers);
    strip_hop_by_hop(&mut head.headers);
    connection.config.sanitizer.sanitize(head, downstream.is_gateway);
    if head.version == Version::HTTP_2 {
        exchange.cookies = concatenate_cookies(&mut head.headers).filter(|_| record.grpc).unwrap_or_default();
    }
    Flow::Continue
}

/// Concatenates the fields into which HTTP/2 may split the `cookie` header (RFC 9113, section 8.2.3). Returns these
/// fields, if there were several.
fn concatenate_cookies(headers: &mut Headers) -> Option<Vec<Vec<u8>>> {
    headers.get_all(COOKIE).nth(1)?;
    let parts: Vec<_> = headers.get_all(COOKIE).map(<[u8]>::to_vec).collect();
    headers.insert(COOKIE, parts.join(&b"; "[..]));
    Some(parts)
}

/// Undoes [`concatenate_cookies`], unless a filter or a route has changed the header.
pub(super) fn restore_cookies(headers: &mut Headers, parts: &[Vec<u8>]) {
    if !parts.is_empty() && headers.get_all(COOKIE).eq([parts.join(&b"; "[..]).trim_ascii()]) {
        headers.remove(COOKIE);
        headers.extend(parts.iter().map(|part| (COOKIE, part)));
    }
}

/// Records the request now that it is normalized and has its ID, and begins or continues its trace.
pub(in crate::http) fn begin_trace(exchange: &mut Exchange) -> Flow<'_> {
    exchange.record.accepted(&mut exchange.head);
    Flow::Continue
}

/// Refuses a request that the budget has not admitted. The request is recorded by now, and no filter has worked for it
/// yet.
pub(in crate::http) fn reject_overload(exchange: &mut Exchange) -> Flow<'_> {
    if exchange.record.reserved.is_admitted { Flow::Continue } else { Failure::Overloaded.into() }
}

/// Rejects `CONNECT`, because a tunnel through a gateway or to a workload would carry requests that no policy sees.
pub(in crate::http) fn reject_connect(exchange: &mut Exchange) -> Flow<'_> {
    if exchange.head.method == Method::CONNECT { Failure::UpgradeRejected.into() } else { Flow::Continue }
}

/// Rejects `CONNECT`, unless the application uses its sidecar as an HTTP proxy. On a captured connection, `CONNECT` is
/// meant for the server.
pub(in crate::http) fn allow_connect_of_proxy_client(exchange: &mut Exchange) -> Flow<'_> {
    if is_proxy_client(&exchange.connection) { Flow::Continue } else { reject_connect(exchange) }
}

fn is_proxy_client(connection: &HttpConnection) -> bool {
    connection.config.upgrades.connect && connection.downstream.destination.is_none()
}

#[cfg(test)]
mod tests {
    use super::{super::testing::*, *};
    use crate::downstream::Destination;

    fn captured() -> HttpConnection {
        let mut connection = TestListener::outbound().connection();
        std::sync::Arc::make_mut(&mut connection.downstream).destination = Some(Destination::of_host("docker", 2375));
        connection
    }

    fn of_proxy_client() -> HttpConnection {
        let mut listener = TestListener::outbound();
        listener.manager.upgrade_configs[0].upgrade_type = "CONNECT".to_owned();
        listener.connection()
    }

    #[tokio::test]
    async fn only_a_captured_request_may_lack_a_valid_host() {
        for head in ["GET /a/../b HTTP/1.0", "GET /b HTTP/1.1\nhost: /var/run/docker.sock"] {
            let mut request = exchange(captured(), head);
            assert_eq!(pass(&mut request, &[normalize_captured]).await, None);
            assert_eq!((request.head.uri.path(), &*lines(&request.head.headers)), ("/b", "host: docker:2375"));
            assert_eq!(pass(&mut exchange(of_proxy_client(), head), &[normalize_captured]).await, Some(400));
            assert_eq!(pass(&mut exchange(captured(), head), &[normalize]).await, Some(400));
        }
    }

    #[tokio::test]
    async fn only_the_client_of_an_http_proxy_gets_a_tunnel_and_loses_its_credentials() {
        for (connection, status, kept) in
            [(of_proxy_client(), None, ""), (captured(), Some(403), "proxy-authorization: a")]
        {
            let mut request = exchange(connection, "CONNECT a:443 HTTP/1.1\nproxy-authorization: a");
            assert_eq!(pass(&mut request, &[remove_proxy_credentials, allow_connect_of_proxy_client]).await, status);
            assert_eq!(lines(&request.head.headers), kept);
        }
    }

    #[tokio::test]
    async fn what_is_meant_for_this_hop_is_taken_out() {
        for (version, upgrade) in [("1.1", Some("websocket".into())), ("1.0", None)] {
            let head = format!(
                "GET / HTTP/{version}\nConnection: upgrade\nUpgrade: websocket\nx-envoy-peer-metadata: a\nX_Request_Id: 1\nAccept: a"
            );
            let mut request = exchange(TestListener::gateway().connection(), &head);
            assert_eq!(pass(&mut request, &[ignore_upgrade_of_http10, sanitize]).await, None);
            assert_eq!((&*lines(&request.head.headers), request.upgrade), ("Accept: a", upgrade));
        }
    }

    #[tokio::test]
    async fn a_request_beyond_the_budget_gets_503() {
        let table = net::ConnectionTable::with_budget("test", 1, Some(net::Usage { bytes: 1 << 20, requests: 8 }));
        let (slot, _evicted) = table.admit(std::net::IpAddr::from([10, 0, 0, 1])).unwrap();
        let _others = slot.account().reserve(net::Usage { bytes: (1 << 20) + 1, requests: 1 });
        let begin = std::pin::pin!(async { exchange(TestListener::inbound().connection(), "GET / HTTP/1.1") });
        let mut request = slot.account().run(begin).await.unwrap();
        assert_eq!(pass(&mut request, &[reject_overload]).await, Some(503));
    }

    #[test]
    fn cookies_are_restored_unless_they_were_changed() {
        let mut headers = Headers::from_iter([(COOKIE, "a=1"), (COOKIE, "b=2; c=3")]);
        let parts = concatenate_cookies(&mut headers).expect("there are two");
        assert_eq!(lines(&headers), "cookie: a=1; b=2; c=3");
        restore_cookies(&mut headers, &parts);
        assert_eq!(lines(&headers), "cookie: a=1|cookie: b=2; c=3");
        headers.insert(COOKIE, "a=1");
        restore_cookies(&mut headers, &parts);
        assert_eq!(lines(&headers), "cookie: a=1", "a cookie that a filter has removed stays removed");
    }
}
