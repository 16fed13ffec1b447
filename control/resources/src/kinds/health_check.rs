//! Our `HealthCheck`: each caller checks each endpoint of a host, and sends requests only to those that pass.
//!
//! - Callers find the checks of a host as they find its destination rules. For each port, the oldest one that fits counts.

use std::{collections::BTreeMap, time::Duration};

use super::{ConfigKind, Names, check::Check};
use crate::document::{GoDuration, field::message};

/// The default time between two checks.
pub const INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The default time for one check.
pub const TIMEOUT: Duration = Duration::from_secs(2);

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
    const NAMES: Names = Names::meshstore("HealthCheck", "healthchecks", &["hc"]);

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
}

/// The path of a request, which may have a query.
pub(super) fn check_path(check: &mut Check, field: &str, path: &str) {
    if !path.starts_with('/') || path.parse::<http::Uri>().is_err() {
        check.issue(field, format!("{path:?} is not a path"), "write it like /healthz");
    }
}
