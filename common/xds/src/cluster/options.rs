//! Parses a cluster's HTTP protocol options and TCP proxy options.

use std::{mem, sync::Arc, time::Duration};

use filters::{
    StringMatcher,
    protobuf::{XdsError, number, optional_duration, reject_unread_fields, unpack},
};
use http::{StatusCode, uri::Authority};
use proto::{
    envoy::{
        config::{
            cluster::v3::Cluster,
            common::matcher::v3::{MatchPredicate, match_predicate::Rule},
            core::v3::{Http2ProtocolOptions, Metadata},
            route::v3::header_matcher::HeaderMatchSpecifier,
        },
        extensions::{
            filters::network::tcp_proxy::v3::TcpProxy,
            upstreams::http::v3::{
                HttpProtocolOptions,
                http_protocol_options::{UpstreamProtocolOptions, explicit_http_config::ProtocolConfig},
            },
        },
        r#type::v3::hash_policy::PolicySpecifier,
    },
    google::protobuf::Duration as WireDuration,
};
use types::AddressLimits;

use super::{ClusterConfig, Discovery, hash_policy::HashPolicy};

const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
/// The metadata of a cluster with the settings that Envoy has in the TCP proxy of a listener.
const TCP_OPTIONS: &str = "meshstore.tcp_proxy";
/// Represents a disabled idle timeout. Unlike `Duration::MAX`, it can be added to an instant.
const NEVER: Duration = Duration::from_hours(10 * 365 * 24);

/// The settings for HTTP requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpOptions {
    /// The HTTP version that endpoints speak.
    pub protocol: Protocol,
    /// The settings of HTTP/2 connections.
    pub http2: Http2Options,
    /// The idle timeout of upstream connections. `None` for the proxy's default.
    pub idle_timeout: Option<Duration>,
    /// Max connection duration: a connection that exceeds it gets no new requests.
    pub max_connection_duration: Option<Duration>,
    /// Maximum number of requests per connection.
    pub requests_per_connection: Option<u32>,
    /// For TLS to the host that a request names: whether that name is sent as SNI.
    pub auto_sni: bool,
    /// Whether the server's certificate must have the host that a request names as a SAN.
    pub auto_san_validation: bool,
    /// The part of a request that consistent hashing uses.
    pub hash_policy: Option<Box<HashPolicy>>,
    /// The statuses that outlier detection counts as errors, instead of 500 to 599.
    pub error_statuses: Option<Vec<StatusCode>>,
}

/// The HTTP version that endpoints speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
    /// The client's version.
    Downstream,
    /// The version that ALPN negotiates; HTTP/1.1 without TLS.
    Negotiated,
}

/// The settings of HTTP/2 connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Http2Options {
    /// Concurrent streams of one connection.
    pub max_concurrent_streams: Option<u32>,
    /// HTTP/2 keepalive: the interval between PINGs, and the timeout for their acknowledgement.
    pub keepalive: Option<(Duration, Duration)>,
}

/// The settings for TCP proxying.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TcpOptions {
    /// When a connection is closed.
    pub timeouts: TcpTimeouts,
    /// The key for consistent hashing is the client's address.
    pub hashes_source: bool,
    /// The endpoints are HTTP proxies; connections are tunnelled through them to this target with CONNECT.
    pub tunnel: Option<Box<Authority>>,
}

/// The timeouts of a proxied TCP connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpTimeouts {
    /// The idle timeout. `None` for that of the listener, or else the proxy's default.
    pub idle: Option<Duration>,
    /// Max connection duration: a connection that exceeds it is closed.
    pub max_connection_duration: Option<Duration>,
}

impl HttpOptions {
    pub(super) fn compile(cluster: &mut Cluster, discovery: &Discovery) -> Result<Self, XdsError> {
        let packed = cluster.typed_extension_protocol_options.remove(HTTP_OPTIONS);
        let mut wire: HttpProtocolOptions = packed.as_ref().map(unpack).transpose()?.unwrap_or_default();
        let mut common = wire.common_http_protocol_options.take().unwrap_or_default();
        #[expect(deprecated, reason = "control planes still send the old form")]
        let requests = cluster.max_requests_per_connection.take().or(common.max_requests_per_connection.take());
        let (protocol, http2) = protocol(wire.upstream_protocol_options.take())?;
        // Only a dynamic forward proxy supports `auto_sni` and `auto_san_validation`. In other clusters, requests for
        // several hosts share connections.
        let upstream_http =
            wire.upstream_http_protocol_options.take_if(|_| matches!(discovery, Discovery::DynamicForwardProxy(_)));
        let mut upstream_http = upstream_http.unwrap_or_default();
        let errors = wire.outlier_detection.take().and_then(|detection| detection.error_matcher);
        let options = Self {
            protocol,
            http2: Http2Options::compile(&http2.unwrap_or_default())?,
            idle_timeout: idle_timeout(common.idle_timeout.take())?,
            max_connection_duration: optional_duration(
                "max_connection_duration",
                common.max_connection_duration.take(),
            )?,
            requests_per_connection: number(requests).filter(|max| *max > 0),
            auto_sni: mem::take(&mut upstream_http.auto_sni),
            auto_san_validation: mem::take(&mut upstream_http.auto_san_validation),
            hash_policy: wire.hash_policy.pop().map(HashPolicy::compile).transpose()?.map(Box::new),
            error_statuses: errors.map(statuses).transpose()?,
        };
        reject_unread_fields(&upstream_http)?;
        reject_unread_fields(&common)?;
        reject_unread_fields(&wire)?;
        Ok(options)
    }
}

