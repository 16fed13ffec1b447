//! Validates one `VirtualService`. Source: Istio's `ValidateVirtualService`, plus what Envoy would reject.

use std::collections::BTreeMap;

use super::{
    HeaderOperations, Headers, HttpDirectResponse, HttpFault, HttpMatchRequest, HttpRedirect, HttpRetry, HttpRoute,
    TcpDestination, TcpRoute, TlsRoute, VirtualService, check_destination, claims, delegate, grpc_status, is_authority,
    mirror,
};
use crate::{
    document::{StringMatch, did_you_mean},
    host::{MESH, covers},
    kinds::check::{ADDED_BYTES_MAX, AddedBytes, ResourceCheck},
};

/// Largest body of a direct response, bytes: Istio's limit.
pub const DIRECT_BODY_BYTES_MAX: u32 = 1 << 20;
/// Maximum number of retries of a request.
const ATTEMPTS_MAX: u32 = 100;
const ONE_MATCH_EACH: &str = "write one match for each namespace";
/// Envoy's `retry_on` conditions.
const RETRY_CONDITIONS: &[&str] = &[
    "5xx",
    "cancelled",
    "connect-failure",
    "deadline-exceeded",
    "envoy-ratelimited",
    "gateway-error",
    "http3-post-connect-failure",
    "internal",
    "refused-stream",
    "reset",
    "reset-before-request",
    "resource-exhausted",
    "retriable-4xx",
    "retriable-headers",
    "retriable-status-codes",
    "unavailable",
];

pub(super) fn virtual_service(check: &mut ResourceCheck, service: &VirtualService) {
    if service.is_delegate() {
        delegate::validate(check, service);
    } else {
        check.hosts("spec.hosts", &service.hosts);
    }
    if let Some(index) = service.hosts.iter().position(|host| host == "*").filter(|_| service.is_for_sidecars()) {
        let message = "the host \"*\" would match all outbound traffic of all sidecars";
        check.error(format_args!("spec.hosts[{index}]"), message, "name a Gateway in spec.gateways, and not \"mesh\"");
    }
    check.export_to("spec.exportTo", &service.export_to);
    if service.http.is_empty() && service.tcp.is_empty() && service.tls.is_empty() {
        check.error("spec", "a VirtualService needs an http, tls or tcp route", "");
    }
    claims::validate_gateways(check, service);
    subnets_at_gateways(check, service);
    for (index, route) in service.http.iter().enumerate() {
        let field = format!("spec.http[{index}]");
        http_route(check, &field, route);
        // A delegate inherits the root route's headers, and either resource can change alone. So each of the two gets
        // half of the limit on added header bytes.
        let shares = if service.is_delegate() || route.delegate.is_some() { 2 } else { 1 };
        check.added_bytes(field, added_bytes(route), ADDED_BYTES_MAX / shares);
    }
    for (index, route) in service.tcp.iter().enumerate() {
        tcp_route(check, &format!("spec.tcp[{index}]"), route);
    }
    for (index, route) in service.tls.iter().enumerate() {
        tls_route(check, &format!("spec.tls[{index}]"), route, service);
    }
}

/// Warns of `destinationSubnets` in matches that apply to a gateway.
fn subnets_at_gateways(check: &mut ResourceCheck, service: &VirtualService) {
    let mut warn = |field: String, subnets: &[String], gateways: &[String]| {
        let gateways = if gateways.is_empty() { &service.gateways } else { gateways };
        if !subnets.is_empty() && gateways.iter().any(|name| name != MESH) {
            let message = "as in Istio, a gateway ignores this: its clients connect to the gateway's own address";
            check.warn(format_args!("{field}.destinationSubnets"), message, "match the port instead");
        }
    };
    for (index, route) in service.tcp.iter().enumerate() {
        for (at, matched) in route.r#match.iter().enumerate() {
            warn(format!("spec.tcp[{index}].match[{at}]"), &matched.destination_subnets, &matched.gateways);
        }
    }
    for (index, route) in service.tls.iter().enumerate() {
        for (at, matched) in route.r#match.iter().enumerate() {
            warn(format!("spec.tls[{index}].match[{at}]"), &matched.destination_subnets, &matched.gateways);
        }
    }
}

