//! Rate limits and API products for an Envoy, which calls the control plane's rate limit or `ext_authz` service for
//! each matching request or connection.
//!
//! Shadow rules of an RBAC filter decide what matches, as Istio does it for `CUSTOM` policies.

use std::{collections::BTreeMap, time::Duration};

use prost::Name;
use proto::{
    envoy::{
        config::{
            common::mutation_rules::v3::HeaderMutation,
            core::v3::{ApiVersion, ExtensionConfigSource, GrpcService, HeaderValue, TypedExtensionConfig},
            listener::v3::Filter,
            ratelimit::v3::RateLimitServiceConfig,
            rbac::v3::{
                Permission, Policy, Principal, Rbac,
                permission::{Rule, Set},
                principal::Identifier,
            },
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
                    filter_chain::v3::{FilterChain, FilterChainConfig},
                    header_mutation::v3::{HeaderMutation as HeaderMutationFilter, Mutations},
                    ratelimit::v3::RateLimit as RateLimitFilter,
                    rbac::v3::Rbac as HttpRbac,
                    set_filter_state::v3::Config as SetFilterState,
                },
                network::{
                    ext_authz::v3::ExtAuthz as NetworkExtAuthz,
                    http_connection_manager::v3::{HttpFilter, http_filter::ConfigType},
                    rbac::v3::Rbac as NetworkRbac,
                },
            },
            rate_limit_descriptors::expr::v3::{Descriptor as Expression, descriptor::ExprSpecifier},
        },
        r#type::{
            matcher::v3::{
                MetadataMatcher, PathMatcher, ValueMatcher,
                metadata_matcher::{PathSegment, path_segment::Segment},
                path_matcher,
                value_matcher::MatchPattern,
            },
            metadata::v3::{MetadataKey, metadata_key},
            v3::{HttpStatus, StatusCode},
        },
    },
    ratelimit::ApiProductsFilter,
};
use types::names::{
    API_CLIENT_METADATA, API_HEADERS, API_STEP_CHARGE, API_STEP_IDENTIFY, API_STEP_METADATA, API_STEP_TAKE_KEY,
    DEFERRED_METADATA, DESCRIPTOR_KEYS, DESCRIPTORS_METADATA, EXT_AUTHZ_METADATA, JWT_METADATA, RATE_LIMIT_METADATA,
};
use xds::{AnonymousRequests, LimitAttribute, anonymous_requests};

use super::{API_CREDENTIALS, ENVOY_RATE_LIMIT, PortLimit};
use crate::encode::{
    filters::{authorization, ext_authz, filter, network_filter},
    listeners::{
        envoy_hardening::deny_lower_case_methods, proxy_settings::remove_all_spellings,
        telemetry::control_plane_service,
    },
    wire::{any, duration, exact_matcher, from_ads, match_header, safe_regex_matcher},
};

/// Longer than the rate limit service waits for tokens.
const TIMEOUT: Duration = Duration::from_millis(1_500);
const API_PREFIX: &str = "api_products_";
/// The shadow rules for API requests. The first one that matches applies, in the order of their names.
const FAIL_CLOSED: &str = "fail-closed";
const FAIL_OPEN: &str = "fail-open";
/// An authority that [`xds::ApiProducts::authorize`] does not deny for its characters.
const VALID_AUTHORITY: &str = r"[\w.:\[\]-]*";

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

/// A filter that has the content of the ECDS resource with its name. The listener warms until that has arrived.
pub(super) fn discovered_filter(name: &str) -> HttpFilter {
    let source = ExtensionConfigSource {
        config_source: Some(from_ads()),
        type_urls: vec![FilterChainConfig::type_url()],
        ..ExtensionConfigSource::default()
    };
    HttpFilter {
        name: name.to_owned(),
        config_type: Some(ConfigType::ConfigDiscovery(source)),
        ..HttpFilter::default()
    }
}

