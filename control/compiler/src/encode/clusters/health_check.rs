//! A `HealthCheck` in Envoy's form.

use bytes::Bytes;
use proto::envoy::{
    config::core::v3::{
        HealthCheck as WireCheck,
        header_value_option::HeaderAppendAction,
        health_check::{GrpcHealthCheck, HealthChecker, HttpHealthCheck, Payload, TcpHealthCheck, payload},
    },
    r#type::v3::{CodecClientType, Int64Range},
};
use resources::{
    Protocol,
    kinds::health_check::{HealthCheck, HttpCheck, INTERVAL, TIMEOUT, TcpCheck},
};

use crate::encode::wire::{boolean, duration, header_option, number};

/// Encodes a health check for a cluster of `host` whose endpoints speak `protocol`.
pub(crate) fn health_check(check: &HealthCheck, host: &str, protocol: Protocol) -> WireCheck {
    let host = host.trim_start_matches("*.");
    let checker = match (&check.http, &check.grpc) {
        (Some(http), _) => HealthChecker::HttpHealthCheck(http_check(http, host, protocol)),
        (None, Some(grpc)) => HealthChecker::GrpcHealthCheck(GrpcHealthCheck {
            service_name: grpc.service.clone(),
            authority: host.to_owned(),
            ..Default::default()
        }),
        (None, None) => HealthChecker::TcpHealthCheck(check.tcp.as_ref().map_or_default(tcp_check)),
    };
    let interval = Some(duration(check.interval.map_or(INTERVAL, |value| value.0)));
    let failures = if check.unhealthy_threshold == 0 { UNHEALTHY_THRESHOLD } else { check.unhealthy_threshold };
    WireCheck {
        timeout: Some(duration(check.timeout.map_or(TIMEOUT, |value| value.0))),
        interval,
        // By default, Envoy checks a cluster without traffic only once a minute, so its first request could rely on a
        // stale result.
        no_traffic_interval: interval,
        interval_jitter_percent: JITTER_PERCENT,
        unhealthy_threshold: number(failures),
        healthy_threshold: number(check.healthy_threshold.max(1)),
        // Each check opens a new connection, because a reused one does not show that the endpoint accepts new ones.
        reuse_connection: boolean(false),
        health_checker: Some(checker),
        ..Default::default()
    }
}

pub(super) fn http_check(check: &HttpCheck, host: &str, protocol: Protocol) -> HttpHealthCheck {
    // Each `%` in a header's value is escaped, because a single one would begin a command operator.
    let header = |(name, value): (&String, &String)| {
        header_option(name, &value.replace('%', "%%"), HeaderAppendAction::OverwriteIfExistsOrAdd)
    };
    let only = |status: &u32| Int64Range { start: i64::from(*status), end: i64::from(*status) + 1 };
    let default_statuses = check.expected_statuses.is_empty().then_some(Int64Range { start: 200, end: 300 });
    HttpHealthCheck {
        host: if check.host.is_empty() { host } else { &check.host }.to_owned(),
        path: check.path.clone(),
        request_headers_to_add: check.headers.iter().map(header).collect(),
        expected_statuses: check.expected_statuses.iter().map(only).chain(default_statuses).collect(),
        // Unless a status is retriable, Envoy marks an endpoint unhealthy after one wrong status, whatever the
        // threshold.
        retriable_statuses: vec![Int64Range { start: 100, end: 600 }],
        codec_client_type: if protocol.is_http2() { CodecClientType::Http2 } else { CodecClientType::Http1 }.into(),
        ..Default::default()
    }
}

pub(super) fn tcp_check(check: &TcpCheck) -> TcpHealthCheck {
    // The payload is encoded as hexadecimal text, because Envoy would not send it in binary form.
    let hex = |text: &str| payload::Payload::Text(format!("{:x}", Bytes::copy_from_slice(text.as_bytes())));
    let bytes = |text: &str| (!text.is_empty()).then(|| Payload { payload: Some(hex(text)) });
    TcpHealthCheck {
        send: bytes(&check.send),
        receive: bytes(&check.expect).into_iter().collect(),
        ..Default::default()
    }
}

/// The jitter of each interval, so that the callers of an endpoint do not synchronize.
const JITTER_PERCENT: u32 = 10;

const UNHEALTHY_THRESHOLD: u32 = 3;
