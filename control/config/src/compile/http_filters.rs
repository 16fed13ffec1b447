//! The HTTP filters that every request passes before it is routed.

use proto::{
    envoy::extensions::filters::{
        http::{
            cors::v3::Cors,
            dynamic_forward_proxy::v3::{FilterConfig, filter_config::ImplementationSpecifier},
            fault::v3::HttpFault,
            grpc_web::v3::GrpcWeb,
            router::v3::Router,
        },
        network::http_connection_manager::v3::{HttpFilter, http_filter},
    },
    google::protobuf::Any,
};
use resources::kinds::config_map::MeshConfig;

use super::{cluster::dns_cache, listener::ListenerClass, wire::any};

/// The fault injection filter. It has per-route configuration.
pub(crate) const FAULT: &str = "envoy.filters.http.fault";
/// The CORS filter. It has per-route configuration.
pub(crate) const CORS: &str = "envoy.filters.http.cors";
pub(super) const GRPC_WEB: &str = "envoy.filters.http.grpc_web";
/// The dynamic forward proxy filter, which resolves hosts outside the service registry. It has an effect only on requests to their cluster.
pub(super) const DYNAMIC_FORWARD_PROXY: &str = "envoy.filters.http.dynamic_forward_proxy";
pub(super) const ROUTER: &str = "envoy.filters.http.router";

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
pub(super) fn http_filters(class: ListenerClass, authorization: Vec<HttpFilter>, mesh: &MeshConfig) -> Vec<HttpFilter> {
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
