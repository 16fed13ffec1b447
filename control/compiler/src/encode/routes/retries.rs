//! Encodes retry policies.

use model::Retry;
use proto::envoy::{
    config::route::v3::{
        RetryPolicy,
        retry_policy::{RetryBackOff, RetryHostPredicate, RetryPriority, retry_host_predicate, retry_priority},
    },
    extensions::retry::{
        host::previous_hosts::v3::PreviousHostsPredicate, priority::previous_priorities::v3::PreviousPrioritiesConfig,
    },
};

use crate::encode::wire::{any, duration, number};

/// `host_selection_retry_max_attempts`: how often Envoy tries to select an endpoint that it has not tried yet.
const HOST_ATTEMPTS: i64 = 5;
/// With `retryRemoteLocalities`, this many attempts go to each priority. Source: Istio.
const ATTEMPTS_PER_PRIORITY: i32 = 2;

/// Encodes a retry policy. `None` if nothing is retried.
pub(super) fn encode(retry: &Retry) -> Option<RetryPolicy> {
    const BY_STATUS: &str = "retriable-status-codes";
    let mut conditions: Vec<_> = retry.conditions.iter().map(String::as_str).collect();
    if !retry.statuses.is_empty() && !conditions.contains(&BY_STATUS) {
        conditions.push(BY_STATUS);
    }
    (retry.retries_max > 0).then(|| RetryPolicy {
        retry_on: conditions.join(","),
        num_retries: number(retry.retries_max),
        retriable_status_codes: retry.statuses.clone(),
        per_try_timeout: (!retry.attempt_timeout.is_zero()).then(|| duration(retry.attempt_timeout)),
        retry_back_off: retry
            .backoff
            .map(|base| RetryBackOff { base_interval: Some(duration(base)), max_interval: None }),
        retry_host_predicate: Vec::from_iter(retry.avoids_tried_endpoints.then(previous_hosts)),
        host_selection_retry_max_attempts: if retry.avoids_tried_endpoints { HOST_ATTEMPTS } else { 0 },
        retry_priority: retry.tries_other_localities.then(previous_priorities),
        ..RetryPolicy::default()
    })
}

fn previous_priorities() -> RetryPriority {
    let config = PreviousPrioritiesConfig { update_frequency: ATTEMPTS_PER_PRIORITY };
    RetryPriority {
        name: "envoy.retry_priorities.previous_priorities".to_owned(),
        config_type: Some(retry_priority::ConfigType::TypedConfig(any(&config))),
    }
}

fn previous_hosts() -> RetryHostPredicate {
    RetryHostPredicate {
        name: "envoy.retry_host_predicates.previous_hosts".to_owned(),
        config_type: Some(retry_host_predicate::ConfigType::TypedConfig(any(&PreviousHostsPredicate {}))),
    }
}
