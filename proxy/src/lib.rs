//! The data plane: a proxy that is configured by xDS, as Envoy is.
//!
//! Owns: listeners, connection pools, and the proxy's own identity, saved configuration and telemetry.
//! In:   Envoy resources by delta ADS, certificates from the mesh's CA, connections from workloads and peers.
//! Out:  connections to endpoints, metrics, access logs, traces.
//!
//! - A request uses one configuration snapshot, which it reads without a lock. Workers do share some short locks, such as those
//!   of the connection table, the label tables, retry budgets and the queues of logs and spans.
//! - A resource with a setting that the proxy does not support is rejected (NACK) by name. The other resources apply.
//! - The last accepted configuration and the proxy's certificate are on disk. Traffic continues while the control plane is
//!   unreachable, and after a restart.
//! - Each core has one thread and one runtime. Sockets, pools and counters stay on the core that accepted the
//!   connection.
//! - Each long-running task and thread has a name, and a supervisor. One that fails is restarted or makes the proxy
//!   exit.
//!
//! A module imports only what comes after it on the request path: `listener` accepts a connection, `http` or `tcp` routes it by
//! the `snapshot` that all `worker`s share, `upstream` sends it to an endpoint, and `telemetry` counts it.
//!
//! Above that path is what drives it: `run`, the `ads` client that builds each snapshot with the crate `xds`, `admin` and
//! `reports`. Below it is what several steps share: `body`, `settings`, and the crate `http1`.
//!
//! Beside it, `agent` keeps the proxy's `identity`, its connection to the control plane's `servers`, its registration and the `workload_api`.
//! `envoy` runs an Envoy with the same agent in place of our data plane.
//!
//! `capture` handles the redirected connections of an unmodified application, `resolve` looks up DNS names, and `hot_restart`
//! keeps the sockets for a hot restart.

mod admin;
mod ads;
mod agent;
mod app_network;
mod body;
mod capture;
mod downstream;
mod envoy;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod health;
mod hot_restart;
mod http;
mod identity;
mod listener;
mod node;
mod probe;
mod readiness;
mod register;
mod reports;
mod resolve;
mod run;
mod servers;
mod settings;
mod snapshot;
mod state_dir;
mod tcp;
mod telemetry;
mod upstream;
mod websocket;
mod worker;
mod workload_api;

pub use capture::{Egress, Handshake, Unreachable};
pub use error::ProxyError;
pub use hot_restart::{HotRestart, NamedFiles};
pub use identity::{IdentityError, host_credentials};
pub use listener::listen;
pub use run::{run, run_captured};
pub use servers::ServersUnreachable;
pub use settings::{
    AccessLogTarget, AppRoute, AppRouteV6, Capture, Config, HealthCheck, InboundPort, InvalidHealthCheck,
    InvalidServerAddress, JoinToken, Limits, OutboundUser, Program, Role, ServerAddress, SocketRequest, TcpOutbound,
    TokenSource,
};
