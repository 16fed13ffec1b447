//! Decides how a routed request reaches an endpoint, and forwards it.

use std::{mem, time::Instant};

use http::{Method, Version, header::SET_COOKIE};
use message::known::{HOST, X_ENVOY_UPSTREAM_SERVICE_TIME};
use xds::{ClusterConfig, Protocol};

use super::{forwarded::RETRYING_HOPS_MAX, receive::restore_cookies};
use crate::{
    body::RequestBody,
    capture,
    http::{
        exchange::{Exchange, Flow, Routed},
        failure::Failure,
        forward::{ForwardOptions, UpstreamRequest},
        reply::ResponseResult,
    },
    upstream::{DownstreamContext, Multiplexing},
    websocket::mark_upgrade,
};

/// Replaces the cluster of the dynamic forward proxy by a cluster for the request's host. A captured request goes to
/// its original destination.
pub(in crate::http) fn resolve_host(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, routed: Some(Routed { cluster: Ok(cluster), .. }), .. } = exchange else {
        return Flow::Continue;
    };
    let Some(family) = cluster.config.dynamic_forward_proxy_family() else { return Flow::Continue };
    Flow::Wait(Box::pin(async move {
        let shared = &connection.shared;
        let client = &connection.downstream.info;
        let resolved = if let Some(called) = &connection.downstream.destination {
            capture::original_dst_cluster(shared, cluster.clone(), called, client).await
        } else {
            let authority = head.headers.get_str(HOST).unwrap_or_default();
            shared.dynamic_forward_proxy.cluster(&cluster.config, family, authority, None, client.local_address).await
        };
        *cluster = resolved.map_err(Failure::Host)?;
        Ok(())
    }))
}

/// Replaces the cluster for all undeclared ports of a pod by a cluster for the port that the client has called.
pub(in crate::http) fn choose_workload_port(exchange: &mut Exchange) -> Flow<'_> {
    if let Exchange { connection, routed: Some(Routed { cluster: Ok(cluster), .. }), .. } = exchange {
        let port = connection.downstream.info.local_address.port();
        *cluster = connection.shared.dynamic_forward_proxy.inbound(cluster.clone(), port);
    }
    Flow::Continue
}

/// Passes an upgrade to any protocol on, if the listener allows a WebSocket. That setting stands for all protocols,
/// because Envoy's configuration cannot name them all.
pub(in crate::http) fn accept_upgrade(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, record, routed, upgrade, .. } = exchange;
    let Some(protocol) = upgrade else { return Flow::Continue };
    let cluster = routed.as_ref().and_then(|routed| routed.cluster.as_ref().ok());
    let is_http2 = cluster.is_some_and(|to| matches!(to.config.http.protocol, Protocol::Http2 | Protocol::Negotiated));
    if is_http2 && (head.method != Method::GET || record.body_stats.is_some()) {
        // HTTP/2 has an upgrade only for GET without a body. Other requests continue as ordinary ones, as a server may
        // treat them.
        *upgrade = None;
    } else if connection.config.upgrades.websocket {
        mark_upgrade(&mut head.headers, protocol);
    } else {
        return Failure::UpgradeRejected.into();
    }
    Flow::Continue
}

/// Keeps a request with a body or an upgrade off the upstream connections of other clients. An upload that its server
/// does not read could use up the flow control window of a shared HTTP/2 connection, and stall other clients.
pub(in crate::http) fn isolate_uploads(exchange: &mut Exchange) -> Flow<'_> {
    exchange.is_exclusive |= exchange.record.body_stats.is_some() || exchange.upgrade.is_some();
    Flow::Continue
}

/// Gives each HTTP/2 client its own upstream connections, as it would have without a sidecar. So a server with several
/// processes gets its clients spread over them.
pub(in crate::http) fn isolate_http2_client(exchange: &mut Exchange) -> Flow<'_> {
    exchange.is_exclusive |= exchange.head.version == Version::HTTP_2;
    Flow::Continue
}

/// Leaves the translation from HTTP/2 to HTTP/1.1 to the server's sidecar. Otherwise each of the client's streams would
/// need a mutual TLS connection of its own. A cluster with connection limits is exempt, because those limit its
/// concurrent HTTP/1.1 requests.
pub(in crate::http) fn keep_multiplexing(exchange: &mut Exchange) -> Flow<'_> {
    if let Exchange { head, routed: Some(Routed { cluster: Ok(cluster), .. }), upgrade: None, .. } = exchange {
        let ClusterConfig { http, thresholds, .. } = &*cluster.config;
        let is_limited = thresholds.connections < u32::MAX || thresholds.pending < u32::MAX;
        if head.version == Version::HTTP_2 && http.protocol == Protocol::Http1 && !is_limited {
            exchange.multiplexing = Multiplexing::Begins;
        }
    }
    Flow::Continue
}

