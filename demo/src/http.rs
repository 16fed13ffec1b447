//! The HTTP client of the apps and the tour.
//!
//! - A request goes to an address, such as a sidecar's, and names its service by `Host`.
//! - A timeout covers the connection and the whole body. A body has at most [`BODY_BYTES_MAX`].

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::TokioExecutor,
};
use serde_json::Value;

/// Largest response body.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Why there was no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpError {
    /// The response was not complete within the timeout.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The connection was refused or closed.
    #[error("connection failed: {0}")]
    Connection(#[source] legacy::Error),
    /// The body was incomplete or too long.
    #[error("cannot read the response: {0}")]
    Body(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The path, host or a header is invalid in HTTP.
    #[error("invalid request: {0}")]
    Request(#[from] http::Error),
}

/// A response with its whole body.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    /// The status, which may be that of an error.
    pub(crate) status: StatusCode,
    /// The headers as received.
    pub(crate) headers: HeaderMap,
    /// The body, at most [`BODY_BYTES_MAX`] long.
    pub(crate) body: Bytes,
}

impl HttpResponse {
    /// The body as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// A request.
#[derive(Clone, Debug)]
pub(crate) struct Call<'a> {
    /// Address to connect to.
    pub(crate) to: SocketAddr,
    /// The `Host` header, for example `reviews:9080`.
    pub(crate) host: &'a str,
    /// Path and query.
    pub(crate) path: &'a str,
    /// All other headers.
    pub(crate) headers: HeaderMap,
    /// The timeout, which covers the connection and the whole body.
    pub(crate) timeout: Duration,
}

/// An HTTP/1.1 client. Clones share its connections.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    inner: legacy::Client<HttpConnector, Full<Bytes>>,
}

impl Client {
    pub(crate) fn new() -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Self { inner: legacy::Client::builder(TokioExecutor::new()).build(connector) }
    }

    /// Sends a GET request.
    pub(crate) async fn get(&self, call: Call<'_>) -> Result<HttpResponse, HttpError> {
        self.send(Method::GET, call, Bytes::new()).await
    }

    /// Sends a form by POST.
    pub(crate) async fn post_form(&self, mut call: Call<'_>, form: &'static str) -> Result<HttpResponse, HttpError> {
        let form_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        call.headers.insert(header::CONTENT_TYPE, form_type);
        self.send(Method::POST, call, Bytes::from_static(form.as_bytes())).await
    }

    /// Sends JSON by POST.
    pub(crate) async fn post_json(&self, mut call: Call<'_>, body: &Value) -> Result<HttpResponse, HttpError> {
        call.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        self.send(Method::POST, call, body.to_string().into()).await
    }

    async fn send(&self, method: Method, call: Call<'_>, body: Bytes) -> Result<HttpResponse, HttpError> {
        let mut request =
            Request::builder().method(method).uri(format!("http://{}{}", call.to, call.path)).body(Full::new(body))?;
        *request.headers_mut() = call.headers;
        let host = HeaderValue::from_str(call.host).map_err(http::Error::from)?;
        request.headers_mut().insert(header::HOST, host);
        let whole = async {
            let (head, body) = self.inner.request(request).await.map_err(HttpError::Connection)?.into_parts();
            let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(HttpError::Body)?.to_bytes();
            Ok(HttpResponse { status: head.status, headers: head.headers, body })
        };
        tokio::time::timeout(call.timeout, whole).await.unwrap_or(Err(HttpError::Timeout(call.timeout)))
    }
}
