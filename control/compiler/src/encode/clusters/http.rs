//! A cluster's upstream HTTP protocol options.

use std::collections::BTreeSet;

use std::collections::HashMap;

use proto::{
    envoy::{
        config::{
            common::matcher::v3::{HttpHeadersMatch, MatchPredicate, match_predicate::Rule},
            core::v3::{
                Http1ProtocolOptions, Http2ProtocolOptions, HttpProtocolOptions as CommonOptions, KeepaliveSettings,
                UpstreamHttpProtocolOptions,
            },
            route::v3::header_matcher::HeaderMatchSpecifier,
        },
        extensions::upstreams::http::v3::{
            HttpProtocolOptions,
            http_protocol_options::{
                ExplicitHttpConfig, OutlierDetection, UpstreamProtocolOptions, UseDownstreamHttpConfig,
                explicit_http_config::ProtocolConfig,
            },
        },
    },
    google::protobuf::Any,
};
use resources::{
    Protocol,
    kinds::{
        config_map::H2UpgradePolicy,
        destination_rule::{ClientTlsMode, ConnectionPoolSettings, H2Upgrade, HttpSettings},
        gateway_api::{GrpcRoute, Route},
    },
};

use super::{
    balancing::hash_policy,
    limits::{optional_duration, unless_zero},
};
use crate::{
    encode::{
        endpoints::ClusterTarget,
        wire::{any, duration, match_header, safe_regex_matcher},
    },
    mesh::destination_rules::Policy,
};

const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
/// Envoy keeps the pool of a disconnected client until its connections time out, by default for an hour
/// (envoyproxy/envoy#37617).
const ISOLATED_IDLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The upstream HTTP version.
#[derive(Clone, Copy)]
pub(super) enum Version {
    Fixed(Protocol),
    /// The version of each downstream request.
    Downstream,
}

impl Version {
    pub(super) fn of(destination: &ClusterTarget<'_>) -> Self {
        // The mesh-wide `h2UpgradePolicy` applies only to Services. A host outside the mesh may not support HTTP/2, so
        // it needs its own `DestinationRule`.
        let by_mesh = destination.snapshot.mesh_config.h2_upgrade_policy == H2UpgradePolicy::Upgrade
            && (destination.host.is_service() || destination.host.is_clusterset());
        match (destination.port.protocol, &destination.policy.pool) {
            (Protocol::Unknown, pool) if destination.caller.is_gateway && !is_grpc_backend(destination) => {
                Self::of_pool(Protocol::Http, pool, false)
            }
            (declared, pool) => Self::of_pool(declared, pool, by_mesh),
        }
    }

    /// The version for a port with the `declared` protocol and these pool settings. `by_mesh` says whether HTTP/1.1 is
    /// upgraded to HTTP/2 where the pool leaves that open.
    pub(super) fn of_pool(declared: Protocol, pool: &ConnectionPoolSettings, by_mesh: bool) -> Self {
        let http = pool.http.clone().unwrap_or_default();
        match (declared, http.h2_upgrade_policy) {
            (protocol, _) if protocol.is_http() && http.use_client_protocol => Self::Downstream,
            (Protocol::Http | Protocol::Unknown, H2Upgrade::Upgrade) => Self::Fixed(Protocol::Http2),
            (Protocol::Http, H2Upgrade::Default) if by_mesh => Self::Fixed(Protocol::Http2),
            (Protocol::Unknown, _) => Self::Downstream,
            (protocol, _) => Self::Fixed(protocol),
        }
    }

    /// The protocol of all connections. `None` if the protocol depends on the request.
    pub(super) fn protocol(self) -> Option<Protocol> {
        match self {
            Self::Fixed(protocol) => Some(protocol),
            Self::Downstream => None,
        }
    }
}

/// Whether a `GRPCRoute` has the port as a backend, which shows that the port accepts HTTP/2. Only the routes of the
/// host's own namespace count, because all routes to the port share its cluster.
fn is_grpc_backend(ClusterTarget { snapshot, host, port, .. }: &ClusterTarget<'_>) -> bool {
    let service = host.stored.id();
    let routes = snapshot.all_in::<GrpcRoute>(&service.namespace).filter_map(|stored| Route::of(stored));
    let mut backends = routes.flat_map(Route::rules).flat_map(|rule| rule.backends);
    backends.any(|backend| backend.target.is(service) && backend.port == Some(u32::from(port.number)))
}

