//! Encodes the actions of routes.
//!
//! `ends_with_slash` says whether the route has matched a prefix with its slash, and not a whole path.

use std::time::Duration;

use model::{Backend, Destination, Fraction, PathRewrite, Redirect};
use proto::envoy::{
    config::route::v3::{
        DirectResponseAction, RedirectAction, RouteAction, WeightedCluster,
        redirect_action::{PathRewriteSpecifier, RedirectResponseCode, SchemeRewriteSpecifier},
        route::Action,
        route_action::{
            ClusterSpecifier, HostRewriteSpecifier, MaxStreamDuration, RequestMirrorPolicy, UpgradeConfig,
            upgrade_config::ConnectConfig,
        },
        weighted_cluster::{ClusterWeight, cluster_weight},
    },
    r#type::matcher::v3::RegexMatchAndSubstitute,
};
use types::names::REVOKED_BACKEND_PREFIX;

use super::{
    RouteDefaults,
    policies::{EncodedPolicies, fits_weighted_cluster, runtime_fraction},
    retries,
};
use crate::encode::{
    names::cluster_of,
    wire::{duration, inline, number, regex},
};

/// No cluster has this name, so proxies close the connections that are meant for it.
const INVALID_BACKEND: &str = "InvalidBackend";

/// The names of clusters with their weights.
type WeightedClusters = Vec<(String, u32)>;

pub(super) fn forward(
    clusters: ClusterSpecifier,
    policies: &EncodedPolicies<'_>,
    ends_with_slash: bool,
    defaults: &RouteDefaults,
) -> Action {
    let (prefix_rewrite, regex_rewrite) = match policies.path {
        None => (String::new(), None),
        Some(PathRewrite::Prefix(prefix)) => (prefix.clone(), None),
        Some(PathRewrite::Segments(path)) => (new_prefix(path, ends_with_slash), None),
        Some(PathRewrite::Full(path)) => (String::new(), Some(substitute(PathRewrite::WHOLE_PATH, path))),
        Some(PathRewrite::Regex { pattern, substitution }) => (String::new(), Some(substitute(pattern, substitution))),
    };
    Action::Route(RouteAction {
        cluster_specifier: Some(clusters),
        prefix_rewrite,
        regex_rewrite,
        host_rewrite_specifier: policies.host.cloned().map(HostRewriteSpecifier::HostRewriteLiteral),
        append_x_forwarded_host: defaults.appends_forwarded_host,
        idle_timeout: policies.idle_timeout.map(duration),
        retry_policy: retries::encode(policies.retry.unwrap_or(&defaults.retry)),
        request_mirror_policies: policies.mirrors.iter().map(|(to, fraction)| mirror(to, *fraction)).collect(),
        ..with_timeout(policies.timeout)
    })
}

pub(super) fn single_cluster(destination: &Destination) -> ClusterSpecifier {
    ClusterSpecifier::Cluster(cluster_of(destination))
}

pub(super) fn weighted_clusters(backends: &[&Backend], route_has_host: bool) -> ClusterSpecifier {
    let clusters = backends.iter().filter_map(|backend| weighted(backend, route_has_host)).collect();
    ClusterSpecifier::WeightedClusters(WeightedCluster { clusters, ..WeightedCluster::default() })
}

/// In Envoy, the host of a weighted cluster wins over the host of its route. In the model, the route wins.
fn weighted(backend: &Backend, route_has_host: bool) -> Option<ClusterWeight> {
    let own = EncodedPolicies::new(backend.policies.iter().filter(|policy| fits_weighted_cluster(policy)), None);
    let host = own.host.filter(|_| !route_has_host).cloned();
    Some(ClusterWeight {
        name: cluster_of(backend.destination()?),
        weight: number(backend.weight),
        request_headers_to_add: own.request.add,
        request_headers_to_remove: own.request.remove,
        response_headers_to_add: own.response.add,
        response_headers_to_remove: own.response.remove,
        host_rewrite_specifier: host.map(cluster_weight::HostRewriteSpecifier::HostRewriteLiteral),
        ..ClusterWeight::default()
    })
}

fn mirror(destination: &Destination, fraction: Fraction) -> RequestMirrorPolicy {
    RequestMirrorPolicy {
        cluster: cluster_of(destination),
        runtime_fraction: Some(runtime_fraction(fraction)),
        // A server that routes by host would not recognize a name that ends with `-shadow`.
        disable_shadow_host_suffix_append: true,
        ..RequestMirrorPolicy::default()
    }
}