fn tls_route(check: &mut ResourceCheck, field: &str, route: &TlsRoute, service: &VirtualService) {
    if route.r#match.is_empty() {
        check.error(format_args!("{field}.match"), "a tls route needs a match with sniHosts", "");
    }
    for (index, matched) in route.r#match.iter().enumerate() {
        let field = format!("{field}.match[{index}]");
        check.port_or_zero(format_args!("{field}.port"), matched.port);
        check.labels(format_args!("{field}.sourceLabels"), &matched.source_labels);
        check.subnets(format_args!("{field}.destinationSubnets"), &matched.destination_subnets);
        warn_of_namespace(check, &field, &matched.source_namespace);
        check.hosts(&format!("{field}.sniHosts"), &matched.sni_hosts);
        for (at, name) in matched.sni_hosts.iter().enumerate() {
            if !service.hosts.iter().any(|host| covers(host, name)) {
                let message = format!("no host of spec.hosts covers {name:?}");
                check.error(format_args!("{field}.sniHosts[{at}]"), message, format!("add {name:?} to spec.hosts"));
            }
        }
    }
    tcp_destinations(check, field, &route.route);
}

fn http_route(check: &mut ResourceCheck, field: &str, route: &HttpRoute) {
    for (index, matched) in route.r#match.iter().enumerate() {
        http_match(check, &format!("{field}.match[{index}]"), matched);
    }
    action(check, field, route);
    weights(check, field, &route.route.iter().map(|to| to.weight).collect::<Vec<_>>());
    for (index, to) in route.route.iter().enumerate() {
        check_destination(check, &format!("{field}.route[{index}].destination"), to.destination.as_ref());
        headers(check, &format!("{field}.route[{index}].headers"), to.headers.as_ref());
    }
    headers(check, &format!("{field}.headers"), route.headers.as_ref());
    check.duration_or_zero(format_args!("{field}.timeout"), route.timeout);
    retries(check, &format!("{field}.retries"), route.retries.as_ref());
    fault(check, &format!("{field}.fault"), route.fault.as_ref());
    rewrite(check, field, route);
    mirror::validate(check, field, route);
    if let Some(cors) = &route.cors_policy {
        cors.validate(check, &format!("{field}.corsPolicy"));
    }
}

/// What a route adds to headers, with the destination that adds the most.
fn added_bytes(route: &HttpRoute) -> AddedBytes {
    fn texts(operations: Option<&HeaderOperations>) -> impl Iterator<Item = &String> {
        let headers = operations.into_iter().flat_map(|operations| operations.set.iter().chain(&operations.add));
        headers.flat_map(<[_; 2]>::from)
    }
    let with = |added: AddedBytes, headers: Option<&Headers>| {
        headers.map_or(added, |one| added.request(texts(one.request.as_ref())).response(texts(one.response.as_ref())))
    };
    let mut added = with(AddedBytes::default(), route.headers.as_ref());
    if let Some(rewrite) = &route.rewrite {
        let substitution = rewrite.uri_regex_rewrite.iter().map(|regex| &regex.rewrite);
        added = added.request([&rewrite.uri, &rewrite.authority]).request(substitution);
    }
    if let Some(redirect) = &route.redirect {
        added = added.response([&redirect.uri, &redirect.prefix_rewrite, &redirect.authority]);
    }
    if let Some(cors) = &route.cors_policy {
        added = added.response(&cors.allow_methods).response(&cors.allow_headers).response(&cors.expose_headers);
    }
    route.route.iter().map(|to| with(added, to.headers.as_ref())).fold(added, AddedBytes::or)
}

