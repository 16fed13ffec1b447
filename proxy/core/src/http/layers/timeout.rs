//! The request timeout and the per-try timeout.

use std::{
    pin::{Pin, pin},
    time::Duration,
};

use tokio::time::{Instant, timeout};

use super::Handler;
use crate::http::{
    exchange::{Exchange, Outcome},
    reply::Failure,
};

/// Runs `step` with an optional timeout. `None` if that expires. The step is pinned by its caller, so it is never copied.
pub(crate) async fn within<F: Future>(limit: Option<Duration>, step: Pin<&mut F>) -> Option<F::Output> {
    match limit {
        None => Some(step.await),
        Some(limit) => timeout(limit, step).await.ok(),
    }
}

/// Covers all attempts, the backoff between them, and the whole response.
pub(crate) struct WithTimeout<S>(pub(super) S);

impl<S: Handler> Handler for WithTimeout<S> {
    async fn handle(&self, exchange: &mut Exchange) -> Outcome {
        let deadline = exchange.timeout.map(|limit| Instant::now() + limit);
        let outcome = within(exchange.timeout, pin!(self.0.handle(exchange))).await;
        let mut response = outcome.ok_or_else(|| exchange.record_no_response(Failure::Timeout))??;
        if let Some(deadline) = deadline {
            response.body_mut().set_deadline(deadline);
        }
        Ok(response)
    }
}

/// Covers one attempt, up to the response's head.
pub(crate) struct WithPerTryTimeout<S>(pub(super) S);

impl<S: Handler> Handler for WithPerTryTimeout<S> {
    async fn handle(&self, exchange: &mut Exchange) -> Outcome {
        let limit = exchange.retry.as_ref().and_then(|policy| policy.per_try_timeout);
        let outcome = within(limit, pin!(self.0.handle(exchange))).await;
        outcome.ok_or_else(|| exchange.record_no_response(Failure::PerTryTimeout))?
    }
}
