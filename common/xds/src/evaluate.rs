//! Evaluates a listener's routes and filters for a request or connection without a running proxy, for
//! `meshstore mesh explain` and `meshstore mesh plan`.
//!
//! - External authorization services are not called, no token is taken from a rate limit, and no fault is injected.
//! - Scripts are named, and never run. So later filters see the request without the changes of a script.
//! - Any password counts as right. Otherwise a viewer could guess passwords without any limit.
//! - The request's own headers stand for those that an authorization service or a gateway in front would set.

use std::{
    future::ready,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use filters::{
    ApiClients, ApiProducts, AuditedRules, ClientLimits, ConnectionDecision, ConnectionInfo, Decision, DryRun, Effects,
    ExtAuthzCheck, FilterContext, FilterRequest, FilterState, HttpFilter, LocalReply, MatchedRules, PasswordCheck,
    PresentedKeys, RateLimits, RbacDenial, RecordedAttributes, RequestView, WithheldHeaders, run_filters,
};
use lua::Script;
use message::RequestHead;
use types::rate::{ApiCall, Charge};

use crate::{FilterChain, HttpConfig, Route, RouteTable};

/// What a proxy decides about a request or a connection.
#[derive(Debug, Default)]
pub struct FilterChainResult {
    /// The route, after all filters.
    pub route: Option<Arc<Route>>,
    /// The local reply of the filter that has stopped it. For a connection, only its details and its denial apply.
    pub reply: Option<LocalReply>,
    /// The `ALLOW` rules that matched.
    pub rules: Vec<String>,
    /// The `CUSTOM` rules that matched. Their names include the provider, which may still deny the request.
    pub ext_authz: Vec<String>,
    /// The scripts that the request reaches, as `NAMESPACE/NAME`. Each may still change or deny the request.
    pub scripts: Vec<String>,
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
pub fn evaluate_request(
    (config, api_clients): (&HttpConfig, &ApiClients),
    (table, authority): (&RouteTable, &str),
    head: &mut RequestHead,
    connection: &ConnectionInfo,
    recorded: RecordedAttributes,
) -> FilterChainResult {
    let find = |head: &RequestHead| table.route_to(authority, &RequestView::new(head, connection)).cloned();
    for filter in config.filters.of_route(None) {
        filter.take_credentials(head, &|_, head| Some(find(head)?.namespace().to_owned()));
    }
    // The caller counts as a gateway, so that the headers of API products stay at a sidecar.
    config.sanitizer.sanitize(head, true);
    let mut result = FilterChainResult { route: find(head), ..FilterChainResult::default() };
    head.extensions.insert(MatchedRules::default());
    let mut evaluation =
        Evaluation { config, api_clients, table, authority, head, connection, recorded, result: &mut result };
    // No effect of an evaluation waits, so one poll runs all filters.
    let polled = pin!(run_filters(&mut evaluation)).poll(&mut Context::from_waker(Waker::noop()));
    match polled {
        Poll::Ready(passed) => result.reply = passed.err().map(|reply| *reply),
        Poll::Pending => result.is_indeterminate = true,
    }
    result.api_call = head.extensions.remove();
    result.rules = head.extensions.remove::<MatchedRules>().unwrap_or_default().0;
    result.dry_run = head.extensions.remove().map(|DryRun(details)| details);
    let audited = head.extensions.remove::<AuditedRules>().unwrap_or_default().0;
    result.auditing = audited.iter().map(ToString::to_string).collect();
    result
}

/// A simulated request. Its effects are recorded in its result, and not performed.
struct Evaluation<'a> {
    config: &'a HttpConfig,
    api_clients: &'a ApiClients,
    table: &'a RouteTable,
    authority: &'a str,
    head: &'a mut RequestHead,
    connection: &'a ConnectionInfo,
    recorded: RecordedAttributes,
    result: &'a mut FilterChainResult,
}

impl Evaluation<'_> {
    fn is_replayed(&self) -> bool {
        self.recorded != RecordedAttributes::All
    }
}