/// A route has exactly one action: `route`, `redirect`, `directResponse` or `delegate`.
fn action(check: &mut ResourceCheck, field: &str, route: &HttpRoute) {
    let actions =
        [!route.route.is_empty(), route.redirect.is_some(), route.direct_response.is_some(), route.delegate.is_some()];
    if actions.into_iter().filter(|set| *set).count() != 1 {
        check.error(field, "an http route needs exactly one of route, redirect, directResponse and delegate", "");
    }
    if route.delegate.as_ref().is_some_and(|delegate| delegate.name.is_empty()) {
        check.error(format_args!("{field}.delegate.name"), "the name of a VirtualService is required", "");
    }
    if route.route.is_empty() && route.delegate.is_none() {
        let misplaced = [("rewrite", route.rewrite.is_some()), ("fault", route.fault.is_some())];
        for (name, _) in misplaced.iter().filter(|(_, set)| *set) {
            check.error(format_args!("{field}.{name}"), format!("{name} works only together with route"), "remove it");
        }
        // Istio accepts these fields without `route`, so they cause only a warning.
        let unused = [
            ("timeout", route.timeout.is_some()),
            ("retries", route.retries.is_some()),
            ("mirror", route.mirror.is_some()),
            ("mirrors", !route.mirrors.is_empty()),
        ];
        for (name, _) in unused.iter().filter(|(_, set)| *set) {
            check.warn(format_args!("{field}.{name}"), format!("{name} has no effect without route"), "remove it");
        }
    }
    if let Some(to) = &route.redirect {
        redirect(check, &format!("{field}.redirect"), to);
        let mut uris = route.r#match.iter().flat_map(|matched| &matched.uri);
        if !to.prefix_rewrite.is_empty() && uris.any(|uri| uri.prefix.is_none()) {
            let message = "prefixRewrite needs a prefix in every match on uri";
            check.error(format_args!("{field}.redirect.prefixRewrite"), message, "use uri to replace the whole path");
        }
    }
    if let Some(response) = &route.direct_response {
        direct_response(check, &format!("{field}.directResponse"), response);
    }
}

fn redirect(check: &mut ResourceCheck, field: &str, redirect: &HttpRedirect) {
    if *redirect == (HttpRedirect { redirect_code: redirect.redirect_code, ..HttpRedirect::default() }) {
        let message = "a redirect without a target would redirect each request to itself";
        check.error(field, message, "set uri, prefixRewrite, authority, scheme or port");
    }
    if !matches!(redirect.redirect_code, 0 | 301 | 302 | 303 | 307 | 308) {
        check.error(format_args!("{field}.redirectCode"), "the code must be 301, 302, 303, 307 or 308", "");
    }
    if !redirect.uri.is_empty() && !redirect.prefix_rewrite.is_empty() {
        check.error(field, "uri and prefixRewrite are mutually exclusive", "keep one");
    }
    if !matches!(redirect.scheme.as_str(), "" | "http" | "https") {
        check.error(format_args!("{field}.scheme"), "the scheme must be http or https", "");
    }
    let parts =
        [("uri", &redirect.uri), ("prefixRewrite", &redirect.prefix_rewrite), ("authority", &redirect.authority)];
    for (name, part) in parts {
        check.header_text(format_args!("{field}.{name}"), part);
    }
    check.port_or_zero(format_args!("{field}.port"), redirect.port);
    if redirect.port != 0 && redirect.derive_port.is_some() {
        check.error(field, "port and derivePort are mutually exclusive", "keep one");
    }
}

fn direct_response(check: &mut ResourceCheck, field: &str, response: &HttpDirectResponse) {
    if !(200..=599).contains(&response.status) {
        check.error(format_args!("{field}.status"), "the status must be from 200 to 599", "");
    }
    let Some(body) = &response.body else { return };
    if body.string.is_some() && body.bytes.is_some() {
        check.error(format_args!("{field}.body"), "string and bytes are mutually exclusive", "keep one");
    }
    let Some(bytes) = body.content().as_ref().map(Vec::len) else {
        return check.error(format_args!("{field}.body.bytes"), "the value is not Base64", "write text into string");
    };
    if bytes > DIRECT_BODY_BYTES_MAX as usize {
        let message = format!("the body has {bytes} bytes, but the limit is {DIRECT_BODY_BYTES_MAX}");
        let name = if body.bytes.is_some() { "bytes" } else { "string" };
        check.error(format_args!("{field}.body.{name}"), message, "serve it from a workload");
    }
}

