//! The gRPC framing of streams whose responses can be large: ADS and the standby configuration.
//!
//! tonic's generated server keeps an encoding buffer for each stream, which never shrinks. After a first sync that is
//! megabytes for each idle proxy. Here each response has its own buffer, which is freed when it has been sent.

use bytes::{BufMut, Bytes};
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderMap, HeaderValue, header::CONTENT_TYPE};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tonic::{Request, Status, Streaming, body::Body, codec::BufferSettings};
use tonic_prost::ProstDecoder;

/// The compression flag and the length in front of a message. Source: gRPC over HTTP/2.
const PREFIX_BYTES: usize = 5;
/// The initial size of a stream's decoding buffer. Most requests are ACKs.
const REQUEST_BUFFER_BYTES: usize = 512;

/// The messages of a request. A message of more than `bytes_max` fails the stream.
pub(crate) fn decode<M: Message + Default + 'static>(
    request: http::Request<Body>,
    bytes_max: usize,
) -> Request<Streaming<M>> {
    let decoder = ProstDecoder::new(BufferSettings::new(REQUEST_BUFFER_BYTES, REQUEST_BUFFER_BYTES));
    Request::from_http(request.map(|body| Streaming::new_request(decoder, body, None, Some(bytes_max))))
}

/// The response with these messages. The first error ends it, and becomes its status.
pub(crate) fn encode<M: Message>(
    messages: impl Stream<Item = Result<M, Status>> + Send + Unpin + 'static,
) -> http::Response<Body> {
    let frames = stream::unfold(Some(messages), |messages| async {
        let mut messages = messages?;
        let status = match messages.next().await.map(|message| length_prefixed(&message?)) {
            Some(Ok(data)) => return Some((Ok(Frame::data(data)), Some(messages))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    });
    let mut response = http::Response::new(Body::new(StreamBody::new(frames.fuse())));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn length_prefixed(message: &impl Message) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    let too_large = || Status::resource_exhausted(format!("a response of {length} bytes is too large for gRPC"));
    let mut buffer = Vec::with_capacity(PREFIX_BYTES + length);
    buffer.put_u8(0);
    buffer.put_u32(length.try_into().map_err(|_| too_large())?);
    message.encode(&mut buffer).map_err(|_| too_large())?;
    Ok(buffer.into())
}
