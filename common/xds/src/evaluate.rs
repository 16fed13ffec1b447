//! Evaluates a listener's routes and filters for a request or connection without a running proxy, for `meshstore mesh explain`
//! and `meshstore mesh plan`.
//!
//! - External authorization services are not called, no token is taken from a rate limit, and no fault is injected.
//! - Any password counts as right. Otherwise a viewer could guess passwords without any limit.
//! - The request's own headers stand for those that an authorization service or a gateway in front would set.

use std::sync::Arc;

use message::RequestHead;
use types::rate::{ApiCall, Charge};

use crate::{
    AuditedRules, ConnectionDecision, ConnectionInfo, Decision, DryRun, ExtAuthzCheck, FilterChain, FilterRequest,
    FilterState, HttpConfig, LocalReply, PresentedKeys, RecordedAttributes, RequestView, ResponseFlags, Route,
    RouteTable, Secrets, http_filters::MatchedRules, sanitizer::WithheldHeaders,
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
    /// Its API client and product, if the client is known.
    pub api_call: Option<ApiCall>,
    /// Whether an API product needs a credential of a replayed request, and none was recorded.
    pub lacks_api_credential: bool,
    /// The rate limits that count it.
    pub charges: Vec<Charge>,
    /// Whether a filter was skipped, because its decision depends on an unrecorded attribute.
    pub is_indeterminate: bool,
}

/// Finds the route of a normalized request, and runs the filters on it. `authority` chooses the virtual host.
/// `secrets` has the clients of API products.
pub fn evaluate_request(
    (config, secrets): (&HttpConfig, &Secrets),
    (table, authority): (&RouteTable, &str),
    head: &mut RequestHead,
    connection: &ConnectionInfo,
    recorded: RecordedAttributes,
) -> FilterChainResult {
    let is_replayed = recorded != RecordedAttributes::All;
    let find = |head: &RequestHead| table.route_to(authority, &RequestView::new(head, connection)).cloned();
    for filter in config.filters.of_route(None) {
        filter.take_credentials(head, &|_, head| Some(find(head)?.namespace().to_owned()));
    }
    // The caller counts as a gateway, so that the headers of API products stay at a sidecar.
    config.sanitizer.sanitize(head, true);
    let mut result = FilterChainResult { route: find(head), ..FilterChainResult::default() };
    head.extensions.insert(MatchedRules::default());
    for position in 0.. {
        let route = result.route.clone();
        let namespace = route.as_deref().map(Route::namespace);
        let overrides = route.as_ref().map(|route| &route.filters);
        let Some(filter) = config.filters.of_route(overrides).nth(position) else { break };
        for operation in filter.header_mutation().into_iter().flat_map(|mutation| &mutation.request) {
            operation.apply(&mut head.headers);
        }
        let mut request = FilterRequest { head, connection, client: None };
        if is_replayed && filter.is_indeterminate(&request, recorded) {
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
            Decision::ApiProducts(products) => match products.authorize(head, secrets, namespace.as_slice()) {
                Ok(charges) => result.charges.extend(charges),
                Err(_) if is_replayed && head.extensions.get::<PresentedKeys>().is_none() => {
                    result.lacks_api_credential = true;
                }
                Err(reply) => {
                    // It may have had a JWT besides its key.
                    result.lacks_api_credential = is_replayed;
                    result.reply = Some(*reply);
                    break;
                }
            },
            Decision::RateLimits(limits) => {
                let is_route_known = !table.is_indeterminate(authority, &request.view(), recorded);
                let unknown =
                    if is_replayed { limits.indeterminate(&request, recorded, is_route_known) } else { Vec::new() };
                let charges = limits.of_request(&request, route.as_ref().map_or("", |route| &route.name));
                result.charges.extend(charges.into_iter().filter(|charge| !unknown.contains(&&charge.limit)));
                result.is_indeterminate |= !unknown.is_empty();
            }
            Decision::ClientLimits(_) if is_replayed => result.is_indeterminate = true,
            Decision::ClientLimits(limits) => result.charges.extend(limits.charges(request.client())),
            Decision::RemoveIdentityHeaders(reserved) => {
                config.sanitizer.remove_identity_headers(&reserved, &mut head.headers);
            }
            Decision::ClearRouteCache => result.route = find(head),
            Decision::LocalReply(_)
            | Decision::ExtAuthz(_)
            | Decision::Password(_)
            | Decision::Continue
            | Decision::Delay(..) => {}
        }
    }
    result.api_call = head.extensions.remove();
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
            // Its bucket may depend on the client's address.
            ConnectionDecision::Charged(_) if recorded != RecordedAttributes::All => result.is_indeterminate = true,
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