/// Completes what [`keep_multiplexing`] has begun in the caller's sidecar, even if the workload's port takes any
/// version of HTTP.
pub(in crate::http) fn end_multiplexing(exchange: &mut Exchange) -> Flow<'_> {
    if exchange.connection.downstream.multiplexes_http1 {
        exchange.multiplexing = Multiplexing::Ends;
    }
    Flow::Continue
}

/// Sends a request that has passed all steps, and waits for the head of its response.
pub(in crate::http) async fn forward(exchange: &mut Exchange) -> ResponseResult {
    let Exchange { connection, head, body, record, routed, .. } = exchange;
    let routed = routed.as_ref().ok_or(Failure::NoRoute)?;
    let (forward, _) = routed.forward().ok_or(Failure::NoRoute)?;
    let cluster = routed.cluster.as_ref().map_err(|status| Failure::NoCluster(*status))?;
    let downstream = &connection.downstream;
    let client = || record.client.unwrap_or(downstream.info.peer_address.ip());
    let new_session = routed.new_session.as_deref().map(|(hash, cookie)| (*hash, Some(cookie.clone())));
    let (hash, cookie) = new_session.or_else(|| cluster.config.http.hash_policy.as_ref()?.hash(head, client)).unzip();
    if matches!(cluster.config.http.protocol, Protocol::Http2 | Protocol::Downstream) {
        restore_cookies(&mut head.headers, &exchange.cookies);
    }
    let body_stats = record.body_stats.clone();
    let options = ForwardOptions {
        downstream: DownstreamContext {
            addresses: Some((&downstream.info).into()),
            // An HTTP/2 connection may carry the requests of many clients.
            pinned: (head.version != Version::HTTP_2).then_some(&connection.pinned),
            interim: Some(&exchange.interim),
            downstream_id: exchange.is_exclusive.then_some(connection.id),
            multiplexing: exchange.multiplexing,
        },
        instance: downstream.destination.as_ref().and_then(|called| called.instance_in(&cluster.config.name)),
        hash,
        timeout: forward.timeout,
        idle_timeout: forward.idle_timeout,
        session: routed.session,
        retry: forward.retry.as_deref(),
        may_retry: exchange.hops.is_none_or(|hops| hops <= RETRYING_HOPS_MAX),
        upload: body_stats.as_deref().map(|stats| (stats, &connection.shared.retry_buffers)),
        counts_attempts: routed.route.attempt_count,
        is_upgrade: exchange.upgrade.is_some(),
    };
    let started = connection.config.filters.envoy_headers.then(Instant::now);
    let request = (&mut *head, mem::replace(body, RequestBody::Empty));
    let outcome =
        UpstreamRequest::new(cluster, connection.worker, request, &options, &mut record.attempts).send().await;
    record.attempted();
    if matches!(outcome, Err(Failure::NoInstance)) {
        // All further requests of this connection would fail too. A gRPC client of a headless Service, such as etcd's,
        // resolves its target again only when a connection closes.
        connection.drain.cancel();
    }
    let client_error = body_stats.as_ref().and_then(|stats| stats.client_error());
    let mut response = outcome.map_err(|failure| client_error.map_or(failure, Failure::Body))?;
    if let Some(stats) = &body_stats {
        stats.responded();
    }
    let headers = &mut response.head.headers;
    headers.extend(cookie.flatten().map(|cookie| (SET_COOKIE, cookie)));
    if let Some(persistence) = &routed.route.session {
        persistence.respond(head, record.attempts.session_key, std::time::SystemTime::now(), headers);
    }
    if let Some(started) = started {
        headers.insert_number(X_ENVOY_UPSTREAM_SERVICE_TIME, started.elapsed().as_millis());
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{receive, route, testing::*},
        *,
    };

    const UPGRADE: &str = "GET / HTTP/1.1\nConnection: Upgrade\nUpgrade: websocket";

    #[tokio::test]
    async fn an_upgrade_needs_the_listeners_permission_and_shares_no_connection() {
        let steps = [receive::sanitize, route::find, accept_upgrade, isolate_uploads];
        let mut request = exchange(TestListener::gateway().connection(), UPGRADE);
        assert_eq!((pass(&mut request, &steps).await, request.is_exclusive), (None, true));
        assert_eq!(lines(&request.head.headers), "Connection: upgrade|Upgrade: websocket");
        let mut listener = TestListener::gateway();
        listener.manager.upgrade_configs.clear();
        assert_eq!(pass(&mut exchange(listener.connection(), UPGRADE), &steps).await, Some(403));
    }

    #[tokio::test]
    async fn other_requests_share_connections_unless_their_client_speaks_http2() {
        for (version, expected) in [(Version::HTTP_11, false), (Version::HTTP_2, true)] {
            let mut request = exchange(TestListener::inbound().connection(), "GET / HTTP/1.1");
            request.head.version = version;
            pass(&mut request, &[route::find, choose_workload_port, isolate_uploads, isolate_http2_client]).await;
            assert_eq!(request.is_exclusive, expected);
        }
    }
}