fn http_match(check: &mut ResourceCheck, field: &str, matched: &HttpMatchRequest) {
    let parts = [
        ("uri", &matched.uri),
        ("scheme", &matched.scheme),
        ("method", &matched.method),
        ("authority", &matched.authority),
    ];
    for (name, part) in parts {
        if let Some(part) = part {
            check.string_match(format_args!("{field}.{name}"), part, false);
        }
    }
    let maps = [("headers", &matched.headers), ("withoutHeaders", &matched.without_headers)];
    for (name, map) in maps {
        for header in map.keys() {
            let field = format!("{field}.{name}.{header}");
            if claims::is_claim(header) {
                claims::validate(check, &field, header);
            } else {
                check.matched_header(field, header);
            }
        }
        string_matches(check, &format!("{field}.{name}"), map);
    }
    string_matches(check, &format!("{field}.queryParams"), &matched.query_params);
    for name in matched.query_params.keys() {
        check.query_parameter(format_args!("{field}.queryParams"), name);
    }
    if matched.query_params.contains_key("") {
        check.error(format_args!("{field}.queryParams"), "a query parameter needs a name", "");
    }
    check.labels(format_args!("{field}.sourceLabels"), &matched.source_labels);
    if let Some(message) = invalid_namespace(&matched.source_namespace) {
        check.error(format_args!("{field}.sourceNamespace"), message, ONE_MATCH_EACH);
    }
    if !matched.stat_prefix.is_empty() {
        let message = "only Envoy has per-route statistics";
        check.warn(format_args!("{field}.statPrefix"), message, "the built-in proxy logs a route's name");
    }
    check.port_or_zero(format_args!("{field}.port"), matched.port);
}

/// Why a `sourceNamespace` never matches.
fn invalid_namespace(name: &str) -> Option<String> {
    let is_valid = name.is_empty() || types::Namespace::parse(name).is_ok();
    (!is_valid).then(|| format!("{name:?} is not the name of a namespace, and this field takes no wildcard"))
}

/// Warns of a `sourceNamespace` that can never match. Istio rejects such a name only in `http` routes.
fn warn_of_namespace(check: &mut ResourceCheck, field: &str, name: &str) {
    if let Some(message) = invalid_namespace(name) {
        check.warn(format_args!("{field}.sourceNamespace"), message, ONE_MATCH_EACH);
    }
}

fn string_matches(check: &mut ResourceCheck, field: &str, matches: &BTreeMap<String, StringMatch>) {
    for (name, value) in matches {
        check.string_match(format_args!("{field}.{name}"), value, true);
    }
}

/// A single destination gets all requests. Of several, at least one needs a weight.
fn weights(check: &mut ResourceCheck, field: &str, weights: &[u32]) {
    let sum: u64 = weights.iter().copied().map(u64::from).sum();
    if weights.len() > 1 && sum == 0 {
        check.error(format_args!("{field}.route"), "at least one destination needs a weight above 0", "");
    }
    if sum > u64::from(u32::MAX) {
        check.error(format_args!("{field}.route"), "the sum of the weights is too large", "use percentages");
    }
}

fn headers(check: &mut ResourceCheck, field: &str, headers: Option<&Headers>) {
    let Some(Headers { request, response }) = headers else { return };
    operations(check, &format!("{field}.request"), request.as_ref(), true);
    operations(check, &format!("{field}.response"), response.as_ref(), false);
}

/// Source: Envoy's limit for `request_headers_to_add`.
const ADDED_HEADERS_MAX: usize = 1000;

fn operations(check: &mut ResourceCheck, field: &str, operations: Option<&HeaderOperations>, is_request: bool) {
    let Some(HeaderOperations { set, add, remove }) = operations else { return };
    if set.len() + add.len() > ADDED_HEADERS_MAX {
        check.error(field, format!("set and add may have at most {ADDED_HEADERS_MAX} headers together"), "");
    }
    for (operation, headers) in [("set", set), ("add", add)] {
        for name in headers.keys().filter(|_| is_request) {
            check.not_api_header(format_args!("{field}.{operation}.{name}"), name);
        }
    }
    for (name, value) in set {
        let field = format!("{field}.set.{name}");
        if is_request && is_authority(name) {
            authority(check, &field, value);
        } else {
            header(check, &field, name);
            check.header_value(field, value);
        }
    }
    for (name, value) in add {
        let field = format!("{field}.add.{name}");
        header(check, &field, name);
        check.header_value(field, value);
    }
    for (index, name) in remove.iter().enumerate() {
        header(check, &format!("{field}.remove[{index}]"), name);
    }
}

