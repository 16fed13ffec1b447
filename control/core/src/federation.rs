//! Federation state in the configuration, for the crate that connects to the peers.
//!
//! Owns: the translation between the messages of peers and the resource `ServiceImport`.
//! In:   each compiled revision.
//! Out:  the peers, what this cluster exports to each, and changes that store what a peer has sent.
//!
//! - Proxies are configured from the local store alone. So nothing waits for a peer, and nothing is lost while one is
//!   unreachable.

pub(crate) mod imports;

use std::sync::Arc;

use client::ClientError;
use compiler::{CompiledMesh, Peer, east_west_gateway};
use proto::federation::{ExportedService, Gateway};
use resources::{
    Id, Kind, Resource, StoredResource,
    kinds::{
        cluster_peer::PEERS_NAMESPACE, config_map::DEFAULT_TRUST_DOMAIN, peer_state::PeerState,
        service_export::ServiceExport, service_import::ServiceImport,
    },
};
use tokio::sync::watch;
use types::Revision;

use crate::ConfigStore;

pub use imports::{Import, ImportError, put_import, read_imports};

/// Watches the configuration. Each clone remembers which revision it has seen.
#[derive(Clone, Debug)]
pub struct FederationWatch(pub(crate) watch::Receiver<Option<Arc<CompiledMesh>>>);

/// Peers, exports and imports at one revision.
#[derive(Clone, Debug)]
pub struct FederationView(Arc<CompiledMesh>);

impl FederationWatch {
    /// The newest configuration. Waits until this member has read one.
    pub async fn current(&mut self) -> FederationView {
        self.at_least(Revision::FIRST).await
    }

    /// The newest configuration, as soon as it has the change of this revision.
    pub async fn at_least(&mut self, revision: Revision) -> FederationView {
        loop {
            let newest = self.0.borrow_and_update().clone();
            match newest.filter(|compiled| compiled.revision() >= revision) {
                Some(compiled) => return FederationView(compiled),
                None => self.changed().await,
            }
        }
    }

    /// Waits for a newer configuration than the last one that was returned.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            // The member is stopping, which also stops the caller's task.
            std::future::pending::<()>().await;
        }
    }
}

impl FederationView {
    /// The configuration with all that administrators have applied so far, through any member.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn newest(config_store: &ConfigStore) -> Result<Self, ClientError> {
        config_store.newest().await.map(Self)
    }

    /// All peers, ordered by name.
    pub fn peers(&self) -> Vec<Peer> {
        Peer::all(&self.0.snapshot)
    }

    /// The peer with this trust domain.
    pub fn peer_of(&self, trust_domain: &str) -> Option<Peer> {
        self.peers().into_iter().find(|peer| peer.trust_domain().as_str() == trust_domain)
    }

    /// Whether policies treat this trust domain as an alias of ours.
    pub fn is_alias(&self, trust_domain: &str) -> bool {
        let aliases = &self.0.snapshot.mesh_config.trust_domain_aliases;
        trust_domain == DEFAULT_TRUST_DOMAIN || aliases.iter().any(|alias| alias == trust_domain)
    }

    /// The east-west gateways of this cluster.
    pub fn gateways(&self) -> Vec<Gateway> {
        east_west_gateway::advertised(&self.0.snapshot)
    }

    /// The addresses at which the east-west gateways forward peering streams to the servers. Only gateways on
    /// Kubernetes do that.
    pub fn forwarded_servers(&self) -> Vec<String> {
        east_west_gateway::load_balancer_addresses(&self.0.snapshot)
    }

    /// The name that this cluster suggests to its peers.
    pub fn cluster_name(&self) -> String {
        east_west_gateway::cluster_name(&self.0.snapshot, self.0.trust_domain())
    }

    /// The services that `peer` may call, without their digests. Takes time in proportion to their workloads.
    pub fn exports(&self, peer: &Peer) -> Vec<ExportedService> {
        compiler::exports(&self.0, peer)
    }

    /// `NAMESPACE/NAME` of the exports for `peer`.
    pub fn export_names(&self, peer: &Peer) -> Vec<String> {
        let all = self.0.snapshot.all::<ServiceExport>().filter(|(_, export)| export.is_for(peer.name()));
        all.map(|(stored, _)| format!("{}/{}", stored.id().namespace, stored.id().name)).collect()
    }

    /// The hosts of the services that the peer with this name exports to this cluster.
    pub fn imported_hosts(&self, peer: &str) -> Vec<String> {
        let ids = self.0.snapshot.all::<ServiceImport>().map(|(stored, _)| stored.id());
        let is_of_peer = |id: &&Id| ServiceImport::service_and_peer(id).is_some_and(|(_, name)| name == peer);
        ids.filter(is_of_peer).filter_map(ServiceImport::host_name).collect()
    }

    /// All resources.
    pub fn resources(&self) -> impl Iterator<Item = &Resource> {
        self.0.snapshot.iter().map(|stored| &stored.own().resource)
    }

    /// The `ClusterPeer` with this name, or else the `PeerState` that a deleted one has left.
    pub fn known_as(&self, name: &str) -> Option<&StoredResource> {
        let stored = |kind| self.0.snapshot.get(&Id::new(kind, PEERS_NAMESPACE, name)).map(Arc::as_ref);
        stored(Kind::ClusterPeer).or_else(|| stored(Kind::PeerState))
    }

    /// The names of the peers whose `ClusterPeer` is deleted, and whose imports are not deleted yet.
    pub fn orphaned_peers(&self) -> Vec<String> {
        let snapshot = &self.0.snapshot;
        let names = snapshot.all::<PeerState>().map(|(stored, _)| &stored.id().name);
        let is_deleted = |name: &&String| snapshot.stored_ids(Kind::ClusterPeer).all(|peer| peer.name != **name);
        names.filter(is_deleted).filter(|name| !self.imported_hosts(name).is_empty()).cloned().collect()
    }
}

#[cfg(test)]
mod tests;
