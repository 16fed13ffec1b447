//! The listener and the routes of a gRPC channel to `xds:///HOST[:PORT]`. Source: gRFC A27.
//!
//! - A route whose action gRPC lacks keeps its match, and fails its calls. They do not fall through to a later route.
//! - All calls fail while a Lua script applies to them, because gRPC cannot run it.

use compiler::messages::{any, from_ads, http_filter};
use proto::{
    envoy::{
        config::{
            cluster::v3::Cluster,
            listener::v3::{ApiListener, Listener},
            route::v3::{
                RetryPolicy, Route, RouteAction, RouteConfiguration, VirtualHost, WeightedCluster,
                route::Action,
                route_action::{
                    ClusterSpecifier, HashPolicy, MaxStreamDuration,
                    hash_policy::{FilterState, PolicySpecifier},
                },
                weighted_cluster::ClusterWeight,
            },
        },
        extensions::{
            filters::{
                http::{fault::v3::HttpFault, router::v3::Router},
                network::http_connection_manager::v3::{
                    HttpConnectionManager, Rds, http_connection_manager::RouteSpecifier,
                },
            },
            upstreams::http::v3::HttpProtocolOptions,
        },
    },
    google::protobuf::Duration,
};
use types::names::{BLACK_HOLE_CLUSTER, CLOSED_OUTBOUND_LISTENER, HTTP_PROXY_ROUTES};

use crate::{
    route_match,
    translation::{Translation, TranslationBuilder},
};

const FAULT: &str = "envoy.filters.http.fault";
/// The longest DNS name with a port.
const TARGET_BYTES_MAX: usize = 259;
/// A shorter backoff gets gRPC's default of 25 ms. With 1 ms, some retries of grpcio 1.85 hang.
const BACKOFF_NANOS_MIN: i32 = 10_000_000;
/// The denominator of the compiler's runtime fractions.
const MILLION: u64 = 1_000_000;

/// The host of a target. `None` if the name is no target.
pub(crate) fn host(target: &str) -> Option<String> {
    let is_valid = (1..=TARGET_BYTES_MAX).contains(&target.len()) && !target.contains(['/', '*']);
    let with_port = target.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    is_valid.then(|| with_port.map_or(target, |(host, _)| host).to_ascii_lowercase())
}

/// Translates the listener and the routes for a gRPC target. `None` if the name is no target.
pub(crate) fn translate(target: &str, is_c_core: bool, mut builder: TranslationBuilder<'_>) -> Option<Translation> {
    let tables = [format!("{HTTP_PROXY_ROUTES}/{}", host(target)?), HTTP_PROXY_ROUTES.to_owned()];
    let found = tables.iter().find_map(|table| virtual_host(builder.read(table)?, &target.to_ascii_lowercase()));
    let is_open = builder.read::<Listener>(CLOSED_OUTBOUND_LISTENER).is_none();
    let mut sidecar = found.filter(|_| is_open).unwrap_or_default().routes;
    make_fractions_independent(&mut sidecar);
    if is_c_core {
        sidecar.iter_mut().for_each(extend_timeout);
    }
    let mut routes: Vec<_> = sidecar.into_iter().flat_map(|one| route(one, target, &mut builder)).collect();
    if routes.is_empty() {
        routes = route(Route { r#match: Some(route_match::every_call()), ..Default::default() }, target, &mut builder);
    }
    let host = VirtualHost { name: target.to_owned(), domains: vec!["*".to_owned()], routes, ..Default::default() };
    builder.write(
        target,
        &RouteConfiguration { name: target.to_owned(), virtual_hosts: vec![host], ..Default::default() },
    );
    builder.write(target, &listener(target));
    Some(builder.finish())
}

fn listener(target: &str) -> Listener {
    let routes = Rds { config_source: Some(from_ads()), route_config_name: target.to_owned() };
    let manager = HttpConnectionManager {
        route_specifier: Some(RouteSpecifier::Rds(routes)),
        http_filters: vec![
            http_filter(FAULT, any(&HttpFault::default())),
            http_filter("router", any(&Router::default())),
        ],
        ..Default::default()
    };
    let api_listener = Some(ApiListener { api_listener: Some(any(&manager)) });
    Listener { name: target.to_owned(), api_listener, ..Default::default() }
}

/// Envoy's search order: the exact domain, the longest suffix, the longest prefix, `*`.
fn virtual_host(table: RouteConfiguration, authority: &str) -> Option<VirtualHost> {
    let rank = |domain: &String| match (domain.strip_suffix('*'), domain.strip_prefix('*')) {
        (Some(prefix), _) => authority.starts_with(prefix).then_some((0, prefix.len())),
        (None, Some(suffix)) => authority.ends_with(suffix).then_some((1, suffix.len())),
        (None, None) => (domain == authority).then_some((2, 0)),
    };
    let ranked =
        table.virtual_hosts.into_iter().filter_map(|host| Some((host.domains.iter().filter_map(rank).max()?, host)));
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, host)| host)
}

/// The timeouts of gRPC's C core expire one to two seconds early, so a short one would fail every call. Measured with
/// grpcio 1.85 and 1.86.
fn extend_timeout(route: &mut Route) {
    if let Some(Action::Route(RouteAction { timeout: Some(timeout), .. })) = &mut route.action
        && *timeout != Duration::default()
    {
        timeout.seconds += 2;
    }
}

