//! A fast path for the most frequent calls: `Range`, `Put` and `Txn`.
//!
//! - These calls are unary. Skipping tonic's streaming codec saves allocations.
//! - [`KvService`] handles them as it does all others.
//! - The length of a request is checked while it arrives. The number of a transaction's fields is checked before it is
//!   decoded.
//!
//! Source of the format: gRPC over HTTP/2, `PROTOCOL-HTTP2.md`.

use std::{
    convert::Infallible,
    future::Future,
    io::Read,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::read::GzDecoder;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt;
use net::DecodeLimit;
use prost::Message;
use proto::etcdserverpb::{
    RequestOp, TxnRequest,
    kv_server::{Kv, KvServer},
};
use tonic::{
    Status, body::Body, codec::CompressionEncoding, codegen::BoxFuture, metadata::MetadataMap, server::NamedService,
};
use tower::Service;

use crate::services::kv::{
    KvService, RangeResult,
    frame::{PREFIX_BYTES, response, write_prefix},
    long_range,
};

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const OK: HeaderValue = HeaderValue::from_static("0");

/// An empty operation takes two bytes on the wire, and about a hundred times as many in memory.
const TXN_DECODE_LIMIT: DecodeLimit = DecodeLimit::of::<TxnRequest, RequestOp>(64 << 20);

/// All paths of the service start with this.
pub(crate) const KV_PATHS: &str = "/etcdserverpb.KV/";

/// etcd's `KV` service.
#[derive(Clone, Debug)]
pub(crate) struct KvFastPath {
    service: KvService,
    /// Handles all other methods, and compressed requests other than `Txn`.
    rest: KvServer<KvService>,
    request_bytes_max: usize,
}

impl KvFastPath {
    /// Wraps the `KV` service. `request_bytes_max` is the longest message of a request.
    pub(crate) fn new(service: KvService, request_bytes_max: usize) -> Self {
        let rest = KvServer::new(service.clone())
            .max_decoding_message_size(request_bytes_max)
            .max_encoding_message_size(usize::MAX)
            .accept_compressed(CompressionEncoding::Gzip);
        Self { service, rest, request_bytes_max }
    }
}

impl NamedService for KvFastPath {
    const NAME: &'static str = "etcdserverpb.KV";
}

impl Service<Request<Body>> for KvFastPath {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let service = self.service.clone();
        let bytes_max = self.request_bytes_max;
        let is_uncompressed = request.headers().get(ENCODING).is_none_or(|encoding| encoding == "identity");
        let has_fast_path = |method: &&str| is_uncompressed || (*method == "Txn" && is_gzip(request.headers()));
        match request.uri().path().strip_prefix(KV_PATHS).filter(has_fast_path) {
            Some("Range") => Box::pin(handle(request, bytes_max, None, |request| async move {
                match service.range_of_any_length(request).await? {
                    RangeResult::Whole(response) => respond(tonic::Response::new(response)),
                    RangeResult::Long(response) => long_range::from_memory(response),
                    RangeResult::TooLong(principal, range) => long_range::handle(&service.core, principal, range).await,
                }
            })),
            Some("Put") => {
                Box::pin(handle(
                    request,
                    bytes_max,
                    None,
                    |request| async move { respond(service.put(request).await?) },
                ))
            }
            Some("Txn") => Box::pin(handle(request, bytes_max, Some(TXN_DECODE_LIMIT), |request| async move {
                respond(service.txn(request).await?)
            })),
            _ => self.rest.call(request),
        }
    }
}

/// Handles a unary call.
async fn handle<Req, F>(
    request: Request<Body>,
    bytes_max: usize,
    limit: Option<DecodeLimit>,
    handle: impl FnOnce(tonic::Request<Req>) -> F,
) -> Result<Response<Body>, Infallible>
where
    Req: Message + Default,
    F: Future<Output = Result<Response<Body>, Status>>,
{
    let (head, body) = request.into_parts();
    let message = match receive(&head.headers, body, bytes_max, limit).await {
        Ok(message) => message,
        Err(status) => return Ok(status.into_http()),
    };
    let request = tonic::Request::from_parts(MetadataMap::from_headers(head.headers), head.extensions, message);
    Ok(handle(request).await.unwrap_or_else(Status::into_http))
}

/// Reads the only message of a request.
async fn receive<Req: Message + Default>(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    limit: Option<DecodeLimit>,
) -> Result<Req, Status> {
    let mut message = collect_body(body, bytes_max).await?;
    if message.len() < PREFIX_BYTES {
        return Err(Status::internal("grpc: the request has no message"));
    }
    let is_compressed = message.get_u8() != 0;
    let length = message.get_u32() as usize;
    if is_compressed && !is_gzip(headers) {
        return Err(Status::internal("grpc: compressed flag set with identity or empty encoding"));
    }
    if message.len() != length {
        return Err(Status::internal("grpc: the request is not one message"));
    }
    if is_compressed {
        message = decompress(&message, bytes_max)?;
    }
    limit.map_or(Ok(()), |limit| limit.check(&message))?;
    Req::decode(message).map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

fn is_gzip(headers: &HeaderMap) -> bool {
    headers.get(ENCODING).is_some_and(|encoding| encoding == "gzip")
}

fn decompress(compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let mut message = Vec::new();
    let read = GzDecoder::new(compressed).take(bytes_max as u64 + 1).read_to_end(&mut message);
    match read.map_err(|error| Status::internal(format!("grpc: failed to decompress the received message: {error}")))? {
        length if length > bytes_max => Err(Status::resource_exhausted(format!(
            "grpc: received message after decompression larger than max {bytes_max}"
        ))),
        _ => Ok(message.into()),
    }
}

/// Reads the whole body, which nearly always arrives in one frame.
async fn collect_body(mut body: Body, bytes_max: usize) -> Result<Bytes, Status> {
    let mut first = Bytes::new();
    let mut rest = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        let received = first.len() + rest.len() + data.len();
        if received > bytes_max + PREFIX_BYTES {
            // Source: grpc-go `errMessageTooLarge`.
            let reason = format!("grpc: received message larger than max ({received} vs. {bytes_max})");
            return Err(Status::resource_exhausted(reason));
        }
        if first.is_empty() {
            first = data;
        } else {
            rest.put(data);
        }
    }
    if rest.is_empty() {
        return Ok(first);
    }
    let mut whole = BytesMut::with_capacity(first.len() + rest.len());
    whole.put(first);
    whole.put(rest);
    Ok(whole.freeze())
}

/// The services set no metadata, so the response consists of the message alone.
fn respond<Resp: Message>(reply: tonic::Response<Resp>) -> Result<Response<Body>, Status> {
    let message = reply.into_inner();
    let length = message.encoded_len();
    let mut data = BytesMut::with_capacity(PREFIX_BYTES + length);
    write_prefix(&mut data, length)?;
    message.encode(&mut data).expect("the buffer grows");
    Ok(response(Body::new(UnaryResponseBody { data: Some(data.freeze()), ended: false })))
}

/// One message, and the status OK.
struct UnaryResponseBody {
    data: Option<Bytes>,
    ended: bool,
}

impl http_body::Body for UnaryResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(data) = self.data.take() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if std::mem::replace(&mut self.ended, true) {
            return Poll::Ready(None);
        }
        Poll::Ready(Some(Ok(Frame::trailers(HeaderMap::from_iter([(STATUS, OK)])))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}
