//! Encodes the filters of a listener. Each kind has one arm in [`encode`].

pub(crate) mod api_products;
pub(super) mod authorization;
mod body_limit;
mod compression;
pub(super) mod envoy_agent;
pub(super) mod envoy_hardening;
pub(super) mod ext_authz;
pub(super) mod gateway_trust;
mod header_operations;
pub(super) mod jwt;
pub(super) mod rate_limits;
mod scripts;

use model::{Client, Condition, Filter, FilterKind, Source};
use prost::Name;
use proto::{
    envoy::extensions::filters::{
        http::{
            cors::v3::Cors,
            dynamic_forward_proxy::v3::{FilterConfig, filter_config::ImplementationSpecifier},
            fault::v3::HttpFault,
            grpc_web::v3::GrpcWeb,
        },
        network::http_connection_manager::v3::{HttpFilter, http_filter},
    },
    google::protobuf::Any,
};
use types::FilterType;

use super::{clusters::dns_cache, wire::any};

/// The fault injection filter. It has per-route configuration.
pub(crate) const FAULT: &str = "envoy.filters.http.fault";
/// The CORS filter. It has per-route configuration.
pub(crate) const CORS: &str = "envoy.filters.http.cors";
const GRPC_WEB: &str = "envoy.filters.http.grpc_web";
const DYNAMIC_FORWARD_PROXY: &str = "envoy.filters.http.dynamic_forward_proxy";

/// An encoded filter, before it is put into a connection manager, a filter chain or an ECDS resource.
#[derive(Clone)]
pub(super) struct NamedFilter {
    pub(super) name: String,
    pub(super) config: Any,
}

impl NamedFilter {
    pub(super) fn new(name: &str, config: &impl Name) -> Self {
        Self { name: name.to_owned(), config: any(config) }
    }
}

/// Envoy has separate filters for requests and for connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Http,
    Network,
}

/// What the encoding of a filter depends on, besides the filter.
#[derive(Clone, Copy)]
pub(super) struct FilterPlace<'a> {
    pub(super) level: Level,
    pub(super) client: Client,
    /// The SPIFFE IDs of the gateways that an inbound listener trusts. `None` on any other listener.
    pub(super) gateways: Option<&'a [String]>,
}

/// The filters of one type that several resources may have, and that xDS has as one.
#[derive(Default)]
struct Merged<'a> {
    policies: Vec<&'a model::AccessPolicy>,
    providers: Vec<(&'a Source, &'a model::JwtProvider)>,
    limits: Vec<(&'a Source, &'a model::RateLimit)>,
    products: Vec<proto::ratelimit::Product>,
    request_headers: Vec<&'a model::HeaderOperations>,
    response_headers: Vec<&'a model::HeaderOperations>,
}

/// Encodes filters that are in the order of their types.
pub(super) fn encode<'a>(filters: impl Iterator<Item = &'a Filter>, place: FilterPlace<'_>) -> Vec<NamedFilter> {
    let FilterPlace { level, client, .. } = place;
    let mut encoded = Vec::new();
    for group in filters.collect::<Vec<_>>().chunk_by(|left, right| group_of(left) == group_of(right)) {
        let mut merged = Merged::default();
        for Filter { source, kind, closed, .. } in group {
            match &**kind {
                FilterKind::Script(script) => encoded.push(scripts::encode(source, script, closed.as_ref(), client)),
                FilterKind::RateLimit(limit) => merged.limits.push((source, limit)),
                FilterKind::ApiProduct(product) => merged.products.push(api_products::product(source, product)),
                // The filter kinds above handle being closed themselves, and fail only the traffic that they apply to.
                // Any other closed filter denies everything.
                _ if closed.is_some() => encoded.push(deny_all(level, "closed-filter")),
                FilterKind::ApiHeaders => encoded.extend(gateway_trust::api_header_filters(place)),
                FilterKind::Compression(settings) => encoded.extend(compression::encode(settings)),
                FilterKind::RequestHeaders(operations) => merged.request_headers.push(operations),
                FilterKind::ResponseHeaders(operations) => merged.response_headers.push(operations),
                FilterKind::Authorization(policy) => merged.policies.push(policy),
                FilterKind::Jwt(provider) => merged.providers.push((source, provider)),
                FilterKind::UndeclaredProtocol(rule) => encoded.push(deny_all(level, rule)),
                FilterKind::BodyLimit { bytes, .. } => encoded.push(body_limit::encode(bytes.get(), client)),
                FilterKind::GrpcWeb => encoded.push(NamedFilter::new(GRPC_WEB, &GrpcWeb::default())),
                FilterKind::Fault => encoded.push(NamedFilter::new(FAULT, &HttpFault::default())),
                FilterKind::Cors => encoded.push(NamedFilter::new(CORS, &Cors::default())),
                FilterKind::DynamicForwardProxy => encoded.push(dynamic_forward_proxy()),
            }
        }
        encoded.extend(merged.encode(group_of(group[0]).1, place));
    }
    encoded
}

