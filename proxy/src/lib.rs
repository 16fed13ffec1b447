//! The data plane: a proxy that is configured by xDS, as Envoy is.
//!
//! Owns: listeners, connection pools, and the proxy's own identity, saved configuration and telemetry.
//! In:   Envoy resources by delta ADS, certificates from the mesh's authority, connections from workloads and peers.
//! Out:  connections to endpoints, metrics, access logs, traces.
//!
//! - A request uses one configuration snapshot and never waits for a lock that another core holds.
//! - A resource with a setting that the proxy does not support is refused by name. The other resources apply.
//! - The last accepted configuration and the proxy's certificate are on disk. Traffic continues while the server is
//!   unreachable, and after a restart.
//! - Each core has one thread and one runtime. Sockets, pools and counters stay on the core that accepted the
//!   connection.
//!
//! A connection: `listener` accepts it and chooses a filter chain, `http` or `tcp` finds its cluster in the snapshot,
//! and `upstream` chooses an endpoint and connects. `http1` reads and writes HTTP/1.1 on both sides, and hyper HTTP/2.
//!
//! A change: `servers` keeps a connection to one of the mesh servers, `xds` receives resources on it, `config` reads them,
//! `resolve` looks up DNS names, and `xds` builds the next snapshot.
//!
//! `capture` takes over the connections of an unchanged program. `handover` keeps the sockets for a successor.
//!
//! `workload_api` gives certificates to programs of this host that make their own TLS connections.
//!
//! `envoy` runs an Envoy in place of all that, with the same identity and registration.

mod ads;
mod capture;
mod envoy;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod handover;
mod health;
mod http;
mod http1;
mod identity;
mod listener;
mod probe;
mod readiness;
mod register;
mod resolve;
mod run;
mod servers;
mod settings;
mod state_dir;
mod tcp;
mod telemetry;
mod upstream;
mod worker;
mod workload_api;

pub use capture::{Capture, SocketRequest};
pub use handover::{Handover, NamedFiles};
pub use health::HealthCheck;
pub use identity::{IdentityError, host_credentials};
pub use listener::listen;
pub use run::{ProxyError, run};
pub use servers::{ServerAddress, ServersUnreachable};
pub use settings::{AccessLogTarget, Config, InboundPort, JoinToken, Limits, Program, Role, TcpOutbound};