/// Envoy draws one random number for a request, so the fractions of consecutive routes are cumulative. gRPC draws one
/// for each route.
fn make_fractions_independent(routes: &mut [Route]) {
    let mut taken = 0;
    for matched in routes.iter_mut().filter_map(|route| route.r#match.as_mut()) {
        let Some(fraction) = matched.runtime_fraction.as_mut().and_then(|one| one.default_value.as_mut()) else {
            taken = 0;
            continue;
        };
        let cumulative = u64::from(fraction.numerator);
        let of_rest = cumulative.saturating_sub(taken) * MILLION / MILLION.saturating_sub(taken).max(1);
        fraction.numerator = of_rest.try_into().unwrap_or(u32::MAX);
        taken = cumulative;
    }
}

fn route(mut sidecar: Route, target: &str, builder: &mut TranslationBuilder<'_>) -> Vec<Route> {
    let matches = sidecar.r#match.map_or_default(|matched| route_match::translate(&matched, target));
    if matches.is_empty() {
        return Vec::new();
    }
    let forward = match sidecar.action {
        Some(Action::Route(action)) => action,
        _ => RouteAction::default(),
    };
    let route = Route {
        name: sidecar.name,
        action: Some(Action::Route(action(forward, builder))),
        typed_per_filter_config: sidecar.typed_per_filter_config.remove_entry(FAULT).into_iter().collect(),
        ..Default::default()
    };
    matches.into_iter().map(|matched| Route { r#match: Some(matched), ..route.clone() }).collect()
}

fn action(sidecar: RouteAction, builder: &mut TranslationBuilder<'_>) -> RouteAction {
    let mut hash_policy = Vec::new();
    let mut refer_to = |name: String| {
        let name = if name.is_empty() { BLACK_HOLE_CLUSTER.to_owned() } else { name };
        let policy = builder.read(&name).and_then(|cluster| hash_policy_of(&cluster));
        hash_policy.extend(policy.filter(|policy| !hash_policy.contains(policy)));
        name
    };
    let clusters = match sidecar.cluster_specifier {
        Some(ClusterSpecifier::Cluster(name)) => ClusterSpecifier::Cluster(refer_to(name)),
        Some(ClusterSpecifier::WeightedClusters(weighted)) if !weighted.clusters.is_empty() => {
            let one = |one: ClusterWeight| ClusterWeight {
                name: refer_to(one.name),
                weight: one.weight,
                ..Default::default()
            };
            let clusters = weighted.clusters.into_iter().map(one).collect();
            ClusterSpecifier::WeightedClusters(WeightedCluster { clusters, ..Default::default() })
        }
        _ => ClusterSpecifier::Cluster(refer_to(BLACK_HOLE_CLUSTER.to_owned())),
    };
    let timeout = sidecar.timeout.filter(|timeout| *timeout != Duration::default());
    RouteAction {
        cluster_specifier: Some(clusters),
        hash_policy,
        max_stream_duration: timeout
            .map(|limit| MaxStreamDuration { max_stream_duration: Some(limit), ..Default::default() }),
        retry_policy: sidecar.retry_policy.as_ref().and_then(retry_policy),
        ..Default::default()
    }
}

/// A sidecar has the hash policy in the cluster, and gRPC in the route. Source: gRFC A42.
fn hash_policy_of(cluster: &Cluster) -> Option<HashPolicy> {
    let mut options = cluster.typed_extension_protocol_options.values();
    let options: HttpProtocolOptions = options.find_map(|options| filters::protobuf::unpack(options).ok())?;
    let specifier = match options.hash_policy.into_iter().next()?.policy_specifier? {
        PolicySpecifier::Header(mut header) => {
            header.header_name.make_ascii_lowercase();
            PolicySpecifier::Header(header)
        }
        // gRPC has no cookies, query or source address. Its nearest thing to a session is the channel.
        _ => PolicySpecifier::FilterState(FilterState { key: "io.grpc.channel_id".to_owned() }),
    };
    Some(HashPolicy { policy_specifier: Some(specifier), terminal: false })
}

/// gRPC retries by status only, and by itself the calls that no server has seen. Source: gRFC A44.
fn retry_policy(sidecar: &RetryPolicy) -> Option<RetryPolicy> {
    let statuses = sidecar.retry_on.split(',').filter_map(|condition| match condition {
        "cancelled" | "deadline-exceeded" | "internal" | "resource-exhausted" | "unavailable" => Some(condition),
        "5xx" | "gateway-error" | "reset" => Some("unavailable"),
        "retriable-status-codes" if sidecar.retriable_status_codes.contains(&503) => Some("unavailable"),
        _ => None,
    });
    let retry_on = statuses.collect::<Vec<_>>().join(",");
    let is_long_enough = |base: Duration| base.seconds > 0 || base.nanos >= BACKOFF_NANOS_MIN;
    (!retry_on.is_empty()).then(|| RetryPolicy {
        retry_on,
        num_retries: sidecar.num_retries,
        retry_back_off: sidecar.retry_back_off.filter(|backoff| backoff.base_interval.is_some_and(is_long_enough)),
        ..Default::default()
    })
}
