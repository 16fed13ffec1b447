//! Reads Envoy's resources.
//!
//! Owns: what each resource means, and every decision that needs nothing but the configuration and the request.
//! In:   resources from `xds`.
//! Out:  compiled clusters, endpoints, listeners, route tables and secrets.
//!
//! - A resource is accepted as a whole or refused with a reason. A setting that the proxy cannot honour is refused by
//!   name, never ignored.
//! - Compiled resources are immutable.
//! - This module uses no other module of the proxy, so that the control plane can ask what a request would meet.

mod access_log;
mod action;
mod claims;
mod client_certificate;
mod cluster;
mod dns;
mod edge_tls;
mod expression;
mod ext_authz;
mod flags;
mod format;
pub mod grpc;
mod hosts;
mod http_filters;
mod listener;
mod matcher;
mod mesh_domains;
mod metrics;
mod mirror;
mod mutation;
mod network_filters;
mod normalize;
mod peer;
mod proxy_headers;
mod proxy_protocol;
mod query;
mod rbac;
mod record;
mod retry;
mod route;
mod secret;
mod tls_context;
mod tls_parameters;
mod tracing;
mod verdict;
mod wire;

pub use access_log::{LogConfig, LogTarget};
pub use action::{Action, Direct, Forward, Redirect, Target};
pub use client_certificate::ClientCertificate;
pub use cluster::{
    ActiveCheck, Algorithm, Balancing, CheckMethod, ClusterConfig, Discovery, EndpointConfig, HashTable, HttpCheck,
    Keepalive, Locality, Outlier, Protocol, RetryBudget, Service, TcpTimeouts, Thresholds, Workload, endpoints,
    hash_of_ip, xxhash,
};
pub use dns::{Dns, DnsType, Family, HostPort, Refresh};
pub use edge_tls::{ClientRules, EdgeTls, SecretFiles, SecretSource};
pub use ext_authz::{AskedCluster, Authorizer, ConnectionAuthorizer, Failed, Reply, ShownBody, change_response};
pub use flags::Flags;
pub use http_filters::{
    Answer, Audited, Decision, Decisive, DryRun, FilterRequest, GrpcWebCall, Question, WebEncoding,
};
pub use listener::{
    ClientStart, Codec, Direction, EscapedSlashes, FilterChain, HttpConfig, ListenerConfig, PathRules, Routes,
    TcpConfig, TerminalFilter, TransportProtocol,
};
pub use matcher::{RequestView, X_FORWARDED_PROTO};
pub use metrics::{Labels, Metric, MetricOverrides};
pub use mutation::Mutations;
pub use network_filters::{Admission, ConnectionInfo, Notes};
pub use normalize::{Malformed, RequestRules, URI_BYTES_MAX, normalize};
pub use peer::PeerLabels;
pub use proxy_protocol::ProxyProtocol;
pub use record::{HttpRecord, Record};
pub use retry::RetryPolicy;
pub use route::{Route, RouteTable, is_grpc, without_port};
pub use secret::{MESH_ROOTS, MeshRoots, Secret, SecretContent};
pub use tls_context::{DownstreamTls, Transport, WebTls};
pub use tracing::{SpanTarget, Tracing};
pub use verdict::{Verdict, verdict};
pub use wire::{Invalid, unpack};