/// An action with a timeout, of which zero is none. It also makes Envoy cancel a call at its `grpc-timeout`, as our
/// proxy always does.
#[expect(
    deprecated,
    reason = "Envoy ignores `timeout` along with `max_stream_duration`, so Istio uses `max_grpc_timeout` too"
)]
pub(super) fn with_timeout(timeout: Duration) -> RouteAction {
    let action = RouteAction { timeout: Some(duration(timeout)), ..RouteAction::default() };
    if !timeout.is_zero() {
        return RouteAction { max_grpc_timeout: action.timeout, ..action };
    }
    // Unlike with `max_grpc_timeout`, a deadline that the client has chosen does not count for outlier detection.
    let unbounded = MaxStreamDuration { grpc_timeout_header_max: action.timeout, ..MaxStreamDuration::default() };
    RouteAction { max_stream_duration: Some(unbounded), ..action }
}

pub(super) fn redirect(redirect: &Redirect, ends_with_slash: bool) -> Action {
    let path = redirect.path.as_ref().map(|path| match path {
        PathRewrite::Full(path) => PathRewriteSpecifier::PathRedirect(path.clone()),
        PathRewrite::Prefix(prefix) => PathRewriteSpecifier::PrefixRewrite(prefix.clone()),
        PathRewrite::Segments(path) => PathRewriteSpecifier::PrefixRewrite(new_prefix(path, ends_with_slash)),
        PathRewrite::Regex { pattern, substitution } => {
            PathRewriteSpecifier::RegexRewrite(substitute(pattern, substitution))
        }
    });
    let scheme = Some(redirect.scheme.clone()).filter(|scheme| !scheme.is_empty());
    let code = match redirect.status {
        302 => RedirectResponseCode::Found,
        303 => RedirectResponseCode::SeeOther,
        307 => RedirectResponseCode::TemporaryRedirect,
        308 => RedirectResponseCode::PermanentRedirect,
        _ => RedirectResponseCode::MovedPermanently,
    };
    Action::Redirect(RedirectAction {
        host_redirect: redirect.host.clone(),
        port_redirect: redirect.port.unwrap_or_default(),
        response_code: code.into(),
        scheme_rewrite_specifier: scheme.map(SchemeRewriteSpecifier::SchemeRedirect),
        path_rewrite_specifier: path,
        strip_query: redirect.drops_query,
    })
}

/// Envoy's `prefix_rewrite` for a rewrite that replaces the matched path segments by `segments`.
fn new_prefix(segments: &str, ends_with_slash: bool) -> String {
    if ends_with_slash || segments.is_empty() { format!("{segments}/") } else { segments.to_owned() }
}

fn substitute(pattern: &str, substitution: &str) -> RegexMatchAndSubstitute {
    RegexMatchAndSubstitute { pattern: Some(regex(pattern)), substitution: substitution.to_owned() }
}

pub(super) fn respond(status: u32, body: Option<&[u8]>) -> Action {
    let body = body.and_then(|body| inline(body.to_vec()));
    Action::DirectResponse(DirectResponseAction { status, body, ..DirectResponseAction::default() })
}

/// The action for CONNECT: the proxy opens a connection to one of the clusters, and tunnels the client's bytes through
/// it.
pub(super) fn tunnel(clusters: WeightedClusters) -> Action {
    let connect_config = Some(ConnectConfig::default());
    let upgrade = UpgradeConfig { upgrade_type: "CONNECT".to_owned(), connect_config, ..UpgradeConfig::default() };
    Action::Route(RouteAction {
        cluster_specifier: Some(cluster_specifier(clusters)),
        timeout: Some(duration(Duration::ZERO)),
        upgrade_configs: vec![upgrade],
        ..RouteAction::default()
    })
}

pub(super) fn cluster_specifier(clusters: WeightedClusters) -> ClusterSpecifier {
    match <[_; 1]>::try_from(clusters) {
        Ok([(cluster, _)]) => ClusterSpecifier::Cluster(cluster),
        Err(clusters) => {
            let weighted = |(name, weight)| ClusterWeight { name, weight: number(weight), ..ClusterWeight::default() };
            let clusters = clusters.into_iter().map(weighted).collect();
            ClusterSpecifier::WeightedClusters(WeightedCluster { clusters, ..WeightedCluster::default() })
        }
    }
}

/// The clusters of the backends of connections. A closed backend gets a cluster that does not exist, whose name has its
/// revoked host.
pub(in crate::encode) fn tcp_clusters(backends: &[Backend]) -> WeightedClusters {
    let cluster = |backend: &Backend| {
        let revoked = || Some(format!("{REVOKED_BACKEND_PREFIX}{}", backend.closed()?.revoked_hosts.first()?));
        backend.destination().map(cluster_of).or_else(revoked).unwrap_or_else(|| INVALID_BACKEND.to_owned())
    };
    let weighted = backends.iter().filter(|backend| backend.weight > 0);
    let clusters: Vec<_> = weighted.map(|backend| (cluster(backend), backend.weight)).collect();
    if clusters.is_empty() { vec![(INVALID_BACKEND.to_owned(), 1)] } else { clusters }
}
