//! Our `HealthCheck`, for active health checking: each client proxy probes each endpoint of a host, and sends requests
//! only to those that pass.
//!
//! - Callers find the checks of a host as they find its destination rules. For each port, the oldest one that matches
//!   wins.

use std::{collections::BTreeMap, time::Duration};

use super::{ConfigKind, KindNames, check::ResourceCheck};
use crate::document::{GoDuration, field::message};

/// The default interval.
pub const INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The default timeout.
pub const TIMEOUT: Duration = Duration::from_secs(2);

message! {
    /// Active health checking: client proxies probe each endpoint of a host, and send traffic only to healthy ones.
    ///
    /// Set exactly one of `http`, `grpc` and `tcp`. Clients look it up as they do a `DestinationRule`. If several match
    /// a port, the oldest wins.
    HealthCheck {
        /// Required. The host of a Service or `ServiceEntry`, or a wildcard. A name without dots is a Service in the
        /// same namespace.
        host: String,
        /// The service ports to check. Default: all whose protocol fits the check.
        ports: Vec<u32>,
        /// The time between checks, at least `100ms`. Up to 10 % of jitter is added. Default: `10s`.
        interval: Option<GoDuration>,
        /// The timeout of one check. Default: `2s`.
        timeout: Option<GoDuration>,
        /// The consecutive failed checks that make an endpoint unhealthy. Default: 3.
        unhealthy_threshold: u32,
        /// The consecutive successful checks that make it healthy again. A new endpoint needs only one. Default: 1.
        healthy_threshold: u32,
        /// Checks with an HTTP request.
        http: Option<HttpCheck>,
        /// Checks with the gRPC health checking protocol.
        grpc: Option<GrpcCheck>,
        /// Checks by opening a connection.
        tcp: Option<TcpCheck>,
    }
}

message! {
    /// A `GET` request.
    HttpCheck {
        /// Required. The path, which may have a query.
        path: String,
        /// The `Host` header. Default: the checked host.
        host: String,
        /// More request headers.
        headers: BTreeMap<String, String>,
        /// The statuses that pass. Default: 200 to 299.
        expected_statuses: Vec<u32>,
    }
}

message! {
    /// A call of `grpc.health.v1.Health/Check`.
    GrpcCheck {
        /// The service name in the request. Default: empty, which means the whole server.
        service: String,
    }
}

message! {
    /// A TCP connection. With no fields set, the check passes if the endpoint accepts it.
    TcpCheck {
        /// A string to send. Needs `expect`.
        send: String,
        /// A string that the endpoint's response must contain.
        expect: String,
    }
}

impl ConfigKind for HealthCheck {
    const NAMES: KindNames = KindNames::meshstore("HealthCheck", "healthchecks", &["hc"]);

    fn validate(&self, check: &mut ResourceCheck) {
        check.host("spec.host", &self.host);
        for (index, port) in self.ports.iter().enumerate() {
            check.port(format_args!("spec.ports[{index}]"), *port);
        }
        check.duration("spec.interval", self.interval);
        check.duration("spec.timeout", self.timeout);
        if self.interval.is_some_and(|interval| interval.0 < INTERVAL_MIN) {
            check.error("spec.interval", format!("the interval must be at least {INTERVAL_MIN:?}"), "");
        }
        match (&self.http, &self.grpc, &self.tcp) {
            (Some(http), None, None) => http.validate(check),
            (None, None, Some(tcp)) if !tcp.send.is_empty() && tcp.expect.is_empty() => {
                check.error("spec.tcp", "send needs expect", "set it to what a healthy endpoint responds");
            }
            (None, Some(_), None) | (None, None, Some(_)) => {}
            _ => check.error("spec", "exactly one of http, grpc and tcp is required", "`tcp: {}` only connects"),
        }
    }
}

impl HttpCheck {
    fn validate(&self, check: &mut ResourceCheck) {
        check_path(check, "spec.http.path", &self.path);
        if !self.host.is_empty() && self.host.parse::<http::uri::Authority>().is_err() {
            check.error("spec.http.host", format!("{:?} is not a host", self.host), "write NAME or NAME:PORT");
        }
        for (name, value) in &self.headers {
            let field = format!("spec.http.headers.{name}");
            check.header_name(&field, name);
            check.header_text(&field, value);
            if name.eq_ignore_ascii_case("host") {
                check.error(field, "this header has a field of its own", "use spec.http.host");
            }
        }
        for status in self.expected_statuses.iter().filter(|status| !(200..600).contains(*status)) {
            check.error("spec.http.expectedStatuses", format!("{status} is not a final status: use 200 to 599"), "");
        }
    }
}

/// The path of a request, which may have a query.
pub(super) fn check_path(check: &mut ResourceCheck, field: &str, path: &str) {
    if !path.starts_with('/') || path.parse::<http::Uri>().is_err() {
        check.error(field, format!("{path:?} is not a path"), "write it like /healthz");
    }
}
