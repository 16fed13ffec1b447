//! Compiles the routes of a virtual service to Envoy's routes and clusters.

mod connections;
mod cors;
mod fault;
pub(crate) mod options;
mod retries;

use std::collections::{BTreeMap, HashMap};

use proto::{
    envoy::{
        config::{
            core::v3::{
                HeaderValue, HeaderValueOption, Metadata, RuntimeFractionalPercent,
                header_value_option::HeaderAppendAction,
            },
            route::v3::{
                DirectResponseAction, HeaderMatcher, QueryParameterMatcher, RedirectAction, Route, RouteAction,
                RouteMatch, WeightedCluster,
                header_matcher::HeaderMatchSpecifier,
                query_parameter_matcher::QueryParameterMatchSpecifier,
                redirect_action::{PathRewriteSpecifier, RedirectResponseCode, SchemeRewriteSpecifier},
                route,
                route_action::{ClusterSpecifier, HostRewriteSpecifier, MaxStreamDuration, RequestMirrorPolicy},
                route_match::PathSpecifier,
                weighted_cluster::{ClusterWeight, cluster_weight},
            },
        },
        r#type::matcher::v3::{MetadataMatcher, RegexMatchAndSubstitute},
    },
    google::protobuf::{Any, Duration},
};
use resources::{
    Id, Kind, MESH, Percent, StringMatch,
    kinds::{
        config_map::MeshConfig,
        gateway_api::AttachmentPoint,
        virtual_service::{
            self, DerivePort, Destination, HeaderOperations, Headers, HttpBody, HttpMatchRequest, HttpRedirect,
            HttpRoute, HttpRouteDestination, TcpDestination, TcpRoute, TlsMatch, TlsRoute, case_insensitive,
            is_authority, path,
        },
    },
    selects,
};
use types::names::{DISCOVERY_METADATA, ROUTE_INDEX_KEY};

use super::{
    http_filters::{CORS, FAULT},
    jwt::claim_matcher,
    names::outbound_cluster,
    wire::{
        any, boolean, duration, fields, inline, match_header, metadata, number, regex, safe_regex_matcher,
        string_matcher, string_value,
    },
};
use crate::mesh::{
    ServiceRegistry, Snapshot,
    gateway_api::Resolver,
    virtual_services::{delegated_routes, gateway_name},
};
use connections::{tcp_match_applies, tls_match_applies};
pub(super) use cors::cors_policy;
use fault::{fault_filter, fractional_percent};
use retries::retry_policy;

pub(crate) use connections::{ConnectionMatch, ConnectionRoute, connection_routes};
pub(crate) use retries::{RETRY_ON, inbound_retry_policy};

/// The names of clusters with their weights.
pub(crate) type WeightedClusters = Vec<(String, u32)>;

/// Decides which routes of a virtual service apply, and which clusters their destinations mean.
#[derive(Clone, Copy)]
pub(crate) struct RouteContext<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) registry: &'a ServiceRegistry,
    /// The virtual service. Hosts without a dot are Services of its namespace.
    pub(crate) service: &'a Id,
    /// The gateway that receives the requests, `NAMESPACE/NAME`, or `mesh`.
    pub(crate) gateway: &'a str,
    /// The port that clients sent the requests to.
    pub(crate) port: u16,
    /// The namespace of the proxy.
    pub(crate) namespace: &'a str,
    /// The labels of the proxy's workload.
    pub(crate) labels: &'a BTreeMap<String, String>,
}

impl<'a> RouteContext<'a> {
    /// The context of routes that were translated from the resource `id` of another API. They have no conditions on the proxy.
    pub(super) fn translated(resolver: Resolver<'a>, id: &'a Id, attachment_point: AttachmentPoint, port: u16) -> Self {
        static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();
        let Resolver { snapshot, registry } = resolver;
        let gateway = if attachment_point == AttachmentPoint::Sidecar { MESH } else { "*" };
        Self { snapshot, registry, service: id, gateway, port, namespace: &id.namespace, labels: &NO_LABELS }
    }
}

