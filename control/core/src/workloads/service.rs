//! Routes the calls of the gRPC service `Workloads`.
//!
//! The generated server handles all methods but `Standby`. Its first response has the whole mesh, so it needs
//! [`grpc_stream`].

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use proto::mesh::workloads_server::{SERVICE_NAME, Workloads as _, WorkloadsServer};
use tonic::{Status, body::Body, server::NamedService};

use super::Workloads;
use crate::grpc_stream;

impl NamedService for Workloads {
    const NAME: &str = SERVICE_NAME;
}

impl tower::Service<http::Request<Body>> for Workloads {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        // The gRPC limit is higher than the limit for a workload, so that a workload that is only a little too large
        // gets an error that names its limit.
        let bytes_max = self.0.config.limits.workload_bytes_max.saturating_mul(4);
        let workloads = self.clone();
        if request.uri().path().ends_with("/Standby") {
            Box::pin(async move {
                Ok(workloads.respond_to_standby(request, bytes_max).await.unwrap_or_else(Status::into_http))
            })
        } else {
            WorkloadsServer::new(workloads).max_decoding_message_size(bytes_max).call(request)
        }
    }
}

impl Workloads {
    async fn respond_to_standby(
        self,
        request: http::Request<Body>,
        bytes_max: usize,
    ) -> Result<http::Response<Body>, Status> {
        let mut request = grpc_stream::decode(request, bytes_max);
        let message = request.get_mut().message().await?;
        let message = message.ok_or_else(|| Status::invalid_argument("the call has no StandbyRequest"))?;
        Ok(grpc_stream::encode(self.standby(request.map(|_| message)).await?.into_inner()))
    }
}