/// The ECDS resource for a [`discovered_filter`]. Envoy replaces all of its filters atomically.
pub(super) fn filter_chain(name: String, filters: Vec<HttpFilter>) -> TypedExtensionConfig {
    let extension = |one: HttpFilter| match one.config_type? {
        ConfigType::TypedConfig(config) => Some(TypedExtensionConfig { name: one.name, typed_config: Some(config) }),
        ConfigType::ConfigDiscovery(_) => None,
    };
    let chain = FilterChain { filters: filters.into_iter().filter_map(extension).collect() };
    let config = FilterChainConfig { default_filter_chain: Some(chain).filter(|chain| !chain.filters.is_empty()) };
    TypedExtensionConfig { name, typed_config: Some(any(&config)) }
}

fn permission(rule: Rule) -> Permission {
    Permission { rule: Some(rule) }
}

fn not(inner: Permission) -> Permission {
    permission(Rule::NotRule(Box::new(inner)))
}

fn all_of(rules: Vec<Permission>) -> Permission {
    permission(Rule::AndRules(Set { rules }))
}

/// Envoy rejects an empty set, but the substitute of an unreadable product may have no host.
fn any_of(rules: impl Iterator<Item = Permission>) -> Permission {
    let rules: Vec<_> = rules.collect();
    if rules.is_empty() { not(permission(Rule::Any(true))) } else { permission(Rule::OrRules(Set { rules })) }
}

fn header_matches(name: &str, expression: &str) -> Permission {
    permission(Rule::Header(match_header(name, HeaderMatchSpecifier::StringMatch(safe_regex_matcher(expression)))))
}

fn is_host(host: &str) -> Permission {
    let name =
        host.strip_prefix('*').map_or_else(|| regex::escape(host), |suffix| format!(".*{}", regex::escape(suffix)));
    header_matches(":authority", &format!(r"(?i){name}\.*(:.*)?"))
}

fn is_anonymous(AnonymousRequests { methods, path }: AnonymousRequests) -> Permission {
    let path = PathMatcher { rule: Some(path_matcher::Rule::Path(safe_regex_matcher(&path))) };
    let methods: Vec<_> = methods.into_iter().map(|method| regex::escape(method.as_str())).collect();
    let method = (!methods.is_empty()).then(|| header_matches(":method", &methods.join("|")));
    all_of(method.into_iter().chain([permission(Rule::UrlPath(path))]).collect())
}

/// Marks the requests that need an `ext_authz` check, and their failure mode. Only the control plane can verify a key,
/// so a request fails closed unless it is certainly anonymous, or all products of its host are in a dry run.
pub(super) fn select_api_requests(products: &ApiProductsFilter) -> HttpFilter {
    let mut by_host = BTreeMap::<_, Vec<usize>>::new();
    for (index, product) in products.products.iter().enumerate().filter(|(_, product)| !product.dry_run) {
        for host in &product.hosts {
            by_host.entry((&product.namespace, host.as_str())).or_default().push(index);
        }
    }
    // Hosts with the same products share their regexes. If each group finds a request anonymous, then so do all
    // products together.
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for ((_, host), indexes) in by_host {
        groups.entry(indexes).or_default().push(host);
    }
    let mut closed = Vec::new();
    closed.extend((!groups.is_empty()).then(|| not(header_matches(":authority", VALID_AUTHORITY))));
    for (indexes, hosts) in groups {
        let operations = indexes.into_iter().flat_map(|index| &products.products[index].operations);
        let anonymous = any_of(anonymous_requests(operations).into_iter().map(is_anonymous));
        closed.push(all_of(vec![any_of(hosts.into_iter().map(is_host)), not(anonymous)]));
    }
    let hosts = products.products.iter().flat_map(|product| &product.hosts).map(String::as_str).map(is_host);
    let policies = [(FAIL_CLOSED, any_of(closed.into_iter())), (FAIL_OPEN, any_of(hosts))].map(|(name, matched)| {
        let principals = vec![Principal { identifier: Some(Identifier::Any(true)) }];
        (name.to_owned(), Policy { permissions: vec![matched], principals, ..Policy::default() })
    });
    shadow(API_PREFIX.to_owned(), Rbac { policies: policies.into(), ..Rbac::default() })
}

