//! The HTTP API: etcd's JSON gateway, health checks, version and metrics, and a web UI that others add.
//!
//! In:   requests of HTTP/1.1 and HTTP/2 that are not gRPC.
//!
//! - The JSON gateway only transcodes. The gRPC services of this process handle its requests.

pub(crate) mod allowed_origins;
mod drain_body;
pub(crate) mod gateway;
mod health;
pub(crate) mod metrics;
mod response;

use std::{fmt, sync::Arc};

use ca::Issuer;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use serde_json::json;
use tls::PeerInfo;
use tonic::body::Body;
use types::prometheus::Exposition;

use crate::{
    ETCD_API_VERSION,
    core::Core,
    http::{allowed_origins::HttpAccess, gateway::Gateway},
    wire::versions::etcd_minor,
};

/// The response to a request with a client certificate, if common names are user names: the gateway ignores
/// common names. The message is etcd's.
const NO_COMMON_NAMES: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected\n";

/// The bundle of the mesh's trust domain. Source: SPIFFE's profile `https_web`, which leaves the path open.
const BUNDLE: &str = "/.well-known/spiffe/bundle";

/// What a listener serves over HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpEndpoints {
    /// All paths of the HTTP API.
    All {
        /// Whether the JSON gateway is served.
        gateway: bool,
    },
    /// Only health checks and metrics.
    HealthAndMetrics,
}

/// Additional paths that serve a web UI.
pub trait WebUi: fmt::Debug + Send + Sync {
    /// Whether the web UI serves this path.
    fn has(&self, path: &str) -> bool;

    /// Handles one request. `secure`: the connection uses TLS.
    fn handle(&self, request: Request<Body>, secure: bool) -> BoxFuture<'static, Response<Body>>;
}

/// The HTTP API of a member, for one worker thread.
#[derive(Clone, Debug)]
pub struct HttpService {
    core: Arc<Core>,
    gateway: Option<Gateway>,
    access: Arc<HttpAccess>,
    /// The CA, which provides the trust domain's bundle. `None` without a mesh.
    issuer: Option<Arc<Issuer>>,
    web_ui: Option<Arc<dyn WebUi>>,
    metrics_collector: Option<MetricsCollector>,
    readiness: Option<ReadinessCheck>,
}

