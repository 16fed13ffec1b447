//! gRPC message framing of response bodies.
//!
//! Source: gRPC over HTTP/2, `PROTOCOL-HTTP2.md`.

use bytes::{BufMut, BytesMut};
use http::{HeaderValue, Response, header};
use tonic::{Status, body::Body};

/// Size of the prefix of a length-prefixed message: the compressed flag in one byte, and the length in four.
pub(crate) const PREFIX_BYTES: usize = 5;
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Writes the length prefix of a message of `length` bytes.
pub(crate) fn write_prefix(data: &mut BytesMut, length: usize) -> Result<(), Status> {
    let too_large = |_| Status::resource_exhausted(format!("grpc: message too large ({length} bytes)"));
    let length = u32::try_from(length).map_err(too_large)?;
    data.put_u8(0);
    data.put_u32(length);
    Ok(())
}

/// A response whose status is in its trailers.
pub(crate) fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}