fn authority(check: &mut ResourceCheck, field: &str, host: &str) {
    if host.contains('%') {
        check.error(field, "a host cannot have command operators: it is sent as it is written", "remove the %");
    }
    check.header_text(field, host);
}

fn header(check: &mut ResourceCheck, field: &str, name: &str) {
    if is_authority(name) {
        check.error(field, format!("{name} can only be set, and only on requests"), "use rewrite.authority");
    } else {
        check.header_name(field, name);
    }
}

/// Checks the retry policy of a route or of the mesh.
pub(crate) fn retries(check: &mut ResourceCheck, field: &str, retries: Option<&HttpRetry>) {
    let Some(retries) = retries else { return };
    if retries.attempts > ATTEMPTS_MAX {
        check.error(format_args!("{field}.attempts"), format!("at most {ATTEMPTS_MAX} attempts are allowed"), "");
    }
    let has_settings =
        retries.per_try_timeout.is_some() || !retries.retry_on.is_empty() || retries.retry_remote_localities;
    if retries.attempts == 0 && has_settings {
        let message = "attempts is 0 or missing, which turns retries off, so the other settings have no effect";
        check.error(field, message, "set attempts, or remove them");
    }
    check.duration_or_zero(format_args!("{field}.perTryTimeout"), retries.per_try_timeout);
    check.duration(format_args!("{field}.backoff"), retries.backoff);
    for condition in retries.retry_on.split(',').map(str::trim).filter(|condition| !condition.is_empty()) {
        let status = condition.parse().is_ok_and(|status: u32| (100..=599).contains(&status));
        if !status && !RETRY_CONDITIONS.contains(&condition) {
            let suggestion = did_you_mean(condition, RETRY_CONDITIONS.iter().copied());
            check.error(format_args!("{field}.retryOn"), format!("unknown condition {condition:?}"), suggestion);
        }
    }
}

fn fault(check: &mut ResourceCheck, field: &str, fault: Option<&HttpFault>) {
    let Some(fault) = fault else { return };
    if fault.delay.is_none() && fault.abort.is_none() {
        check.error(field, "a fault needs a delay or an abort", "");
    }
    if let Some(delay) = &fault.delay {
        let field = format!("{field}.delay");
        check.percentage(format_args!("{field}.percentage.value"), delay.percentage.as_ref());
        check.percentage(format_args!("{field}.percent"), Some(delay.percent));
        match delay.fixed_delay {
            Some(duration) => check.duration(format_args!("{field}.fixedDelay"), Some(duration)),
            None => check.error(&field, "a delay needs a fixedDelay", ""),
        }
    }
    if let Some(abort) = &fault.abort {
        let field = format!("{field}.abort");
        check.percentage(format_args!("{field}.percentage.value"), abort.percentage.as_ref());
        match (&abort.http_status, &abort.grpc_status) {
            (Some(status), None) if (200..=599).contains(status) => {}
            (Some(_), None) => {
                check.error(format_args!("{field}.httpStatus"), "the status must be from 200 to 599", "");
            }
            (None, Some(status)) if grpc_status(status).is_some() => {}
            (None, Some(status)) => {
                check.error(format_args!("{field}.grpcStatus"), format!("{status:?} is not a gRPC status"), "");
            }
            _ => check.error(field, "an abort needs exactly one of httpStatus and grpcStatus", ""),
        }
    }
}

