//! Rate limits and API products for an Envoy, which calls the members for each request or connection that they match.
//!
//! Shadow rules of an RBAC filter decide what matches, as Istio does it for `CUSTOM` policies.

use std::time::Duration;

use proto::{
    envoy::{
        config::{
            common::mutation_rules::v3::HeaderMutation,
            core::v3::{ApiVersion, GrpcService, HeaderValue, TypedExtensionConfig},
            listener::v3::Filter,
            ratelimit::v3::RateLimitServiceConfig,
            rbac::v3::{Permission, Policy, Principal, Rbac, permission::Rule, principal::Identifier},
            route::v3::{
                RateLimit as Descriptor,
                header_matcher::HeaderMatchSpecifier,
                rate_limit::{
                    Action,
                    action::{ActionSpecifier, GenericKey, MetaData, RemoteAddress, RequestHeaders},
                },
            },
        },
        extensions::{
            filters::{
                http::{
                    ext_authz::v3::{ExtAuthz, ext_authz::Services},
                    ratelimit::v3::RateLimit as RateLimitFilter,
                    rbac::v3::Rbac as HttpRbac,
                },
                network::{
                    ext_authz::v3::ExtAuthz as NetworkExtAuthz, http_connection_manager::v3::HttpFilter,
                    rbac::v3::Rbac as NetworkRbac,
                },
            },
            http::early_header_mutation::header_mutation::v3::HeaderMutation as EarlyHeaderMutation,
            rate_limit_descriptors::expr::v3::{Descriptor as Expression, descriptor::ExprSpecifier},
        },
        r#type::{
            matcher::v3::{
                MetadataMatcher, ValueMatcher,
                metadata_matcher::{PathSegment, path_segment::Segment},
                value_matcher::MatchPattern,
            },
            metadata::v3::{MetadataKey, metadata_key},
            v3::{HttpStatus, StatusCode},
        },
    },
    ratelimit::ApiProductsFilter,
};
use types::names::{API_CLIENT_METADATA, API_HEADERS, DESCRIPTOR_KEYS, JWT_METADATA, RATE_LIMIT_METADATA};
use xds::LimitAttribute;

use super::{ENVOY_RATE_LIMIT, PortLimit};
use crate::compile::{
    authorization, ext_authz,
    http_filters::filter,
    listener::network_filter,
    proxy_settings::remove_all_spellings,
    telemetry::members,
    wire::{any, duration, exact_matcher, match_header, safe_regex_matcher},
};

/// Longer than a member waits for tokens.
const TIMEOUT: Duration = Duration::from_millis(1_500);
const API_PREFIX: &str = "api_products_";

/// The key of the dynamic metadata that has the name of the shadow rule that matched.
fn matched_rule(prefix: &str) -> String {
    format!("{prefix}shadow_effective_policy_id")
}

fn shadow_prefix(limit: &PortLimit<'_>) -> String {
    format!("{}_", limit.id)
}

fn shadow(prefix: String, rules: Rbac) -> HttpFilter {
    let config = HttpRbac { shadow_rules: Some(rules), shadow_rules_stat_prefix: prefix, ..HttpRbac::default() };
    filter(authorization::HTTP, any(&config))
}

fn has_matched(rbac_filter: &str, prefix: &str, rule: &str) -> MetadataMatcher {
    MetadataMatcher {
        filter: rbac_filter.to_owned(),
        path: vec![PathSegment { segment: Some(Segment::Key(matched_rule(prefix))) }],
        value: Some(ValueMatcher { match_pattern: Some(MatchPattern::StringMatch(exact_matcher(rule))) }),
        invert: false,
    }
}

fn unavailable() -> HttpStatus {
    HttpStatus { code: StatusCode::ServiceUnavailable.into() }
}

