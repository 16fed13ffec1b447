//! Evaluates a listener's routes and filters for a request or connection without a running proxy, for `meshstore mesh explain`
//! and `meshstore mesh plan`.
//!
//! - External authorization services are not called, no token is taken from a rate limit, and no fault is injected.
//! - The request's own headers stand for those that an authorization service, an API product or a gateway in front would set.

use std::sync::Arc;

use message::RequestHead;
use types::{names::API_HEADERS, rate::Charge};

use crate::{
    AuditedRules, ConnectionDecision, ConnectionInfo, Decision, DryRun, ExtAuthzCheck, FilterChain, FilterRequest,
    FilterState, HttpConfig, LocalReply, RecordedAttributes, RequestView, ResponseFlags, Route, RouteTable,
    http_filters::MatchedRules, sanitizer::WithheldHeaders,
};

/// What a proxy decides about a request or a connection.
#[derive(Debug, Default)]
pub struct FilterChainResult {
    /// The route, after all filters.
    pub route: Option<Arc<Route>>,
    /// The local reply of the filter that has stopped it. For a connection, only its details are set.
    pub reply: Option<LocalReply>,
    /// The `ALLOW` rules that matched.
    pub rules: Vec<String>,
    /// The `CUSTOM` rules that matched. Their names include the provider, which may still deny the request.
    pub ext_authz: Vec<String>,
    /// The rules that audit the request.
    pub auditing: Vec<String>,
    /// Why a dry-run policy would deny it.
    pub dry_run: Option<String>,
    /// Whether an API product checks its key.
    pub has_api_product: bool,
    /// The rate limits that count it.
    pub charges: Vec<Charge>,
    /// Whether a filter was skipped, because its decision depends on an unrecorded attribute.
    pub is_indeterminate: bool,
}

/// Finds the route of a normalized request, and runs the filters on it. `authority` chooses the virtual host.
pub fn evaluate_request(
    config: &HttpConfig,
    (table, authority): (&RouteTable, &str),
    head: &mut RequestHead,
    connection: &ConnectionInfo,
    recorded: RecordedAttributes,
) -> FilterChainResult {
    let api_headers = API_HEADERS.map(|name| (name, head.headers.get(name).map(<[u8]>::to_vec)));
    // The caller counts as a gateway, so that the headers of API products stay at a sidecar.
    config.sanitizer.sanitize(head, true);
    let find = |head: &RequestHead| table.route_to(authority, &RequestView::new(head, connection)).cloned();
    let mut result = FilterChainResult { route: find(head), ..FilterChainResult::default() };
    head.extensions.insert(MatchedRules::default());
    for position in 0.. {
        let route = result.route.clone();
        let overrides = route.as_ref().map(|route| &route.filters);
        let Some(filter) = config.filters.of_route(overrides).nth(position) else { break };
        for operation in filter.header_mutation().into_iter().flat_map(|mutation| &mutation.request) {
            operation.apply(&mut head.headers);
        }
        let mut request = FilterRequest { head, connection, client: None };
        if recorded != RecordedAttributes::All && filter.is_indeterminate(&request, recorded) {
            result.is_indeterminate = true;
            continue;
        }
        match filter.request(&mut request) {
            Decision::LocalReply(reply) if reply.flags != ResponseFlags::FAULT_INJECTED => {
                result.reply = Some(reply);
                break;
            }
            Decision::ExtAuthz(ExtAuthzCheck { authorizer, rule }) if !authorizer.is_dry_run => {
                result.ext_authz.push(rule.unwrap_or_else(|| authorizer.cluster.name.clone()).to_string());
                head.headers.extend(head.extensions.remove::<WithheldHeaders>().unwrap_or_default().0);
            }
            Decision::ApiProducts(_) => {
                result.has_api_product = true;
                for (name, value) in api_headers.iter().filter_map(|(name, value)| Some((*name, value.clone()?))) {
                    head.headers.insert(name, value);
                }
            }
            Decision::RateLimits(limits) => {
                result.charges.extend(limits.of_request(&request, route.as_ref().map_or("", |route| &route.name)));
            }
            Decision::ClearRouteCache => result.route = find(head),
            Decision::LocalReply(_) | Decision::ExtAuthz(_) | Decision::Continue | Decision::Delay(..) => {}
        }
    }
    result.rules = head.extensions.remove::<MatchedRules>().unwrap_or_default().0;
    result.dry_run = head.extensions.remove().map(|DryRun(details)| details);
    let audited = head.extensions.remove::<AuditedRules>().unwrap_or_default().0;
    result.auditing = audited.iter().map(ToString::to_string).collect();
    result
}

/// Runs the network filters of a chain.
pub fn evaluate_connection(
    chain: &FilterChain,
    connection: &ConnectionInfo,
    recorded: RecordedAttributes,
) -> FilterChainResult {
    let mut filter_state = FilterState::default();
    let mut result = FilterChainResult::default();
    for filter in &chain.filters {
        if recorded != RecordedAttributes::All && filter.is_indeterminate(connection, recorded) {
            result.is_indeterminate = true;
            continue;
        }
        match filter.check_connection(connection, &mut filter_state) {
            ConnectionDecision::Allowed => {}
            ConnectionDecision::Charged(charges) => result.charges.extend(charges),
            ConnectionDecision::Denied => break,
            ConnectionDecision::ExtAuthz(authorizer) => {
                result.is_indeterminate |= recorded != RecordedAttributes::All;
                result.ext_authz.push(authorizer.cluster.name.to_string());
            }
        }
    }
    let denial = filter_state.denial();
    result.reply = denial.map(|details| LocalReply { details: Some(details.into()), ..LocalReply::default() });
    result.rules = filter_state.allowed_by.iter().map(ToString::to_string).collect();
    result.auditing = filter_state.audited.iter().map(ToString::to_string).collect();
    result
}
