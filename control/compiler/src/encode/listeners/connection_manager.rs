//! The HTTP connection manager of a filter chain.

use std::collections::BTreeMap;

use model::{CallerMatch, ChainAction, Feature, FilterChain, FilterKind, ListenerRole, ServerTls, Traffic};
use proto::{
    envoy::{
        config::{
            core::v3::{Http1ProtocolOptions, Http2ProtocolOptions, HttpProtocolOptions, TypedExtensionConfig},
            route::v3::RouteConfiguration,
        },
        extensions::filters::{
            http::router::v3::Router,
            network::http_connection_manager::v3::{
                HttpConnectionManager, HttpFilter, Rds,
                http_connection_manager::{
                    PathNormalizationOptions, PathWithEscapedSlashesAction, RouteSpecifier, UpgradeConfig,
                },
            },
        },
        r#type::http::v3::PathTransformation,
    },
    google::protobuf::Duration,
};
use resources::kinds::config_map::Normalization;
use types::{FilterType, sidecar_protocol::WORKLOAD_CLOSED_HEADER};

use super::{CONNECTION_MANAGER, ListenerEncoder, discovered, proxy_headers};
use crate::encode::{
    filters::{self, Level, NamedFilter, envoy_hardening, gateway_trust, rate_limits},
    names::inbound_cluster,
    route_tables::single_route,
    routes::to_workload,
    wire::{boolean, duration, from_ads},
};

/// Envoy's maximum connection duration for a client with a certificate.
const ENVOY_MAX_CONNECTION_DURATION: Duration = Duration { seconds: 30, nanos: 0 };
/// The drain timeout: how long an Envoy accepts requests after its first `GOAWAY`. It is longer than a round trip.
const ENVOY_DRAIN_TIMEOUT: Duration = Duration { seconds: 0, nanos: 500_000_000 };

/// Other spellings of `x-forwarded-client-cert`. Many applications treat `_` in a header name as `-`, and would mistake
/// a spoofed value for the identity that the proxy verified.
const SPOOFED_IDENTITY: [&str; 7] = [
    "x-forwarded-client_cert",
    "x-forwarded_client-cert",
    "x-forwarded_client_cert",
    "x_forwarded-client-cert",
    "x_forwarded-client_cert",
    "x_forwarded_client-cert",
    "x_forwarded_client_cert",
];

/// The HTTP filters of a listener, with the router at their end.
pub(super) type HttpFilters = Vec<HttpFilter>;

