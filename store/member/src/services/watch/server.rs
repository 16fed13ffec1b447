//! The watch service for gRPC, with its own encoding.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use http::Request;
use proto::etcdserverpb::WatchRequest;
use tonic::{
    Response, Status, Streaming,
    body::Body,
    codec::CompressionEncoding,
    server::{Grpc, NamedService, StreamingService},
};
use tower::Service;

use crate::{
    auth::caller::Caller,
    core::applications::STREAM_REQUEST_BYTES_MAX,
    services::watch::{
        WatchService,
        encode::{WatchCodec, WatchMessage, WatchMessages},
    },
};

/// The watch service, with its own encoding.
#[derive(Clone, Debug)]
pub(crate) struct WatchServer(pub(crate) WatchService);

impl NamedService for WatchServer {
    const NAME: &'static str = "etcdserverpb.Watch";
}

impl Service<Request<Body>> for WatchServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let is_watch = request.uri().path().ends_with("/Watch");
        let service = self.0.clone();
        Box::pin(async move {
            if !is_watch {
                return Ok(Status::unimplemented("").into_http());
            }
            let account = request.extensions().get().and_then(Caller::service_account);
            let request_bytes_max = account.map(|_| STREAM_REQUEST_BYTES_MAX);
            let grpc = Grpc::new(WatchCodec).apply_max_message_size_config(request_bytes_max, Some(usize::MAX));
            let mut grpc = grpc.accept_compressed(CompressionEncoding::Gzip);
            Ok(grpc.streaming(service, request).await)
        })
    }
}

impl StreamingService<WatchRequest> for WatchService {
    type Response = WatchMessage;
    type ResponseStream = WatchMessages;
    type Future = BoxFuture<'static, Result<Response<WatchMessages>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<WatchRequest>>) -> Self::Future {
        let messages = self.watch(request);
        Box::pin(async move { messages.map(Response::new) })
    }
}
