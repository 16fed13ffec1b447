//! Checks whether the proxies of all peers have this cluster's roots and CRLs.
//!
//! - The peers are queried each time. So no acknowledgement is stored that a restored backup could invalidate.

use std::time::Duration;

use ca::LaggingProxiesError;
use compiler::Peer;
use futures_util::future::join_all;
use proto::{
    federation::{ConfirmTrustBundleRequest, peering_client::PeeringClient},
    mesh::ProxiesResponse,
};
use tokio::time::{Instant, timeout};
use tonic::Status;
use types::Revision;

use crate::{Config, dial, error::AcknowledgementError};

/// The time that the proxies of a peer get for a root, if the peer returns after the rotation's timeout.
const DELIVERY_TIME: Duration = Duration::from_secs(5);

/// Queries all peers. Returns the name of each that lags, with the reason.
pub(crate) async fn lagging(config: &Config) -> Result<Vec<(String, AcknowledgementError)>, Status> {
    let peers = config.configuration.clone().current().await.peers();
    if peers.is_empty() {
        return Ok(Vec::new());
    }
    config.read_barrier().await?;
    let digest = config.own_trust_bundle().await?.digest;
    let responses =
        join_all(peers.iter().map(|peer| timeout(dial::COMMAND_TIMEOUT, check_peer(config, peer, &digest)))).await;
    let lagging = peers.iter().zip(responses).filter_map(|(peer, response)| {
        Some((peer.name().to_owned(), response.unwrap_or(Err(AcknowledgementError::Timeout)).err()?))
    });
    Ok(lagging.collect())
}

/// Adds the `lagging` peers to the proxies that a rotation of the CA waits for.
///
/// A rotation waits for proxies only until the limit `ca-acknowledgement-timeout`. That also holds for the proxies of a
/// peer whose servers have the new root. It must not break mutual TLS with a whole cluster, though. So a peer without
/// the root is an error, on which the rotation waits. `lacked_root_at` is when a peer was last in that state.
pub(crate) fn for_rotation(
    mut proxies: Vec<String>,
    lagging: &[(String, AcknowledgementError)],
    lacked_root_at: &mut Instant,
) -> Result<Vec<String>, LaggingProxiesError> {
    proxies.extend(lagging.iter().map(|(name, reason)| format!("cluster {name} ({reason})")));
    if lagging.iter().any(|(_, reason)| !matches!(reason, AcknowledgementError::NotAcknowledged)) {
        *lacked_root_at = Instant::now();
    }
    if lagging.is_empty() || lacked_root_at.elapsed() >= DELIVERY_TIME {
        Ok(proxies)
    } else {
        Err(LaggingProxiesError::Peers(proxies.join(", ")))
    }
}

async fn check_peer(config: &Config, peer: &Peer, digest: &str) -> Result<(), AcknowledgementError> {
    let mut client = PeeringClient::new(dial::peer(config, peer).await?);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_proxies_of_a_peer_hold_up_a_rotation_only_as_our_own_do() {
        let mut lacked_root_at = Instant::now();
        let mut waits_for = |reason| for_rotation(Vec::new(), &[("west".to_owned(), reason)], &mut lacked_root_at);
        tokio::time::advance(Duration::from_hours(2)).await;
        assert!(waits_for(AcknowledgementError::NotReceived).is_err());
        assert!(waits_for(AcknowledgementError::NotAcknowledged).is_err(), "it has only just returned");
        tokio::time::advance(DELIVERY_TIME).await;
        assert_eq!(waits_for(AcknowledgementError::NotAcknowledged).map(|proxies| proxies.len()), Ok(1));
    }
}
