//! The gRPC methods of ADS.
//!
//! tonic's generated server keeps an encoding buffer for each stream, which never shrinks. After a first sync that is megabytes
//! for each idle proxy. Here each response has its own buffer, which is freed when it has been sent.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use bytes::{BufMut, Bytes};
use futures_util::{StreamExt, future::BoxFuture, stream};
use http::{HeaderMap, HeaderValue, header::CONTENT_TYPE};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use proto::envoy::service::discovery::v3::aggregated_discovery_service_server::SERVICE_NAME;
use tonic::{Request, Status, Streaming, body::Body, codec::BufferSettings, server::NamedService};
use tonic_prost::ProstDecoder;

use super::{
    Ads,
    wire::{Delta, StateOfTheWorld, XdsVariant},
};

/// The compression flag and the length in front of a message. Source: gRPC over HTTP/2.
const PREFIX_BYTES: usize = 5;
/// The initial size of a stream's decoding buffer. Most requests are ACKs.
const REQUEST_BUFFER_BYTES: usize = 512;

impl NamedService for Ads {
    const NAME: &str = SERVICE_NAME;
}

impl tower::Service<http::Request<Body>> for Ads {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let ads = self.clone();
        Box::pin(async move {
            let response = match request.uri().path().rsplit('/').next() {
                Some("DeltaAggregatedResources") => ads.respond::<Delta>(request).await,
                Some("StreamAggregatedResources") => ads.respond::<StateOfTheWorld>(request).await,
                _ => Err(Status::unimplemented("ADS has no such method")),
            };
            Ok(response.unwrap_or_else(Status::into_http))
        })
    }
}

impl Ads {
    async fn respond<F: XdsVariant>(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let decoder = ProstDecoder::new(BufferSettings::new(REQUEST_BUFFER_BYTES, REQUEST_BUFFER_BYTES));
        let bytes_max = Some(self.config.limits.xds_request_bytes_max);
        let request = request.map(|body| Streaming::new_request(decoder, body, None, bytes_max));
        let frames = stream::unfold(Some(self.open::<F>(Request::from_http(request)).await?), |responses| async {
            let mut responses = responses?;
            let status = match responses.next().await.map(|response| length_prefixed(&response?)) {
                Some(Ok(data)) => return Some((Ok(Frame::data(data)), Some(responses))),
                Some(Err(status)) => status,
                None => Status::ok(""),
            };
            let mut trailers = HeaderMap::new();
            Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
        });
        let mut response = http::Response::new(Body::new(StreamBody::new(frames.fuse())));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        Ok(response)
    }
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