/// One step of the check of the requests that [`select_api_requests`] has marked. At most one of the filters makes a
/// call.
fn check(step: &str) -> [HttpFilter; 2] {
    [FAIL_CLOSED, FAIL_OPEN].map(|rule| {
        let initial_metadata =
            vec![HeaderValue { key: API_STEP_METADATA.to_owned(), value: step.to_owned(), ..HeaderValue::default() }];
        let service = GrpcService { timeout: Some(duration(TIMEOUT)), initial_metadata, ..control_plane_service() };
        let config = ExtAuthz {
            services: Some(Services::GrpcService(service)),
            transport_api_version: ApiVersion::V3.into(),
            filter_enabled_metadata: Some(has_matched(authorization::HTTP, API_PREFIX, rule)),
            failure_mode_allow: rule == FAIL_OPEN,
            metadata_context_namespaces: [JWT_METADATA[0], EXT_AUTHZ_METADATA, DESCRIPTORS_METADATA]
                .map(str::to_owned)
                .into(),
            status_on_error: Some(unavailable()),
            // The namespace of the route decides whether a tenant's product applies.
            route_metadata_context_namespaces: vec!["istio".to_owned()],
            // Otherwise Envoy joins several `cookie` headers by commas.
            encode_raw_headers: true,
            ..ExtAuthz::default()
        };
        filter(ext_authz::HTTP, any(&config))
    })
}

/// The filter that applies these mutations to request headers. The result is empty if there are no mutations.
pub(super) fn mutate_headers(request_mutations: Vec<HeaderMutation>) -> Vec<HttpFilter> {
    if request_mutations.is_empty() {
        return Vec::new();
    }
    let mutations = Some(Mutations { request_mutations, ..Mutations::default() });
    vec![filter(API_CREDENTIALS, any(&HeaderMutationFilter { mutations, ..HeaderMutationFilter::default() }))]
}

/// The first filters of a gateway. They remove the headers that only the gateway may set, and the API key if an
/// external authorization provider would get it. `selector`: see [`select_api_requests`]; `None` without products.
pub(super) fn take_credentials(selector: Option<&HttpFilter>, has_provider: bool) -> Vec<HttpFilter> {
    let Some(selector) = selector else { return Vec::new() };
    let remove = |name: &str| HeaderMutation { action: Some(remove_all_spellings(name)) };
    let mut filters = mutate_headers(API_HEADERS.map(remove).into());
    // Envoy has already chosen a route, perhaps by one of these headers.
    filters
        .push(filter(API_CREDENTIALS, any(&SetFilterState { clear_route_cache: true, ..SetFilterState::default() })));
    if has_provider {
        filters.push(selector.clone());
        filters.extend(check(API_STEP_TAKE_KEY));
    }
    filters
}

