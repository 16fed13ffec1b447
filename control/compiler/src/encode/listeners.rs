//! Listeners and their network filters.

pub(crate) mod east_west;
pub(crate) mod envoy_agent;
pub(crate) mod envoy_hardening;
pub(crate) mod gateway_trust;
pub(crate) mod inbound;
pub(crate) mod pod;
mod protocol_detection;
mod proxy_headers;
pub(crate) mod proxy_settings;
pub(crate) mod rate_limits;
pub(crate) mod scripts;
pub(crate) mod telemetry;

use std::net::IpAddr;

use proto::{
    envoy::{
        config::{
            core::v3::{Http1ProtocolOptions, Http2ProtocolOptions, TrafficDirection, TransportSocket},
            listener::v3::{Filter, FilterChain, FilterChainMatch, Listener, ListenerFilter, filter},
            route::v3::RouteConfiguration,
        },
        extensions::filters::{
            listener::tls_inspector::v3::TlsInspector,
            network::{
                http_connection_manager::v3::{HttpConnectionManager, HttpFilter, Rds, http_connection_manager},
                tcp_proxy::v3::{TcpProxy, tcp_proxy},
            },
        },
        r#type::http::v3::PathTransformation,
    },
    google::protobuf::Duration,
};
use resources::{Protocol, kinds::config_map::Normalization};

use super::{
    filters::{ListenerClass, http_filters, network_filter},
    names,
    wire::{any, boolean, edit, from_ads, ip_socket, listener_filter},
};
use crate::mesh::Snapshot;

const HTTP_CONNECTION_MANAGER: &str = "envoy.filters.network.http_connection_manager";

/// How long the TLS inspector waits for a client's first bytes.
const LISTENER_FILTERS_TIMEOUT: Duration = Duration { seconds: 15, nanos: 0 };

/// Envoy's maximum connection duration for a client with a certificate.
const ENVOY_MAX_CONNECTION_DURATION: Duration = Duration { seconds: 30, nanos: 0 };
/// The drain timeout: how long an Envoy accepts requests after its first `GOAWAY`. It is longer than a round trip.
const ENVOY_DRAIN_TIMEOUT: Duration = Duration { seconds: 0, nanos: 500_000_000 };

/// Where the routes of a connection manager come from.
pub(crate) enum Routes {
    /// By RDS, under this name.
    Rds(String),
    Inline(Box<RouteConfiguration>),
}

/// A listener with one filter chain for all connections.
pub(crate) fn listener(bind: IpAddr, port: u16, direction: TrafficDirection, filters: Vec<Filter>) -> Listener {
    let chain = FilterChain { filters, ..Default::default() };
    Listener {
        name: names::listener(bind, port),
        address: Some(ip_socket(bind, port)),
        traffic_direction: direction.into(),
        filter_chains: vec![chain],
        ..Default::default()
    }
}

/// A listener that chooses a filter chain by SNI.
pub(crate) fn by_sni(bind: IpAddr, port: u16, filter_chains: Vec<FilterChain>) -> Listener {
    Listener {
        filter_chains,
        listener_filters: vec![tls_inspector()],
        listener_filters_timeout: Some(LISTENER_FILTERS_TIMEOUT),
        ..listener(bind, port, TrafficDirection::Outbound, Vec::new())
    }
}

/// The filter chain for some server names, or the catch-all chain.
pub(crate) fn chain(
    server_names: Vec<String>,
    transport_socket: Option<TransportSocket>,
    filters: Vec<Filter>,
) -> FilterChain {
    let matches = FilterChainMatch { server_names, ..Default::default() };
    FilterChain {
        name: matches.server_names.first().cloned().unwrap_or_default(),
        filter_chain_match: (!matches.server_names.is_empty()).then_some(matches),
        filters,
        transport_socket,
        ..Default::default()
    }
}

pub(crate) fn tls_inspector() -> ListenerFilter {
    listener_filter("envoy.filters.listener.tls_inspector", any(&TlsInspector::default()))
}

/// The HTTP connection manager filter.
pub(crate) fn http(
    stat_prefix: &str,
    routes: Routes,
    class: ListenerClass,
    authorization: Vec<HttpFilter>,
    snapshot: &Snapshot,
) -> Filter {
    let manager = connection_manager(stat_prefix, routes, class, authorization, snapshot);
    network_filter(HTTP_CONNECTION_MANAGER, any(&manager))
}

/// Limits the duration of an HTTP connection manager's connections. Any other filter stays unchanged.
///
/// Envoy checks a certificate only in the handshake, and keeps a connection's original policies. So its callers must
/// reconnect soon. Requests in flight are not interrupted.
pub(crate) fn set_max_connection_duration(filter: &mut Filter) {
    let Some(filter::ConfigType::TypedConfig(config)) = &mut filter.config_type else { return };
    edit(config, |manager: &mut HttpConnectionManager| {
        let options = manager.common_http_protocol_options.get_or_insert_default();
        options.max_connection_duration = Some(ENVOY_MAX_CONNECTION_DURATION);
        // Closing an idle connection would race with its next request.
        manager.http1_safe_max_connection_duration = true;
        manager.drain_timeout = Some(ENVOY_DRAIN_TIMEOUT);
    });
}

