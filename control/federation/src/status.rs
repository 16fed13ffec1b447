//! The status of the peerings, as administrators see it.
//!
//! - A peering writes its status when something changes, never for a heartbeat. So an idle federation adds nothing to
//!   the Raft log.

use std::time::SystemTime;

use client::{Client, ClientError, Get};
use compiler::Peer;
use control::federation::FederationWatch;
use proto::federation::{ListPeersResponse, PeerStatus};
use serde::{Deserialize, Serialize};

use crate::{KEY_PREFIX, ca_log::VerifiedTreeHead, error::FailureReason};

/// The status of the peering with a cluster, stored for all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeeringStatus {
    /// Distinguishes the status from that of an earlier peer with the same name.
    trust_domain: String,
    pub(crate) connected: bool,
    #[serde(rename = "problem")]
    pub(crate) last_error: String,
    /// Only valid while the stream is down.
    pub(crate) reason: FailureReason,
    /// One of the two clusters does not accept the other. Only a working stream resets this, since an outage restores
    /// no trust.
    pub(crate) lacks_mutual_trust: bool,
    /// When the last update before this status arrived, in Unix seconds.
    #[serde(rename = "heard_at")]
    pub(crate) last_update_at: Option<u64>,
    pub(crate) ca_log: VerifiedTreeHead,
}

impl PeeringStatus {
    /// The first step that fails, and its error. `lacks_gateway`: the peer exports services, but none of its gateways
    /// is reachable.
    fn failure(&self, lacks_gateway: bool) -> Option<(&'static str, &str)> {
        let step = match self.reason {
            _ if self.connected && self.last_error.is_empty() => {
                let message = "it exports services, but has no east-west gateway that this cluster can reach";
                return lacks_gateway.then_some(("GatewayUnreachable", message));
            }
            _ if self.connected => "UpdateRejected",
            _ if self.last_error.is_empty() => "Pending",
            FailureReason::Unreachable => "Unreachable",
            FailureReason::Untrusted => "Untrusted",
            FailureReason::Refused => "Refused",
        };
        Some((step, &self.last_error))
    }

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
            let status = PeeringStatus::read(&self.store, &peer).await?;
            let imports = view.imported_hosts(&peer);
            let failure = status.failure(!imports.is_empty() && !peer.has_reachable_gateway());
            let (reason, problem) = failure.unwrap_or(("Connected", ""));
            peers.push(PeerStatus {
                name: peer.name().to_owned(),
                trust_domain: peer.trust_domain().to_string(),
                connected: status.connected,
                ready: failure.is_none(),
                reason: reason.to_owned(),
                problem: problem.to_owned(),
                lag_seconds: status
                    .last_update_at
                    .map(|at| if status.connected { 0 } else { now().saturating_sub(at) }),
                gateways: peer.sync_state().gateways,
                imports,
                exports: view.export_names(&peer),
                ca_log_size: status.ca_log.size,
                ca_log_problem: status.ca_log.problem(),
            });
        }
        Ok(ListPeersResponse { peers, gateways: view.gateways() })
    }
}
