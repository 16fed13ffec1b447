//! The status of the peerings, as administrators see it.
//!
//! - A peering writes its status when something changes, never for a heartbeat. So an idle federation adds nothing to
//!   the Raft log.

use std::time::SystemTime;

use client::{Client, ClientError, Get};
use control::federation::FederationWatch;
use proto::federation::{Gateway, ListPeersResponse, PeerRoot, PeerStatus};
use resources::kinds::peer_state::{PeerGateway, Peering, Trust};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{KEY_PREFIX, ca_log::VerifiedTreeHead, error::FailureReason};

/// The status of the peering with a cluster, stored for all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeeringStatus {
    /// The trust domain and the number of resets distinguish this status from that of an earlier peer with the same
    /// name, and from that before a reset.
    pub(crate) trust_domain: String,
    pub(crate) trust_resets: u32,
    pub(crate) connected: bool,
    /// Why the stream is down.
    #[serde(rename = "problem")]
    pub(crate) last_error: String,
    /// The step at which the stream has failed. It is valid only while the stream is down.
    pub(crate) reason: FailureReason,
    /// One of the two clusters does not accept the other. Only a working stream resets this, since an outage restores
    /// no trust.
    pub(crate) lacks_mutual_trust: bool,
    /// When the last update before this status arrived, in Unix seconds.
    #[serde(rename = "heard_at")]
    pub(crate) last_update_at: Option<u64>,
    /// Since when the oldest throttled import has waited, in Unix seconds.
    pub(crate) throttled_since: Option<u64>,
    /// Since when a write of the peer's trust bundle or addresses has been throttled, in Unix seconds.
    pub(crate) state_throttled_since: Option<u64>,
    /// Why the peer is suspended.
    pub(crate) rejected_bundle: Option<String>,
    /// The first of the peer's exports that this cluster has rejected, each with the reason.
    pub(crate) rejected_services: Vec<String>,
    /// What the peer reports to have rejected of this cluster's updates.
    pub(crate) rejected_by_peer: Vec<String>,
    pub(crate) ca_log: VerifiedTreeHead,
}

impl PeeringStatus {
    pub(crate) fn key(peer: &str) -> String {
        format!("{KEY_PREFIX}peerings/{peer}")
    }

