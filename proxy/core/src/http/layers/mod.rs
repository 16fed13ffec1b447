//! The layers that a forwarded request passes on its way to an endpoint.
//!
//! The layers and their stack are tower's. The services implement [`Handler`] instead of tower's `Service`, whose named
//! future would cost one allocation for each layer and request.

mod balance;
mod request_limit;
mod retry;
mod timeout;

use tower::ServiceBuilder;

pub(super) use self::timeout::within;
use super::exchange::{Exchange, Outcome};

/// What one layer does with a request.
pub(crate) trait Handler: Send + Sync {
    /// Produces the outcome. Dropping the future cancels the request upstream.
    fn handle(&self, exchange: &mut Exchange) -> impl Future<Output = Outcome> + Send;
}

/// The layers, outermost first. Their order matters.
pub(crate) fn stack() -> impl Handler {
    ServiceBuilder::new()
        .layer_fn(timeout::WithTimeout) // covers all attempts together, and the response's body
        .layer_fn(retry::WithRetry) // retries failed attempts
        .layer_fn(request_limit::WithRequestLimit) // circuit breaker: rejects immediately instead of queueing
        .layer_fn(timeout::WithPerTryTimeout) // covers one attempt, up to the response's head
        .service(balance::Balance) // chooses an endpoint and sends
}
