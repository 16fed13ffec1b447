//! Retry policies.

use std::{mem, num::NonZeroU32, time::Duration};

use filters::{
    HeaderMatch,
    protobuf::{XdsError, number, optional_duration, reject_unread_fields, status_code, take_all, unpack},
};
use http::{StatusCode, Version};
use message::{Headers, known::GRPC_STATUS};
use proto::envoy::{
    config::route::v3::{
        RetryPolicy as WireRetry,
        retry_policy::{RetryPriority, retry_priority::ConfigType},
    },
    extensions::retry::priority::previous_priorities::v3::PreviousPrioritiesConfig,
};

use super::Protocol;

/// Envoy's defaults: retries, base interval, and the longest interval as a multiple of the base.
const RETRIES: u32 = 1;
const BASE_INTERVAL: Duration = Duration::from_millis(25);
const MAX_INTERVAL_FACTOR: u32 = 10;
/// Marks a rate-limited response, which is retried only with `envoy-ratelimited`.
const RATE_LIMITED: &str = "x-envoy-ratelimited";
const PREVIOUS_HOSTS: &str = "envoy.retry_host_predicates.previous_hosts";

/// A route's retry policy.
#[derive(Clone, Debug)]
pub struct RetryPolicy {
    /// Number of attempts after the first.
    pub retries: u32,
    /// The failures that are retried.
    pub on: RetryOn,
    pub(crate) statuses: Vec<StatusCode>,
    /// A response that one of them matches is retried.
    headers: Vec<HeaderMatch>,
    /// The per-try timeout.
    pub per_try_timeout: Option<Duration>,
    pub(crate) base_interval: Duration,
    pub(crate) max_interval: Duration,
    /// If set, a retry avoids endpoints that have already failed this request.
    pub host_selection_attempts: Option<u32>,
    /// If set, a request continues to the next priority after this many attempts.
    pub attempts_per_priority: Option<NonZeroU32>,
}

/// The failures that are retried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is one independent condition of Envoy's retry_on list")]
pub struct RetryOn {
    /// `connect-failure`.
    pub connect_failure: bool,
    /// `refused-stream`.
    pub refused_stream: bool,
    /// `reset`.
    pub reset: bool,
    /// `reset-before-request`.
    pub reset_before_request: bool,
    /// `5xx`.
    pub any_5xx: bool,
    /// `gateway-error`.
    pub gateway_error: bool,
    reset_if_idempotent: bool,
    pub(crate) retriable_4xx: bool,
    pub(crate) retriable_status_codes: bool,
    pub(crate) retriable_headers: bool,
    pub(crate) rate_limited: bool,
    /// Bit N represents gRPC status N in the response's headers.
    pub grpc: u32,
}

impl RetryPolicy {
    /// A condition that Envoy lacks: `reset`, but only for idempotent methods. Source: nginx's `proxy_next_upstream`.
    pub const RESET_IF_IDEMPOTENT: &str = "reset-if-idempotent";

    /// Whether a request with this method is sent again after a reset or a timeout, by [`Self::RESET_IF_IDEMPOTENT`].
    #[inline]
    pub fn retries_idempotent(&self, method: &http::Method) -> bool {
        self.on.reset_if_idempotent && method.is_idempotent()
    }

    pub(crate) fn compile(mut wire: WireRetry) -> Result<Self, XdsError> {
        let (on, mut statuses) = RetryOn::parse(&mem::take(&mut wire.retry_on))?;
        for code in mem::take(&mut wire.retriable_status_codes) {
            statuses.push(status_code("status code", code)?);
        }
        let back_off = wire.retry_back_off.take().unwrap_or_default();
        let base_interval = optional_duration("base_interval", back_off.base_interval)?.unwrap_or(BASE_INTERVAL);
        let max_interval = optional_duration("max_interval", back_off.max_interval)?;
        let policy = Self {
            retries: number(wire.num_retries.take()).unwrap_or(RETRIES),
            on,
            statuses,
            headers: take_all(&mut wire.retriable_headers, HeaderMatch::compile)?,
            per_try_timeout: optional_duration("per_try_timeout", wire.per_try_timeout.take())?,
            base_interval,
            max_interval: max_interval.unwrap_or(base_interval * MAX_INTERVAL_FACTOR).max(base_interval),
            host_selection_attempts: host_selection_attempts(&mut wire)?,
            attempts_per_priority: wire.retry_priority.take().map(attempts_per_priority).transpose()?,
        };
        reject_unread_fields(&wire)?;
        Ok(policy)
    }

