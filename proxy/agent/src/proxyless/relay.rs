//! Relays gRPC's xDS streams from a Unix socket to the control plane, over the agent's connection.
//!
//! - When the agent fails over, the streams are closed. gRPC keeps its configuration, and opens new ones.
//! - Only the agent's user and the application's may connect. In a pod, every container may.

use std::{
    collections::BTreeSet,
    future::ready,
    net::{IpAddr, SocketAddr},
};

use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use proto::envoy::{
    config::{listener::v3::Listener, route::v3::RouteConfiguration},
    service::discovery::v3::{
        DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse,
        aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        aggregated_discovery_service_server::{AggregatedDiscoveryService, AggregatedDiscoveryServiceServer},
    },
};
use tokio::sync::watch;
use tonic::{Code, Request, Response, Status, Streaming, transport::Server};
use xds::proxyless::{UNSUPPORTED_METADATA, server_address};

use crate::{servers::ServerConnections, settings::Config, workload_api::Socket};

/// Maximum number of connections of one user. grpc-go opens one for each target.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum number of streams on one connection. gRPC's C core shares one among all targets.
const STREAMS_MAX: u32 = 1024;

/// The xDS service on the socket.
#[derive(Clone)]
pub(super) struct Relay {
    pub(super) connections: ServerConnections,
    /// Where callers reach the workload.
    pub(super) address: IpAddr,
    /// The workload's inbound ports.
    pub(super) ports: Vec<SocketAddr>,
    /// The ports whose server has got its listener and its routes.
    pub(super) open: watch::Sender<BTreeSet<SocketAddr>>,
}

impl Relay {
    pub(super) async fn serve(self, socket: Socket, config: Config) {
        let users = [
            Some(rustix::process::geteuid().as_raw()),
            config.application.as_ref().and_then(|application| application.uid),
        ];
        let connections = socket
            .connections(CONNECTIONS_MAX)
            .try_filter(move |connection| ready(config.is_in_pod() || users.contains(&Some(connection.uid()))));
        let server = Server::builder()
            .max_concurrent_streams(STREAMS_MAX)
            .add_service(AggregatedDiscoveryServiceServer::new(self));
        if let Err(error) = server.serve_with_incoming(connections).await {
            tracing::error!(%error, "the xDS socket for gRPC has stopped");
        }
    }

    /// Notes the listeners and routes of gRPC servers in a response.
    fn inspect(&self, response: &DiscoveryResponse) {
        for listener in
            response.resources.iter().map_while(|resource| filters::protobuf::unpack::<Listener>(resource).ok())
        {
            let Some(bound) = server_address(&listener.name) else { continue };
            let unsupported = listener.metadata.iter().filter_map(|all| all.filter_metadata.get(UNSUPPORTED_METADATA));
            for policy in unsupported.flat_map(|names| names.fields.keys()) {
                tracing::warn!(
                    port = bound.port(),
                    policy,
                    "gRPC cannot enforce a policy, so it denies the calls that depend on it: give the workload a sidecar, or \
                     narrow the policy's selector"
                );
            }
        }
        // A server needs its routes, too. Their name is that of its listener, with one more segment.
        for routes in response
            .resources
            .iter()
            .map_while(|resource| filters::protobuf::unpack::<RouteConfiguration>(resource).ok())
        {
            let Some(bound) = routes.name.rsplit_once('/').and_then(|(listener, _)| server_address(listener)) else {
                continue;
            };
            let Some(port) = self.ports.iter().find(|port| port.port() == bound.port()) else { continue };
            if bound.ip().is_unspecified() || bound.ip().to_canonical() == self.address {
                self.open.send_if_modified(|open| open.insert(*port));
            } else {
                tracing::warn!(%bound, address = %self.address, "the gRPC server does not listen on the workload's address: bind it to 0.0.0.0, or give --address");
            }
        }
    }
}

#[tonic::async_trait]
impl AggregatedDiscoveryService for Relay {
    type StreamAggregatedResourcesStream = BoxStream<'static, Result<DiscoveryResponse, Status>>;
    type DeltaAggregatedResourcesStream = BoxStream<'static, Result<DeltaDiscoveryResponse, Status>>;

    async fn stream_aggregated_resources(
        &self,
        request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamAggregatedResourcesStream>, Status> {
        // Waiting, unlike an error, keeps gRPC from backing off for minutes during an outage.
        let connection = self.connections.clone().next().await;
        let requests = request.into_inner().scan((), |(), request| ready(request.ok()));
        let mut client = AggregatedDiscoveryServiceClient::new(connection.channel);
        let opened = connection.lost.run_until_cancelled(client.stream_aggregated_resources(requests)).await;
        let opened = opened.ok_or_else(|| Status::unavailable("the agent has lost the control plane"))?;
        let relay = self.clone();
        let responses = opened.inspect_err(report)?.into_inner().inspect_ok(move |response| relay.inspect(response));
        Ok(Response::new(responses.inspect_err(report).take_until(connection.lost.cancelled_owned()).boxed()))
    }

    async fn delta_aggregated_resources(
        &self,
        _: Request<Streaming<DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaAggregatedResourcesStream>, Status> {
        Err(Status::unimplemented("gRPC uses state-of-the-world xDS"))
    }
}

/// Logs a refusal, which gRPC does not by default. The agent reports a lost connection elsewhere.
fn report(status: &Status) {
    if !matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal) {
        tracing::warn!(error = status.message(), "the control plane has closed an xDS stream of gRPC");
    }
}