/// The HTTP options of a cluster. Routes may send requests to any port, so a cluster for TCP also has these options if
/// the policy has HTTP settings.
pub(super) fn options(version: Version, policy: &Policy) -> Option<HttpProtocolOptions> {
    let tcp = policy.pool.tcp.clone().unwrap_or_default();
    let http = policy.pool.http.clone().unwrap_or_default();
    let common = CommonOptions {
        idle_timeout: optional_duration(http.idle_timeout.or(tcp.idle_timeout)),
        max_connection_duration: optional_duration(tcp.max_connection_duration),
        max_requests_per_connection: unless_zero(http.max_requests_per_connection),
        ..Default::default()
    };
    let mut options = HttpProtocolOptions {
        common_http_protocol_options: (common != CommonOptions::default()).then_some(common),
        hash_policy: policy.load_balancer.consistent_hash.iter().filter_map(hash_policy).collect(),
        outlier_detection: policy
            .outlier_detection
            .as_ref()
            .and_then(|outlier_detection| errors(&outlier_detection.error_statuses)),
        ..Default::default()
    };
    if version.protocol().is_some_and(|protocol| !protocol.is_http()) && options == HttpProtocolOptions::default() {
        return None;
    }
    options.upstream_protocol_options = Some(protocol_options(version, &http));
    Some(options)
}

/// The `typed_extension_protocol_options` of a cluster.
pub(super) fn packed(options: Option<&HttpProtocolOptions>) -> HashMap<String, Any> {
    options.map(|options| (HTTP_OPTIONS.to_owned(), any(options))).into_iter().collect()
}

/// The options of a cluster that gives each client its own connection pool.
pub(super) fn isolated(mut options: HttpProtocolOptions) -> HttpProtocolOptions {
    let common = options.common_http_protocol_options.get_or_insert_default();
    common.idle_timeout.get_or_insert(duration(ISOLATED_IDLE_TIMEOUT));
    options
}

/// With TLS to a wildcard host, takes the SNI and the expected SAN from each request, unless the rule or the
/// `ServiceEntry` sets them.
pub(super) fn auto_sni(policy: &Policy, entry_names: &[String]) -> Option<UpstreamHttpProtocolOptions> {
    let tls = policy.tls.as_ref().filter(|tls| matches!(tls.mode, ClientTlsMode::Simple | ClientTlsMode::Mutual))?;
    Some(UpstreamHttpProtocolOptions {
        auto_sni: tls.sni.is_empty(),
        auto_san_validation: tls.sni.is_empty()
            && tls.subject_alt_names.is_empty()
            && entry_names.is_empty()
            && !tls.insecure_skip_verify,
        ..Default::default()
    })
}

fn protocol_options(version: Version, pool: &HttpSettings) -> UpstreamProtocolOptions {
    let http2 = Http2ProtocolOptions {
        allow_connect: true,
        max_concurrent_streams: unless_zero(pool.max_concurrent_streams),
        connection_keepalive: pool.http2_keep_alive.as_ref().map(|keepalive| KeepaliveSettings {
            interval: optional_duration(keepalive.interval),
            timeout: optional_duration(keepalive.timeout),
            ..Default::default()
        }),
        ..Default::default()
    };
    let only =
        |config| UpstreamProtocolOptions::ExplicitHttpConfig(ExplicitHttpConfig { protocol_config: Some(config) });
    match version {
        Version::Fixed(protocol) if protocol.is_http2() => only(ProtocolConfig::Http2ProtocolOptions(http2)),
        Version::Fixed(_) => only(ProtocolConfig::HttpProtocolOptions(Http1ProtocolOptions::default())),
        Version::Downstream => UpstreamProtocolOptions::UseDownstreamProtocolConfig(UseDownstreamHttpConfig {
            http_protocol_options: Some(Http1ProtocolOptions::default()),
            http2_protocol_options: Some(http2),
            ..Default::default()
        }),
    }
}

/// The responses that outlier detection counts as errors, if the rule lists them.
fn errors(statuses: &[u32]) -> Option<OutlierDetection> {
    if statuses.is_empty() {
        return None;
    }
    // Without duplicates, the expression has at most 500 codes, which a proxy can load.
    let statuses: Vec<_> = BTreeSet::from_iter(statuses).into_iter().map(u32::to_string).collect();
    let status = match_header(":status", HeaderMatchSpecifier::StringMatch(safe_regex_matcher(&statuses.join("|"))));
    let rule = Rule::HttpResponseHeadersMatch(HttpHeadersMatch { headers: vec![status] });
    Some(OutlierDetection { error_matcher: Some(MatchPredicate { rule: Some(rule) }) })
}
