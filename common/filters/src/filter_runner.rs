//! Runs the filters of a request, and enforces their decisions.
//!
//! A new request, the recheck of an open stream and `meshstore mesh explain` all use this runner. They differ only in
//! their [`Effects`].
//!
//! - No other module interprets a [`Decision`].
//! - A request whose filters all continue needs no future.
//! - Rate limits take their tokens after the last filter, so that a request which a policy denies costs none. They take
//!   them earlier if a filter checks credentials, because they have to count wrong guesses.
//! - Any script may check credentials. So the limits that need no verified identity reserve their tokens before the
//!   first script. Those tokens are spent if a script denies the request, or when the limit would have taken them in
//!   any case. Otherwise they go back to their buckets.

use std::{mem, sync::Arc, time::Duration};

use lua::Script;
use types::rate::Charge;

use crate::{
    ApiProducts, ClientLimits, Decision, ExtAuthzCheck, FilterRequest, HttpFilter, HttpFilters, LocalReply,
    PasswordCheck, RateLimits, RouteFilters, Sanitizer, is_preflight,
};

/// A request with its filters.
pub struct FilterContext<'a, P> {
    /// The filters of its listener, which come first.
    pub listener: &'a HttpFilters,
    /// The filters of the route that the request has now.
    pub route: Option<&'a RouteFilters>,
    /// The resource that this route was generated from.
    pub route_source: Option<&'a str>,
    /// The sanitizer of its listener.
    pub sanitizer: &'a Sanitizer,
    /// The request, which filters may change.
    pub request: FilterRequest<'a>,
    /// A hook that the runner calls before each filter. It may apply the filter's header operations, and returns
    /// whether the filter runs.
    pub prepare: P,
}

/// The work that filters ask for, and cannot do themselves.
///
/// No method has a default. So a new effect does not compile until it is also decided for open streams and for
/// `explain`.
pub trait Effects {
    /// Why the request stops.
    type Error: From<Box<LocalReply>>;

    /// The request in its current state.
    fn context(&mut self) -> FilterContext<'_, impl FnMut(&dyn HttpFilter, &mut FilterRequest<'_>) -> bool>;

    /// Injects a delay.
    fn delay(&mut self, time: Duration) -> impl Future<Output = ()> + Send;

    /// Gets the decision of an external authorization service. It fails if the request's body cannot be read.
    fn call_authorizer(&mut self, check: &ExtAuthzCheck) -> impl Future<Output = Result<Decision, Self::Error>> + Send;

    /// Lets a script change the request. It fails if the script responds or fails.
    fn run_script(&mut self, script: &Arc<Script>) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns whether the password is right.
    fn verify_password(&mut self, check: PasswordCheck) -> impl Future<Output = bool> + Send;

    /// Returns what the request costs its API client, or the local reply that denies it.
    fn authorize_api_client(&mut self, products: &ApiProducts) -> Result<Vec<Charge>, Box<LocalReply>>;

    /// Returns what the request costs under these limits.
    fn charges(&mut self, limits: &RateLimits) -> Vec<Charge>;

    /// Takes the tokens of these charges. It fails if a limit denies the request.
    fn take_tokens(&mut self, charges: Vec<Charge>) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Whether the request keeps its route, whatever claims and headers the remaining filters give it.
    fn is_route_known(&mut self) -> bool;

    /// As [`Self::take_tokens`], but the tokens go back when the filters end, unless they are spent. A script that
    /// denies the request spends all of them.
    fn reserve_tokens(&mut self, charges: &[Charge]) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Spends the tokens that are reserved for these charges.
    fn spend_tokens(&mut self, charges: Vec<Charge>);

    /// Counts the request among those of its client. Returns whether the client is within the limits.
    fn admit_client(&mut self, limits: &ClientLimits) -> impl Future<Output = bool> + Send;

    /// Finds the route of a request that a filter has changed. It fails if the request must not move to that route.
    fn route_again(&mut self) -> Result<(), Self::Error>;
}

/// Runs all filters of a request.
///
/// # Errors
/// A filter has sent a local reply, or an effect has failed.
pub async fn run_filters<E: Effects>(effects: &mut E) -> Result<(), E::Error> {
    let Some(run) = FilterRun::begin(effects) else { return Ok(()) };
    run.finish(effects).await
}

/// [`run_filters`] in two parts, for a caller that builds a future only if a filter needs one.
#[derive(Debug)]
pub struct FilterRun {
    /// The number of filters that the request has reached.
    position: usize,
    /// The decision of the last of those filters.
    decision: Decision,
}

impl FilterRun {
    /// Runs the filters up to the first decision that has to be enforced. `None` if the request has passed all filters.
    #[inline]
    pub fn begin(effects: &mut impl Effects) -> Option<Self> {
        let mut position = 0;
        let decision = next_decision(effects, &mut position)?;
        Some(Self { position, decision })
    }