    /// The status of the peering with this name. A serializable read, so it works without a leader.
    pub(crate) async fn read(store: &Client, name: &str, peering: Peering<'_>) -> Result<Self, ClientError> {
        let found = store.get(Get { serializable: true, ..Get::key(Self::key(name)) }).await?;
        let stored = found.kvs.first().and_then(|kv| serde_json::from_slice::<Self>(&kv.value).ok());
        let (trust_domain, trust_resets) = (peering.declared.trust_domain.clone(), peering.resets());
        let stored = stored.filter(|stored| stored.trust_domain == trust_domain && stored.trust_resets == trust_resets);
        Ok(stored.unwrap_or(Self { trust_domain, trust_resets, ..Self::default() }))
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// What this cluster has rejected of the peer's updates, each with the reason.
    pub(crate) fn rejections(&self) -> impl Iterator<Item = String> {
        let bundle = self.rejected_bundle.iter().map(|reason| format!("trust bundle: {reason}"));
        bundle.chain(self.rejected_services.iter().cloned())
    }

    /// The first step of the peering with this name that fails, and what to do about it. `lacks_gateway`: the peer
    /// exports services, but none of its gateways is reachable.
    pub(crate) fn failure(
        &self,
        name: &str,
        peering: Peering<'_>,
        lacks_gateway: bool,
    ) -> Option<(&'static str, String)> {
        let with_remedy = |problem: &str| {
            format!(
                "{problem}. If one of the clusters was restored or bootstrapped again, reset the trust: run 'meshstore \
                 federation generate-token {name} --trust-domain {}', and join with that token there. With manifests, \
                 apply its current one with trustResets: {}",
                peering.declared.trust_domain,
                peering.resets().saturating_add(1)
            )
        };
        Some(match peering.trust() {
            Trust::Reassigned => ("Reassigned", with_remedy("its name belongs to a cluster with another trust domain")),
            _ if !self.connected => match self.reason {
                _ if self.last_error.is_empty() => ("Pending", String::new()),
                FailureReason::Unreachable => ("Unreachable", self.last_error.clone()),
                FailureReason::Untrusted => ("Untrusted", with_remedy(&self.last_error)),
                FailureReason::Refused => ("Refused", with_remedy(&self.last_error)),
            },
            _ if self.state_throttled_since.is_some() => {
                ("Throttled", "its revocations or addresses wait for the limit peer-state-written-bytes-max".to_owned())
            }
            Trust::Pending => ("Pending", "its trust bundle has not arrived yet".to_owned()),
            Trust::Suspended => {
                let reason = self.rejected_bundle.as_deref().unwrap_or("it has not sent a valid one");
                (
                    "Suspended",
                    with_remedy(&format!("no traffic passes, because its trust bundle is rejected: {reason}")),
                )
            }
            Trust::Trusted => match self.rejected_services.first() {
                Some(rejection) => ("UpdateRejected", format!("rejected its {rejection}")),
                None if self.throttled_since.is_some() => {
                    ("Throttled", "changes of its services wait for the limit peer-written-bytes-max".to_owned())
                }
                None if lacks_gateway => {
                    let problem = "it exports services, but has no east-west gateway that this cluster can reach";
                    ("GatewayUnreachable", problem.to_owned())
                }
                None => return None,
            },
        })
    }

    /// How far the store is behind the peer at `now`, in seconds. `None` if the peer has never responded.
    fn lag(&self, now: u64) -> Option<u64> {
        let heard_at = self.last_update_at.map(|at| if self.connected { now } else { at })?;
        let throttled = [self.throttled_since, self.state_throttled_since].into_iter().flatten();
        Some(now.saturating_sub(throttled.fold(heard_at, u64::min)))
    }
}

pub(crate) fn gateway_to_wire(gateway: &PeerGateway) -> Gateway {
    Gateway { address: gateway.address.clone(), locality: gateway.locality.clone(), unreachable: gateway.unreachable }
}

/// The roots by which this cluster verifies the peer's servers.
fn trusted_roots(peering: Peering<'_>) -> Vec<PeerRoot> {
    let roots = peering.for_servers().and_then(|bundle| tls::certificates(bundle.roots.as_bytes(), "roots").ok());
    let describe = |root| PeerRoot {
        fingerprint: const_hex::encode(Sha256::digest(&root)),
        not_after: tls::not_after(&[root]).map_or(0, types::unix_seconds),
    };
    roots.into_iter().flatten().map(describe).collect()
}

/// The time in Unix seconds.
pub(crate) fn now() -> u64 {
    types::unix_seconds(SystemTime::now())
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
            let status = PeeringStatus::read(&self.store, peer.name(), peer.peering()).await?;
            let imports = view.imported_hosts(peer.name());
            let lacks_gateway = !imports.is_empty() && !peer.has_reachable_gateway();
            let failure = status.failure(peer.name(), peer.peering(), lacks_gateway);
            let ready = failure.is_none();
            let (reason, problem) = failure.unwrap_or(("Connected", String::new()));
            peers.push(PeerStatus {
                name: peer.name().to_owned(),
                trust_domain: peer.trust_domain().to_string(),
                connected: status.connected,
                ready,
                reason: reason.to_owned(),
                problem,
                lag_seconds: status.lag(now()),
                gateways: peer.gateways().iter().map(gateway_to_wire).collect(),
                imports,
                exports: view.export_names(&peer),
                ca_log_size: status.ca_log.size,
                ca_log_problem: status.ca_log.problem(status.connected),
                ca_log_root_hash: if status.ca_log.size > 0 {
                    const_hex::encode(status.ca_log.root)
                } else {
                    String::new()
                },
                roots: trusted_roots(peer.peering()),
                rejections: status.rejected_by_peer,
            });
        }
        Ok(ListPeersResponse { peers, gateways: view.gateways(), tokens: Vec::new() })
    }
}
