//! The dashboard of a member, and its JSON API.
//!
//! Owns: the paths below `/dashboard/` and `/v1/`.
//! In:   HTTP requests of the client port.
//! Out:  the files of the crate `dashboard`, and JSON as [`types`] describes it.
//!
//! - A response covers all that its user sees, and is cached for a second, however many browsers request it.
//! - Everything but the files, the [`login`], and the metrics on loopback, needs a session: see [`access`].

mod access;
mod alerts;
mod catalog;
mod causes;
mod changes;
mod diagnosis;
mod error;
mod graph;
mod handlers;
mod health;
mod hosts;
mod incidents;
mod json;
mod login;
mod network;
mod pages;
mod peer;
mod response_cache;
mod search;
mod series;
mod service_page;
mod source;
mod split;
mod status;
mod suspects;
mod tap;
mod telemetry;
mod types;
mod usage;
mod view;

use std::{sync::Arc, time::Duration};

use axum::{
    Router, middleware,
    routing::{delete, get, post},
};
use http::{Request, Response};
use proto::mesh::ProxiesResponse;
use tonic::{Status, body::Body};
use tower::ServiceExt;

use self::{json::BodyCache, view::TimeRange};
use crate::{
    Observer,
    metrics::{ALERT_METRICS, SLO_METRICS},
};

pub(crate) use self::{
    catalog::NodeKey,
    changes::viewer,
    health::Symptom,
    incidents::enumerate,
    login::refresh_logins,
    response_cache::ResponseCache,
    service_page::ServiceHealth,
    source::BaselineCache,
    types::{Health, Incident, NodeKind},
    view::{MeshView, too_many_queries},
};
pub use self::{
    login::{CertificateRequest, CertificateResponse, confirmation_code, csr_hash},
    peer::PeerDescription,
    types::{Alerts, Backend, Objective, Rollout, TraceSpan},
};
#[cfg(test)]
pub(crate) use {
    catalog::Catalog,
    diagnosis::Diagnosis,
    graph::{GraphFilter, draw},
    source::DiagnosisSource,
    suspects::Suspects,
    view::diagnose,
};

/// Enough for the live view, and for a few users who query earlier time ranges.
const BASELINES_MAX: usize = 50;

/// The responses of the last second.
#[derive(Debug)]
pub(crate) struct ResponseCaches {
    views: ResponseCache<TimeRange, Result<Arc<MeshView>, Status>>,
    /// The view of the last minute has its own cache. Alerts depend on it, so other queries must not displace it.
    live_view: ResponseCache<TimeRange, Result<Arc<MeshView>, Status>>,
    proxies: ResponseCache<(), Arc<ProxiesResponse>>,
    bodies: BodyCache,
    baselines: BaselineCache,
}

impl ResponseCaches {
    /// `max`: distinct queries per second.
    pub(crate) fn new(max: usize) -> Self {
        let baselines = ResponseCache::new(BASELINES_MAX).with_ttl(Duration::from_secs(30));
        Self {
            views: ResponseCache::new(max),
            live_view: ResponseCache::new(1),
            proxies: ResponseCache::new(1),
            bodies: BodyCache::new(max),
            baselines,
        }
    }
}

/// Whether the path belongs to the dashboard or its API. `/` redirects to the dashboard.
pub fn is_dashboard_path(path: &str) -> bool {
    path == "/" || path == "/dashboard" || ["/dashboard/", "/v1/"].iter().any(|start| path.starts_with(start))
}

/// Serves the dashboard and its API. Clones share everything.
#[derive(Clone, Debug)]
pub struct Dashboard(Router);

impl Dashboard {
    pub(crate) fn new(shared: Arc<Observer>) -> Self {
        let signed_in = Router::new()
            .route("/v1/mesh/graph", get(handlers::graph))
            .route("/v1/mesh/series", get(handlers::mesh_series))
            .route("/v1/mesh/services", get(handlers::services))
            .route("/v1/mesh/services/{namespace}/{name}", get(handlers::service))
            .route("/v1/mesh/status", get(handlers::status))
            .route("/v1/mesh/hosts", get(handlers::hosts))
            .route("/v1/mesh/alerts", get(alerts::list))
            .route("/v1/mesh/silences", post(alerts::create_silence))
            .route("/v1/mesh/silences/{id}", delete(alerts::delete_silence))
            .route("/v1/mesh/search", get(handlers::search))
            .route("/v1/mesh/api-usage", get(usage::usage))
            .route("/v1/mesh/changes", get(changes::list))
            .route("/v1/mesh/changes/{revision}", get(changes::diff))
            .route("/v1/mesh/rollback", post(changes::roll_back))
            .route("/v1/mesh/rollouts", get(changes::rollouts))
            .route("/v1/mesh/tap", get(tap::tap))
            .route("/v1/mesh/requests", get(tap::recorded))
            .route("/v1/mesh/traces/{id}", get(tap::trace))
            .route("/v1/session", get(handlers::session).delete(access::sign_out))
            .route_layer(middleware::from_fn_with_state(Arc::clone(&shared), access::require_session));
        let open = Router::new()
            .route("/", get(pages::redirect))
            .route("/dashboard", get(pages::redirect))
            .route("/dashboard/", get(pages::index))
            .route("/dashboard/{*path}", get(pages::file))
            .route("/v1/login", get(login::start))
            .route("/v1/login/url", get(login::url))
            .route(login::CALLBACK_PATH, get(login::finish))
            .route("/v1/login/confirm", post(login::confirm))
            .route("/v1/login/certificate", post(login::certificate))
            .route("/v1/session", post(access::sign_in));
        let for_prometheus = Router::new()
            .route("/v1/prometheus/targets", get(handlers::prometheus_targets))
            .route("/v1/prometheus/metrics", get(handlers::prometheus_metrics))
            .route(ALERT_METRICS, get(handlers::prometheus_conditions))
            .route(SLO_METRICS, get(handlers::prometheus_objectives))
            .route_layer(middleware::from_fn_with_state(Arc::clone(&shared), access::require_loopback_or_session));
        let all = signed_in
            .merge(open)
            .merge(for_prometheus)
            .fallback(error::not_found)
            .method_not_allowed_fallback(error::method_not_allowed);
        Self(all.with_state(shared))
    }

    /// Serves one request. `secure`: the connection uses TLS.
    pub async fn handle(&self, mut request: Request<Body>, secure: bool) -> Response<Body> {
        request.extensions_mut().insert(access::OverTls(secure));
        let Ok(response) = self.0.clone().oneshot(request).await;
        response.map(Body::new)
    }
}