    /// Enforces that decision, and runs the remaining filters.
    ///
    /// # Errors
    /// As [`run_filters`].
    pub async fn finish<E: Effects>(self, effects: &mut E) -> Result<(), E::Error> {
        let mut tokens = Tokens::default();
        let mut position = self.position;
        let mut pending = Some(self.decision);
        while let Some(decision) = pending.take().or_else(|| next_decision(effects, &mut position)) {
            match decision {
                // `next_decision` has removed the headers.
                Decision::Continue | Decision::RemoveIdentityHeaders(_) => {}
                Decision::LocalReply(reply) => {
                    let source = source_of_last_filter(effects, position);
                    return Err(Box::new(reply.with_source(source)).into());
                }
                Decision::Delay(time, next) => {
                    effects.delay(time).await;
                    pending = Some(*next);
                }
                // Unlike in Envoy, a request without a route is checked too. A later filter may find one, such as a
                // route for JWT claims.
                Decision::ExtAuthz(check) => {
                    tokens.take(effects).await?;
                    pending = Some(effects.call_authorizer(&check).await?);
                }
                Decision::Script(script) => {
                    if let Err(denial) = tokens.reserve(effects).await {
                        return Err(preflight_response(effects, position).map_or(denial, Into::into));
                    }
                    effects.run_script(&script).await?;
                }
                Decision::Password(check) => {
                    tokens.take(effects).await?;
                    let challenge = check.challenge();
                    if !effects.verify_password(check).await {
                        pending = Some(Decision::LocalReply(challenge));
                    }
                }
                Decision::ApiProducts(products) => match effects.authorize_api_client(&products) {
                    Ok(of_product) => tokens.due.extend(of_product),
                    Err(reply) => {
                        tokens.take(effects).await?;
                        pending = Some(Decision::LocalReply(*reply));
                    }
                },
                Decision::RateLimits(limits) => {
                    // These charges come before those of API products, so that a request beyond a rate limit takes no
                    // lease of a quota.
                    tokens.due.splice(..0, effects.charges(&limits));
                }
                Decision::ClientLimits(limits) => {
                    if !effects.admit_client(&limits).await {
                        pending = Some(Decision::LocalReply(limits.denial()));
                    }
                }
                Decision::ClearRouteCache => effects.route_again()?,
            }
        }
        tokens.take(effects).await
    }
}

/// Runs the filters from `position` on, until one decides more than that the request continues. `None` after the last
/// filter.
fn next_decision(effects: &mut impl Effects, position: &mut usize) -> Option<Decision> {
    let FilterContext { listener, route, sanitizer, mut request, mut prepare, .. } = effects.context();
    for filter in listener.of_route(route).skip(*position) {
        *position += 1;
        if !prepare(filter, &mut request) {
            continue;
        }
        match filter.request(&mut request) {
            Decision::Continue => {}
            Decision::RemoveIdentityHeaders(reserved) => {
                sanitizer.remove_identity_headers(&reserved, &mut request.head.headers);
            }
            decision => return Some(decision),
        }
    }
    None
}

/// The resource that has configured the filter before `position`. `None` for a listener's filter, which names its own
/// sources.
fn source_of_last_filter(effects: &mut impl Effects, position: usize) -> Option<String> {
    let FilterContext { listener, route, route_source, .. } = effects.context();
    let route = route?;
    let index = position.checked_sub(listener.of_route(None).count() + 1)?;
    route.own.as_ref()?.source_at(index).or(route_source).map(str::to_owned)
}

/// Passes a request that a limit has denied before a script to the remaining filters, without enforcing their
/// decisions. So the denial gets its CORS headers, and a preflight request gets the response of its CORS policy.
fn preflight_response(effects: &mut impl Effects, mut position: usize) -> Option<Box<LocalReply>> {
    let mut decisions = std::iter::from_fn(|| next_decision(effects, &mut position));
    let reply =
        decisions.find_map(|decision| if let Decision::LocalReply(reply) = decision { Some(reply) } else { None });
    reply.filter(|reply| reply.denial.is_none() && is_preflight(effects.context().request.head)).map(Box::new)
}

/// The tokens of one request.
#[derive(Default)]
struct Tokens {
    /// The charges of the filters that the request has passed, which are not taken yet.
    due: Vec<Charge>,
    /// The charges whose tokens were reserved before the first script. `None` until that script.
    reserved: Option<Vec<Charge>>,
}

impl Tokens {
    /// Reserves the tokens of the limits that need no verified identity, unless an earlier script has caused that.
    async fn reserve<E: Effects>(&mut self, effects: &mut E) -> Result<(), E::Error> {
        if self.reserved.is_some() {
            return Ok(());
        }
        let all: Vec<_> = {
            let FilterContext { listener, route, .. } = effects.context();
            listener.of_route(route).filter_map(HttpFilter::rate_limits).cloned().collect()
        };
        let charges = self.reserved.insert(Vec::new());
        for limits in all {
            let early = limits.without_identity(effects.is_route_known());
            charges.extend(effects.charges(&early));
        }
        if charges.is_empty() { Ok(()) } else { effects.reserve_tokens(charges).await }
    }

    /// Takes the tokens that are due. A script may have changed a charge since its tokens were reserved. The new charge
    /// is then taken, and the old one is never spent.
    async fn take<E: Effects>(&mut self, effects: &mut E) -> Result<(), E::Error> {
        let is_reserved = |charge: &Charge| self.reserved.iter().flatten().any(|reserved| reserved == charge);
        let (reserved, others): (Vec<_>, Vec<_>) = mem::take(&mut self.due).into_iter().partition(is_reserved);
        if !others.is_empty() {
            effects.take_tokens(others).await?;
        }
        effects.spend_tokens(reserved);
        Ok(())
    }
}
