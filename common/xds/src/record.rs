//! One request or TCP connection, as logs, spans and taps describe it.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use http::{HeaderMap, Version};

use super::{ConnectionInfo, Direction, Flags, PeerLabels};

/// What is known of a request or TCP connection when it is over.
#[derive(Clone, Debug)]
pub struct Record {
    pub started: SystemTime,
    pub duration: Duration,
    pub direction: Direction,
    pub connection: ConnectionInfo,
    pub source: Arc<PeerLabels>,
    pub destination: Arc<PeerLabels>,
    /// `None` of a TCP connection.
    pub http: Option<HttpRecord>,
    pub flags: Flags,
    pub bytes_received: u64,
    pub bytes_sent: u64,
    pub cluster: String,
    pub upstream: Option<SocketAddr>,
    pub attempts: u32,
}

/// What only requests have.
#[derive(Clone, Debug, Default)]
pub struct HttpRecord {
    pub method: String,
    /// With the query string, as the client sent it.
    pub path: String,
    pub authority: String,
    pub version: Version,
    pub user_agent: String,
    /// The client's address, if another proxy has forwarded it.
    pub client: Option<IpAddr>,
    pub headers: HeaderMap,
    /// 0 without a response.
    pub status: u16,
    pub grpc: bool,
    pub grpc_status: Option<u32>,
    pub(crate) response_headers: HeaderMap,
    pub(crate) response_trailers: HeaderMap,
    /// Until the response's head was sent.
    pub(crate) answered_after: Option<Duration>,
    /// The time that the last attempt took, up to the response's head.
    pub upstream_time: Option<Duration>,
    /// Why a proxy refused it, for example the policy.
    pub details: Option<String>,
    /// The policy on trial that would have refused the request.
    pub dry_run: Option<String>,
    /// The rules by which policies audit the request.
    pub audit: Option<String>,
    pub route: String,
    pub request_id: String,
    /// 32 hexadecimal digits; empty without a trace.
    pub trace_id: String,
    /// 16 hexadecimal digits.
    pub(crate) span_id: String,
}

impl Record {
    /// What has just begun.
    pub fn begin(direction: Direction, connection: ConnectionInfo, http: Option<HttpRecord>) -> Self {
        Self {
            started: SystemTime::now(),
            duration: Duration::ZERO,
            direction,
            connection,
            source: Arc::default(),
            destination: Arc::default(),
            http,
            flags: Flags::default(),
            bytes_received: 0,
            bytes_sent: 0,
            cluster: String::new(),
            upstream: None,
            attempts: 0,
        }
    }

    /// As Envoy names it, for example `HTTP/1.1`.
    pub fn protocol(&self) -> Option<&'static str> {
        Some(match self.http.as_ref()?.version {
            Version::HTTP_09 | Version::HTTP_10 => "HTTP/1.0",
            Version::HTTP_2 => "HTTP/2",
            Version::HTTP_3 => "HTTP/3",
            _ => "HTTP/1.1",
        })
    }

    /// Whether client and server have proved their identities to each other.
    pub fn mutual_tls(&self) -> bool {
        match self.direction {
            Direction::Inbound => self.source.mutual_tls,
            Direction::Outbound => self.destination.mutual_tls,
        }
    }
}

impl HttpRecord {
    /// The path without the query string.
    pub(crate) fn url_path(&self) -> &str {
        self.path.split_once('?').map_or(&self.path, |(path, _)| path)
    }

    pub(crate) fn query(&self) -> Option<&str> {
        self.path.split_once('?').map(|(_, query)| query)
    }
}
