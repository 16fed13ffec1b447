//! Finds the route of a request and its cluster, and responds if the route does not forward.

use std::{
    sync::Arc,
    time::{Instant, SystemTime},
};

use bytes::Bytes;
use filters::{Malformed, PublicAuthority, RequestView, is_grpc};
use http::{StatusCode, header::LOCATION};
use message::{RequestHead, known::HOST};
use proto::mesh::Outcome;
use telemetry::PeerLabelsId;
use types::names::{BLOCK_ALL_ROUTE, ClusterName};
use xds::{Action, ClusterEntry, DirectResponse, Redirect, Route};

use crate::{
    downstream::Destination,
    http::{
        exchange::{Exchange, Flow, Routed},
        failure::Failure,
        reply::{ResponseResult, direct_reply, plain},
    },
    snapshot::Snapshot,
};

/// Loads the request's host by on-demand xDS. The first request to a host waits until the control plane has sent the
/// host's routes.
pub(in crate::http) fn load_host(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, snapshot, .. } = exchange;
    let authority = connection.called_authority(head.headers.get_str(HOST).unwrap_or_default());
    if !snapshot.needs_loading(authority) {
        return Flow::Continue;
    }
    let loaded = connection.shared.load_host(authority);
    Flow::Wait(Box::pin(async move {
        *snapshot = loaded.await.map_err(Failure::Host)?;
        Ok(())
    }))
}

/// Matches the route and chooses its cluster. As in Envoy, that comes before the filters, so that a request with a
/// filter's local reply counts for its service. A request without a route passes the filters, too.
pub(in crate::http) fn find(exchange: &mut Exchange) -> Flow<'_> {
    let route = matching_route(exchange);
    exchange.routed = route.map(|route| choose_cluster(exchange, route));
    Flow::Continue
}

/// As [`find`], and charges the request to the namespace of its route. Refuses the request if the proxy is overloaded,
/// and that namespace holds more than its share.
pub(in crate::http) fn find_and_charge(exchange: &mut Exchange) -> Flow<'_> {
    exchange.routed = matching_route(exchange).map(|route| choose_cluster(exchange, route));
    let Exchange { record, routed: Some(routed), .. } = exchange else { return Flow::Continue };
    if record.reserved.route_to(&routed.route.namespace) { Flow::Continue } else { Failure::Overloaded.into() }
}

/// Matches the route again, after a filter has changed the request.
pub(super) fn find_again(exchange: &mut Exchange) {
    let route = matching_route(exchange);
    if route.as_ref().map(Arc::as_ptr) != exchange.routed.as_ref().map(|routed| Arc::as_ptr(&routed.route)) {
        exchange.is_rerouted = true;
        exchange.routed = route.map(|route| choose_cluster(exchange, route));
    }
}

/// The backends of a rule may have a route each. A request then stays with the route that it already has, or that its
/// session has.
fn matching_route(Exchange { connection, head, snapshot, routed, .. }: &Exchange) -> Option<Arc<Route>> {
    let request = RequestView::new(head, &connection.downstream.info);
    let authority = connection.called_authority(request.authority);
    let table = snapshot.route_table(&connection.config.routes, authority)?;
    let drawn = table.route_to(authority, &request)?;
    if !drawn.is_share {
        return Some(drawn.clone());
    }
    let shares = table.shares(authority, &request);
    let current = shares.iter().find(|share| routed.as_ref().is_some_and(|routed| Arc::ptr_eq(share, &routed.route)));
    let has_session =
        |share: &Route| session_of(share, head).and_then(|key| cluster_of_session(share, key, snapshot)).is_some();
    // Several backends may have the endpoint of the session. Their weights then still decide.
    let of_session = || [&drawn].into_iter().chain(&shares).find(|share| has_session(share));
    Some(Arc::clone(current.or_else(of_session).unwrap_or(&drawn)))
}

/// The key of the endpoint that the request's session names.
fn session_of(route: &Route, head: &RequestHead) -> Option<u64> {
    route.session.as_ref()?.endpoint_of(head, SystemTime::now())
}

/// The route's cluster that has the endpoint with this key, and its index.
fn cluster_of_session<'a>(route: &'a Route, key: u64, snapshot: &Snapshot) -> Option<(usize, &'a ClusterEntry)> {
    route.action.cluster_entries().enumerate().find(|(_, entry)| {
        snapshot.clusters.get(&entry.cluster).is_some_and(|one| one.balancer.of_session(key, Instant::now()).is_some())
    })
}

fn choose_cluster(Exchange { connection, head, snapshot, record, .. }: &mut Exchange, route: Arc<Route>) -> Routed {
    if route.has_operators() {
        record.keep_details(head);
    }
    let Action::Forward(forward) = &route.action else {
        return Routed {
            route,
            cluster_index: 0,
            cluster: Err(StatusCode::NOT_FOUND),
            new_session: None,
            session: None,
        };
    };
    // A user with session affinity stays on one version of a rollout (fluxcd/flagger#1198).
    let policy =
        forward.stable_cluster().and_then(|name| snapshot.clusters.get(name)?.config.http.hash_policy.as_deref());
    let client = || record.client.unwrap_or(connection.downstream.info.peer_address.ip());
    let (hash, cookie) = policy.and_then(|policy| policy.hash(head, client)).unzip();
    let session = route.session.as_ref().and_then(|persistence| {
        persistence.receive(head);
        persistence.endpoint_of(head, SystemTime::now())
    });
    let of_session = session.and_then(|key| cluster_of_session(&route, key, snapshot));
    let (cluster_index, entry) = of_session.unwrap_or_else(|| forward.pick_cluster(hash));
    let called = connection.downstream.destination.as_ref();
    let name = called.map_or(&entry.cluster, |called| called.cluster(&entry.cluster));
    let cluster = snapshot.clusters.get(name).cloned().ok_or(forward.cluster_not_found_status);
    let service =
        cluster.as_ref().map_or_else(|_| service_of_missing(snapshot, name, called), |cluster| cluster.labels.id);
    record.routed(&route, name, service);
    Routed { route, cluster_index, cluster, new_session: hash.zip(cookie.flatten()).map(Box::new), session }
}