/// The configuration of the HTTP connection manager.
pub(crate) fn connection_manager(
    stat_prefix: &str,
    routes: Routes,
    class: ListenerClass,
    authorization: Vec<HttpFilter>,
    snapshot: &Snapshot,
) -> HttpConnectionManager {
    let route_specifier = match routes {
        Routes::Rds(route_config_name) => {
            http_connection_manager::RouteSpecifier::Rds(Rds { config_source: Some(from_ads()), route_config_name })
        }
        Routes::Inline(routes) => http_connection_manager::RouteSpecifier::RouteConfig(*routes),
    };
    let upgrade =
        |name: &str| http_connection_manager::UpgradeConfig { upgrade_type: name.to_owned(), ..Default::default() };
    let tunnels = class == ListenerClass::Outbound;
    let normalization = snapshot.mesh_config.normalization();
    let decodes = normalization == Normalization::DecodeAndMergeSlashes;
    let escaped_slashes = if decodes {
        http_connection_manager::PathWithEscapedSlashesAction::UnescapeAndForward
    } else {
        http_connection_manager::PathWithEscapedSlashesAction::KeepUnchanged
    };
    HttpConnectionManager {
        codec_type: http_connection_manager::CodecType::Auto.into(),
        stat_prefix: stat_prefix.to_owned(),
        http_filters: http_filters(class, authorization, &snapshot.mesh_config),
        route_specifier: Some(route_specifier),
        use_remote_address: boolean(matches!(class, ListenerClass::Gateway { .. })),
        xff_num_trusted_hops: match class {
            ListenerClass::Gateway { trusted_proxies, .. } => trusted_proxies,
            ListenerClass::Inbound { .. } | ListenerClass::Outbound => 0,
        },
        normalize_path: boolean(normalization != Normalization::None),
        // Istio always forwards the normalized path, which breaks signed URLs. So does Envoy, which ignores this field.
        path_normalization_options: (normalization == Normalization::Default
            && !matches!(class, ListenerClass::Gateway { .. }))
        .then(|| http_connection_manager::PathNormalizationOptions {
            forwarding_transformation: Some(PathTransformation::default()),
            http_filter_transformation: None,
        }),
        // As in Istio, the server decides whether the client sends its body.
        proxy_100_continue: true,
        merge_slashes: decodes || normalization == Normalization::MergeSlashes,
        path_with_escaped_slashes_action: escaped_slashes.into(),
        upgrade_configs: std::iter::once("websocket").chain(tunnels.then_some("CONNECT")).map(upgrade).collect(),
        // nginx proxies by HTTP/1.0 by default. Istio responds to that with 426, unless `PILOT_HTTP10` is set.
        http_protocol_options: (!matches!(class, ListenerClass::Gateway { .. }))
            .then(|| Http1ProtocolOptions { accept_http_10: true, ..Default::default() }),
        // WebSockets between proxies. At a gateway, browsers would use it too, and Envoy would forward them without a
        // key.
        http2_protocol_options: (!matches!(class, ListenerClass::Gateway { .. }))
            .then(|| Http2ProtocolOptions { allow_connect: true, ..Default::default() }),
        // Routes have timeouts for requests. As in Istio, idle streams have none.
        stream_idle_timeout: Some(Duration::default()),
        ..proxy_headers::manager(class, &snapshot.mesh_config)
    }
}

/// The TCP proxy filter, which forwards to one of some weighted clusters.
pub(crate) fn tcp(stat_prefix: &str, mut clusters: Vec<(String, u32)>) -> Filter {
    let specifier = if clusters.len() == 1 {
        tcp_proxy::ClusterSpecifier::Cluster(clusters.remove(0).0)
    } else {
        let weight = |(name, weight)| tcp_proxy::weighted_cluster::ClusterWeight { name, weight, metadata_match: None };
        let clusters = clusters.into_iter().map(weight).collect();
        tcp_proxy::ClusterSpecifier::WeightedClusters(tcp_proxy::WeightedCluster { clusters })
    };
    let proxy =
        TcpProxy { stat_prefix: stat_prefix.to_owned(), cluster_specifier: Some(specifier), ..Default::default() };
    network_filter("envoy.filters.network.tcp_proxy", any(&proxy))
}

/// A listener's stat prefix in Envoy.
pub(crate) fn stat_prefix(direction: &str, bind: IpAddr, port: u16, protocol: Protocol) -> String {
    let kind = if protocol.is_http() { "http" } else { "tcp" };
    format!("{direction}_{bind}_{port}_{kind}")
}

/// Whether a filter chain ends in an HTTP connection manager.
fn is_http(chain: &FilterChain) -> bool {
    chain.filters.last().is_some_and(|terminal| terminal.name == HTTP_CONNECTION_MANAGER)
}

fn has_http(listener: &Listener) -> bool {
    listener.filter_chains.iter().chain(&listener.default_filter_chain).any(is_http)
}
