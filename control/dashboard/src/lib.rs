//! The dashboard of a member: its pages, and the JSON API that they call.
//!
//! Owns: the paths below `/dashboard/` and `/v1/`, and the cached responses.
//! In:   HTTP requests; the queries of `observe` and `rollouts`, the sessions of `login`, and the gRPC API.
//! Out:  the files that `make build` has bundled from `app/`, and JSON as `responses` describes it.
//!
//! - A response about traffic covers all that its user sees, and is cached for a second, however many browsers request
//!   it.
//! - The pages for the configuration, the CA and the store call the gRPC API as their user: see `api`.
//! - Everything but the files, the login, and the metrics on loopback, needs a session: see `router` and `access`.

mod access;
mod alerts;
mod api;
mod changes;
mod error;
mod graph;
mod hosts;
mod identity;
mod json;
mod pages;
mod parameters;
mod prometheus;
mod responses;
mod router;
mod search;
mod series;
mod service_page;
mod single_sign_on;
mod split;
mod stats;
mod status;
mod tap;
mod telemetry;
mod usage;

use std::sync::{Arc, OnceLock};

use compiler::MeshDescription;
use login::Logins;
use observe::{Observer, StoreClients};
use rollouts::Rollouts;
use tls::Credentials;

use json::BodyCache;
pub use responses::{Alerts, Backend, Objective, Rollout, TraceSpan};
pub use router::{Dashboard, is_dashboard_path};

/// What a member needs to serve the dashboard.
pub struct Config {
    /// Has the traffic, the proxies, the diagnosis and the alerts.
    pub observer: Arc<Observer>,
    /// Has the status of each rollout.
    pub rollouts: Rollouts,
    /// Authenticates the users.
    pub logins: Logins,
    /// The description of the configured services.
    pub description: MeshDescription,
    /// The store and the mesh API, for the usage of APIs and the history of the configuration.
    pub clients: StoreClients,
    /// The name of this member.
    pub member: String,
    /// The member's credentials, for the trust domain and the roots of the mesh.
    pub credentials: Credentials,
    /// The exceptions from signing in.
    pub access: Access,
    /// Distinct queries of signed-in users per second. More are rejected.
    pub queries_max: usize,
}

/// What a client may read without a session.
#[derive(Clone, Copy, Debug)]
pub struct Access {
    /// Any user of this host may use the dashboard without signing in.
    pub open_on_loopback: bool,
    /// Every client may read the metrics that the alerting rules need.
    pub open_alert_metrics: bool,
}

/// What all handlers share. [`Config`] describes the fields.
struct DashboardState {
    observer: Arc<Observer>,
    rollouts: Rollouts,
    logins: Logins,
    description: MeshDescription,
    clients: StoreClients,
    member: String,
    credentials: Credentials,
    access: Access,
    bodies: BodyCache,
    /// The gRPC services that the pages call. They are set when the control plane port opens.
    api: OnceLock<api::ApiService>,
}

impl DashboardState {
    fn new(config: Config) -> Self {
        let Config { observer, rollouts, logins, description, clients, member, credentials, access, .. } = config;
        let bodies = BodyCache::new(config.queries_max);
        Self {
            observer,
            rollouts,
            logins,
            description,
            clients,
            member,
            credentials,
            access,
            bodies,
            api: OnceLock::new(),
        }
    }
}