/// Envoy's routes for those of a virtual service. Routes after the first catch-all are omitted.
pub(crate) fn http_routes(specs: &[HttpRoute], context: RouteContext<'_>) -> Vec<Route> {
    let mut routes = Vec::new();
    for (index, spec) in specs.iter().enumerate() {
        let first = routes.len();
        if let Some(delegate) = &spec.delegate {
            let specs = delegated_routes(delegate, context.snapshot, context.service, spec);
            routes.extend(http_routes(&specs, RouteContext { service: &delegate.id(context.service), ..context }));
        } else if spec.r#match.is_empty() {
            routes.push(http_route(spec, index, None, context));
        } else {
            let matches = spec.r#match.iter().filter(|matched| applies(matched, context));
            routes.extend(matches.map(|matched| http_route(spec, index, Some(matched), context)));
        }
        options::apply_settings(&mut routes[first..], &spec.name, context);
        // Compiling later routes would also give the proxy their clusters.
        if let Some(last) = routes[first..].iter().position(is_catch_all) {
            routes.truncate(first + last + 1);
            break;
        }
    }
    routes
}

/// Whether a route matches every request.
pub(crate) fn is_catch_all(route: &Route) -> bool {
    let Some(matched) = &route.r#match else { return false };
    let has_every_path = match &matched.path_specifier {
        Some(PathSpecifier::Prefix(prefix)) => prefix == "/",
        Some(PathSpecifier::SafeRegex(expression)) => expression.regex == ".*",
        _ => false,
    };
    has_every_path
        && matched.headers.is_empty()
        && matched.query_parameters.is_empty()
        && matched.dynamic_metadata.is_empty()
}

/// The only route of a port without a virtual service.
pub(crate) fn default_route(cluster: String, mesh: &MeshConfig) -> Route {
    let action = RouteAction {
        cluster_specifier: Some(ClusterSpecifier::Cluster(cluster)),
        retry_policy: retry_policy(None, mesh),
        ..with_timeout(Duration::default())
    };
    plain_route(types::names::DEFAULT_ROUTE, every_path(), route::Action::Route(action))
}

/// An action with a timeout, of which zero is none. It also makes Envoy cancel a call at its `grpc-timeout`, as our
/// proxy always does.
#[expect(
    deprecated,
    reason = "Envoy ignores `timeout` along with `max_stream_duration`, so Istio uses `max_grpc_timeout` too"
)]
fn with_timeout(timeout: Duration) -> RouteAction {
    let action = RouteAction { timeout: Some(timeout), ..Default::default() };
    if timeout != Duration::default() {
        return RouteAction { max_grpc_timeout: Some(timeout), ..action };
    }
    // Unlike with `max_grpc_timeout`, a deadline that the client has chosen does not count for outlier detection.
    let unbounded = MaxStreamDuration { grpc_timeout_header_max: Some(Duration::default()), ..Default::default() };
    RouteAction { max_stream_duration: Some(unbounded), ..action }
}

