//! Compiles retry policies.

use proto::envoy::{
    config::route::v3::{
        RetryPolicy,
        retry_policy::{RetryBackOff, RetryHostPredicate, RetryPriority, retry_host_predicate, retry_priority},
    },
    extensions::retry::{
        host::previous_hosts::v3::PreviousHostsPredicate, priority::previous_priorities::v3::PreviousPrioritiesConfig,
    },
};
use resources::kinds::{config_map::MeshConfig, virtual_service::HttpRetry};

use crate::compile::wire::{any, duration, number};

/// By default, a request is retried only if no server can have processed it. Istio's default also retries some requests
/// that a server may have processed.
pub(crate) const RETRY_ON: &str = "connect-failure,refused-stream,reset-before-request";
const ATTEMPTS: u32 = 2;
/// `host_selection_retry_max_attempts`: how often Envoy tries to select an endpoint that it has not tried yet.
const HOST_ATTEMPTS: i64 = 5;
/// With `retryRemoteLocalities`, this many attempts go to each priority. Source: Istio.
const ATTEMPTS_PER_PRIORITY: i32 = 2;

/// The retry policy of a route, or that of the mesh, or the default.
pub(super) fn retry_policy(retry: Option<&HttpRetry>, mesh: &MeshConfig) -> Option<RetryPolicy> {
    let Some(retry) = retry.or(mesh.default_http_retry_policy.as_ref()) else {
        return Some(policy(ATTEMPTS, RETRY_ON.to_owned(), Vec::new()));
    };
    if retry.attempts == 0 {
        return None;
    }
    let (retry_on, codes) = conditions(&retry.retry_on);
    let mut policy = policy(retry.attempts, retry_on, codes);
    policy.per_try_timeout = retry.per_try_timeout.filter(|value| !value.0.is_zero()).map(|value| duration(value.0));
    policy.retry_back_off =
        retry.backoff.map(|value| RetryBackOff { base_interval: Some(duration(value.0)), max_interval: None });
    if retry.retry_ignore_previous_hosts == Some(false) {
        policy.retry_host_predicate.clear();
        policy.host_selection_retry_max_attempts = 0;
    }
    policy.retry_priority = retry.retry_remote_localities.then(previous_priorities);
    Some(policy)
}

fn previous_priorities() -> RetryPriority {
    let config = PreviousPrioritiesConfig { update_frequency: ATTEMPTS_PER_PRIORITY };
    RetryPriority {
        name: "envoy.retry_priorities.previous_priorities".to_owned(),
        config_type: Some(retry_priority::ConfigType::TypedConfig(any(&config))),
    }
}

/// The retry policy between a sidecar and its workload, which may close an idle connection or send a GOAWAY at any time.
/// Istio's lacks `refused-stream`, so the streams that race with a GOAWAY get a 503, where a client would have retried them.
pub(crate) fn inbound_retry_policy() -> RetryPolicy {
    let retry_on = "refused-stream,reset-before-request".to_owned();
    RetryPolicy { retry_on, num_retries: number(ATTEMPTS), ..Default::default() }
}

fn policy(attempts: u32, retry_on: String, retriable_status_codes: Vec<u32>) -> RetryPolicy {
    let previous_hosts = RetryHostPredicate {
        name: "envoy.retry_host_predicates.previous_hosts".to_owned(),
        config_type: Some(retry_host_predicate::ConfigType::TypedConfig(any(&PreviousHostsPredicate {}))),
    };
    RetryPolicy {
        retry_on,
        num_retries: number(attempts),
        retriable_status_codes,
        retry_host_predicate: vec![previous_hosts],
        host_selection_retry_max_attempts: HOST_ATTEMPTS,
        ..Default::default()
    }
}

/// Separates conditions from status codes. Envoy takes them in different fields.
fn conditions(retry_on: &str) -> (String, Vec<u32>) {
    let parts: Vec<_> = retry_on.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    let codes: Vec<u32> = parts.iter().filter_map(|part| part.parse().ok()).collect();
    let mut names: Vec<_> = parts.into_iter().filter(|part| part.parse::<u32>().is_err()).collect();
    if names.is_empty() && codes.is_empty() {
        return (RETRY_ON.to_owned(), codes);
    }
    if !codes.is_empty() && !names.contains(&"retriable-status-codes") {
        names.push("retriable-status-codes");
    }
    (names.join(","), codes)
}
