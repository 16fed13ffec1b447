//! HTTP/2 streams on top of `h2`, for the proxy's downstream and upstream connections.
//!
//! Owns: the bodies of streams, their flow control, and the proxy's own PINGs.
//! In:   the streams of `h2`.
//! Out:  bodies, and byte streams for tunnels.
//!
//! - A stream that is not read holds at most its flow control window, however small its frames are. It never resets or stalls
//!   another stream.
//! - One task drives both directions of a request. Dropping it resets the stream.

mod cork;
mod flow_control;
mod incoming;
mod outgoing;
mod ping;
mod tunnel;
mod window;

use http::{HeaderMap, header::TE};

pub use self::{
    cork::Cork,
    flow_control::FlowControl,
    incoming::Incoming,
    outgoing::{Outgoing, SendBodyError},
    ping::Pinger,
    tunnel::TunnelStream,
    window::{WindowBudget, Windows},
};

/// Removes the connection-specific (hop-by-hop) headers that HTTP/2 forbids (RFC 9113, section 8.2.2). A route may have added them.
pub fn strip_connection_headers(headers: &mut HeaderMap) {
    const NAMES: [&str; 5] = ["connection", "transfer-encoding", "upgrade", "keep-alive", "proxy-connection"];
    // One scan is cheaper than hashing each name, and nearly always finds none.
    while let Some(name) = headers.keys().find(|name| NAMES.contains(&name.as_str())).cloned() {
        headers.remove(name);
    }
    if headers.get(TE).is_some_and(|te| te != "trailers") {
        headers.remove(TE);
    }
}
