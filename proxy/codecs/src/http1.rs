//! HTTP/1.1 on the wire (RFC 9112), towards clients and endpoints.
//!
//! Owns: parsing and serializing message heads, and the framing of bodies.
//! In:   byte streams, responses for clients, requests for endpoints.
//! Out:  requests of clients, responses of endpoints.
//!
//! - A message has one length that every recipient agrees on, or it is rejected.
//! - A connection holds one head and one part of a body for each direction. It reads more only after that was
//!   forwarded.
//! - A connection is reused only if both messages of the last exchange were complete.

mod batch;
mod deadline;
mod decoder;
mod framing;
mod head;
mod outgoing;
mod target;

pub use batch::{OpenRequest, yield_before_write};
pub use deadline::DeadlineTimer;
pub use decoder::{Decoded, Decoder};
pub use framing::{BodyLength, Malformed};
pub use head::{HeadLimits, MalformedHead, Parsed, expects_continue, request_line, take_request, take_response};
pub use outgoing::{OutgoingMessage, ResponseContext, date};
