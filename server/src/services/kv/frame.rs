//! gRPC message framing of response bodies.
//!
//! Source: gRPC over HTTP/2, `PROTOCOL-HTTP2.md`.

use bytes::{BufMut, BytesMut};
use http::{HeaderValue, Response, header};
use tonic::{Status, body::Body};

/// Length of what precedes each message: one byte that says whether it is compressed, and its length in four.
pub(crate) const PREFIX_BYTES: usize = 5;
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Writes what precedes a message of `length` bytes.
pub(crate) fn write_prefix(data: &mut BytesMut, length: usize) -> Result<(), Status> {
    let too_large = |_| Status::resource_exhausted(format!("grpc: message too large ({length} bytes)"));
    let length = u32::try_from(length).map_err(too_large)?;
    data.put_u8(0);
    data.put_u32(length);
    Ok(())
}

/// A response whose body ends with its status.
pub(crate) fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}
