//! Compiles xDS resources into the form that the proxy runs, and evaluates routes and filters for a request.
//!
//! Owns: what each resource means, and every decision that needs nothing but the configuration and the request.
//! In:   xDS resources, from the proxy's ADS client or from the control plane's compiler.
//! Out:  compiled clusters, endpoints, listeners, route tables and secrets for the proxy; [`evaluate_request`],
//! [`check_log_format`] and [`check_expression`] for the control plane.
//!
//! - A resource is accepted as a whole or rejected with a reason. A setting that the proxy does not support is rejected
//!   by name, never ignored.
//! - Compiled resources are immutable.
//! - This crate needs no runtime and opens no connection, so the control plane can validate with the proxy's own code.

mod access_log;
mod action;
mod ambiguous_path;
mod api_clients;
mod api_products;
mod check;
mod claims;
mod client_certificate;
mod cluster;
mod connection;
mod denial;
mod edge_tls;
mod evaluate;
mod expression;
mod ext_authz;
mod filter_runner;
mod flags;
mod format;
pub mod grpc;
mod hosts;
mod htpasswd;
mod http_filters;
mod listener;
mod matcher;
mod mesh_domains;
mod metrics;
mod mirror;
mod mutation;
mod network_filters;
mod normalize;
mod path_matcher;
mod peer;
mod proxy_headers;
mod proxy_protocol;
pub mod proxyless;
mod public_url;
mod query;
mod ranges;
mod rate_limits;
mod rbac;
mod request;
mod retry;
mod route;
mod sanitizer;
mod secret;
mod session;
mod standby;
mod stream_info;
mod tls_context;
mod tls_parameters;
mod tracing;
mod vary;
mod wire;

pub use access_log::{LogConfig, LogSink};
pub use action::{Action, ClusterEntry, DirectResponse, Forward, Redirect};
pub use ambiguous_path::AmbiguousPath;
pub use api_clients::{ApiClientShard, Credential};
pub use api_products::{
    AnonymousRequests, ApiProducts, CredentialExpiry, PathTemplate, PresentedKeys, Secrets, TemplateError,
    anonymous_requests,
};
pub use check::{CheckError, UnknownName, check_expression, check_log_format};
pub use client_certificate::ClientCertificate;
pub use cluster::{
    Algorithm, CheckMethod, ClusterConfig, ConsistentHash, Discovery, Dns, DnsRefresh, DnsType, EndpointConfig,
    EndpointId, HealthCheckConfig, HostPort, HttpCheck, Keepalive, LoadBalancerConfig, Locality, LookupFamily,
    OutlierDetection, Protocol, RetryBudget, TcpTimeouts, Thresholds, endpoints, hash_of_ip, xxhash,
};
pub use connection::{ConnectionInfo, Direction, RecordedAttributes};
pub use denial::{Denial, DenialReason, provider_of_rule, source_of_limit, source_of_rule};
pub use edge_tls::{ClientValidation, EdgeTls, SecretFiles, SecretSource};
pub use evaluate::{FilterChainResult, evaluate_connection, evaluate_request};
pub use ext_authz::{
    Authorizer, AuthzCluster, AuthzError, AuthzResponse, BufferedBody, CacheEntries, CacheEntry, CacheKey,
    ConnectionAuthorizer, ResponseCache, apply_response_mutations,
};
pub use filter_runner::{Effects, FilterContext, FilterRun, run_filters};
pub use flags::ResponseFlags;
pub use format::EXPANDED_BYTES_MAX;
pub use grpc::is_grpc;
pub use hosts::without_port;
pub use htpasswd::{Htpasswd, HtpasswdError};
pub use http_filters::{
    AuditedRules, BearerLogin, ClientLimits, Compressor, ContentCoding, Decision, ErrorPageRequest, ExtAuthzCheck,
    GrpcWebCall, HeaderMutation, HttpFilter, LoggedIn, Login, OwnFilters, PasswordCheck, RequestAge, RequestBodyLimit,
    WebEncoding, is_preflight,
};
pub use listener::{
    Codec, FilterChain, HttpConfig, InspectedConnection, ListenerConfig, Routes, TcpConfig, TerminalFilter,
    TransportProtocol,
};
pub use matcher::RequestView;
pub use metrics::{Labels, Metric, MetricOverrides};
pub use network_filters::{ConnectionDecision, FilterState};
pub use normalize::{
    EscapedSlashes, Malformed, OriginalPath, PathRules, RequestRules, URI_BYTES_MAX, escape_path, normalize,
};
pub use peer::{PeerLabels, Service, Workload};
pub use proxy_headers::GatewayHeaders;
pub use proxy_protocol::ProxyProtocol;
pub use public_url::{ProxiedConnection, PublicAuthority, PublicUrlRules};
pub use ranges::parse_range;
pub use rate_limits::{LimitAttribute, RateLimits, bucket_key};
pub use request::{DryRun, FilterRequest, LocalReply, forwarded_address};
pub use retry::RetryPolicy;
pub use route::{Route, RouteTable};
pub use sanitizer::Sanitizer;
pub use secret::{EXTERNAL_CAS_SECRET, MeshRoots, Secret, SecretContent};
pub use session::SessionPersistence;
pub use standby::{StandbyCompressor, StandbyEntries};
pub use stream_info::{HttpInfo, StreamInfo};
pub use tls_context::{DownstreamTls, TlsOrigination, Transport};
pub use tracing::{SpanTarget, Tracing};
pub use wire::{XdsError, unpack};