/// The service for which a request counts in telemetry if its cluster does not exist. For a missing subset, that is the
/// subset's service. For a missing host, it is the service that the client has called.
fn service_of_missing(snapshot: &Snapshot, cluster: &str, called: Option<&Destination>) -> PeerLabelsId {
    let find = |host, port| snapshot.clusters.get(&*ClusterName::Outbound { port, subset: "", host }.to_string());
    let routed = match ClusterName::parse(cluster) {
        Some(ClusterName::Outbound { port, host, .. }) => find(host, port),
        _ => None,
    };
    let service = routed.or_else(|| called.and_then(|called| find(called.host(), called.port)));
    service.map_or_default(|cluster| cluster.labels.id)
}

/// Responds to a request that is not forwarded: it has no route, or its route redirects or has a direct response.
pub(in crate::http) fn respond_locally(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, record, routed: Some(Routed { route, .. }), .. } = exchange else {
        let Exchange { connection, head, .. } = exchange;
        let authority = head.headers.get_str(HOST).unwrap_or_default();
        // Status 421 makes a client that has reused the connection of another host open a new one (RFC 9110, section
        // 15.5.20).
        if connection.listener.is_misdirected(authority, &connection.config.routes) {
            return Flow::Respond(Ok(direct_reply(
                Outcome::Redirected,
                StatusCode::MISDIRECTED_REQUEST,
                Bytes::new(),
                is_grpc(&head.headers),
            )));
        }
        return Failure::NoRoute.into();
    };
    let reply = match &route.action {
        Action::Forward(_) => return Flow::Continue,
        Action::Redirect(to) => {
            let mut request = RequestView::new(head, &connection.downstream.info);
            let as_sent = filters::OriginalPath::target_of(head);
            if route.filters.own.as_ref().is_some_and(|own| own.keeps_path_spelling) {
                request.path = as_sent.path();
            }
            redirect(to, PublicAuthority::of(head), &request)
        }
        Action::DirectResponse(direct) => {
            let outcome = match &*route.name {
                _ if route.is_closed => Outcome::NoRoute,
                BLOCK_ALL_ROUTE => Outcome::Denied,
                _ => Outcome::Responded,
            };
            Ok(direct_reply(outcome, direct.status, direct_body(route, direct, head), is_grpc(&head.headers)))
        }
    };
    record.replied_by(route);
    Flow::Respond(reply)
}

fn redirect(to: &Redirect, authority: &str, request: &RequestView<'_>) -> ResponseResult {
    let location = to.location(request.scheme, authority, request.path, request.query);
    let location = http::HeaderValue::try_from(location.map_err(Failure::Malformed)?);
    let mut response = plain(Outcome::Redirected, to.status, Bytes::new());
    response.head.headers.insert(LOCATION, location.map_err(|_| Failure::Malformed(Malformed::Target))?);
    Ok(response)
}

/// Istio's `block_all` route has no body. It gets a message.
fn direct_body(route: &Route, direct: &DirectResponse, head: &RequestHead) -> Bytes {
    if !direct.body.is_empty() || &*route.name != BLOCK_ALL_ROUTE {
        return direct.body.clone();
    }
    let host = head.headers.get_str(HOST).unwrap_or_default();
    format!("no service {host:?} in the mesh: check the name, or add a Service or, under REGISTRY_ONLY, a ServiceEntry")
        .into()
}

#[cfg(test)]
mod tests {
    use proto::envoy::config::route::v3::{DirectResponseAction, RedirectAction, route::Action as WireAction};

    use super::{super::testing::*, *};

    #[tokio::test]
    async fn only_a_request_with_a_forwarding_route_continues() {
        let direct = WireAction::DirectResponse(DirectResponseAction { status: 418, ..Default::default() });
        let redirect = WireAction::Redirect(RedirectAction { host_redirect: "b".to_owned(), ..Default::default() });
        for (line, action, status) in [
            ("GET /", None, None),
            ("GET /", Some(direct), Some(418)),
            ("GET /", Some(redirect), Some(301)),
            ("CONNECT a:1", None, Some(404)),
        ] {
            let mut listener = TestListener::outbound();
            listener.route.action = action.or(listener.route.action);
            let mut request = exchange(listener.connection(), &format!("{line} HTTP/1.1\nhost: a"));
            assert_eq!(pass(&mut request, &[load_host, find, respond_locally]).await, status);
            assert_eq!(request.routed.is_some_and(|routed| routed.cluster.is_ok()), status.is_none());
        }
    }
}