/// Sends the requests for the products' hosts to the members.
pub(super) fn api_products(products: &ApiProductsFilter) -> [HttpFilter; 2] {
    let permission = |host: &String| {
        let name =
            host.strip_prefix('*').map_or_else(|| regex::escape(host), |suffix| format!(".*{}", regex::escape(suffix)));
        let authority = HeaderMatchSpecifier::StringMatch(safe_regex_matcher(&format!(r"(?i){name}\.*(:.*)?")));
        Permission { rule: Some(Rule::Header(match_header(":authority", authority))) }
    };
    let policy = Policy {
        permissions: products
            .products
            .iter()
            .flat_map(|product| &product.hosts)
            .map(permission)
            .chain([never()])
            .collect(),
        principals: vec![Principal { identifier: Some(Identifier::Any(true)) }],
        ..Policy::default()
    };
    let check = ExtAuthz {
        services: Some(Services::GrpcService(GrpcService { timeout: Some(duration(TIMEOUT)), ..members() })),
        transport_api_version: ApiVersion::V3.into(),
        filter_enabled_metadata: Some(has_matched(authorization::HTTP, API_PREFIX, "hosts")),
        failure_mode_allow: products.products.iter().all(|product| product.dry_run),
        metadata_context_namespaces: vec![JWT_METADATA[0].to_owned()],
        status_on_error: Some(unavailable()),
        ..ExtAuthz::default()
    };
    let rules = Rbac { policies: [("hosts".to_owned(), policy)].into(), ..Rbac::default() };
    [shadow(API_PREFIX.to_owned(), rules), filter(ext_authz::HTTP, any(&check))]
}

/// Removes the headers that only the gateway may set.
pub(super) fn remove_api_headers() -> TypedExtensionConfig {
    let remove = |name: &str| HeaderMutation { action: Some(remove_all_spellings(name)) };
    let mutations = EarlyHeaderMutation { mutations: API_HEADERS.map(remove).into() };
    TypedExtensionConfig { name: "meshstore.api_headers".to_owned(), typed_config: Some(any(&mutations)) }
}

/// A policy needs a permission, but the substitute of an unreadable product may have no host.
fn never() -> Permission {
    Permission { rule: Some(Rule::NotRule(Box::new(Permission { rule: Some(Rule::Any(true)) }))) }
}

fn fails_closed(limit: &PortLimit<'_>) -> bool {
    !limit.spec.fail_open && !limit.spec.dry_run
}

