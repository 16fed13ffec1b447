//! The dashboard on the client port.
//!
//! - The client port opens before the member knows its mesh. Until then, the dashboard responds with an error.

use std::sync::{Arc, OnceLock};

use dashboard::{Dashboard, is_dashboard_path};
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use member::WebUi;
use tonic::body::Body;

/// The path prefix of the whole mesh's metrics. The listeners for monitoring serve it, too.
const METRICS: &str = "/v1/prometheus/";

/// The dashboard, once the control plane port is open.
#[derive(Clone, Debug, Default)]
pub(super) struct DashboardSite {
    dashboard: Arc<OnceLock<Dashboard>>,
    only_metrics: bool,
}

impl DashboardSite {
    /// Starts to serve the dashboard.
    pub(super) fn open(&self, dashboard: Dashboard) {
        // Setting the dashboard cannot fail, because only the one control plane port does it.
        let _ = self.dashboard.set(dashboard);
    }

    /// A site with only the metrics, without pages and API.
    pub(super) fn for_monitoring(&self) -> Self {
        Self { only_metrics: true, ..self.clone() }
    }
}

impl WebUi for DashboardSite {
    fn has(&self, path: &str) -> bool {
        if self.only_metrics { path.starts_with(METRICS) } else { is_dashboard_path(path) }
    }

    fn handle(&self, request: Request<Body>, secure: bool) -> BoxFuture<'static, Response<Body>> {
        // Clients that request `/` expect etcd, which has nothing there.
        if request.uri().path() == "/" && !is_browser(&request) {
            return std::future::ready(text(StatusCode::NOT_FOUND, "404 page not found\n")).boxed();
        }
        match self.dashboard.get().cloned() {
            Some(dashboard) => async move { dashboard.handle(request, secure).await }.boxed(),
            None => std::future::ready(text(StatusCode::SERVICE_UNAVAILABLE, CLOSED)).boxed(),
        }
    }
}

const CLOSED: &str = "The dashboard opens together with the control plane port. If this server has no mesh yet, stop it and run \
                      'meshstore cluster bootstrap'.\n";

fn is_browser(request: &Request<Body>) -> bool {
    let accepts_html = |accept: &HeaderValue| accept.to_str().is_ok_and(|accept| accept.contains("text/html"));
    request.method() == Method::GET && request.headers().get_all(header::ACCEPT).iter().any(accepts_html)
}

/// A response in plain text.
pub(super) fn text(status: StatusCode, text: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(http_body_util::Full::new(text.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