fn idle_timeout(wire: Option<WireDuration>) -> Result<Option<Duration>, XdsError> {
    Ok(optional_duration("idle_timeout", wire)?.or(wire.map(|_| NEVER)))
}

fn protocol(wire: Option<UpstreamProtocolOptions>) -> Result<(Protocol, Option<Http2ProtocolOptions>), XdsError> {
    Ok(match wire {
        None => (Protocol::Http1, None),
        Some(UpstreamProtocolOptions::ExplicitHttpConfig(explicit)) => match explicit.protocol_config {
            None | Some(ProtocolConfig::HttpProtocolOptions(_)) => (Protocol::Http1, None),
            Some(ProtocolConfig::Http2ProtocolOptions(http2)) => (Protocol::Http2, Some(http2)),
            Some(ProtocolConfig::Http3ProtocolOptions(_)) => return Err(XdsError::Unsupported("HTTP/3".to_owned())),
        },
        Some(UpstreamProtocolOptions::UseDownstreamProtocolConfig(both)) => {
            (Protocol::Downstream, both.http2_protocol_options)
        }
        Some(UpstreamProtocolOptions::AutoConfig(both)) => (Protocol::Negotiated, both.http2_protocol_options),
    })
}

/// The statuses that a condition on responses matches.
fn statuses(wire: MatchPredicate) -> Result<Vec<StatusCode>, XdsError> {
    if let Some(Rule::HttpResponseHeadersMatch(response)) = wire.rule
        && let Ok([header]) = <[_; 1]>::try_from(response.headers)
        && header.name == ":status"
        && !header.invert_match
        && let Some(HeaderMatchSpecifier::StringMatch(matcher)) = header.header_match_specifier
    {
        let matcher = StringMatcher::compile(matcher)?;
        let all = (100..600).filter_map(|code| StatusCode::from_u16(code).ok());
        return Ok(all.filter(|status| matcher.matches(status.as_str().as_bytes())).collect());
    }
    Err(XdsError::Unsupported("an error_matcher other than one string_match of :status".to_owned()))
}

impl Http2Options {
    fn compile(wire: &Http2ProtocolOptions) -> Result<Self, XdsError> {
        let keepalive = wire.connection_keepalive.unwrap_or_default();
        Ok(Self {
            max_concurrent_streams: number(wire.max_concurrent_streams).filter(|max| *max > 0),
            keepalive: optional_duration("interval", keepalive.interval)?
                .zip(optional_duration("timeout", keepalive.timeout)?),
        })
    }
}

pub(super) fn address_limits(metadata: Option<&Metadata>) -> Result<Option<Arc<AddressLimits>>, XdsError> {
    let packed = metadata.and_then(|metadata| metadata.typed_filter_metadata.get(ClusterConfig::ADDRESS_LIMITS));
    let Some(packed) = packed else { return Ok(None) };
    let wire: proto::route::AddressLimits = unpack(packed)?;
    let limits = AddressLimits::parse(wire.is_public_only, &wire.refused, &wire.allowed);
    Ok(Some(Arc::new(limits.map_err(|error| XdsError::invalid(ClusterConfig::ADDRESS_LIMITS, error))?)))
}

impl TcpOptions {
    pub(super) fn compile(metadata: Option<&Metadata>) -> Result<Self, XdsError> {
        let Some(packed) = metadata.and_then(|metadata| metadata.typed_filter_metadata.get(TCP_OPTIONS)) else {
            return Ok(Self::default());
        };
        let mut wire: TcpProxy = unpack(packed)?;
        let tunnel = wire.tunneling_config.take().map(|mut tunnel| {
            let target = mem::take(&mut tunnel.hostname);
            reject_unread_fields(&tunnel)?;
            target.parse().map_err(|error| XdsError::invalid("tunneling_config.hostname", error))
        });
        let by_source =
            wire.hash_policy.pop_if(|policy| matches!(policy.policy_specifier, Some(PolicySpecifier::SourceIp(_))));
        let max_connection_duration = wire.max_downstream_connection_duration.take();
        let options = Self {
            timeouts: TcpTimeouts {
                idle: idle_timeout(wire.idle_timeout.take())?,
                max_connection_duration: optional_duration(
                    "max_downstream_connection_duration",
                    max_connection_duration,
                )?,
            },
            hashes_source: by_source.is_some(),
            tunnel: tunnel.transpose()?.map(Box::new),
        };
        reject_unread_fields(&wire)?;
        Ok(options)
    }
}