/// A route without metadata, header mutations and filter settings.
pub(super) fn plain_route(name: &str, matched: RouteMatch, action: route::Action) -> Route {
    Route { name: name.to_owned(), r#match: Some(matched), action: Some(action), ..Default::default() }
}

pub(super) fn every_path() -> RouteMatch {
    RouteMatch { path_specifier: Some(PathSpecifier::Prefix("/".to_owned())), ..Default::default() }
}

/// Whether a match can apply to any request of this proxy. Its gateway, port and source workload are known at compile time.
fn applies(matched: &HttpMatchRequest, context: RouteContext<'_>) -> bool {
    is_for_gateway(&matched.gateways, context)
        && (matched.port == 0 || matched.port == u32::from(context.port))
        && (matched.source_namespace.is_empty() || matched.source_namespace == context.namespace)
        && selects(&matched.source_labels, context.labels)
}

/// Whether `gateways` is empty or names the gateway of the context.
pub(super) fn is_for_gateway(gateways: &[String], context: RouteContext<'_>) -> bool {
    gateways.is_empty() || gateways.iter().any(|name| gateway_name(name, &context.service.namespace) == context.gateway)
}

fn http_route(route: &HttpRoute, index: usize, matched: Option<&HttpMatchRequest>, context: RouteContext<'_>) -> Route {
    let name = route.route_name(matched);
    let action = if let Some(redirect) = &route.redirect {
        route::Action::Redirect(redirect_action(redirect, context.port))
    } else if let Some(response) = &route.direct_response {
        let body = response.body.as_ref().and_then(HttpBody::content).and_then(inline);
        route::Action::DirectResponse(DirectResponseAction { status: response.status, body, ..Default::default() })
    } else {
        route::Action::Route(route_action(route, context))
    };
    let mutations = HeaderMutations::of(route_headers(route));
    Route {
        name,
        stat_prefix: matched.map(|matched| matched.stat_prefix.clone()).unwrap_or_default(),
        metadata: Some(source_metadata(context.service, index)),
        r#match: Some(matched.map_or_else(every_path, route_match)),
        action: Some(action),
        typed_per_filter_config: filter_config(route),
        request_headers_to_add: mutations.request_add,
        request_headers_to_remove: mutations.request_remove,
        response_headers_to_add: mutations.response_add,
        response_headers_to_remove: mutations.response_remove,
        ..Default::default()
    }
}

/// The header operations of a route, then those of its only destination. Source: Istio's `processDestination`.
fn route_headers(route: &HttpRoute) -> impl Iterator<Item = &Headers> {
    let only = route.route.first().filter(|_| route.route.len() == 1);
    route.headers.iter().chain(only.and_then(|to| to.headers.as_ref()))
}

/// Names the source resource of a route, in Istio's format. A proxy that rejects the route puts it into its error
/// message. Most routes of a virtual service have no name, so their traffic is counted by the index.
fn source_metadata(service: &Id, index: usize) -> Metadata {
    let Id { kind, namespace, name } = service;
    let path = match kind {
        Kind::VirtualService => {
            format!("/apis/networking.istio.io/v1alpha3/namespaces/{namespace}/virtual-service/{name}")
        }
        _ => format!("/apis/{}/namespaces/{namespace}/{}/{name}", kind.api_version(), kind.name()),
    };
    let route_index = (DISCOVERY_METADATA, fields([(ROUTE_INDEX_KEY, string_value(&index.to_string()))]));
    let route_index = (*kind == Kind::VirtualService).then_some(route_index);
    metadata([("istio", fields([("config", string_value(&path))]))].into_iter().chain(route_index))
}

fn filter_config(route: &HttpRoute) -> HashMap<String, Any> {
    let fault = route.fault.as_ref().map(|spec| (FAULT.to_owned(), any(&fault_filter(spec))));
    let cors = route.cors_policy.as_ref().map(|policy| (CORS.to_owned(), any(&cors_policy(policy))));
    fault.into_iter().chain(cors).collect()
}

fn route_match(matched: &HttpMatchRequest) -> RouteMatch {
    let path = match matched.uri.as_ref() {
        Some(StringMatch { exact: Some(path), .. }) => PathSpecifier::Path(path.clone()),
        Some(StringMatch { prefix: Some(prefix), .. }) => PathSpecifier::Prefix(prefix.clone()),
        // Envoy rejects `case_sensitive` for regular expressions. The expression itself can ignore case.
        Some(StringMatch { regex: Some(text), .. }) if matched.ignore_uri_case => {
            PathSpecifier::SafeRegex(regex(&case_insensitive(text)))
        }
        Some(StringMatch { regex: Some(text), .. }) => PathSpecifier::SafeRegex(regex(text)),
        _ => PathSpecifier::Prefix("/".to_owned()),
    };
    let is_regex = matches!(path, PathSpecifier::SafeRegex(_));
    RouteMatch {
        path_specifier: Some(path),
        case_sensitive: (matched.ignore_uri_case && !is_regex).then(|| boolean(false)).flatten(),
        headers: header_matchers(matched),
        dynamic_metadata: claim_matchers(matched),
        query_parameters: matched.query_params.iter().map(|(name, value)| query_matcher(name, value)).collect(),
        ..Default::default()
    }
}

fn header_matchers<'a>(matched: &'a HttpMatchRequest) -> Vec<HeaderMatcher> {
    let pseudo = [(":scheme", &matched.scheme), (":method", &matched.method), (":authority", &matched.authority)];
    let pseudo = pseudo.into_iter().filter_map(|(name, value)| Some(header_matcher(name, value.as_ref()?)));
    let headers =
        |map: &'a BTreeMap<String, StringMatch>| map.iter().filter(|(name, _)| !virtual_service::is_claim(name));
    let with = headers(&matched.headers).map(|(name, value)| header_matcher(name, value));
    let without = headers(&matched.without_headers).map(|(name, value)| HeaderMatcher {
        invert_match: true,
        treat_missing_header_as_empty: string_matcher(value).is_some(),
        ..header_matcher(name, value)
    });
    pseudo.chain(with).chain(without).collect()
}

