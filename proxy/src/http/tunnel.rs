//! Requests that become byte streams: WebSocket and CONNECT.
//!
//! - Within the proxy, a WebSocket has the form of HTTP/1.1: `GET` with `Upgrade`, and status 101. On a connection of
//!   HTTP/2 it is an extended `CONNECT` with status 200 (RFC 8441). Each side of the proxy may use either.

use std::sync::Arc;

use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{CONNECTION, SEC_WEBSOCKET_KEY, UPGRADE},
};
use hyper::{body::Incoming, ext::Protocol};
use hyper_util::rt::TokioIo;

use super::{HttpConnection, handler::handle, report::Report, response_body::ResponseBody};
use crate::{
    body::ClientBody,
    io::ByteStream,
    tcp,
    upstream::PooledConnection,
    websocket::{mark_upgrade, new_key},
};

/// A tunnel to an endpoint that carries another protocol than HTTP from now on.
pub(crate) struct Tunnel {
    pub(super) endpoint: Box<dyn ByteStream>,
    pub(super) pooled: Option<PooledConnection>,
    pub(super) report: Option<Report>,
}

impl Tunnel {
    /// Copies bytes between the client and the endpoint, until both have closed.
    pub(crate) async fn join(mut self, connection: &HttpConnection, client: impl ByteStream) {
        let limits = &connection.shared.limits;
        let counters = tcp::ByteCounters::default();
        let timeouts = self.pooled.as_ref().map(PooledConnection::timeouts).unwrap_or_default();
        let drained = async {
            connection.drain.cancelled().await;
            tokio::time::sleep(limits.drain_timeout).await;
        };
        tokio::select! {
            () = tcp::join(&connection.shared, client, &mut self.endpoint, timeouts, &counters) => {}
            () = drained => {}
        }
        if let Some(report) = &mut self.report {
            let (received, sent) = counters.bytes();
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
        request.headers_mut().entry(SEC_WEBSOCKET_KEY).or_insert_with(new_key);
    }
    let (mut head, mut body) = handle(connection.clone(), request.map(|_| ClientBody::Empty)).await.into_parts();
    if let Some(tunnel) = body.take_tunnel() {
        head.status = StatusCode::OK;
        head.headers.remove(CONNECTION);
        head.headers.remove(UPGRADE);
        // The worker owns the task, which exits when the client's connection closes.
        tokio::spawn(async move {
            if let Ok(client) = client.await {
                tunnel.join(&connection, TokioIo::new(client)).await;
            }
        });
    } else if head.status.is_success() {
        // The endpoint has ignored the upgrade. The client would mistake its response for an open tunnel.
        head.status = StatusCode::BAD_GATEWAY;
    }
    Response::from_parts(head, body)
}
