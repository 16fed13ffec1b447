//! Clusters: endpoints, load balancing and connection pools.
//!
//! Owns: endpoints and their connections, load balancing, circuit breakers, health checks, and outlier detection.
//! In:   configured clusters and endpoints; requests and connections to forward.
//! Out:  responses, byte streams, and errors that say whether anything was sent.
//!
//! - Each worker has its own pools: a connection is used only on the thread that opened it.
//! - An endpoint that an update leaves unchanged keeps its connections, counters and ejection.
//! - A guard holds each unit that a circuit breaker counts. Dropping the guard releases the unit.

mod balancer;
mod body;
mod breaker;
mod build;
mod checkout;
mod connect;
mod connector;
mod downstream_context;
mod dynamic_forward_proxy;
mod endpoint;
mod failure;
mod health_check;
mod http1_client;
mod http2_client;
mod interim;
mod outlier;
mod pinned;
mod pool;
mod proxy_protocol;
mod send;
mod tls_origination;
mod tunnel;

pub(crate) use balancer::{LoadBalancer, LoadBalancerContext};
pub(crate) use body::{H2Upload, UpstreamBody};
pub(crate) use breaker::{BreakerResource, CircuitBreakers, Permit};
pub(crate) use build::{Cluster, ClusterBuilder};
pub(crate) use checkout::PooledConnection;
pub(crate) use connect::{SLOW_KEEPALIVE, keep_alive};
pub(crate) use downstream_context::{DownstreamContext, Multiplexing};
pub(crate) use dynamic_forward_proxy::{DynamicForwardProxy, HostFailure, reaches_own_listener};
pub(crate) use endpoint::{Endpoint, InFlightGuard};
pub(crate) use failure::{ConnectFailure, SendFailure};
pub(crate) use interim::InterimResponses;
pub(crate) use outlier::REFUSED_BACKOFF;
pub(crate) use pinned::PinnedConnections;
pub(crate) use pool::DownstreamId;
pub(crate) use proxy_protocol::ClientAddresses;
pub(crate) use send::{UpstreamResponse, send};