    /// The maximum backoff before a retry. `retry` counts from 1. The actual delay is random.
    pub fn back_off(&self, retry: u32) -> Duration {
        let factor = 1_u32.checked_shl(retry.saturating_sub(1).min(16)).unwrap_or(u32::MAX);
        self.base_interval.saturating_mul(factor).min(self.max_interval)
    }

    /// Whether it may retry a request that was already sent, at least in part. `version` is that of the client's
    /// request.
    pub fn needs_replay(&self, protocol: Protocol, version: Version) -> bool {
        let is_http1 = protocol == Protocol::Http1 || (protocol == Protocol::Downstream && version != Version::HTTP_2);
        let only_unsent = RetryOn {
            // A sidecar reports its own connect failure in a response. Only an HTTP/1.1 connection still has the
            // request then.
            connect_failure: self.on.connect_failure && is_http1,
            reset_before_request: self.on.reset_before_request && is_http1,
            // HTTP/1.1 has no streams that could be refused.
            refused_stream: self.on.refused_stream && is_http1,
            reset_if_idempotent: self.on.reset_if_idempotent,
            ..RetryOn::default()
        };
        self.on != only_unsent
    }

    /// Whether to retry after a response with this status and these headers.
    pub fn retries_response(&self, status: StatusCode, headers: &Headers) -> bool {
        let on = self.on;
        let grpc: Option<u32> = headers.get_number(GRPC_STATUS);
        let is_retriable = (on.any_5xx && status.is_server_error())
            || (on.gateway_error && matches!(status.as_u16(), 502..=504))
            || (on.retriable_4xx && status == StatusCode::CONFLICT)
            || (on.retriable_status_codes && self.statuses.contains(&status))
            || (on.retriable_headers && self.headers.iter().any(|header| header.matches_response(headers)))
            || grpc.is_some_and(|grpc| grpc < 32 && on.grpc & (1 << grpc) != 0);
        // The usual response needs no second lookup.
        if is_retriable != on.rate_limited && headers.contains(RATE_LIMITED) { on.rate_limited } else { is_retriable }
    }
}

impl RetryOn {
    /// Parses the comma-separated list. As in Istio, a number is a retriable status code.
    fn parse(list: &str) -> Result<(Self, Vec<StatusCode>), XdsError> {
        let mut on = Self::default();
        let mut statuses = Vec::new();
        for condition in list.split(',').map(str::trim).filter(|condition| !condition.is_empty()) {
            match condition {
                "connect-failure" => on.connect_failure = true,
                "refused-stream" => on.refused_stream = true,
                "reset" => on.reset = true,
                "reset-before-request" => on.reset_before_request = true,
                RetryPolicy::RESET_IF_IDEMPOTENT => on.reset_if_idempotent = true,
                "5xx" => on.any_5xx = true,
                "gateway-error" => on.gateway_error = true,
                "retriable-4xx" => on.retriable_4xx = true,
                "retriable-status-codes" => on.retriable_status_codes = true,
                "retriable-headers" => on.retriable_headers = true,
                "envoy-ratelimited" => on.rate_limited = true,
                // The proxy never uses HTTP/3 upstream.
                "http3-post-connect-failure" => {}
                "cancelled" => on.grpc |= 1 << 1,
                "deadline-exceeded" => on.grpc |= 1 << 4,
                "resource-exhausted" => on.grpc |= 1 << 8,
                "internal" => on.grpc |= 1 << 13,
                "unavailable" => on.grpc |= 1 << 14,
                number if number.bytes().all(|byte| byte.is_ascii_digit()) => {
                    let code = number.parse().map_err(|error| XdsError::invalid("retry_on", error))?;
                    statuses.push(status_code("status code", code)?);
                    on.retriable_status_codes = true;
                }
                other => return Err(XdsError::Unsupported(format!("retry_on {other:?}"))),
            }
        }
        Ok((on, statuses))
    }
}

