//! The circuit breaker for concurrent requests of a cluster.

use super::Handler;
use crate::{
    http::{
        exchange::{Exchange, Outcome},
        reply::Failure,
    },
    upstream::BreakerResource,
};

pub(crate) struct WithRequestLimit<S>(pub(super) S);

impl<S: Handler> Handler for WithRequestLimit<S> {
    async fn handle(&self, exchange: &mut Exchange) -> Outcome {
        let cluster = exchange.cluster.as_ref().map_err(|status| Failure::NoCluster(*status))?;
        let limit = cluster.config.thresholds.requests;
        let permit = cluster.breakers.acquire(BreakerResource::Requests, limit).ok_or(Failure::Overflow)?;
        if exchange.stats.attempts == 0 {
            cluster.breakers.record_request(&cluster.config.thresholds);
        }
        exchange.permit = Some(permit);
        self.0.handle(exchange).await
    }
}
