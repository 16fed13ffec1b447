//! Fills the `Grant` of a request. With it, `access` checks the request again when policies or routes change.

use filters::OriginalPath;
use http::Method;
use message::known::HOST;

use crate::http::{
    access::{AuthorizedRequest, ForwardedRequest, RoutedBy},
    exchange::{Exchange, Flow, Routed},
};

/// Copies the head before the filters change it, so that a recheck under new policies sees the original request.
pub(in crate::http) fn keep_head(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { head, record, grant, .. } = exchange;
    grant.authorized = Some(Box::new(AuthorizedRequest {
        head: head.clone(),
        has_body: record.body_stats.is_some(),
        started: record.started,
        has_original_path: false,
        route: None,
        checks: Vec::new(),
        key_expiry: None,
        grace_end: None,
        scripted: None,
    }));
    Flow::Continue
}

/// Lets the request continue only while the listener's policies allow it, and while its API key is valid.
pub(in crate::http) fn policies(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, routed, grant, .. } = exchange;
    if let (Some(authorized), Some(Routed { route, .. })) = (&mut grant.authorized, routed) {
        authorized.has_original_path =
            head.extensions.get::<OriginalPath>().is_some() && connection.config.forwards_original_path(route);
        authorized.route = Some(route.clone());
        authorized.key_expiry = head.extensions.get().copied();
    }
    Flow::Continue
}

/// Lets the request continue only while the gateway has a route for it.
pub(in crate::http) fn gateway_route(exchange: &mut Exchange) -> Flow<'_> {
    let routed_by = if exchange.is_rerouted {
        RoutedBy::FilteredHead(Box::new(exchange.head.clone()))
    } else {
        RoutedBy::OriginalHead
    };
    watch_cluster(exchange, routed_by)
}

/// Lets the request continue only while the workload may call its host.
pub(in crate::http) fn egress(exchange: &mut Exchange) -> Flow<'_> {
    let head = &exchange.head;
    let host = head.headers.get(HOST).unwrap_or_default().into();
    let routed_by = RoutedBy::Authority { is_connect: head.method == Method::CONNECT, host };
    watch_cluster(exchange, routed_by)
}

fn watch_cluster(exchange: &mut Exchange, routed_by: RoutedBy) -> Flow<'_> {
    if let Some(Routed { cluster: Ok(cluster), .. }) = &exchange.routed {
        exchange.grant.forwarded = Some(ForwardedRequest { cluster: cluster.config.name.clone(), routed_by });
    }
    Flow::Continue
}

#[cfg(test)]
mod tests {
    use super::{
        super::{route, testing::*},
        *,
    };

    #[tokio::test]
    async fn a_gateway_keeps_the_head_from_before_its_filters() {
        let mut request = exchange(TestListener::gateway().connection(), "GET / HTTP/1.1\nhost: a\nauthorization: b");
        pass(&mut request, &[route::find, keep_head]).await;
        request.head.headers.remove("authorization");
        pass(&mut request, &[policies, gateway_route]).await;
        let authorized = request.grant.authorized.expect("policies apply");
        assert_eq!((&*lines(&authorized.head.headers), authorized.route.is_some()), ("host: a|authorization: b", true));
        assert!(matches!(request.grant.forwarded.expect("routes apply").routed_by, RoutedBy::OriginalHead));
    }

    #[tokio::test]
    async fn a_sidecar_keeps_the_called_host() {
        let mut request = exchange(TestListener::outbound().connection(), "GET / HTTP/1.1\nhost: a:81");
        pass(&mut request, &[route::find, egress]).await;
        let ForwardedRequest { cluster, routed_by } = request.grant.forwarded.expect("routes apply");
        assert!(matches!(routed_by, RoutedBy::Authority { host, .. } if *host == *b"a:81" && &*cluster == "backend"));
    }
}
