//! Retries failed attempts, if the route's retry policy and the cluster's circuit breaker allow it.

use std::time::Duration;

use http::StatusCode;
use xds::{ResponseFlags, RetryPolicy};

use super::Handler;
use crate::{
    http::{
        exchange::{Exchange, Outcome, head_of},
        reply::{Failure, WorkloadClosed},
    },
    upstream::Permit,
};

pub(crate) struct WithRetry<S>(pub(super) S);

impl<S: Handler> Handler for WithRetry<S> {
    async fn handle(&self, exchange: &mut Exchange) -> Outcome {
        let (Some(policy), Ok(cluster)) =
            (exchange.retry.clone().filter(|_| exchange.may_retry), exchange.cluster.clone())
        else {
            return self.0.handle(exchange).await;
        };
        let protocol = cluster.config.http.protocol;
        let replay = exchange.request.as_ref().is_some_and(|request| policy.needs_replay(protocol, request.version()));
        if replay {
            exchange.buffer_body();
        }
        let mut retrying: Option<Permit> = None;
        for retry in 1.. {
            let saved_head = exchange.request.as_ref().filter(|_| replay).map(head_of);
            let outcome = self.0.handle(exchange).await;
            if !should_retry(&policy, &outcome) {
                return outcome;
            }
            if retry > policy.retries {
                exchange.stats.flags.add(ResponseFlags::UPSTREAM_RETRY_LIMIT_EXCEEDED);
                return outcome;
            }
            if !exchange.restore(saved_head) {
                return outcome;
            }
            // Release the previous permit first: a request counts as one retry at a time.
            drop(retrying.take());
            retrying = cluster.breakers.acquire_retry(&cluster.config.thresholds);
            if retrying.is_none() {
                exchange.stats.flags.add(ResponseFlags::UPSTREAM_OVERFLOW);
                return outcome;
            }
            tokio::time::sleep(jittered(policy.back_off(retry))).await;
        }
        Err(Failure::Reset)
    }
}

/// A random backoff up to `bound`. This is Envoy's full jitter, which route policies promise; `tasks::Backoff` uses equal jitter.
fn jittered(bound: Duration) -> Duration {
    bound.mul_f64(rand::random())
}

fn should_retry(policy: &RetryPolicy, outcome: &Outcome) -> bool {
    let on = policy.on;
    let any_error = on.any_5xx || on.gateway_error;
    let on_connect_failure = any_error || on.reset || on.reset_before_request || on.connect_failure;
    match outcome {
        // Retries at each hop of a routing loop would multiply.
        Ok(response) if response.status() == StatusCode::LOOP_DETECTED => false,
        Ok(response) if on_connect_failure && response.extensions().get::<WorkloadClosed>().is_some() => true,
        Ok(response) => policy.retries_response(response.status(), response.headers()),
        Err(Failure::Connect(_)) => on_connect_failure,
        Err(Failure::Unsent) => any_error || on.reset || on.reset_before_request,
        Err(Failure::RefusedStream) => any_error || on.reset || on.refused_stream,
        Err(Failure::Reset | Failure::BadResponse | Failure::PerTryTimeout) => any_error || on.reset,
        Err(_) => false,
    }
}
