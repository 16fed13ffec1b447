//! HTTP/2 streams on top of `h2`, for the proxy's downstream and upstream connections.
//!
//! Owns: the bodies of streams, their flow control, and the proxy's own PINGs.
//! In:   the streams of `h2`.
//! Out:  bodies, and byte streams for tunnels.
//!
//! - A stream that is not read holds at most its flow control window, however small its frames are. It never resets or
//!   stalls another stream.
//! - One task drives both directions of a request. Dropping it resets the stream.

mod flow_control;
mod frame_meter;
mod incoming;
mod outgoing;
mod ping;
mod receive_buffer;
mod tunnel;
mod window;

use message::{
    Headers,
    known::{CONNECTION, KEEP_ALIVE, KnownHeaders, PROXY_CONNECTION, TE, TRANSFER_ENCODING, UPGRADE},
};

pub use self::{
    flow_control::FlowControl,
    frame_meter::FrameMeter,
    incoming::Incoming,
    outgoing::{Outgoing, SendBodyError},
    ping::Pinger,
    tunnel::TunnelStream,
    window::{WindowBudget, Windows},
};

/// The connection-specific (hop-by-hop) headers that HTTP/2 forbids (RFC 9113, section 8.2.2). A route may have added
/// them.
pub const CONNECTION_HEADERS: KnownHeaders =
    KnownHeaders::of(&[CONNECTION, KEEP_ALIVE, PROXY_CONNECTION, TRANSFER_ENCODING, UPGRADE]);

/// Removes the [`CONNECTION_HEADERS`], and a `te` header unless it asks for trailers.
pub fn strip_connection_headers(headers: &mut Headers) {
    headers.remove_all(CONNECTION_HEADERS);
    if headers.get_all(TE).any(|te| te != b"trailers") {
        headers.remove(TE);
    }
}
