//! Gets the mesh's trust bundle for Envoy, which reads it from files.
//!
//! - This needs a separate ADS stream. The control plane counts it as a part of Envoy: an ACK here confirms that Envoy has the
//!   roots.

use agent::{ServerConnection, ServerConnections, TrustStore};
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
    google::rpc,
};
use tokio::sync::mpsc;
use tonic::Status;
use types::names::ROOTS_SECRET;
use xds::XdsError;

use crate::ads;

/// Requests that wait to be sent. There is one for each response.
const REQUESTS_QUEUE: usize = 4;

/// Keeps the trust bundle up to date forever.
pub(super) async fn watch(node: Node, trust_store: TrustStore, mut connections: ServerConnections) {
    loop {
        let connection = connections.next().await;
        let Some(result) = connection.lost.run_until_cancelled(receive(&node, &trust_store, &connection)).await else {
            continue;
        };
        if let (Err(status), false) = (result, connection.has_expired()) {
            tracing::warn!(
                error = net::call_error(&status),
                "the trust bundle stream closed, Envoy keeps the last bundle"
            );
        }
        connection.lost.cancel();
    }
}

async fn receive(node: &Node, trust_store: &TrustStore, connection: &ServerConnection) -> Result<(), Status> {
    let (requests, mut queue) = mpsc::channel(REQUESTS_QUEUE);
    let first = DeltaDiscoveryRequest {
        node: Some(node.clone()),
        type_url: Secret::type_url(),
        resource_names_subscribe: vec![ROOTS_SECRET.to_owned()],
        ..DeltaDiscoveryRequest::default()
    };
    let queue_full = |_| Status::unavailable("the control plane does not read the proxy's requests");
    requests.try_send(first).map_err(queue_full)?;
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
        requests.try_send(acknowledgement).map_err(queue_full)?;
    }
    Ok(())
}

fn accept(trust_store: &TrustStore, response: DeltaDiscoveryResponse) -> Result<(), XdsError> {
    let roots = response.resources.into_iter().filter_map(|resource| resource.resource);
    roots.into_iter().try_for_each(|any| ads::accept_roots(trust_store, &any))
}

fn nack(message: String) -> rpc::Status {
    tracing::warn!(error = message, "trust bundle rejected (NACK)");
    rpc::Status { code: tonic::Code::InvalidArgument.into(), message, ..rpc::Status::default() }
}
