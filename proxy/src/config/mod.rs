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
pub(crate) mod grpc;
mod hosts;
mod http_filters;
mod listener;
mod matcher;
mod mesh_domains;
mod metrics;
mod mirror;
mod mutation;
mod network_filters;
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
mod wire;

pub(crate) use access_log::{LogConfig, LogTarget};
pub(crate) use action::{Action, Direct, Forward, Redirect, Target};
pub(crate) use client_certificate::ClientCertificate;
pub(crate) use cluster::{
    ActiveCheck, Algorithm, Balancing, CheckMethod, ClusterConfig, Discovery, EndpointConfig, HashTable, HttpCheck,
    Keepalive, Locality, Outlier, Protocol, RetryBudget, Service, TcpTimeouts, Thresholds, Workload, endpoints,
    hash_of_ip, xxhash,
};
#[cfg(test)]
pub(crate) use dns::HostPort;
pub(crate) use dns::{Dns, DnsType, Family, Refresh};
pub(crate) use edge_tls::{ClientRules, EdgeTls, SecretFiles, SecretSource};
pub(crate) use ext_authz::{AskedCluster, Authorizer, ConnectionAuthorizer, Failed, Reply, ShownBody, change_response};
pub(crate) use flags::Flags;
pub(crate) use http_filters::{
    Answer, Audited, Decision, Decisive, DryRun, FilterRequest, GrpcWebCall, Question, WebEncoding,
};
pub(crate) use listener::{
    ClientStart, Codec, Direction, EscapedSlashes, FilterChain, HttpConfig, ListenerConfig, PathRules, Routes,
    TcpConfig, TerminalFilter, TransportProtocol,
};
pub(crate) use matcher::{RequestView, X_FORWARDED_PROTO};
pub(crate) use metrics::{Labels, Metric, MetricOverrides};
pub(crate) use mutation::Mutations;
pub(crate) use network_filters::{Admission, ConnectionInfo, Notes};
pub(crate) use peer::PeerLabels;
pub(crate) use proxy_protocol::ProxyProtocol;
pub(crate) use record::{HttpRecord, Record};
pub(crate) use retry::RetryPolicy;
pub(crate) use route::{Route, RouteTable, is_grpc, without_port};
pub(crate) use secret::{MESH_ROOTS, MeshRoots, Secret, SecretContent};
pub(crate) use tls_context::{DownstreamTls, Transport, WebTls};
pub(crate) use tracing::{SpanTarget, Tracing};
pub(crate) use wire::{Invalid, unpack};