fn attempts_per_priority(wire: RetryPriority) -> Result<NonZeroU32, XdsError> {
    let ConfigType::TypedConfig(config) = wire.config_type.ok_or(XdsError::Missing("retry_priority.typed_config"))?;
    let attempts = u32::try_from(unpack::<PreviousPrioritiesConfig>(&config)?.update_frequency).ok();
    attempts.and_then(NonZeroU32::new).ok_or_else(|| XdsError::invalid("update_frequency", "must be positive"))
}

fn host_selection_attempts(wire: &mut WireRetry) -> Result<Option<u32>, XdsError> {
    let attempts = mem::take(&mut wire.host_selection_retry_max_attempts);
    let mut selection_attempts = None;
    for predicate in mem::take(&mut wire.retry_host_predicate) {
        if predicate.name != PREVIOUS_HOSTS {
            return Err(XdsError::Unsupported(format!("retry_host_predicate {:?}", predicate.name)));
        }
        selection_attempts =
            Some(u32::try_from(attempts.max(1)).map_err(|error| XdsError::invalid("attempts", error))?);
    }
    Ok(selection_attempts)
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};
    use proto::envoy::config::route::v3::HeaderMatcher;

    use super::*;

    fn policy(retry_on: &str) -> Result<RetryPolicy, XdsError> {
        RetryPolicy::compile(WireRetry { retry_on: retry_on.to_owned(), ..WireRetry::default() })
    }

    #[test]
    fn the_list_decides_which_responses_are_retried() {
        let grpc = |status| Some(("grpc-status", status));
        for (conditions, code, header, expected) in [
            ("5xx", 500, None, true),
            ("5xx", 499, None, false),
            ("gateway-error", 500, None, false),
            ("gateway-error", 503, None, true),
            ("retriable-4xx", 409, None, true),
            ("connect-failure,refused-stream,reset-before-request", 503, None, false),
            ("connect-failure, 429", 429, None, true),
            ("unavailable", 200, grpc("14"), true),
            ("unavailable", 200, grpc("13"), false),
            ("cancelled", 200, None, false),
            ("5xx", 503, Some((RATE_LIMITED, "true")), false),
            ("envoy-ratelimited", 429, Some((RATE_LIMITED, "true")), true),
            ("retriable-headers", 200, Some(("x-busy", "yes")), true),
            ("retriable-headers", 200, Some(("x-idle", "yes")), false),
            ("5xx", 200, Some(("x-busy", "yes")), false),
        ] {
            let wire = WireRetry {
                retry_on: conditions.to_owned(),
                retriable_headers: vec![HeaderMatcher { name: "x-busy".to_owned(), ..HeaderMatcher::default() }],
                ..WireRetry::default()
            };
            let policy = RetryPolicy::compile(wire).expect("valid");
            let status = StatusCode::from_u16(code).expect("a status");
            let headers = header
                .into_iter()
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
            assert_eq!(policy.retries_response(status, &headers.collect()), expected, "{conditions} {code} {header:?}");
        }
        assert!(policy("never").is_err());
    }

    #[test]
    fn the_back_off_doubles_up_to_its_limit() {
        let policy = policy("5xx").expect("valid");
        let bounds: Vec<_> = (1..=6).map(|retry| policy.back_off(retry).as_millis()).collect();
        assert_eq!(bounds, [25, 50, 100, 200, 250, 250]);
        assert_eq!(policy.back_off(u32::MAX).as_millis(), 250);
    }
}
