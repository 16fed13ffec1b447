//! Finds out whether the proxies of all peers have this cluster's roots and revocations.
//!
//! - The peers are asked each time. So no acknowledgement is stored that a restored backup could make wrong.

use config::Peer;
use futures_util::future::join_all;
use proto::{
    federation::{ConfirmTrustRequest, LaggingPeer, ListLaggingResponse, peering_client::PeeringClient},
    mesh::ProxiesResponse,
};
use tokio::time::timeout;
use tonic::Status;
use types::Revision;

use crate::{Config, dial};

/// Asks all peers.
pub(crate) async fn lagging(config: &Config) -> Result<ListLaggingResponse, Status> {
    let peers = config.configuration.clone().current().await.peers();
    if peers.is_empty() {
        return Ok(ListLaggingResponse::default());
    }
    config.catch_up().await?;
    let digest = config.own_trust().await?.digest;
    let answers =
        join_all(peers.iter().map(|peer| timeout(dial::COMMAND_TIMEOUT, confirm(config, peer, &digest)))).await;
    let lagging = peers.iter().zip(answers).filter_map(|(peer, response_of)| {
        let reason = response_of.unwrap_or_else(|_| Err("it does not respond".to_owned())).err()?;
        Some(LaggingPeer { name: peer.name().to_owned(), reason })
    });
    Ok(ListLaggingResponse { lagging: lagging.collect() })
}

async fn confirm(config: &Config, peer: &Peer, digest: &str) -> Result<(), String> {
    let mut client = PeeringClient::new(dial::peer(config, peer, peer.learned().servers).await?);
    let response_of = dial::response_of(client.confirm_trust(ConfirmTrustRequest {})).await?;
    match (response_of.digest == digest, response_of.in_force) {
        (true, true) => Ok(()),
        (true, false) => Err("some of its proxies have not acknowledged the change".to_owned()),
        (false, _) => Err("it has not received the change".to_owned()),
    }
}

/// Whether all connected proxies have acknowledged the secrets of `revision`, among which are the roots of peers.
pub(crate) fn have_secrets(all: &ProxiesResponse, revision: Revision) -> bool {
    let connected =
        all.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0).filter_map(|proxy| proxy.state.as_ref());
    let mut secrets = connected.flat_map(|state| &state.types).filter(|one| one.type_url.ends_with(".Secret"));
    all.members.iter().all(|member| member.problem.is_empty()) && secrets.all(|one| one.acknowledged >= revision.get())
}
