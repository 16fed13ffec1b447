//! Applies a route's rewrites and header mutations to a request and to its response.

use filters::{Malformed, OriginalPath, PublicAuthority};
use message::{
    Headers, RequestHead,
    known::{CONTENT_TYPE, GRPC_TIMEOUT, HOST, X_ENVOY_EXPECTED_RQ_TIMEOUT_MS, X_FORWARDED_HOST},
};
use xds::{ClusterEntry, Forward, Route};

use crate::http::{
    exchange::{Exchange, Flow},
    failure::{DEFAULT_CONTENT_TYPE, Failure},
    reply::Response,
};

/// Applies the route's header mutations and rewrites to the request. Header mutations come before the rewrites, so that
/// their command operators see the host and path which the client sent.
pub(in crate::http) fn request(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, record, routed: Some(routed), .. } = exchange else { return Flow::Continue };
    let Some((forward, entry)) = routed.forward() else { return Flow::Continue };
    let route = &routed.route;
    // Whether the request gets Envoy's headers for the timeout and the original host and path.
    let envoy_headers = connection.config.filters.envoy_headers;
    // The endpoint gets the path that the client has sent, where the configuration allows that.
    let original = head.extensions.get::<OriginalPath>().filter(|original| {
        connection.config.forwards_original_path(route) || connection.config.keeps_spelling(route, original)
    });
    if let Some(target) = original.and_then(|original| original.in_place_of(&head.uri)) {
        head.uri = target;
    }
    let per_try_timeout = forward.retry.as_ref().and_then(|policy| policy.per_try_timeout);
    if let Some(timeout) = per_try_timeout.into_iter().chain(forward.timeout).min().filter(|_| envoy_headers) {
        head.headers.insert_number(X_ENVOY_EXPECTED_RQ_TIMEOUT_MS, timeout.as_millis());
    }
    for mutations in [&entry.request, &route.request] {
        mutations.apply_with(&mut head.headers, |headers| record.with_request(headers));
    }
    if head.headers.contains(GRPC_TIMEOUT) {
        filters::grpc::timeout::subtract(&mut head.headers, record.started.elapsed());
    }
    // A dynamic forward proxy would connect to that host, and the forwarded one must not choose the server.
    if route.filters.own.as_ref().is_some_and(|own| own.uses_forwarded_host)
        && routed.cluster.as_ref().is_ok_and(|cluster| cluster.config.dynamic_forward_proxy_family().is_none())
    {
        let public = PublicAuthority::of(head).to_owned();
        head.headers.insert(HOST, public);
    }
    rewrite_host(&mut head.headers, (route, forward, entry), envoy_headers);
    let rewritten = rewrite_path(head, forward, envoy_headers);
    record.reserved.cover_head(crate::overload::head_bytes(head));
    rewritten.map_err(Failure::Malformed).into()
}

fn rewrite_host(
    headers: &mut Headers,
    (route, forward, entry): (&Route, &Forward, &ClusterEntry),
    envoy_headers: bool,
) {
    let Some(host) = entry.host.as_ref().or(entry.request.host()).or(forward.host.as_ref()).or(route.request.host())
    else {
        return;
    };
    let original = headers.get(HOST).unwrap_or_default().to_vec();
    headers.insert(HOST, host);
    if forward.sets_forwarded_host && headers.get_all(X_FORWARDED_HOST).next_back() != Some(&original) {
        headers.append(X_FORWARDED_HOST, &original);
    }
    if envoy_headers {
        headers.insert("x-envoy-original-host", original);
    }
}

fn rewrite_path(head: &mut RequestHead, forward: &Forward, envoy_headers: bool) -> Result<(), Malformed> {
    let Some(rewrite) = &forward.path else { return Ok(()) };
    let path = rewrite.apply(head.uri.path())?;
    let slash = if path.starts_with('/') { "" } else { "/" };
    let target = match head.uri.query() {
        Some(query) if path.contains('?') => format!("{slash}{path}&{query}"),
        Some(query) => format!("{slash}{path}?{query}"),
        None => format!("{slash}{path}"),
    };
    let original = std::mem::replace(&mut head.uri, target.parse().map_err(|_| Malformed::Target)?);
    if envoy_headers {
        head.headers.insert("x-envoy-original-path", original.to_string());
    }
    Ok(())
}

/// Applies the route's header mutations to a response, whether it is from an endpoint or a local reply.
pub(in crate::http) fn response<'a>(
    Exchange { record, routed, .. }: &'a mut Exchange,
    response: &'a mut Response,
) -> Flow<'a> {
    let Some(routed) = routed else { return Flow::Continue };
    let status = response.head.status;
    let headers = &mut response.head.headers;
    // As in Envoy, a local reply gets its default type only if the mutations give it none.
    let has_default_type = response.is_local && headers.get_str(CONTENT_TYPE) == Some(DEFAULT_CONTENT_TYPE);
    if has_default_type {
        headers.remove(CONTENT_TYPE);
    }
    for mutations in routed.forward().map(|(_, entry)| &entry.response).into_iter().chain([&routed.route.response]) {
        mutations.apply_with(headers, |headers| record.with_response(status, headers));
    }
    for (statuses, mutations) in routed.route.status_headers() {
        if statuses.is_empty() || statuses.contains(&status.as_u16().into()) {
            mutations.apply_with(headers, |headers| record.with_response(status, headers));
        }
    }
    if has_default_type && !headers.contains(CONTENT_TYPE) {
        headers.insert(CONTENT_TYPE, DEFAULT_CONTENT_TYPE);
    }
    Flow::Continue
}

#[cfg(test)]
mod tests {
    use proto::envoy::config::{
        core::v3::{HeaderValue, HeaderValueOption},
        route::v3::{route::Action, route_action::HostRewriteSpecifier},
    };

    use super::{
        super::{route, testing::*},
        *,
    };

    fn added(key: &str, value: &str) -> Vec<HeaderValueOption> {
        let header = Some(HeaderValue { key: key.to_owned(), value: value.to_owned(), ..Default::default() });
        vec![HeaderValueOption { header, ..Default::default() }]
    }

    #[tokio::test]
    async fn header_mutations_see_the_request_before_its_rewrites() {
        let mut listener = TestListener::gateway();
        listener.route.request_headers_to_add = added("x-was", "%REQ(:AUTHORITY)%%REQ(:PATH)%");
        if let Some(Action::Route(action)) = &mut listener.route.action {
            action.prefix_rewrite = "/v2/".to_owned();
            action.host_rewrite_specifier = Some(HostRewriteSpecifier::HostRewriteLiteral("b".to_owned()));
        }
        let mut rewritten = exchange(listener.connection(), "GET /x?y HTTP/1.1\nHost: a");
        pass(&mut rewritten, &[route::find, request]).await;
        let headers = ["host", "x-was", "x-envoy-original-host"].map(|name| rewritten.head.headers.get_str(name));
        assert_eq!((rewritten.head.uri.to_string(), headers), ("/v2/x?y".into(), ["b", "a/x?y", "a"].map(Some)));
    }

    #[tokio::test]
    async fn a_mutation_replaces_the_default_type_of_a_local_reply() {
        let mut listener = TestListener::gateway();
        listener.route.response_headers_to_add = added("content-type", "text/html");
        let mut routed = exchange(listener.connection(), "GET / HTTP/1.1\nhost: a");
        pass(&mut routed, &[route::find]).await;
        let mut reply = Failure::Timeout.reply(false);
        response(&mut routed, &mut reply);
        assert_eq!(lines(&reply.head.headers), "content-type: text/html");
    }
}
