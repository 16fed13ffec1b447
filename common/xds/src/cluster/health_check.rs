//! Parses the active health check of a cluster.

use std::{mem, ops::Range, time::Duration};

use filters::protobuf::{XdsError, header_option, number, optional_duration, reject_unread_fields};
use http::{
    HeaderMap, HeaderName, StatusCode,
    uri::{Authority, PathAndQuery},
};
use proto::envoy::{
    config::{
        cluster::v3::Cluster,
        core::v3::health_check::{HealthChecker, HttpHealthCheck, Payload, payload},
    },
    r#type::v3::{CodecClientType, Int64Range},
};

/// How, and how often, each endpoint is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheckConfig {
    /// What each check does.
    pub method: CheckMethod,
    /// Time between two checks.
    pub interval: Duration,
    /// Each interval is up to this much longer.
    pub jitter: Duration,
    /// A check fails after this time.
    pub timeout: Duration,
    /// Consecutive passed checks that make an endpoint healthy.
    pub healthy_threshold: u32,
    /// Consecutive failed checks that make an endpoint unhealthy.
    pub unhealthy_threshold: u32,
    /// Unexpected statuses that count towards the threshold. Any other marks the endpoint unhealthy immediately.
    retriable: Vec<Range<i64>>,
}

/// What a check does with its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckMethod {
    /// Sends a GET request.
    Http(HttpCheck),
    /// Calls `grpc.health.v1.Health/Check`. An empty `service` means the whole server.
    Grpc {
        /// The call's `:authority`.
        authority: Authority,
        /// The service name in the request.
        service: String,
    },
    /// Sends a payload, and waits for a response that contains another. Both may be empty.
    Tcp {
        /// What is sent first.
        send: Vec<u8>,
        /// What the response must contain.
        expect: Vec<u8>,
    },
}

/// A GET request, and the statuses that pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpCheck {
    /// The request's host.
    pub authority: Authority,
    /// The request's path, with the query.
    pub path: PathAndQuery,
    /// Further request headers.
    pub headers: HeaderMap,
    /// HTTP/2 instead of HTTP/1.1.
    pub is_http2: bool,
    pub(crate) expected: Vec<Range<i64>>,
}

impl HealthCheckConfig {
    pub(super) fn compile(cluster: &mut Cluster) -> Result<Option<Self>, XdsError> {
        // An endpoint that was removed never gets requests, however healthy.
        cluster.ignore_health_on_host_removal = false;
        let Some(mut wire) = cluster.health_checks.pop() else { return Ok(None) };
        let required = |field, wire| optional_duration(field, wire)?.ok_or(XdsError::Missing(field));
        wire.no_traffic_interval.take_if(|interval| Some(*interval) == wire.interval);
        wire.reuse_connection.take_if(|reuse| !reuse.value);
        let interval = required("interval", wire.interval.take())?;
        let check = Self {
            retriable: match &mut wire.health_checker {
                Some(HealthChecker::HttpHealthCheck(http)) => ranges(&mut http.retriable_statuses),
                _ => Vec::new(),
            },
            method: CheckMethod::compile(wire.health_checker.take().ok_or(XdsError::Missing("health_checker"))?)?,
            interval,
            jitter: interval * mem::take(&mut wire.interval_jitter_percent).min(100) / 100,
            timeout: required("timeout", wire.timeout.take())?,
            healthy_threshold: number(wire.healthy_threshold.take()).unwrap_or(1),
            unhealthy_threshold: number(wire.unhealthy_threshold.take()).unwrap_or(1),
        };
        reject_unread_fields(&wire)?;
        Ok(Some(check))
    }

    /// Whether an unexpected status has to repeat before the endpoint is unhealthy.
    pub fn is_retriable(&self, status: StatusCode) -> bool {
        contain(&self.retriable, status)
    }
}

impl CheckMethod {
    /// An accepted connection is enough.
    pub const CONNECT: Self = Self::Tcp { send: Vec::new(), expect: Vec::new() };

    fn compile(wire: HealthChecker) -> Result<Self, XdsError> {
        match wire {
            HealthChecker::HttpHealthCheck(http) => HttpCheck::compile(http).map(Self::Http),
            HealthChecker::GrpcHealthCheck(mut grpc) => {
                let authority =
                    mem::take(&mut grpc.authority).parse().map_err(|error| XdsError::invalid("authority", error))?;
                let service = mem::take(&mut grpc.service_name);
                reject_unread_fields(&grpc)?;
                Ok(Self::Grpc { authority, service })
            }
            HealthChecker::TcpHealthCheck(mut tcp) => {
                let send = bytes(tcp.send.take())?;
                let expect = bytes(tcp.receive.pop())?;
                reject_unread_fields(&tcp)?;
                Ok(Self::Tcp { send, expect })
            }
            HealthChecker::CustomHealthCheck(_) => Err(XdsError::Unsupported("a custom health check".to_owned())),
        }
    }

    /// Whether its connection is for HTTP/2.
    pub fn is_http2(&self) -> bool {
        matches!(self, Self::Grpc { .. } | Self::Http(HttpCheck { is_http2: true, .. }))
    }
}

impl HttpCheck {
    /// A check by HTTP/1.1 that passes with a status from 200 to 399, as a probe of Kubernetes does.
    pub fn readiness(authority: Authority, path: PathAndQuery, headers: HeaderMap) -> Self {
        Self { authority, path, headers, is_http2: false, expected: vec![200..300, 300..400] }
    }

    fn compile(mut wire: HttpHealthCheck) -> Result<Self, XdsError> {
        let mut headers = HeaderMap::new();
        for option in mem::take(&mut wire.request_headers_to_add) {
            let (name, value, ..) = header_option(option)?;
            let bad = || XdsError::invalid("request_headers_to_add", format!("header {name:?} cannot be sent"));
            let value = value.replace("%%", "%").parse().map_err(|_| bad())?;
            headers.try_insert(name.parse::<HeaderName>().map_err(|_| bad())?, value).map_err(|_| bad())?;
        }
        if wire.expected_statuses.is_empty() {
            wire.expected_statuses.push(Int64Range { start: 200, end: 201 });
        }
        let is_http2 = wire.codec_client_type() == CodecClientType::Http2;
        if is_http2 {
            wire.codec_client_type = 0;
        }
        let check = Self {
            authority: mem::take(&mut wire.host).parse().map_err(|error| XdsError::invalid("host", error))?,
            path: mem::take(&mut wire.path).parse().map_err(|error| XdsError::invalid("path", error))?,
            headers,
            is_http2,
            expected: ranges(&mut wire.expected_statuses),
        };
        reject_unread_fields(&wire)?;
        Ok(check)
    }

    /// Whether a response with this status passes the check.
    pub fn passes(&self, status: StatusCode) -> bool {
        contain(&self.expected, status)
    }
}

fn ranges(wire: &mut Vec<Int64Range>) -> Vec<Range<i64>> {
    wire.drain(..).map(|range| range.start..range.end).collect()
}

fn contain(ranges: &[Range<i64>], status: StatusCode) -> bool {
    ranges.iter().any(|range| range.contains(&status.as_u16().into()))
}

fn bytes(wire: Option<Payload>) -> Result<Vec<u8>, XdsError> {
    match wire.and_then(|wire| wire.payload) {
        None => Ok(Vec::new()),
        Some(payload::Payload::Binary(bytes)) => Ok(bytes),
        Some(payload::Payload::Text(hex)) => {
            const_hex::decode(hex).map_err(|_| XdsError::invalid("text", "is not hexadecimal"))
        }
    }
}