fn header_matcher(name: &str, value: &StringMatch) -> HeaderMatcher {
    let specifier = match string_matcher(value) {
        Some(matcher) => HeaderMatchSpecifier::StringMatch(matcher),
        None => HeaderMatchSpecifier::PresentMatch(true),
    };
    match_header(&name.to_ascii_lowercase(), specifier)
}

fn query_matcher(name: &str, value: &StringMatch) -> QueryParameterMatcher {
    let specifier = match string_matcher(value) {
        Some(matcher) => QueryParameterMatchSpecifier::StringMatch(matcher),
        None => QueryParameterMatchSpecifier::PresentMatch(true),
    };
    QueryParameterMatcher { name: name.to_owned(), query_parameter_match_specifier: Some(specifier) }
}

fn route_action(route: &HttpRoute, context: RouteContext<'_>) -> RouteAction {
    let rewrite = route.rewrite.as_ref();
    let mesh = &context.snapshot.mesh_config;
    let regex_rewrite = rewrite.and_then(|rewrite| rewrite.uri_regex_rewrite.as_ref()).map(|rewrite| {
        RegexMatchAndSubstitute { pattern: Some(regex(&rewrite.r#match)), substitution: rewrite.rewrite.clone() }
    });
    // As in Istio, a fault disables timeout and retries, which would hide it from the caller.
    let no_fault = route.fault.is_none();
    let timeout = route.timeout.filter(|_| no_fault).map(|value| duration(value.0)).unwrap_or_default();
    let authority = rewrite.map(|rewrite| rewrite.authority.clone()).filter(|authority| !authority.is_empty());
    let authority = authority.or_else(|| route_headers(route).find_map(set_authority));
    RouteAction {
        cluster_specifier: Some(cluster_specifier(&route.route, authority.is_some(), context)),
        prefix_rewrite: rewrite.map(|rewrite| rewrite.uri.clone()).unwrap_or_default(),
        regex_rewrite,
        host_rewrite_specifier: authority.map(HostRewriteSpecifier::HostRewriteLiteral),
        retry_policy: if no_fault { retry_policy(route.retries.as_ref(), mesh) } else { None },
        request_mirror_policies: mirror_policies(route, context),
        append_x_forwarded_host: mesh.proxy_headers().x_forwarded_host.is_some_and(|header| header.enabled),
        ..with_timeout(timeout)
    }
}

/// A single destination, or several with their weights. Destinations with weight 0 are omitted.
/// `has_authority`: the route rewrites the host, which in Istio wins over the rewrite of a destination.
fn cluster_specifier(
    destinations: &[HttpRouteDestination],
    has_authority: bool,
    context: RouteContext<'_>,
) -> ClusterSpecifier {
    if let [only] = destinations {
        return ClusterSpecifier::Cluster(destination_cluster(only.destination.as_ref(), context));
    }
    let clusters = destinations.iter().filter(|to| to.weight > 0).map(|to| weighted(to, has_authority, context));
    ClusterSpecifier::WeightedClusters(WeightedCluster { clusters: clusters.collect(), ..Default::default() })
}

fn weighted(to: &HttpRouteDestination, has_authority: bool, context: RouteContext<'_>) -> ClusterWeight {
    let mutations = HeaderMutations::of(to.headers.iter());
    let authority = to.headers.as_ref().filter(|_| !has_authority).and_then(set_authority);
    ClusterWeight {
        name: destination_cluster(to.destination.as_ref(), context),
        weight: number(to.weight),
        request_headers_to_add: mutations.request_add,
        request_headers_to_remove: mutations.request_remove,
        response_headers_to_add: mutations.response_add,
        response_headers_to_remove: mutations.response_remove,
        host_rewrite_specifier: authority.map(cluster_weight::HostRewriteSpecifier::HostRewriteLiteral),
        ..Default::default()
    }
}

/// The cluster of a destination. The port is that of the destination, else the only port of the host, else the port that
/// the client sent the request to.
pub(super) fn destination_cluster(destination: Option<&Destination>, context: RouteContext<'_>) -> String {
    let Some(destination) = destination else { return String::new() };
    let name = context.snapshot.domain.fqdn(&destination.host, &context.service.namespace);
    let host = context.registry.resolve(&name, &context.service.namespace);
    let (name, ports) = host.map_or((&name, &[][..]), |host| (&host.name, &host.ports));
    let named = destination.port.as_ref().and_then(|port| u16::try_from(port.number).ok());
    let port = named.unwrap_or(match ports {
        [only] => only.number,
        _ => context.port,
    });
    outbound_cluster(port, &destination.subset, name)
}

fn redirect_action(redirect: &HttpRedirect, request_port: u16) -> RedirectAction {
    let path = if !redirect.uri.is_empty() {
        Some(PathRewriteSpecifier::PathRedirect(redirect.uri.clone()))
    } else if redirect.prefix_rewrite.is_empty() {
        None
    } else {
        Some(PathRewriteSpecifier::PrefixRewrite(redirect.prefix_rewrite.clone()))
    };
    let scheme = Some(redirect.scheme.clone()).filter(|scheme| !scheme.is_empty());
    let code = match redirect.redirect_code {
        302 => RedirectResponseCode::Found,
        303 => RedirectResponseCode::SeeOther,
        307 => RedirectResponseCode::TemporaryRedirect,
        308 => RedirectResponseCode::PermanentRedirect,
        _ => RedirectResponseCode::MovedPermanently,
    };
    RedirectAction {
        host_redirect: redirect.authority.clone(),
        port_redirect: redirect_port(redirect, request_port),
        response_code: code.into(),
        scheme_rewrite_specifier: scheme.map(SchemeRewriteSpecifier::SchemeRedirect),
        path_rewrite_specifier: path,
        ..Default::default()
    }
}

/// The port that a redirect names. 0 means the default of its scheme.
fn redirect_port(redirect: &HttpRedirect, request_port: u16) -> u32 {
    let is_derived = redirect.derive_port == Some(DerivePort::FromRequestPort);
    match (redirect.scheme.as_str(), if is_derived { request_port.into() } else { redirect.port }) {
        ("http", 80) | ("https", 443) => 0,
        ("", 80 | 443) if is_derived => 0,
        (_, port) => port,
    }
}

/// Header mutations, in Envoy's form.
#[derive(Default)]
struct HeaderMutations {
    request_add: Vec<HeaderValueOption>,
    request_remove: Vec<String>,
    response_add: Vec<HeaderValueOption>,
    response_remove: Vec<String>,
}

impl HeaderMutations {
    fn of<'a>(headers: impl Iterator<Item = &'a Headers>) -> Self {
        let mut all = Self::default();
        for Headers { request, response } in headers {
            all.request_add.extend(additions(request.as_ref()));
            all.request_remove.extend(request.iter().flat_map(|operations| operations.remove.clone()));
            all.response_add.extend(additions(response.as_ref()));
            all.response_remove.extend(response.iter().flat_map(|operations| operations.remove.clone()));
        }
        all
    }
}

fn additions(operations: Option<&HeaderOperations>) -> Vec<HeaderValueOption> {
    let Some(operations) = operations else { return Vec::new() };
    let option = |(key, value): (&String, &String), action: HeaderAppendAction| HeaderValueOption {
        header: Some(HeaderValue { key: key.clone(), value: value.clone(), ..Default::default() }),
        append_action: action.into(),
        ..Default::default()
    };
    let set = operations.set.iter().filter(|(name, _)| !is_authority(name));
    let set = set.map(|pair| option(pair, HeaderAppendAction::OverwriteIfExistsOrAdd));
    let add = operations.add.iter().map(|pair| option(pair, HeaderAppendAction::AppendIfExistsOrAdd));
    set.chain(add).collect()
}

/// The value of the host rewrite. Envoy does not treat it as a header.
fn set_authority(headers: &Headers) -> Option<String> {
    let set = &headers.request.as_ref()?.set;
    set.iter().find(|(name, _)| is_authority(name)).map(|(_, value)| value.clone())
}

/// The weighted clusters of the first TCP route that matches.
pub(crate) fn tcp_clusters(routes: &[TcpRoute], context: RouteContext<'_>) -> Option<WeightedClusters> {
    let is_match = |route: &&TcpRoute| {
        route.r#match.is_empty() || route.r#match.iter().any(|matched| tcp_match_applies(matched, context))
    };
    routes.iter().find(is_match).map(|route| weighted_clusters(&route.route, context))
}

/// The SNI hosts of each TLS passthrough route, and the weighted clusters that it routes to.
pub(crate) fn tls_clusters<'a>(
    routes: &'a [TlsRoute],
    context: RouteContext<'_>,
) -> Vec<(Vec<&'a str>, WeightedClusters)> {
    let is_match = |matched: &&TlsMatch| tls_match_applies(matched, context);
    let names = |route: &'a TlsRoute| {
        let matches = route.r#match.iter().filter(is_match);
        matches.flat_map(|matched| &matched.sni_hosts).map(String::as_str).collect::<Vec<_>>()
    };
    let all = routes.iter().map(|route| (names(route), weighted_clusters(&route.route, context)));
    all.filter(|(names, _)| !names.is_empty()).collect()
}

