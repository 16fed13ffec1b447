//! The HTTP filters that every request passes before it is routed.

use proto::{
    envoy::extensions::filters::{
        http::{
            dynamic_forward_proxy::v3::{FilterConfig, filter_config::ImplementationSpecifier},
            fault::v3::HttpFault,
            router::v3::Router,
        },
        network::http_connection_manager::v3::{HttpFilter, http_filter},
    },
    google::protobuf::Any,
};

use super::{cluster::dns_cache, listener::Side, wire::any};

/// The filter that delays or aborts requests. Routes carry its settings.
pub(crate) const FAULT: &str = "envoy.filters.http.fault";
/// The filter that looks up hosts that the mesh does not know. It has an effect only on requests to their cluster.
const FORWARD: &str = "envoy.filters.http.dynamic_forward_proxy";
const ROUTER: &str = "envoy.filters.http.router";

/// Creates a filter's configuration. `None` leaves the filter out on this side.
type Configure = fn(Side) -> Option<Any>;

/// All filters, in the order in which requests pass them. The router must be the last.
const FILTERS: &[(&str, Configure)] = &[
    (FAULT, |side| (side != Side::Inbound).then(|| any(&HttpFault::default()))),
    (FORWARD, |side| (side != Side::Inbound).then(|| any(&forward()))),
    (ROUTER, |_| Some(any(&Router::default()))),
];

/// The filters of a connection manager. `authorization`: those that refuse requests, which come first.
pub(super) fn http_filters(side: Side, authorization: Vec<HttpFilter>) -> Vec<HttpFilter> {
    let filters = FILTERS.iter().filter_map(|(name, configure)| Some((name, configure(side)?)));
    authorization.into_iter().chain(filters.map(|(name, config)| filter(name, config))).collect()
}

fn forward() -> FilterConfig {
    let cache = ImplementationSpecifier::DnsCacheConfig(dns_cache());
    FilterConfig { implementation_specifier: Some(cache), ..Default::default() }
}

pub(super) fn filter(name: &str, config: Any) -> HttpFilter {
    let config_type = Some(http_filter::ConfigType::TypedConfig(config));
    // Proxies of release 0.2 do not know the filter. They go on without it.
    HttpFilter { name: name.to_owned(), config_type, is_optional: name == FORWARD, ..Default::default() }
}
