//! Requests that become byte streams: WebSocket and CONNECT.
//!
//! - Within the proxy, a WebSocket has the form of HTTP/1.1: `GET` with `Upgrade`, and status 101. On a connection of
//!   HTTP/2 it is an extended `CONNECT` with status 200 (RFC 8441). Each side of the proxy may use either.

use std::pin::pin;

use codecs::ByteStream;
use h2::ext::Protocol;
use http::{Method, StatusCode, header::SEC_WEBSOCKET_KEY};
use message::{RequestHead, ResponseHead, known::CONTENT_LENGTH};

use super::{access::RequestAuthorization, response_body::Tunnel};
use crate::{
    tcp,
    upstream::PooledConnection,
    websocket::{mark_upgrade, new_key},
    worker::ProxyShared,
};

impl Tunnel {
    /// Copies bytes between the client and the endpoint, until both have closed or a new policy denies the request.
    pub(super) async fn relay(
        mut self,
        shared: &ProxyShared,
        access: &mut RequestAuthorization,
        client: impl ByteStream,
    ) {
        let counters = telemetry::ByteCounters::default();
        let mut timeouts = self.pooled.as_ref().map_or_default(PooledConnection::timeouts);
        timeouts.idle = self.idle_timeout.or(timeouts.idle);
        let account = net::Account::current();
        let relayed =
            access.guard(pin!(tcp::relay(shared, &account, client, self.endpoint, timeouts, &counters))).await;
        if let Some(record) = &mut self.record {
            let (received, sent) = counters.bytes();
            record.tunnelled(received, sent);
            if let Err(denial) = relayed {
                record.denied(&denial);
            }
        }
    }
}

/// Converts a client's HTTP/2 `CONNECT` to the proxy's internal form.
pub(super) fn from_connect(head: &mut RequestHead) {
    head.headers.remove(CONTENT_LENGTH);
    if let Some(protocol) = head.extensions.remove::<Protocol>() {
        head.method = Method::GET;
        mark_upgrade(&mut head.headers, protocol.as_ref());
        if !head.headers.contains(SEC_WEBSOCKET_KEY) {
            head.headers.insert(SEC_WEBSOCKET_KEY, new_key());
        }
    }
}

/// Converts the response to a client's HTTP/2 `CONNECT` to its HTTP/2 form.
pub(super) fn to_connect_response(head: &mut ResponseHead, is_open: bool) {
    if is_open {
        head.status = StatusCode::OK;
        head.headers.remove(CONTENT_LENGTH);
    } else if head.status.is_success() {
        // The endpoint has ignored the upgrade. The client would mistake its response for an open tunnel.
        head.status = StatusCode::BAD_GATEWAY;
    }
}
