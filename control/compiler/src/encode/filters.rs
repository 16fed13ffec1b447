//! The HTTP filters that every request passes before it is routed.

pub(crate) mod api_products;
pub(crate) mod authorization;
pub(crate) mod ext_authz;
pub(crate) mod jwt;

use proto::{
    envoy::{
        config::listener::v3::{Filter, filter},
        extensions::filters::{
            http::{
                cors::v3::Cors,
                dynamic_forward_proxy::v3::{FilterConfig, filter_config::ImplementationSpecifier},
                fault::v3::HttpFault,
                grpc_web::v3::GrpcWeb,
                router::v3::Router,
            },
            network::http_connection_manager::v3::{HttpFilter, http_filter},
        },
    },
    google::protobuf::Any,
};
use resources::kinds::config_map::MeshConfig;

use super::{clusters::dns_cache, wire::any};

/// The fault injection filter. It has per-route configuration.
pub(crate) const FAULT: &str = "envoy.filters.http.fault";
/// The CORS filter. It has per-route configuration.
pub(crate) const CORS: &str = "envoy.filters.http.cors";
pub(crate) const GRPC_WEB: &str = "envoy.filters.http.grpc_web";
/// The dynamic forward proxy filter, which resolves hosts outside the service registry. It has an effect only on
/// requests to their cluster.
pub(crate) const DYNAMIC_FORWARD_PROXY: &str = "envoy.filters.http.dynamic_forward_proxy";
pub(crate) const ROUTER: &str = "envoy.filters.http.router";

/// Creates a filter's configuration. `None` leaves the filter out for this listener class.
type Configure = fn(ListenerClass) -> Option<Any>;

/// The filters before the router, in the order in which requests pass them.
const FILTERS: &[(&str, Configure)] = &[
    (GRPC_WEB, |class| match class {
        ListenerClass::Inbound { grpc_web } | ListenerClass::Gateway { grpc_web, .. } => {
            grpc_web.then(|| any(&GrpcWeb::default()))
        }
        ListenerClass::Outbound => None,
    }),
    (FAULT, |class| class.routes().then(|| any(&HttpFault::default()))),
    (CORS, |class| class.routes().then(|| any(&Cors::default()))),
    (DYNAMIC_FORWARD_PROXY, |class| class.routes().then(|| any(&forward()))),
];

/// The filters of a connection manager. The `authorization` filters come first, so that a denied request has no effect.
pub(crate) fn http_filters(class: ListenerClass, authorization: Vec<HttpFilter>, mesh: &MeshConfig) -> Vec<HttpFilter> {
    let suppress_envoy_headers = mesh.proxy_headers().envoy_debug_headers.is_some_and(|headers| headers.disabled);
    let router = filter(ROUTER, any(&Router { suppress_envoy_headers, ..Default::default() }));
    let filters = FILTERS.iter().filter_map(|(name, configure)| Some((name, configure(class)?)));
    authorization.into_iter().chain(filters.map(|(name, config)| filter(name, config))).chain([router]).collect()
}

fn forward() -> FilterConfig {
    let cache = ImplementationSpecifier::DnsCacheConfig(dns_cache());
    FilterConfig { implementation_specifier: Some(cache), ..Default::default() }
}

/// An HTTP filter with its configuration.
pub fn filter(name: &str, config: Any) -> HttpFilter {
    let config_type = Some(http_filter::ConfigType::TypedConfig(config));
    HttpFilter { name: name.to_owned(), config_type, ..Default::default() }
}

/// Where the requests of a connection manager come from, as in Istio. `grpc_web`: it translates gRPC-Web requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerClass {
    /// From the proxy's own workload, which may open tunnels.
    Outbound,
    /// From other workloads of the mesh.
    Inbound { grpc_web: bool },
    /// From outside the mesh, through a number of trusted proxies that set `x-forwarded-for`.
    Gateway { trusted_proxies: u32, grpc_web: bool },
}

impl ListenerClass {
    /// Whether requests are routed to hosts, rather than handed to the proxy's own workload.
    pub(crate) fn routes(self) -> bool {
        !matches!(self, Self::Inbound { .. })
    }
}

pub(crate) fn network_filter(name: &str, config: Any) -> Filter {
    Filter { name: name.to_owned(), config_type: Some(filter::ConfigType::TypedConfig(config)) }
}