/// One filter for the limits that fail closed, and one for the others.
pub(super) fn requests(limits: &[&PortLimit<'_>]) -> Vec<HttpFilter> {
    let rate_limit = |failure_mode_deny: bool| {
        let rate_limits: Vec<_> =
            limits.iter().filter(|limit| fails_closed(limit) == failure_mode_deny).copied().map(descriptor).collect();
        let service =
            RateLimitServiceConfig { grpc_service: Some(members()), transport_api_version: ApiVersion::V3.into() };
        let config = RateLimitFilter {
            domain: "meshstore".to_owned(),
            timeout: Some(duration(TIMEOUT)),
            failure_mode_deny,
            status_on_error: Some(unavailable()),
            rate_limited_as_resource_exhausted: true,
            rate_limit_service: Some(service),
            rate_limits,
            ..RateLimitFilter::default()
        };
        (!config.rate_limits.is_empty()).then(|| filter(ENVOY_RATE_LIMIT, any(&config)))
    };
    let shadows = limits.iter().map(|limit| shadow(shadow_prefix(limit), limit.rules.clone()));
    shadows.chain([true, false].into_iter().filter_map(rate_limit)).collect()
}

/// Envoy sends it only if a rule has matched. An attribute that a request lacks is left out.
fn descriptor(limit: &PortLimit<'_>) -> Descriptor {
    let [limit_key, rule_key] = DESCRIPTOR_KEYS.map(str::to_owned);
    let id = GenericKey { descriptor_key: limit_key, descriptor_value: limit.id.clone(), ..GenericKey::default() };
    let segment = metadata_key::path_segment::Segment::Key(matched_rule(&shadow_prefix(limit)));
    let path = vec![metadata_key::PathSegment { segment: Some(segment) }];
    let metadata_key = Some(MetadataKey { key: authorization::HTTP.to_owned(), path });
    let rule = MetaData { descriptor_key: rule_key, metadata_key, ..MetaData::default() };
    let route = (!limit.spec.routes.is_empty()).then_some("route.name");
    let attributes = limit.spec.by.iter().map(String::as_str).chain(route).filter_map(attribute);
    let actions = [ActionSpecifier::GenericKey(id), ActionSpecifier::Metadata(rule)].into_iter().chain(attributes);
    Descriptor { actions: actions.map(|one| Action { action_specifier: Some(one) }).collect(), ..Descriptor::default() }
}

/// The entry has the attribute's name as its key, except for Envoy's `remote_address`.
fn attribute(name: &str) -> Option<ActionSpecifier> {
    let descriptor_key = name.to_owned();
    let header = |header_name: &str| RequestHeaders {
        header_name: header_name.to_owned(),
        descriptor_key: name.to_owned(),
        skip_if_absent: true,
    };
    let metadata = |path: &mut dyn Iterator<Item = &str>| {
        format!("metadata.filter_metadata['{}']", path.collect::<Vec<_>>().join("']['"))
    };
    let text = match LimitAttribute::parse(name)? {
        LimitAttribute::ClientAddress => return Some(ActionSpecifier::RemoteAddress(RemoteAddress {})),
        LimitAttribute::Host => return Some(ActionSpecifier::RequestHeaders(header(":authority"))),
        LimitAttribute::Header(name) => return Some(ActionSpecifier::RequestHeaders(header(name.as_str()))),
        LimitAttribute::Principal => "connection.uri_san_peer_certificate".to_owned(),
        LimitAttribute::Route => "xds.route_name".to_owned(),
        LimitAttribute::ApiClient => metadata(&mut [ext_authz::HTTP, API_CLIENT_METADATA].into_iter()),
        LimitAttribute::Claim(path) => {
            let claim = metadata(&mut JWT_METADATA.into_iter().chain(path.iter().map(String::as_str)));
            // A numeric claim is a double, of which Envoy prints only six digits.
            format!("type({claim}) == type(0.5) ? int({claim}) : {claim}")
        }
    };
    let expression =
        Expression { descriptor_key, skip_if_error: true, expr_specifier: Some(ExprSpecifier::Text(text)) };
    let name = "envoy.rate_limit_descriptors.expr".to_owned();
    Some(ActionSpecifier::Extension(TypedExtensionConfig { name, typed_config: Some(any(&expression)) }))
}

/// Envoy's network rate limit filter runs before the TLS handshake, where a client has no identity. So `ext_authz` is used, with
/// one filter for each rule, since a check carries no metadata.
pub(super) fn connections(limit: &PortLimit<'_>) -> Vec<Filter> {
    let prefix = shadow_prefix(limit);
    let shadow = NetworkRbac {
        shadow_rules: Some(limit.rules.clone()),
        shadow_rules_stat_prefix: prefix.clone(),
        stat_prefix: "tcp.".to_owned(),
        ..NetworkRbac::default()
    };
    let check = |rule: &String| {
        let value = format!("{} {rule}", limit.id);
        let initial_metadata =
            vec![HeaderValue { key: RATE_LIMIT_METADATA.to_owned(), value, ..HeaderValue::default() }];
        let config = NetworkExtAuthz {
            stat_prefix: "rate_limit".to_owned(),
            grpc_service: Some(GrpcService { timeout: Some(duration(TIMEOUT)), initial_metadata, ..members() }),
            transport_api_version: ApiVersion::V3.into(),
            failure_mode_allow: !fails_closed(limit),
            filter_enabled_metadata: Some(has_matched(authorization::NETWORK, &prefix, rule)),
            ..NetworkExtAuthz::default()
        };
        network_filter(ext_authz::NETWORK, any(&config))
    };
    let mut rules: Vec<_> = limit.rules.policies.keys().collect();
    rules.sort();
    [network_filter(authorization::NETWORK, any(&shadow))].into_iter().chain(rules.into_iter().map(check)).collect()
}