impl Effects for Evaluation<'_> {
    type Error = Box<LocalReply>;

    fn context(&mut self) -> FilterContext<'_, impl FnMut(&dyn HttpFilter, &mut FilterRequest<'_>) -> bool> {
        let is_replayed = self.is_replayed();
        let recorded = self.recorded;
        let is_indeterminate = &mut self.result.is_indeterminate;
        let route = self.result.route.as_deref();
        FilterContext {
            listener: &self.config.filters,
            route: route.map(|route| &route.filters),
            route_source: route.and_then(|route| route.source.as_deref()),
            sanitizer: &self.config.sanitizer,
            request: FilterRequest { head: self.head, connection: self.connection, client: None },
            prepare: move |filter: &dyn HttpFilter, request: &mut FilterRequest<'_>| {
                for operation in filter.header_mutation().into_iter().flat_map(|mutation| &mutation.request) {
                    operation.apply(&mut request.head.headers);
                }
                let is_unknown = is_replayed && filter.is_indeterminate(request, recorded);
                *is_indeterminate |= is_unknown;
                !is_unknown && filter.injected_abort().is_none()
            },
        }
    }

    fn delay(&mut self, _time: Duration) -> impl Future<Output = ()> + Send {
        ready(())
    }

    fn call_authorizer(&mut self, check: &ExtAuthzCheck) -> impl Future<Output = Result<Decision, Self::Error>> + Send {
        let ExtAuthzCheck { authorizer, rule } = check;
        if !authorizer.is_dry_run {
            self.result.ext_authz.push(rule.as_ref().unwrap_or(&authorizer.cluster.name).to_string());
            self.head.headers.extend(self.head.extensions.remove::<WithheldHeaders>().unwrap_or_default().0);
        }
        ready(Ok(Decision::Continue))
    }

    fn run_script(&mut self, script: &Arc<Script>) -> impl Future<Output = Result<(), Self::Error>> + Send {
        if !self.config.filters.skips(script, self.authority) {
            self.result.scripts.push(script.name().to_owned());
            self.result.is_indeterminate |= self.is_replayed();
        }
        ready(Ok(()))
    }

    fn verify_password(&mut self, _check: PasswordCheck) -> impl Future<Output = bool> + Send {
        ready(true)
    }

    fn authorize_api_client(&mut self, products: &ApiProducts) -> Result<Vec<Charge>, Box<LocalReply>> {
        let namespace = self.result.route.as_deref().map(Route::namespace);
        let authorized = products.authorize(self.head, self.api_clients, namespace.as_slice());
        if authorized.is_err() && self.is_replayed() {
            // Even a request with a recorded key may have had a JWT besides that key.
            self.result.lacks_api_credential = true;
            if self.head.extensions.get::<PresentedKeys>().is_none() {
                return Ok(Vec::new());
            }
        }
        authorized
    }

    fn charges(&mut self, limits: &RateLimits) -> Vec<Charge> {
        let is_replayed = self.is_replayed();
        let request = FilterRequest { head: self.head, connection: self.connection, client: None };
        let mut charges = limits.of_request(&request, self.result.route.as_ref().map_or("", |route| &route.name));
        if is_replayed {
            let is_route_known = !self.table.is_indeterminate(self.authority, &request.view(), self.recorded);
            let unknown = limits.indeterminate(&request, self.recorded, is_route_known);
            charges.retain(|charge| !unknown.contains(&&charge.limit));
            self.result.is_indeterminate |= !unknown.is_empty();
        }
        charges
    }

    fn take_tokens(&mut self, charges: Vec<Charge>) -> impl Future<Output = Result<(), Self::Error>> + Send {
        self.result.charges.extend(charges);
        ready(Ok(()))
    }

    /// No script runs here, so it makes no difference when a limit counts.
    fn is_route_known(&mut self) -> bool {
        false
    }

    fn reserve_tokens(&mut self, _charges: &[Charge]) -> impl Future<Output = Result<(), Self::Error>> + Send {
        ready(Ok(()))
    }

    fn spend_tokens(&mut self, charges: Vec<Charge>) {
        self.result.charges.extend(charges);
    }

    fn admit_client(&mut self, limits: &ClientLimits) -> impl Future<Output = bool> + Send {
        if self.is_replayed() {
            self.result.is_indeterminate = true;
        } else {
            let client = self.context().request.client();
            self.result.charges.extend(limits.charges(client));
        }
        ready(true)
    }

    fn route_again(&mut self) -> Result<(), Self::Error> {
        self.result.route = self.table.route_to(self.authority, &RequestView::new(self.head, self.connection)).cloned();
        Ok(())
    }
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
            // The bucket of a rate limit may depend on the client's address, which was not recorded.
            ConnectionDecision::Charged(_) if recorded != RecordedAttributes::All => result.is_indeterminate = true,
            ConnectionDecision::Charged(charges) => result.charges.extend(charges),
            ConnectionDecision::Denied => break,
            ConnectionDecision::ExtAuthz(authorizer) => {
                result.is_indeterminate |= recorded != RecordedAttributes::All;
                result.ext_authz.push(authorizer.cluster.name.to_string());
            }
        }
    }
    result.reply = filter_state.denied.as_ref().map(RbacDenial::reply);
    result.rules = filter_state.allowed_by.iter().map(ToString::to_string).collect();
    result.auditing = filter_state.audited.iter().map(ToString::to_string).collect();
    result
}
