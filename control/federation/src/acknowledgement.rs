//! Checks whether the proxies of all peers have this cluster's roots and CRLs.
//!
//! - The peers are queried each time. So no acknowledgement is stored that a restored backup could invalidate.

use compiler::Peer;
use futures_util::future::join_all;
use proto::{
    federation::{ConfirmTrustBundleRequest, LaggingPeer, ListLaggingResponse, peering_client::PeeringClient},
    mesh::ProxiesResponse,
};
use tokio::time::timeout;
use tonic::Status;
use types::Revision;

use crate::{Config, dial, error::AcknowledgementError};

/// Queries all peers.
pub(crate) async fn lagging(config: &Config) -> Result<ListLaggingResponse, Status> {
    let peers = config.configuration.clone().current().await.peers();
    if peers.is_empty() {
        return Ok(ListLaggingResponse::default());
    }
    config.read_barrier().await?;
    let digest = config.own_trust_bundle().await?.digest;
    let responses =
        join_all(peers.iter().map(|peer| timeout(dial::COMMAND_TIMEOUT, check_peer(config, peer, &digest)))).await;
    let lagging = peers.iter().zip(responses).filter_map(|(peer, response)| {
        let reason = response.unwrap_or(Err(AcknowledgementError::Timeout)).err()?.to_string();
        Some(LaggingPeer { name: peer.name().to_owned(), reason })
    });
    Ok(ListLaggingResponse { lagging: lagging.collect() })
}

async fn check_peer(config: &Config, peer: &Peer, digest: &str) -> Result<(), AcknowledgementError> {
    let mut client = PeeringClient::new(dial::peer(config, peer, peer.sync_state().servers).await?);
    let response = dial::response_of(client.confirm_trust_bundle(ConfirmTrustBundleRequest {})).await?;
    match (response.digest == digest, response.acknowledged) {
        (true, true) => Ok(()),
        (true, false) => Err(AcknowledgementError::NotAcknowledged),
        (false, _) => Err(AcknowledgementError::NotReceived),
    }
}

/// Whether all connected proxies have acknowledged the secrets of `revision`, among which are the roots of peers.
pub(crate) fn have_secrets(all: &ProxiesResponse, revision: Revision) -> bool {
    let connected =
        all.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0).filter_map(|proxy| proxy.state.as_ref());
    let mut secrets = connected.flat_map(|state| &state.types).filter(|one| one.type_url.ends_with(".Secret"));
    all.members.iter().all(|member| member.problem.is_empty()) && secrets.all(|one| one.acknowledged >= revision.get())
}