impl ListenerEncoder<'_> {
    /// Encodes the filters for requests. `discovered` gets the ECDS resources that they refer to.
    pub(super) fn http_filters(&self, discovered: &mut BTreeMap<String, TypedExtensionConfig>) -> HttpFilters {
        if !self.listener.carries(Traffic::Requests) {
            return Vec::new();
        }
        let mut remaining = self.listener.filters.iter().filter(|one| one.traffic == Traffic::Requests).peekable();
        let mut before = |end: FilterType| {
            let part = std::iter::from_fn(|| remaining.next_if(|filter| filter.kind.filter_type() < end));
            filters::encode(part, self.place(Level::Http))
        };
        let needs_upper_case = self.authorizes_requests() && !self.proxy.client.has(Feature::StrictDefaults);
        let suppress_envoy_headers = self
            .context
            .snapshot
            .mesh_config
            .proxy_headers()
            .envoy_debug_headers
            .is_some_and(|headers| headers.disabled);
        let router = Router { suppress_envoy_headers, ..Default::default() };
        // Any tenant can write an API product, so the two parts that depend on products come by ECDS.
        let ports = self.listener.policy_ports().filter(|_| self.proxy.has_filter_chain);
        let sections = [
            (ports.as_ref().map(|_| gateway_trust::API_HEADERS_FILTER.to_owned()), before(FilterType::Compression)),
            (None, before(FilterType::AddressLimit)),
            (ports.as_deref().map(rate_limits::discovered_name), before(FilterType::DynamicForwardProxy)),
            (None, before(FilterType::RouteCors)),
            (None, vec![NamedFilter::new("envoy.filters.http.router", &router)]),
        ];
        let inline = |NamedFilter { name, config }| filters::filter(&name, config);
        let mut encoded = Vec::from_iter(needs_upper_case.then(envoy_hardening::deny_lower_case_methods).map(inline));
        for (resource_name, part) in sections {
            if let Some(name) = resource_name {
                encoded.push(discovered::filter(&name));
                discovered.insert(name.clone(), discovered::content(name, part));
            } else {
                encoded.extend(part.into_iter().map(inline));
            }
        }
        encoded
    }

    /// The last filter of a chain that carries requests.
    pub(super) fn connection_manager(&self, chain: &FilterChain, http_filters: &HttpFilters) -> NamedFilter {
        let (role, settings) = (&self.listener.role, &self.settings);
        let is_gateway = *role == ListenerRole::Gateway;
        let upgrade = |name: &str| UpgradeConfig { upgrade_type: name.to_owned(), ..Default::default() };
        let tunnels = (*role == ListenerRole::Outbound).then_some("CONNECT");
        let mut manager = HttpConnectionManager {
            stat_prefix: self.stat_prefix("http"),
            http_filters: http_filters.clone(),
            route_specifier: Some(self.routes(chain)),
            use_remote_address: boolean(is_gateway),
            // As in Istio, the server decides whether the client sends its body. But under a body limit, Envoy buffers
            // the request until its body is complete, so the server could not send `100 Continue`.
            proxy_100_continue: !self
                .listener
                .filters
                .iter()
                .any(|one| matches!(*one.kind, FilterKind::BodyLimit { .. })),
            upgrade_configs: std::iter::once("websocket").chain(tunnels).map(upgrade).collect(),
            // nginx proxies by HTTP/1.0 by default. Istio responds to that with 426, unless `PILOT_HTTP10` is set.
            http_protocol_options: (!is_gateway)
                .then(|| Http1ProtocolOptions { accept_http_10: true, ..Default::default() }),
            // Extended CONNECT carries WebSockets over HTTP/2 between proxies. It is off at a gateway, where browsers
            // would use it too, and Envoy would forward their WebSockets without a `Sec-WebSocket-Key`.
            http2_protocol_options: (!is_gateway)
                .then(|| Http2ProtocolOptions { allow_connect: true, ..Default::default() }),
            common_http_protocol_options: settings
                .idle_timeout
                .map(|timeout| HttpProtocolOptions { idle_timeout: Some(duration(timeout)), ..Default::default() }),
            // Routes have timeouts for requests. As in Istio, idle streams have none.
            stream_idle_timeout: Some(Duration::default()),
            tracing: self.tracing(),
            request_id_extension: self.request_ids(),
            access_log: self.access_logs(Traffic::Requests),
            ..proxy_headers::manager(role, settings.server_header, &self.context.snapshot.mesh_config)
        };
        self.set_path_normalization(&mut manager);
        self.set_client_address(&mut manager);
        self.set_connection_duration(&mut manager, chain);
        NamedFilter::new(CONNECTION_MANAGER, &manager)
    }

    pub(super) fn routes(&self, chain: &FilterChain) -> RouteSpecifier {
        match (&chain.action, &self.listener.role) {
            (ChainAction::Route(name), _) => {
                RouteSpecifier::Rds(Rds { config_source: Some(from_ads()), route_config_name: name.clone() })
            }
            (_, ListenerRole::Inbound { app_port, .. }) => RouteSpecifier::RouteConfig(self.workload_routes(*app_port)),
            _ => RouteSpecifier::RouteConfig(RouteConfiguration::default()),
        }
    }

    fn workload_routes(&self, port: u16) -> RouteConfiguration {
        let cluster = inbound_cluster(port);
        let mut table = single_route(cluster.clone(), format!("inbound|http|{port}"), to_workload(cluster));
        table.request_headers_to_remove.extend(SPOOFED_IDENTITY.map(str::to_owned));
        if !self.proxy.client.has(Feature::HeaderTrust) {
            // Callers trust that only a sidecar sets the header which reports a closed connection to its workload. So
            // the workload's own copy is removed.
            table.response_headers_to_remove.push(WORKLOAD_CLOSED_HEADER.to_owned());
        }
        table
    }

    fn set_path_normalization(&self, manager: &mut HttpConnectionManager) {
        let of_mesh = self.context.snapshot.mesh_config.normalization();
        let normalization = if self.settings.has_nginx_paths { Normalization::DecodeAndMergeSlashes } else { of_mesh };
        let decodes = normalization == Normalization::DecodeAndMergeSlashes;
        manager.normalize_path = boolean(normalization != Normalization::None);
        manager.merge_slashes = decodes || normalization == Normalization::MergeSlashes;
        manager.set_path_with_escaped_slashes_action(if decodes {
            PathWithEscapedSlashesAction::UnescapeAndForward
        } else {
            PathWithEscapedSlashesAction::KeepUnchanged
        });
        // A sidecar forwards the original path. Istio always forwards the normalized path, which breaks signed URLs.
        // Envoy ignores this field, and does the same as Istio.
        if normalization == Normalization::Default && self.listener.role != ListenerRole::Gateway {
            manager.path_normalization_options = Some(PathNormalizationOptions {
                forwarding_transformation: Some(PathTransformation::default()),
                http_filter_transformation: None,
            });
        }
    }

    /// Sets how the proxy finds the address of the original client.
    fn set_client_address(&self, manager: &mut HttpConnectionManager) {
        let hops = self.settings.trusted_proxies;
        let of_envoy_sidecar = self.settings.gateways.filter(|_| !self.proxy.client.has(Feature::HeaderTrust));
        // Without `use_remote_address`, Envoy always trusts its peer, and counts only the proxies before that.
        manager.xff_num_trusted_hops = hops.saturating_sub(of_envoy_sidecar.is_some().into());
        let for_requests = self.listener.filters.iter().filter(|filter| filter.traffic == Traffic::Requests);
        let mut rules = for_requests.flat_map(|filter| filter.kind.rules());
        if let Some(gateways) = of_envoy_sidecar.filter(|_| hops == 0)
            && rules.any(|rule| rule.caller.has_match(|one| matches!(one, CallerMatch::ClientAddress(_))))
        {
            gateway_trust::detect_client(manager, gateways);
        }
    }

    /// Envoy checks a certificate only in the handshake, and keeps a connection's original policies. So the callers of
    /// a sidecar, and the clients with a certificate, must reconnect soon. Requests in flight are not interrupted.
    fn set_connection_duration(&self, manager: &mut HttpConnectionManager, chain: &FilterChain) {
        let is_checked = self.listener.is_inbound() || chain.tls.as_ref().is_some_and(ServerTls::verifies_clients);
        if is_checked && !self.proxy.client.has(Feature::ConnectionRechecks) {
            let options = manager.common_http_protocol_options.get_or_insert_default();
            options.max_connection_duration = Some(ENVOY_MAX_CONNECTION_DURATION);
            // Envoy closes an HTTP/1.1 connection only after a response, because closing an idle one would race with
            // its next request.
            manager.http1_safe_max_connection_duration = true;
            manager.drain_timeout = Some(ENVOY_DRAIN_TIMEOUT);
        }
    }
}