/// The HTTP filters in their order: the limits before the API key check, the products, and the limits after that check.
pub(super) fn http_filters(
    before: &[&PortLimit<'_>],
    selector: Option<&HttpFilter>,
    after: &[&PortLimit<'_>],
) -> Vec<HttpFilter> {
    if before.is_empty() && selector.is_none() && after.is_empty() {
        return Vec::new();
    }
    let mut filters = vec![deny_lower_case_methods()];
    filters.extend(requests(before));
    filters.extend(selector.cloned());
    // Envoy's filters cannot refund each other, so the last call charges the product and these limits together.
    if selector.is_some() && !after.is_empty() {
        filters.extend(check(API_STEP_IDENTIFY));
    }
    filters.extend(requests(after));
    if selector.is_some() {
        filters.extend(check(API_STEP_CHARGE));
    }
    filters
}

/// Whether an Envoy denies requests while it cannot reach the rate limit service. It cannot enforce a local share, so
/// only `failClosed` makes its traffic depend on that service.
fn fails_closed(limit: &PortLimit<'_>) -> bool {
    limit.spec.enforcement().is_global && limit.spec.fail_closed && !limit.spec.dry_run
}

/// One filter for the limits that fail open, and then one for the others. So a `Local` limit that denies costs those no
/// token.
fn requests(limits: &[&PortLimit<'_>]) -> Vec<HttpFilter> {
    let rate_limit = |failure_mode_deny: bool| {
        let rate_limits: Vec<_> =
            limits.iter().filter(|limit| fails_closed(limit) == failure_mode_deny).copied().map(descriptor).collect();
        let service = RateLimitServiceConfig {
            grpc_service: Some(control_plane_service()),
            transport_api_version: ApiVersion::V3.into(),
        };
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
    shadows.chain([false, true].into_iter().filter_map(rate_limit)).collect()
}

/// Envoy sends it only if a rule has matched. An attribute that a request lacks is left out.
fn descriptor(limit: &PortLimit<'_>) -> Descriptor {
    let [limit_key, rule_key] = DESCRIPTOR_KEYS.map(str::to_owned);
    let id = GenericKey { descriptor_key: limit_key, descriptor_value: limit.id.clone(), ..GenericKey::default() };
    let rule = metadata_entry(rule_key, authorization::HTTP, matched_rule(&shadow_prefix(limit)));
    let deferred = metadata_entry(DEFERRED_METADATA.to_owned(), EXT_AUTHZ_METADATA, DEFERRED_METADATA.to_owned());
    let deferred = ActionSpecifier::Metadata(MetaData { skip_if_absent: true, ..deferred });
    let route = (!limit.spec.routes.is_empty()).then_some("route.name");
    let attributes = limit.spec.by.iter().map(String::as_str).chain(route).filter_map(attribute);
    let guards = limit.spec.by.iter().filter(|_| !fails_closed(limit)).filter_map(|name| require_utf8(name));
    let actions = [ActionSpecifier::GenericKey(id), ActionSpecifier::Metadata(rule), deferred]
        .into_iter()
        .chain(guards)
        .chain(attributes);
    Descriptor { actions: actions.map(|one| Action { action_specifier: Some(one) }).collect(), ..Descriptor::default() }
}

/// An entry with the value of `key` in a filter's dynamic metadata.
fn metadata_entry(descriptor_key: String, filter: &str, key: String) -> MetaData {
    let path = vec![metadata_key::PathSegment { segment: Some(metadata_key::path_segment::Segment::Key(key)) }];
    MetaData { descriptor_key, metadata_key: Some(MetadataKey { key: filter.to_owned(), path }), ..MetaData::default() }
}

/// The entry has the attribute's name as its key, except for Envoy's `remote_address`.
fn attribute(name: &str) -> Option<ActionSpecifier> {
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
        LimitAttribute::ApiClient => metadata(&mut [EXT_AUTHZ_METADATA, API_CLIENT_METADATA].into_iter()),
        LimitAttribute::Claim(path) => {
            let claim = metadata(&mut JWT_METADATA.into_iter().chain(path.iter().map(String::as_str)));
            // A numeric claim is a double, of which Envoy prints only six digits.
            format!("type({claim}) == type(0.5) ? int({claim}) : {claim}")
        }
    };
    Some(expression(name, text, true))
}

/// For an attribute that is a header: drops the descriptor if the value is not UTF-8. The rate limit service could not
/// decode the call, and all limits of the filter would fail open.
fn require_utf8(attribute: &str) -> Option<ActionSpecifier> {
    const UTF8: &str = r"^[\x{0}-\x{D7FF}\x{E000}-\x{10FFFF}]*$";
    let LimitAttribute::Header(name) = LimitAttribute::parse(attribute)? else { return None };
    let is_valid = format!(r#"!("{name}" in request.headers) || request.headers["{name}"].matches(r'{UTF8}')"#);
    // The lookup of a missing key is an error.
    Some(expression("encoding", format!("{{true: 'utf-8'}}[{is_valid}]"), false))
}

/// An entry from a CEL expression. After an error, Envoy leaves out the entry with `skip_if_error`, and else the
/// descriptor.
fn expression(key: &str, text: String, skip_if_error: bool) -> ActionSpecifier {
    let config =
        Expression { descriptor_key: key.to_owned(), skip_if_error, expr_specifier: Some(ExprSpecifier::Text(text)) };
    let name = "envoy.rate_limit_descriptors.expr".to_owned();
    ActionSpecifier::Extension(TypedExtensionConfig { name, typed_config: Some(any(&config)) })
}

/// The network filters that enforce a rate limit on connections.
///
/// Envoy's network rate limit filter runs before the TLS handshake, where a client has no identity. So `ext_authz` is
/// used, with one filter for each rule, since a check carries no metadata.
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
            grpc_service: Some(GrpcService {
                timeout: Some(duration(TIMEOUT)),
                initial_metadata,
                ..control_plane_service()
            }),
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
