//! Our `HealthCheck`: each caller checks each endpoint of a host, and sends requests only to those that pass.
//!
//! - Callers find the checks of a host as they find its destination rules. For each port, the oldest one that fits counts.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use proto::envoy::{
    config::core::v3::{
        HeaderValue, HeaderValueOption, HealthCheck as WireCheck,
        header_value_option::HeaderAppendAction,
        health_check::{GrpcHealthCheck, HealthChecker, HttpHealthCheck, Payload, TcpHealthCheck, payload},
    },
    r#type::v3::{CodecClientType, Int64Range},
};

use super::{ConfigKind, Names};
use crate::{
    compile::wire::{boolean, duration, number},
    mesh::{Port, Protocol, Stored, full_name},
    model::{GoDuration, field::message},
    validate::{Check, MeshIndex, References},
};

const INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(2);
const UNHEALTHY_THRESHOLD: u32 = 3;
/// Each wait is up to this much longer, so that the callers of an endpoint do not keep in step.
const JITTER_PERCENT: u32 = 10;

message! {
    /// Active health checks. Exactly one of `http`, `grpc` and `tcp` is set.
    HealthCheck {
        host: String,
        /// Ports of the host. Empty means all whose protocol fits the check.
        ports: Vec<u32>,
        interval: Option<GoDuration>,
        timeout: Option<GoDuration>,
        /// The failed checks in a row after which an endpoint gets no requests.
        unhealthy_threshold: u32,
        /// The passed checks in a row after which it gets requests again. For a new endpoint, one is enough.
        healthy_threshold: u32,
        http: Option<HttpCheck>,
        grpc: Option<GrpcCheck>,
        tcp: Option<TcpCheck>,
    }
}

message! {
    /// A GET request.
    HttpCheck {
        path: String,
        /// The `Host` header. By default the name of the host.
        host: String,
        headers: BTreeMap<String, String>,
        /// By default 200 to 299.
        expected_statuses: Vec<u32>,
    }
}

message! {
    /// A call of `grpc.health.v1.Health/Check`.
    GrpcCheck {
        /// Empty means the whole server.
        service: String,
    }
}

message! {
    /// A connection.
    TcpCheck {
        send: String,
        /// Text that the endpoint's answer must contain.
        expect: String,
    }
}

impl ConfigKind for HealthCheck {
    const NAMES: Names =
        Names { kind: "HealthCheck", group: "meshstore.io", versions: &["v1"], plural: "healthchecks", short: &["hc"] };

    fn validate(&self, check: &mut Check) {
        check.host("spec.host", &self.host);
        for (index, port) in self.ports.iter().enumerate() {
            check.port(format_args!("spec.ports[{index}]"), *port);
        }
        check.span("spec.interval", self.interval);
        check.span("spec.timeout", self.timeout);
        if self.interval.is_some_and(|interval| interval.0 < INTERVAL_MIN) {
            check.issue("spec.interval", format!("the interval must be at least {INTERVAL_MIN:?}"), "");
        }
        match (&self.http, &self.grpc, &self.tcp) {
            (Some(http), None, None) => http.validate(check),
            (None, None, Some(tcp)) if !tcp.send.is_empty() && tcp.expect.is_empty() => {
                check.issue("spec.tcp", "send needs expect", "say what a healthy endpoint answers");
            }
            (None, Some(_), None) | (None, None, Some(_)) => {}
            _ => check.issue("spec", "exactly one of http, grpc and tcp is required", "`tcp: {}` only connects"),
        }
    }

    fn check_own_references(&self, stored: &Arc<Stored>, mesh: &MeshIndex<'_>, references: &mut References) {
        let id = stored.id();
        let name = full_name(&self.host, &id.namespace);
        match mesh.catalog.find(&name, &id.namespace) {
            None if !name.starts_with('*') => {
                references.warn(id, "spec.host", format!("there is no Service or ServiceEntry with host {name:?}"), "");
            }
            Some(host) if !host.ports.iter().any(|port| self.is_for(port)) => {
                let suggestion = "check spec.ports; http needs a port for HTTP, and grpc one for gRPC or HTTP/2";
                references.warn(id, "spec", format!("no port of {name} is checked"), suggestion);
            }
            _ => {}
        }
    }
}

impl HealthCheck {
    /// Whether endpoints are checked on this port.
    pub(crate) fn is_for(&self, port: &Port) -> bool {
        (self.ports.is_empty() || self.ports.contains(&port.number.into()))
            && (self.http.is_none() || port.protocol.is_http())
            && (self.grpc.is_none() || port.protocol.is_http2())
    }