pub(super) fn weighted_clusters(route: &[TcpDestination], context: RouteContext<'_>) -> WeightedClusters {
    let single = route.len() == 1;
    let weighted = route.iter().filter(|to| single || to.weight > 0);
    weighted.map(|to| (destination_cluster(to.destination.as_ref(), context), to.weight.max(1))).collect()
}

/// The mirrors of a route in Envoy's form. Those that get no requests are omitted.
pub(super) fn mirror_policies(route: &HttpRoute, context: RouteContext<'_>) -> Vec<RequestMirrorPolicy> {
    let value = |percentage: &Option<Percent>| percentage.as_ref().map(|percentage| percentage.value);
    let single = (&route.mirror, value(&route.mirror_percentage).or(route.mirror_percent.map(f64::from)));
    let listed = route.mirrors.iter().map(|mirror| (&mirror.destination, value(&mirror.percentage)));
    let all = listed.chain([single]).filter_map(|(to, percent)| Some((to.as_ref()?, percent.unwrap_or(100.0))));
    let policy = |(to, percent)| RequestMirrorPolicy {
        cluster: destination_cluster(Some(to), context),
        runtime_fraction: Some(RuntimeFractionalPercent {
            default_value: Some(fractional_percent(percent)),
            ..Default::default()
        }),
        // A server that routes by host would not recognize a name that ends with `-shadow`.
        disable_shadow_host_suffix_append: true,
        ..Default::default()
    };
    all.filter(|(_, percent)| *percent > 0.0).map(policy).collect()
}

/// The JWT claim conditions of a match, as Envoy's metadata matchers.
pub(super) fn claim_matchers(matched: &HttpMatchRequest) -> Vec<MetadataMatcher> {
    let condition = |(header, value): (&String, &StringMatch), invert| {
        // Without a condition, the claim has to be present.
        let text = string_matcher(value).unwrap_or_else(|| safe_regex_matcher(".*"));
        Some(MetadataMatcher { invert, ..claim_matcher(&path(header)?, &text) })
    };
    let with = matched.headers.iter().filter_map(|one| condition(one, false));
    with.chain(matched.without_headers.iter().filter_map(|one| condition(one, true))).collect()
}

/// A route that responds to every request with a status.
pub(super) fn direct_response(name: &str, status: u32) -> Route {
    let response = DirectResponseAction { status, ..Default::default() };
    plain_route(name, every_path(), route::Action::DirectResponse(response))
}
