//! Gets the mesh's trust bundle for Envoy or gRPC, which read it from files.
//!
//! - This needs a separate ADS stream. The control plane counts it as a part of that data plane: an ACK here confirms
//!   that it has the roots.

use filters::protobuf::{XdsError, unpack};
use futures_util::stream;
use prost::Name;
use proto::{
    envoy::{
        config::core::v3::Node,
        extensions::transport_sockets::tls::v3::Secret,
        service::discovery::v3::{
            DeltaDiscoveryRequest, DeltaDiscoveryResponse,
            aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
        },
    },
    google::{protobuf::Any, rpc},
};
use tokio::sync::mpsc;
use tonic::Status;
use types::names::ROOTS_SECRET;
use xds::MeshRoots;

use crate::{
    identity::TrustStore,
    servers::{ServerConnection, ServerConnections},
};

/// Requests that wait to be sent. There is one for each response.
const REQUESTS_QUEUE: usize = 4;

/// Keeps the trust bundle up to date forever. Each ACK waits for `until_loaded`.
pub async fn watch_roots<F: Future<Output = ()>>(
    node: Node,
    trust_store: TrustStore,
    mut connections: ServerConnections,
    until_loaded: impl Fn() -> F,
) {
    loop {
        let connection = connections.next().await;
        let received = receive(&node, &trust_store, &connection, &until_loaded);
        let Some(result) = connection.lost.run_until_cancelled(received).await else {
            continue;
        };
        if let (Err(status), false) = (result, connection.has_expired()) {
            tracing::warn!(
                error = net::call_error(&status),
                "the trust bundle stream closed, the data plane keeps the last bundle"
            );
        }
        connection.lost.cancel();
    }
}

async fn receive<F: Future<Output = ()>>(
    node: &Node,
    trust_store: &TrustStore,
    connection: &ServerConnection,
    until_loaded: &impl Fn() -> F,
) -> Result<(), Status> {
    let (requests, mut queue) = mpsc::channel(REQUESTS_QUEUE);
    let first = DeltaDiscoveryRequest {
        node: Some(node.clone()),
        type_url: Secret::type_url(),
        resource_names_subscribe: vec![ROOTS_SECRET.to_owned()],
        ..DeltaDiscoveryRequest::default()
    };
    let closed = |_| Status::unavailable("the stream is closed");
    requests.send(first).await.map_err(closed)?;
    let mut api = AggregatedDiscoveryServiceClient::new(connection.channel.clone());
    let mut responses =
        api.delta_aggregated_resources(stream::poll_fn(move |cx| queue.poll_recv(cx))).await?.into_inner();
    while let Some(response) = responses.message().await? {
        let acknowledgement = DeltaDiscoveryRequest {
            type_url: response.type_url.clone(),
            response_nonce: response.nonce.clone(),
            error_detail: accept(trust_store, response).err().map(|error| nack(error.to_string())),
            ..DeltaDiscoveryRequest::default()
        };
        until_loaded().await;
        requests.send(acknowledgement).await.map_err(closed)?;
    }
    Ok(())
}

fn accept(trust_store: &TrustStore, response: DeltaDiscoveryResponse) -> Result<(), XdsError> {
    let roots = response.resources.into_iter().filter_map(|resource| resource.resource);
    roots.into_iter().try_for_each(|any| accept_roots(trust_store, &any))
}

/// Applies the secret [`ROOTS_SECRET`], and saves it.
pub fn accept_roots(trust_store: &TrustStore, any: &Any) -> Result<(), XdsError> {
    let MeshRoots { roots, crls } = MeshRoots::compile(unpack(any)?)?;
    trust_store.replace(&roots, &crls).map_err(|error| XdsError::invalid(ROOTS_SECRET, error))
}

fn nack(message: String) -> rpc::Status {
    tracing::warn!(error = message, "trust bundle rejected (NACK)");
    rpc::Status { code: tonic::Code::InvalidArgument.into(), message, ..rpc::Status::default() }
}