    /// Envoy's form, for a cluster of `host` whose endpoints speak `protocol`.
    pub(crate) fn compile(&self, host: &str, protocol: Protocol) -> WireCheck {
        let host = host.trim_start_matches("*.");
        let checker = match (&self.http, &self.grpc) {
            (Some(http), _) => HealthChecker::HttpHealthCheck(http.compile(host, protocol)),
            (None, Some(grpc)) => HealthChecker::GrpcHealthCheck(GrpcHealthCheck {
                service_name: grpc.service.clone(),
                authority: host.to_owned(),
                ..Default::default()
            }),
            (None, None) => HealthChecker::TcpHealthCheck(self.tcp.as_ref().map(TcpCheck::compile).unwrap_or_default()),
        };
        let interval = Some(duration(self.interval.map_or(INTERVAL, |span| span.0)));
        let failures = if self.unhealthy_threshold == 0 { UNHEALTHY_THRESHOLD } else { self.unhealthy_threshold };
        WireCheck {
            timeout: Some(duration(self.timeout.map_or(TIMEOUT, |span| span.0))),
            interval,
            // Otherwise Envoy's first request to a host may rely on a check that is a minute old.
            no_traffic_interval: interval,
            interval_jitter_percent: JITTER_PERCENT,
            unhealthy_threshold: number(failures),
            healthy_threshold: number(self.healthy_threshold.max(1)),
            // An old connection does not show that the endpoint accepts new ones.
            reuse_connection: boolean(false),
            health_checker: Some(checker),
            ..Default::default()
        }
    }
}

impl HttpCheck {
    fn validate(&self, check: &mut Check) {
        check_path(check, "spec.http.path", &self.path);
        if !self.host.is_empty() && self.host.parse::<http::uri::Authority>().is_err() {
            check.issue("spec.http.host", format!("{:?} is not a host", self.host), "write NAME or NAME:PORT");
        }
        for (name, value) in &self.headers {
            let field = format!("spec.http.headers.{name}");
            check.header_name(&field, name);
            check.header_text(&field, value);
            if name.eq_ignore_ascii_case("host") {
                check.issue(field, "this header has a field of its own", "use spec.http.host");
            }
        }
        for status in self.expected_statuses.iter().filter(|status| !(200..600).contains(*status)) {
            check.issue("spec.http.expectedStatuses", format!("{status} is not a final status: use 200 to 599"), "");
        }
    }

    fn compile(&self, host: &str, protocol: Protocol) -> HttpHealthCheck {
        let header = |(name, value): (&String, &String)| HeaderValueOption {
            // A single `%` would begin a variable.
            header: Some(HeaderValue { key: name.clone(), value: value.replace('%', "%%"), ..Default::default() }),
            append_action: HeaderAppendAction::OverwriteIfExistsOrAdd.into(),
            ..Default::default()
        };
        let only = |status: &u32| Int64Range { start: i64::from(*status), end: i64::from(*status) + 1 };
        let usual = self.expected_statuses.is_empty().then_some(Int64Range { start: 200, end: 300 });
        HttpHealthCheck {
            host: if self.host.is_empty() { host } else { &self.host }.to_owned(),
            path: self.path.clone(),
            request_headers_to_add: self.headers.iter().map(header).collect(),
            expected_statuses: self.expected_statuses.iter().map(only).chain(usual).collect(),
            // Otherwise one wrong status is enough for Envoy, whatever the threshold.
            retriable_statuses: vec![Int64Range { start: 100, end: 600 }],
            codec_client_type: if protocol.is_http2() { CodecClientType::Http2 } else { CodecClientType::Http1 }.into(),
            ..Default::default()
        }
    }
}

impl TcpCheck {
    fn compile(&self) -> TcpHealthCheck {
        // Envoy would not send a payload in binary form.
        let hex = |text: &str| payload::Payload::Text(format!("{:x}", Bytes::copy_from_slice(text.as_bytes())));
        let bytes = |text: &str| (!text.is_empty()).then(|| Payload { payload: Some(hex(text)) });
        TcpHealthCheck {
            send: bytes(&self.send),
            receive: bytes(&self.expect).into_iter().collect(),
            ..Default::default()
        }
    }
}

/// The path of a request, which may have a query.
pub(super) fn check_path(check: &mut Check, field: &str, path: &str) {
    if !path.starts_with('/') || path.parse::<http::Uri>().is_err() {
        check.issue(field, format!("{path:?} is not a path"), "write it like /healthz");
    }
}
