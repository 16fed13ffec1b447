//! gRPC's length-prefixed message framing, and its deadlines.

pub mod timeout;

use bytes::Bytes;
use message::{Headers, known::CONTENT_TYPE};
use prost::Message;

/// The prefix of each message: its compressed flag and its length.
const PREFIX_BYTES: usize = 5;

/// Whether a message's content type is gRPC's.
#[inline]
pub fn is_grpc(headers: &Headers) -> bool {
    headers
        .get(CONTENT_TYPE)
        .and_then(|kind| kind.strip_prefix(b"application/grpc"))
        .is_some_and(|rest| matches!(rest, [] | [b'+' | b';', ..]))
}

/// The body of a request or response with one message.
pub fn frame<M: Message>(message: &M) -> Bytes {
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    Bytes::from([&[0], &length[..], &message].concat())
}

/// The first message of a body. `None` if it is compressed or malformed.
pub fn message<M: Message + Default>(body: &[u8]) -> Option<M> {
    let (prefix, rest) = body.split_at_checked(PREFIX_BYTES)?;
    let length = u32::from_be_bytes(prefix.strip_prefix(&[0])?.try_into().ok()?);
    M::decode(rest.get(..usize::try_from(length).ok()?)?).ok()
}
