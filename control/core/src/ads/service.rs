//! The gRPC methods of ADS.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use proto::envoy::service::discovery::v3::aggregated_discovery_service_server::SERVICE_NAME;
use tonic::{Status, body::Body, server::NamedService};

use super::{
    Ads,
    wire::{Delta, StateOfTheWorld, XdsVariant},
};
use crate::grpc_stream;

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
        let request = grpc_stream::decode(request, self.config.limits.xds_request_bytes_max);
        Ok(grpc_stream::encode(self.open::<F>(request).await?))
    }
}
