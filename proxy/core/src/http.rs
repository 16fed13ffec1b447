//! HTTP, from a client's request to an endpoint's response.
//!
//! Owns: the clients' HTTP connections, and everything that happens to a request between its connection and an
//!       endpoint's.
//! In:   connections from `listener`, requests that `codecs::http1` and `h2` read from them, the configuration
//!       snapshot.
//! Out:  requests to `upstream`, responses to clients, one record of each request to `telemetry`.
//!
//! Start with `role`, which lists the `steps` of a gateway, an inbound listener and an outbound listener. A server
//! (`http1_server`, `http2_server`) turns each request into an `exchange`. The `pipeline` runs those steps on it, and
//! then `forward` sends it.
//!
//! - A request is normalized and sanitized once. Routes, filters and endpoints see the same form.
//! - Every request passes the listener's filters before the proxy acts on its route.
//! - A request begins under the current configuration, and continues only while the current policies and routes allow
//!   it.
//! - Every request is recorded once, whatever its outcome.
//! - A future is as large as its largest step, and is copied when it moves. So rare steps and large values are boxed.

mod access;
mod compression;
mod connection;
mod exchange;
mod ext_authz;
mod failure;
#[cfg(test)]
mod forgetful_filter;
mod forward;
mod grpc_web;
mod hop_by_hop;
mod http1_server;
mod http2_server;
mod limits;
mod pipeline;
mod record;
mod reply;
mod response_body;
mod role;
mod steps;
mod tunnel;

use std::io;

use codecs::BufferedSocket;
use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use tokio::time::timeout;
use xds::Codec;

pub(crate) use connection::{ConnectionVersions, HttpConnection};
pub(crate) use ext_authz::check_authorization;
pub(crate) use role::Role;

/// Finds out which version of HTTP the client speaks. The returned future serves the connection until it closes.
pub(crate) async fn handshake(
    mut versions: ConnectionVersions,
    mut socket: BufferedSocket,
) -> io::Result<BoxFuture<'static, io::Result<()>>> {
    let connection = versions.latest();
    let is_http2 = match connection.config.codec {
        Codec::Http1 => false,
        Codec::Http2 => true,
        Codec::Auto if socket.negotiated_h2() => true,
        Codec::Auto => tokio::select! {
            biased;
            detected = timeout(connection.idle_timeout(), socket.starts_http2()) => detected??,
            // Boxed, because few connections drain before their first request.
            () = connection.drain.cancelled().then(|()| Box::pin(connection.drain_idle())) => {
                return Err(io::ErrorKind::TimedOut.into());
            }
        },
    };
    Ok(if is_http2 {
        http2_server::serve(versions, socket).map_err(io::Error::other).boxed()
    } else {
        http1_server::serve(versions, socket).boxed()
    })
}