/// Lets another component of the process fail `/readyz`.
#[derive(Clone, derive_more::Debug)]
pub struct ReadinessCheck(#[debug(skip)] Arc<dyn Fn() -> Option<&'static str> + Send + Sync>);

impl ReadinessCheck {
    /// Creates a check that calls `failure` for each request. `failure` returns why the process is not ready, if it is
    /// not.
    pub fn new(failure: impl Fn() -> Option<&'static str> + Send + Sync + 'static) -> Self {
        Self(Arc::new(failure))
    }
}

/// Adds the metrics of other components of the process to `/metrics`.
#[derive(Clone, derive_more::Debug)]
pub struct MetricsCollector(#[debug(skip)] Arc<dyn Fn(&mut Exposition) + Send + Sync>);

impl MetricsCollector {
    /// Creates a collector that calls `write` for each request to `/metrics`.
    pub fn new(write: impl Fn(&mut Exposition) + Send + Sync + 'static) -> Self {
        Self(Arc::new(write))
    }
}

impl HttpService {
    pub(crate) fn new(core: Arc<Core>, gateway: Option<Gateway>, access: Arc<HttpAccess>) -> Self {
        Self { core, gateway, access, issuer: None, metrics_collector: None, readiness: None, web_ui: None }
    }

    /// The same API with the bundle of the mesh's trust domain.
    #[must_use]
    pub fn with_bundle(self, issuer: Option<Arc<Issuer>>) -> Self {
        Self { issuer, ..self }
    }

    /// The same API with a web UI. Same-origin requests to it are allowed.
    #[must_use]
    pub fn with_web_ui(self, web_ui: Arc<dyn WebUi>) -> Self {
        Self { web_ui: Some(web_ui), ..self }
    }

    /// The same API with more metrics.
    #[must_use]
    pub fn with_metrics(self, metrics_collector: Option<MetricsCollector>) -> Self {
        Self { metrics_collector, ..self }
    }

    /// The same API with one more condition for `/readyz`.
    #[must_use]
    pub fn with_readiness(self, readiness: Option<ReadinessCheck>) -> Self {
        Self { readiness, ..self }
    }

    /// The same API with call counters of its own.
    #[must_use]
    pub fn for_thread(&self) -> Self {
        Self { gateway: self.gateway.as_ref().map(Gateway::for_thread), ..self.clone() }
    }

    /// Handles one request. `secure`: the connection uses TLS.
    pub async fn handle(&self, request: Request<Body>, secure: bool) -> Response<Body> {
        let request = drain_body::read_to_end(request, &self.core);
        let web_ui = self.web_ui.as_ref().filter(|web_ui| web_ui.has(request.uri().path())).cloned();
        if let Some(rejected) = self.access.reject(&request, secure, web_ui.is_some()) {
            return rejected;
        }
        let request_headers = request.headers().clone();
        let mut response = if request.method() == Method::OPTIONS {
            response::empty(StatusCode::OK)
        } else if let Some(web_ui) = web_ui {
            web_ui.handle(request, secure).await
        } else {
            self.route(request).await
        };
        self.access.add_cors_headers(&request_headers, response.headers_mut());
        response
    }

    /// Whether the request comes from an origin that is not allowed.
    pub fn rejects_origin(&self, request: &HeaderMap) -> bool {
        self.access.rejected_origin(request).is_some()
    }

    async fn route(&self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        if let Some(path) = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/")) {
            if self.expects_certificate_login(&request) {
                return response::text(StatusCode::BAD_REQUEST, NO_COMMON_NAMES);
            }
            let Some(gateway) = &self.gateway else { return response::not_found() };
            return gateway.handle(path, request).await;
        }
        if !is_known(&path) && (path != BUNDLE || self.issuer.is_none()) {
            return response::not_found();
        }
        // hyper removes the body for HEAD.
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return response::method_not_allowed();
        }
        let query = request.uri().query().unwrap_or_default();
        match path.as_str() {
            "/version" => response::json(StatusCode::OK, version(&self.core)),
            "/metrics" => self.metrics().await,
            BUNDLE => self.bundle().await,
            "/health" => health::health(&self.core, query).await,
            "/readyz" if let Some(reason) = self.readiness.as_ref().and_then(|check| check.0()) => {
                response::text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
            }
            path => health::checks(&self.core, path, query).await,
        }
    }

    /// Whether the client probably expects to be authenticated by its certificate.
    fn expects_certificate_login(&self, request: &Request<Body>) -> bool {
        let named = |peer: &PeerInfo| peer.common_name.as_ref().is_some_and(|name| !name.is_empty());
        let client_cert_auth = self.core.config.auth.client_cert_auth && self.core.view.auth_is_enabled();
        client_cert_auth && request.extensions().get().is_some_and(named)
    }

    /// Serves the trust domain's SPIFFE bundle. It has only public keys, so any client may read it.
    async fn bundle(&self) -> Response<Body> {
        let Some(issuer) = self.issuer.clone() else { return response::not_found() };
        issuer.note_bundle_fetch();
        match tokio::task::spawn_blocking(move || issuer.bundle()).await {
            Ok(Ok(text)) => response::json(StatusCode::OK, text),
            Ok(Err(error)) => response::text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
            Err(error) => response::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        }
    }

    async fn metrics(&self) -> Response<Body> {
        let core = Arc::clone(&self.core);
        let collector = self.metrics_collector.clone();
        let write = move || {
            let mut exposition = metrics::exposition(&core);
            if let Some(MetricsCollector(write)) = collector {
                write(&mut exposition);
            }
            exposition.into_text()
        };
        match tokio::task::spawn_blocking(write).await {
            Ok(text) => response::full(StatusCode::OK, metrics::CONTENT_TYPE, text),
            Err(error) => response::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        }
    }
}

fn is_known(path: &str) -> bool {
    matches!(path, "/version" | "/metrics" | "/health") || health::is_check(path)
}

/// etcd's keys hold versions of etcd's API, our own keys the versions of this binary.
fn version(core: &Core) -> String {
    let version = core.version();
    let etcd_cluster = format!("{}.0", etcd_minor(version));
    json!({
        "etcdserver": ETCD_API_VERSION,
        "etcdcluster": etcd_cluster,
        "storage": etcd_cluster,
        "meshstoreserver": env!("CARGO_PKG_VERSION"),
        "meshstorecluster": version.to_string(),
    })
    .to_string()
}
