//! One request or TCP connection, as logs, spans and taps describe it.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use http::Version;
use message::Headers;
use proto::mesh::Outcome;

use super::{ConnectionInfo, Denial, Direction, PeerLabels, ResponseFlags};

/// What is known of a request or TCP connection when it has completed, as in Envoy's `StreamInfo`.
#[derive(Clone, Debug)]
pub struct StreamInfo {
    /// When it began.
    pub started: SystemTime,
    /// How long it took.
    pub duration: Duration,
    /// The listener's traffic direction.
    pub direction: Direction,
    /// The client's connection.
    pub connection: ConnectionInfo,
    /// The client.
    pub source: Arc<PeerLabels>,
    /// The endpoint, or only its service.
    pub destination: Arc<PeerLabels>,
    /// The details of an HTTP request. `None` for a TCP connection.
    pub http: Option<HttpInfo>,
    /// Envoy's response flags.
    pub flags: ResponseFlags,
    /// The bytes from the client, without headers.
    pub bytes_received: u64,
    /// The bytes to the client, without headers.
    pub bytes_sent: u64,
    /// The name of the xDS cluster; empty without one.
    pub cluster: String,
    /// The endpoint of the last attempt.
    pub upstream: Option<SocketAddr>,
    /// Attempts to reach an endpoint.
    pub attempts: u32,
    /// Why the proxy rejected a connection.
    pub rejection: Option<String>,
    /// Whether a workload or a proxy has answered, or at which stage the attempt has failed.
    pub outcome: Outcome,
    /// The resource that has caused the proxy's own reply, as `KIND NAMESPACE/NAME`.
    pub reply_source: Option<String>,
}

/// What only requests have.
#[derive(Clone, Debug, Default)]
pub struct HttpInfo {
    /// The request's method. Empty if it could not be parsed.
    pub method: String,
    /// The path with the query string, as the client sent it.
    pub path: String,
    /// The authority, as the client sent it.
    pub authority: String,
    /// The client's HTTP version.
    pub version: Version,
    /// The `User-Agent` header. Empty if the request has none.
    pub user_agent: String,
    /// The client's address, if another proxy has forwarded it.
    pub client: Option<IpAddr>,
    /// The request's headers.
    pub headers: Headers,
    /// The response's status. 0 without a response.
    pub status: u16,
    /// Whether it is a gRPC call.
    pub grpc: bool,
    /// From the response's headers or trailers.
    pub grpc_status: Option<u32>,
    /// The response's headers. Empty without a response.
    pub response_headers: Headers,
    /// The response's trailers, if it has any.
    pub response_trailers: Headers,
    /// The time until the response headers were sent.
    pub response_time: Option<Duration>,
    /// For a response that may be a stream, the time until the stream began.
    pub stream_latency: Option<Duration>,
    /// The time that the last attempt took, up to the response headers.
    pub upstream_time: Option<Duration>,
    /// Envoy's response code details, such as the policy that denied the request.
    pub details: Option<String>,
    /// Why a filter has denied the request.
    pub denial: Option<Box<Denial>>,
    /// The dry-run policy that would have denied the request.
    pub dry_run: Option<String>,
    /// The matching rules of `AUDIT` policies.
    pub audit: Option<String>,
    /// The name of the route.
    pub route: String,
    /// The value of `x-request-id`.
    pub request_id: String,
    /// The trace ID in 32 hexadecimal digits. Empty without a trace.
    pub trace_id: String,
    /// The span ID in 16 hexadecimal digits.
    pub span_id: String,
}

impl StreamInfo {
    /// The stream info of a request or connection that has just begun.
    pub fn begin(direction: Direction, connection: ConnectionInfo, http: Option<HttpInfo>) -> Self {
        Self {
            started: SystemTime::now(),
            duration: Duration::ZERO,
            direction,
            connection,
            source: Arc::default(),
            destination: Arc::default(),
            http,
            flags: ResponseFlags::default(),
            bytes_received: 0,
            bytes_sent: 0,
            cluster: String::new(),
            upstream: None,
            attempts: 0,
            rejection: None,
            outcome: Outcome::Unknown,
            reply_source: None,
        }
    }

    /// As Envoy names it, for example `HTTP/1.1`.
    pub fn protocol(&self) -> Option<&'static str> {
        Some(protocol_name(self.http.as_ref()?.version))
    }

    /// Whether client and server have authenticated each other by mutual TLS.
    pub fn mutual_tls(&self) -> bool {
        match self.direction {
            Direction::Inbound => self.source.mutual_tls,
            Direction::Outbound => self.destination.mutual_tls,
        }
    }
}

impl HttpInfo {
    /// The path without the query string.
    #[inline]
    pub fn url_path(&self) -> &str {
        self.path.split_once('?').map_or(&self.path, |(path, _)| path)
    }

    /// The query string, without the `?`.
    pub fn query(&self) -> Option<&str> {
        self.path.split_once('?').map(|(_, query)| query)
    }
}

/// Envoy's name of an HTTP version.
pub(crate) fn protocol_name(version: Version) -> &'static str {
    match version {
        Version::HTTP_09 | Version::HTTP_10 => "HTTP/1.0",
        Version::HTTP_2 => "HTTP/2",
        Version::HTTP_3 => "HTTP/3",
        _ => "HTTP/1.1",
    }
}
