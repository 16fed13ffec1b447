//! The status of the peerings, as administrators see it.
//!
//! - A peering writes its status when something changes, never for a heartbeat. So an idle federation adds nothing to the Raft log.

use std::time::SystemTime;

use client::{Client, ClientError, Get};
use config::Peer;
use control::federation::FederationWatch;
use proto::federation::{ListPeersResponse, PeerStatus};
use serde::{Deserialize, Serialize};

use crate::{KEY_PREFIX, ca_log::VerifiedTreeHead};

/// The status of the peering with a cluster, stored for all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeeringStatus {
    /// Distinguishes the status from that of an earlier peer with the same name.
    trust_domain: String,
    pub(crate) connected: bool,
    #[serde(rename = "problem")]
    pub(crate) last_error: String,
    /// When the last update before this status arrived, in Unix seconds.
    #[serde(rename = "heard_at")]
    pub(crate) last_update_at: Option<u64>,
    pub(crate) ca_log: VerifiedTreeHead,
}

impl PeeringStatus {
    pub(crate) fn key(peer: &str) -> String {
        format!("{KEY_PREFIX}peerings/{peer}")
    }

    /// A serializable read, so it works without a leader.
    pub(crate) async fn read(store: &Client, peer: &Peer) -> Result<Self, ClientError> {
        let found = store.get(Get { serializable: true, ..Get::key(Self::key(peer.name())) }).await?;
        let stored = found.kvs.first().and_then(|kv| serde_json::from_slice::<Self>(&kv.value).ok());
        let new = Self { trust_domain: peer.trust_domain().to_string(), ..Self::default() };
        Ok(stored.filter(|stored| stored.trust_domain == new.trust_domain).unwrap_or(new))
    }
}

/// The time in Unix seconds.
pub(crate) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Describes the peers of a cluster.
#[derive(Clone, Debug)]
pub struct PeerStatusReader {
    store: Client,
    configuration: FederationWatch,
}

impl PeerStatusReader {
    /// `store`: the local store.
    pub fn new(store: Client, configuration: FederationWatch) -> Self {
        Self { store, configuration }
    }

    /// All peers, and this cluster's own gateways. It contacts no peer.
    pub async fn read(&self) -> Result<ListPeersResponse, ClientError> {
        let view = self.configuration.clone().current().await;
        let mut peers = Vec::new();
        for peer in view.peers() {
            let PeeringStatus { trust_domain, connected, last_error, last_update_at, ca_log } =
                PeeringStatus::read(&self.store, &peer).await?;
            peers.push(PeerStatus {
                name: peer.name().to_owned(),
                trust_domain,
                connected,
                problem: last_error,
                lag_seconds: last_update_at.map(|at| if connected { 0 } else { now().saturating_sub(at) }),
                gateways: peer.sync_state().gateways,
                imports: view.imports(&peer).into_iter().map(|import| import.host).collect(),
                exports: view.export_names(&peer),
                ca_log_size: ca_log.size,
                ca_log_problem: ca_log.last_error,
            });
        }
        Ok(ListPeersResponse { peers, gateways: view.gateways() })
    }
}
