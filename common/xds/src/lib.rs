//! Decodes xDS resources into the form that the proxy runs, and finds the route of a request.
//!
//! Owns: what each resource means. The crate `filters` parses the configuration of each filter, and runs the filters.
//! In:   xDS resources, from the proxy's ADS client or from the control plane's compiler.
//! Out:  compiled clusters, endpoints, listeners, route tables and secrets for the proxy; [`evaluate_request`] for the
//!       control plane.
//!
//! - A resource is accepted as a whole or rejected with a reason. A setting that the proxy does not support is rejected
//!   by name, never ignored.
//! - Compiled resources are immutable. The next version of a large one shares its unchanged parts.
//! - This crate needs no runtime and opens no connection, so the control plane can validate with the proxy's own code.

mod access_log;
mod action;
mod cluster;
mod edge_tls;
mod evaluate;
mod hosts;
mod listener;
mod mesh_domains;
mod metrics;
mod mirror;
mod persistent;
mod proxy_headers;
mod proxy_protocol;
pub mod proxyless;
mod retry;
mod route;
mod secret;
mod session;
mod standby;
mod tls_context;
mod tls_parameters;
mod tracing;

pub use access_log::{LogConfig, LogSink};
pub use action::{Action, ClusterEntry, DirectResponse, Forward, Redirect};
pub use cluster::{
    Algorithm, CheckMethod, ClusterConfig, ConsistentHash, Discovery, Dns, DnsRefresh, DnsType, EndpointConfig,
    EndpointId, HealthCheckConfig, HostPort, HttpCheck, Keepalive, LoadBalancerConfig, Locality, LookupFamily,
    OutlierDetection, Protocol, RetryBudget, TcpTimeouts, Thresholds, endpoints, hash_of_ip, xxhash,
};
pub use edge_tls::{ClientValidation, EdgeTls, SecretFiles, SecretSource};
pub use evaluate::{FilterChainResult, evaluate_connection, evaluate_request};
pub use listener::{
    Codec, FilterChain, HttpConfig, InspectedConnection, ListenerConfig, Routes, ServerName, ServerNames, TcpConfig,
    TerminalFilter, TransportProtocol,
};
pub use metrics::{Labels, Metric, MetricOverrides};
pub use persistent::{CountedMap, PersistentMap};
pub use proxy_protocol::ProxyProtocol;
pub use retry::RetryPolicy;
pub use route::{Route, RouteTable};
pub use secret::{EXTERNAL_CAS_SECRET, MeshRoots, Secret, SecretContent};
pub use session::SessionPersistence;
pub use standby::{StandbyCompressor, StandbyEntries};
pub use tls_context::{DownstreamTls, SYSTEM_ROOTS, TlsOrigination, Transport};
pub use tracing::{SpanTarget, Tracing};
