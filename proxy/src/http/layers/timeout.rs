//! The request timeout and the per-try timeout.

use tokio::time::{Instant, timeout, timeout_at};

use super::Handle;
use crate::http::{
    exchange::{Exchange, Outcome},
    reply::Failure,
};

/// Covers all attempts, the backoff between them, and the whole response.
pub(crate) struct WithTimeout<S>(pub(super) S);

impl<S: Handle> Handle for WithTimeout<S> {
    async fn handle(&self, exchange: &mut Exchange) -> Outcome {
        let Some(limit) = exchange.timeout else { return self.0.handle(exchange).await };
        let deadline = Instant::now() + limit;
        let mut response = timeout_at(deadline, self.0.handle(exchange))
            .await
            .map_err(|_| exchange.record_no_response(Failure::Timeout))??;
        response.body_mut().set_deadline(deadline);
        Ok(response)
    }
}

/// Covers one attempt, up to the response's head.
pub(crate) struct WithPerTryTimeout<S>(pub(super) S);

impl<S: Handle> Handle for WithPerTryTimeout<S> {
    async fn handle(&self, exchange: &mut Exchange) -> Outcome {
        match exchange.retry.as_ref().and_then(|policy| policy.per_try_timeout) {
            None => self.0.handle(exchange).await,
            Some(limit) => timeout(limit, self.0.handle(exchange))
                .await
                .map_err(|_| exchange.record_no_response(Failure::PerTryTimeout))?,
        }
    }
}
