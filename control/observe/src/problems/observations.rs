//! Collects the input of an evaluation. What cannot be read now is `None`.

use std::{collections::BTreeMap, sync::Arc};

use compiler::{ResourceFault, RolloutDescription, Snapshot};
use proto::mesh::{HistoryEntry, HistoryRequest, ObjectiveState, ObservedMember};
use resources::Id;
use tonic::Status;

use crate::{Observer, PeerDescription, ProxyNode, diagnosis::MeshView, report::unix_time};

/// How long a rollback of the configuration is listed.
const ROLLBACK_SECONDS: u64 = 600;

/// What should exist, and what is observed.
#[derive(Default)]
pub(crate) struct Observations {
    /// In seconds of Unix time.
    pub(crate) now: u64,
    /// The trust domain.
    pub(crate) cluster: String,
    /// The proxies, and the traffic of the last minute.
    pub(crate) view: Arc<MeshView>,
    /// All members of the Raft group, by their IDs.
    pub(crate) members: BTreeMap<u64, ObservedMember>,
    pub(crate) configuration: Option<Snapshot>,
    /// The Gateways that have a listener which accepts no connections, each with the reason.
    pub(crate) broken_gateways: Vec<(Id, String)>,
    pub(crate) faults: Option<Vec<(Id, ResourceFault)>>,
    pub(crate) rollouts: Vec<RolloutDescription>,
    pub(crate) objectives: Option<Vec<ObjectiveState>>,
    pub(crate) peers: Option<Vec<PeerDescription>>,
    pub(crate) recent_changes: Option<Vec<HistoryEntry>>,
    /// The certificates of the active CA and of its issuers, in DER.
    pub(crate) ca_chain: Option<Vec<Vec<u8>>>,
    /// The lifetime of workload certificates, in seconds.
    pub(crate) svid_ttl: u64,
}

impl Observer {
    pub(super) async fn observations(&self) -> Result<Observations, Status> {
        let since = unix_time().as_secs().saturating_sub(ROLLBACK_SECONDS) * 1_000_000;
        let recent = HistoryRequest { since: since.cast_signed(), limit: 200, ..HistoryRequest::default() };
        let viewer = self.viewer();
        let (view, objectives, peers, history) = tokio::join!(
            self.view((0, 0)),
            Box::pin(self.objectives()),
            self.peers(),
            self.if_store_responds(Box::pin(self.clients.mesh_api.history_for(&viewer, recent))),
        );
        let view = view?;
        let description = self.description.clone();
        let faults = tokio::task::spawn_blocking(move || description.faults()).await.ok();
        let members = self.raft_members(&view.proxies.members).await?;
        let gateways = view.proxies.proxies.iter().map(ProxyNode::of_proxy).filter(|node| node.kind == "gateway");
        let broken_gateways = self.description.broken_gateways(&gateways.map(|node| node.namespace).collect());
        Ok(Observations {
            now: unix_time().as_secs(),
            cluster: self.trust_domain.to_string(),
            view,
            members,
            broken_gateways,
            faults,
            configuration: self.clients.config_store.snapshot(),
            rollouts: self.description.rollouts(),
            // While another member takes over the SLOs, there are no states.
            objectives: Some(objectives).filter(|states| states.len() >= self.settings.borrow().objectives.len()),
            peers: peers.map(|peers| peers.into_iter().map(Into::into).collect()),
            recent_changes: history.and_then(Result::ok).map(|history| history.entries),
            ca_chain: self.ca_log.active_chain(),
            svid_ttl: self.svid_ttl.as_secs(),
        })
    }
}