fn rewrite(check: &mut ResourceCheck, field: &str, route: &HttpRoute) {
    let Some(rewrite) = &route.rewrite else { return };
    let field = format!("{field}.rewrite");
    if rewrite.uri.is_empty() && rewrite.authority.is_empty() && rewrite.uri_regex_rewrite.is_none() {
        check.error(&field, "a rewrite needs one of uri, authority and uriRegexRewrite", "");
    }
    if !rewrite.uri.is_empty() && !rewrite.uri.starts_with('/') {
        let suggestion = if rewrite.uri.trim().is_empty() {
            "to remove a prefix, match \"/PREFIX/\" and rewrite it to \"/\", or use uriRegexRewrite".to_owned()
        } else {
            format!("use {:?}", format!("/{}", rewrite.uri))
        };
        check.error(format_args!("{field}.uri"), "a path must start with /", suggestion);
    }
    check.header_text(format_args!("{field}.uri"), &rewrite.uri);
    if let Some(regex) = &rewrite.uri_regex_rewrite {
        check.regex_rewrite(&format!("{field}.uriRegexRewrite"), &regex.r#match, &regex.rewrite);
        if !rewrite.uri.is_empty() {
            check.error(&field, "uri and uriRegexRewrite are mutually exclusive", "keep one");
        }
    }
    if !rewrite.authority.is_empty() {
        authority(check, &format!("{field}.authority"), &rewrite.authority);
    }
}

fn tcp_route(check: &mut ResourceCheck, field: &str, route: &TcpRoute) {
    for (index, matched) in route.r#match.iter().enumerate() {
        check.port_or_zero(format_args!("{field}.match[{index}].port"), matched.port);
        warn_of_namespace(check, &format!("{field}.match[{index}]"), &matched.source_namespace);
        check.subnets(format_args!("{field}.match[{index}].destinationSubnets"), &matched.destination_subnets);
        check.labels(format_args!("{field}.match[{index}].sourceLabels"), &matched.source_labels);
    }
    tcp_destinations(check, field, &route.route);
}

fn tcp_destinations(check: &mut ResourceCheck, field: &str, route: &[TcpDestination]) {
    if route.is_empty() {
        check.error(format_args!("{field}.route"), "the route needs a destination", "");
    }
    weights(check, field, &route.iter().map(|to| to.weight).collect::<Vec<_>>());
    for (index, to) in route.iter().enumerate() {
        check_destination(check, &format!("{field}.route[{index}].destination"), to.destination.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::error_fields;

    #[test]
    fn the_headers_that_a_route_adds_are_bounded_together() {
        let value = "a".repeat(16_000);
        let headers = format!("headers: {{response: {{set: {{a: {value}, b: {value}}}}}}}");
        let cors = format!("corsPolicy: {{allowOrigin: [a], exposeHeaders: [{value}]}}");
        let to = format!("{{destination: {{host: a}}, weight: 1, {headers}}}");
        for (hosts, route, is_valid) in [
            ("a", format!("{headers}, route: [{to}, {to}]"), true),
            ("a", format!("{headers}, {cors}, route: [{to}]"), false),
            ("a", format!("{headers}, {cors}, delegate: {{name: b}}"), false),
            ("", format!("route: [{to}]"), true),
            ("", format!("{headers}, route: [{to}]"), false),
        ] {
            let found = error_fields("VirtualService", &format!("{{hosts: [{hosts}], http: [{{{route}}}]}}"));
            assert_eq!(found, Vec::from_iter((!is_valid).then_some("spec.http[0]")), "{}", route.replace(&value, "…"));
        }
    }

    #[test]
    fn no_resource_sets_the_headers_of_api_products() {
        let route = "{hosts: [a], http: [{route: [{destination: {host: a}}], headers: {request: {add: {NAME: a}}}}]}";
        let filter = "{parentRefs: [{name: a}], rules: [{filters: [{type: RequestHeaderModifier, \
                      requestHeaderModifier: {set: [{name: NAME, value: a}]}}]}]}";
        let jwt =
            "{jwtRules: [{issuer: a, jwksUri: 'https://a.test', outputClaimToHeaders: [{header: NAME, claim: a}]}]}";
        for (kind, spec) in [("VirtualService", route), ("HTTPRoute", filter), ("RequestAuthentication", jwt)] {
            for (name, expected) in [("x-client", 0), ("x-api-client", 1), ("X_Api.Product", 1)] {
                assert_eq!(error_fields(kind, &spec.replace("NAME", name)).len(), expected, "{kind} {name}");
            }
        }
    }
}
