//! The admission webhooks: validation of resources, and injection of sidecars.
//!
//! Owns: the HTTPS listener that the API server calls, and a cache of the namespaces that enforce a Pod Security Standard.
//! In:   admission reviews.
//! Out:  their responses.
//!
//! - Clients are not authenticated. So a review changes nothing, calls nothing, and reads no resource of the mesh.

mod annotations;
mod inject;
mod review;

use std::{convert::Infallible, io, net::TcpListener, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{body::Incoming, service::Service};
use k8s_openapi::api::core::v1::Namespace;
use kube::{
    ResourceExt,
    runtime::{
        reflector::{ObjectRef, Store},
        watcher,
    },
};
use net::{BodyKind, Connection, ConnectionBudget, HttpServer, RequestBody, RequestLimits, Router, Security};
use serde_json::Value;
use tls::{ClientAuth, ExpectedPeer};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use crate::{
    context::Context,
    names::{INJECT_PATH, VALIDATE_PATH, WARN_PATH},
    watched::watch,
};

/// A review has the old and the new object, and the API server accepts 3 MiB for one.
const REVIEW_BYTES_MAX: usize = 7 << 20;
/// The API server's maximum timeout for a webhook.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The label of a namespace that has its Pod Security Standard.
const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// Serves until `stop`, with the member's current certificate.
pub(crate) async fn serve(context: Arc<Context>, listener: TcpListener, stop: CancellationToken) -> io::Result<()> {
    let changed = Notify::new();
    let selector = watcher::Config::default().labels(&format!("{ENFORCE_LABEL} in (baseline,restricted)"));
    let (enforcing, watch_enforcing) = watch::<Namespace>(&context.api, selector, &changed);
    let tls =
        tls::server_config(&context.credentials, ClientAuth::None, ExpectedPeer::OwnTrustDomain, tls::H2_AND_HTTP1);
    let limits = RequestLimits { request_timeout: REQUEST_TIMEOUT, ..RequestLimits::default() };
    let server = HttpServer { request_limits: Some(limits), ..HttpServer::new(Security::Tls(tls)) };
    let webhooks = Webhooks { context: context.clone(), enforcing, budget: None };
    tokio::select! {
        // On threads of their own, so that a costly review does not delay the control plane.
        result = server.serve(webhooks, listener, stop) => result,
        never = watch_enforcing => match never {},
    }
}

#[derive(Clone)]
struct Webhooks {
    context: Arc<Context>,
    /// If it lags, Pod Security admission still rejects an injected pod, only with its own message.
    enforcing: Store<Namespace>,
    budget: Option<Arc<ConnectionBudget>>,
}

impl Router for Webhooks {
    type Body = Body;
    type Service = Self;

    fn start_thread(self) -> Self {
        self
    }

    fn service(&self, _: &Connection, _is_federated: bool, budget: Option<Arc<ConnectionBudget>>) -> Self {
        Self { budget, ..self.clone() }
    }
}

impl Service<Request<Incoming>> for Webhooks {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let webhooks = self.clone();
        let (head, body) = RequestBody::wrap(request, self.budget.as_ref(), |_| BodyKind::Unary, None).into_parts();
        let body = Body::new(body);
        async move {
            let reviewed = match Limited::new(body, REVIEW_BYTES_MAX).collect().await {
                Ok(body) => webhooks.review(head.uri.path(), &body.to_bytes()),
                Err(_) => Err(StatusCode::PAYLOAD_TOO_LARGE),
            };
            Ok(response(reviewed))
        }
        .boxed()
    }
}

impl Webhooks {
    fn review(&self, path: &str, body: &[u8]) -> Result<Value, StatusCode> {
        let review: Value = serde_json::from_slice(body).map_err(|_| StatusCode::BAD_REQUEST)?;
        let request = &review["request"];
        let uid = request["uid"].as_str().ok_or(StatusCode::BAD_REQUEST)?;
        let namespace = self.enforcing.get(&ObjectRef::new(request["namespace"].as_str().unwrap_or_default()));
        let standard = namespace.as_ref().and_then(|namespace| namespace.labels().get(ENFORCE_LABEL));
        let injector = inject::Injector { settings: &self.context.settings, standard: standard.map(String::as_str) };
        let admission_response = match path {
            VALIDATE_PATH => review::validate(request),
            INJECT_PATH => review::inject(request, &injector),
            WARN_PATH => review::warn_of_template(request, &injector),
            _ => return Err(StatusCode::NOT_FOUND),
        };
        Ok(admission_response.into_review(uid))
    }
}

fn response(reviewed: Result<Value, StatusCode>) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    match reviewed {
        Ok(review) => {
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            *response.body_mut() = Body::new(Full::from(review.to_string()));
        }
        Err(status) => *response.status_mut() = status,
    }
    response
}