/// The type by which a filter is merged with its neighbours, and whether it is closed. All closed limits and products
/// become one denial.
fn group_of(filter: &Filter) -> (FilterType, bool) {
    match (&*filter.kind, filter.closed.is_some()) {
        (FilterKind::RateLimit(_) | FilterKind::ApiProduct(_), true) => (FilterType::RateLimit, true),
        (kind, is_closed) => (kind.filter_type(), is_closed),
    }
}

impl Merged<'_> {
    fn encode(self, is_closed: bool, place: FilterPlace<'_>) -> Vec<NamedFilter> {
        if is_closed {
            return rate_limits::closed::encode(&self.limits, &self.products, place.level);
        }
        let mut encoded = authorization::encode(&self.policies, place);
        encoded.extend(jwt::encode(&self.providers, place.client));
        encoded.extend(rate_limits::encode(&self.limits));
        encoded.extend(api_products::encode(self.products));
        encoded.extend(header_operations::for_requests(&self.request_headers));
        encoded.extend(header_operations::for_responses(&self.response_headers));
        encoded
    }
}

/// A filter that denies everything, by one rule with this name.
fn deny_all(level: Level, rule: &str) -> NamedFilter {
    authorization::denying(level, rule, &Condition::Always(true), &Condition::Always(true))
}

fn dynamic_forward_proxy() -> NamedFilter {
    let cache = ImplementationSpecifier::DnsCacheConfig(dns_cache());
    NamedFilter::new(
        DYNAMIC_FORWARD_PROXY,
        &FilterConfig { implementation_specifier: Some(cache), ..Default::default() },
    )
}

/// The names of the filters that a route disables to be exempt from all checks of its listener. `port` is the port of
/// that listener.
///
/// They include every filter that clears the route cache, because Envoy keeps the filters disabled when a request gets
/// another route. They include the buffer, so that an unauthorized client cannot fill it.
pub(super) fn names_of_checks(port: u16, scripts: &[Source]) -> impl Iterator<Item = String> {
    let fixed = [
        jwt::NAME,
        ext_authz::HTTP,
        Level::Http.rbac_name(),
        gateway_trust::API_HEADERS_FILTER,
        api_products::NAME,
        rate_limits::NAME,
        body_limit::NAME,
    ];
    let fixed = fixed.into_iter().map(str::to_owned);
    fixed.chain([rate_limits::discovered_name(&[port])]).chain(scripts.iter().map(scripts::filter_name))
}

/// An HTTP filter with its configuration.
pub fn filter(name: &str, config: Any) -> HttpFilter {
    let config_type = Some(http_filter::ConfigType::TypedConfig(config));
    HttpFilter { name: name.to_owned(), config_type, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use model::{Cause, Traffic};

    use super::*;

    #[test]
    fn a_closed_filter_of_any_kind_denies_everything() {
        let mut filter = Filter {
            source: Source::default(),
            traffic: Traffic::Requests,
            kind: FilterKind::Cors.into(),
            closed: None,
        };
        filter.close(Cause::Unenforceable, "a reason");
        let place = FilterPlace { level: Level::Http, client: Client::BuiltIn, gateways: None };
        let encoded = encode([&filter].into_iter(), place);
        assert_eq!(
            encoded.iter().map(|one| &one.config).collect::<Vec<_>>(),
            [&deny_all(Level::Http, "closed-filter").config]
        );
    }
}
