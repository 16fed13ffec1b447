//! Requests that become byte streams: WebSocket and CONNECT.
//!
//! - Within the proxy, a WebSocket has the form of HTTP/1.1: `GET` with `Upgrade`, and status 101. On a connection of
//!   HTTP/2 it is an extended `CONNECT` with status 200 (RFC 8441). Each side of the proxy may use either.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE},
    response,
};
use hyper::{body::Incoming, ext::Protocol};
use hyper_util::rt::TokioIo;
use sha1::{Digest, Sha1};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{ClientBody, HttpConnection, ResponseBody, handle, headers::mark_upgrade, report::Report};
use crate::{tcp, upstream::Lease};

const WEBSOCKET: &str = "websocket";
/// A server appends it to the client's key. Source: RFC 6455, section 1.3.
const ACCEPT_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A whole connection, or one stream of HTTP/2.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A way to an endpoint that carries another protocol than HTTP from now on.
pub(crate) struct Tunnel {
    pub(super) endpoint: Box<dyn ByteStream>,
    pub(super) lease: Option<Lease>,
    pub(super) report: Option<Report>,
}

impl Tunnel {
    /// Copies bytes between the client and the endpoint, until both have closed.
    pub(crate) async fn join(mut self, connection: &HttpConnection, client: impl ByteStream) {
        let (limits, meter) = (&connection.shared.limits, Arc::default());
        let timeouts = self.lease.as_ref().map(Lease::timeouts).unwrap_or_default();
        let drained = async {
            connection.drain.cancelled().await;
            tokio::time::sleep(limits.drain).await;
        };
        tokio::select! {
            () = tcp::join(&connection.shared, client, &mut self.endpoint, timeouts, &meter) => {}
            () = drained => {}
        }
        if let Some(report) = &mut self.report {
            let (received, sent) = meter.bytes();
            report.tunnelled(received, sent);
        }
    }
}

/// Serves a client's `CONNECT` over HTTP/2.
pub(super) async fn handle_connect(
    connection: Arc<HttpConnection>,
    mut request: Request<Incoming>,
) -> Response<ResponseBody> {
    let client = hyper::upgrade::on(&mut request);
    if let Some(protocol) = request.extensions_mut().remove::<Protocol>() {
        *request.method_mut() = Method::GET;
        let protocol = HeaderValue::from_str(protocol.as_str()).unwrap_or(HeaderValue::from_static("unknown"));
        mark_upgrade(request.headers_mut(), protocol);
        request.headers_mut().entry(SEC_WEBSOCKET_KEY).or_insert_with(|| base64(&rand::random::<[u8; 16]>()));
    }
    let (mut head, mut body) = handle(connection.clone(), request.map(|_| ClientBody::Empty)).await.into_parts();
    if let Some(tunnel) = body.take_tunnel() {
        head.status = StatusCode::OK;
        head.headers.remove(CONNECTION);
        head.headers.remove(UPGRADE);
        // The worker owns the task, and the end of the client's connection ends it.
        tokio::spawn(async move {
            if let Ok(client) = client.await {
                tunnel.join(&connection, TokioIo::new(client)).await;
            }
        });
    } else if head.status.is_success() {
        // The endpoint has ignored the upgrade. The client would take its answer for an open tunnel.
        head.status = StatusCode::BAD_GATEWAY;
    }
    Response::from_parts(head, body)
}

/// A WebSocket's request that goes to an endpoint over HTTP/2.
pub(crate) struct ExtendedConnect {
    key: Option<HeaderValue>,
}

impl ExtendedConnect {
    /// Gives the request the form of HTTP/2; `None` if it asks for no upgrade.
    pub(crate) fn begin<B>(request: &mut Request<B>) -> Option<Self> {
        request.headers_mut().remove(UPGRADE)?;
        request.headers_mut().remove(CONNECTION);
        *request.method_mut() = Method::CONNECT;
        request.extensions_mut().insert(Protocol::from_static(WEBSOCKET));
        Some(Self { key: request.headers().get(SEC_WEBSOCKET_KEY).cloned() })
    }

    /// Gives a request that was not sent its earlier form.
    pub(crate) fn undo<B>(request: &mut Request<B>) {
        if request.extensions_mut().remove::<Protocol>().is_some() {
            *request.method_mut() = Method::GET;
            mark_upgrade(request.headers_mut(), HeaderValue::from_static(WEBSOCKET));
        }
    }

    /// Gives the endpoint's consent the form of HTTP/1.1.
    pub(crate) fn accepted(self, head: &mut response::Parts) {
        head.status = StatusCode::SWITCHING_PROTOCOLS;
        mark_upgrade(&mut head.headers, HeaderValue::from_static(WEBSOCKET));
        if let Some(key) = self.key {
            let digest = Sha1::new().chain_update(key).chain_update(ACCEPT_SUFFIX).finalize();
            head.headers.insert(SEC_WEBSOCKET_ACCEPT, base64(&digest));
        }
    }
}

fn base64(bytes: &[u8]) -> HeaderValue {
    HeaderValue::try_from(BASE64_STANDARD.encode(bytes)).expect("Base64 is ASCII")
}
