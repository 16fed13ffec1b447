//! A `ClusterPeer` together with its `PeerState`.

use std::sync::Arc;

use resources::{
    Id, Kind, StoredResource,
    kinds::{
        cluster_peer::{ClusterPeer, PEERS_NAMESPACE},
        peer_state::{PeerGateway, Peering},
        service_export::ServiceExport,
    },
};
use types::{Revision, TrustDomain};

use super::{Host, Snapshot};

/// Another cluster of the federation. Clones share its resources.
#[derive(Clone, Debug)]
pub struct Peer {
    declared: Arc<StoredResource>,
    state: Option<Arc<StoredResource>>,
    trust_domain: TrustDomain,
}

fn peer_id(kind: Kind, peer: &str) -> Id {
    Id { kind, namespace: PEERS_NAMESPACE.to_owned(), name: peer.to_owned() }
}

impl Peer {
    /// All peers, ordered by name.
    pub fn all(snapshot: &Snapshot) -> Vec<Self> {
        snapshot.all::<ClusterPeer>().filter_map(|(stored, _)| Self::named(snapshot, &stored.id().name)).collect()
    }

    /// The peers whose workloads may call and be called. Gateways and sidecars use this one list, so that a gateway
    /// forwards no connection that a sidecar does not expect.
    pub(crate) fn trusted(snapshot: &Snapshot) -> Vec<Self> {
        Self::all(snapshot).into_iter().filter(Self::is_trusted).collect()
    }

    /// The peer with this name. `None` also if its trust domain is an alias of ours or belongs to an older peer, since
    /// Kubernetes accepts such a conflict.
    pub fn named(snapshot: &Snapshot, name: &str) -> Option<Self> {
        let declared = snapshot.get(&peer_id(Kind::ClusterPeer, name))?.clone();
        let trust_domain = TrustDomain::parse(&declared.spec::<ClusterPeer>()?.trust_domain).ok()?;
        let mut others = snapshot.all::<ClusterPeer>();
        let is_alias = snapshot.mesh_config.trust_domain_aliases.iter().any(|alias| alias == trust_domain.as_str());
        if is_alias
            || others.any(|(other, spec)| spec.trust_domain == trust_domain.as_str() && other.age() < declared.age())
        {
            return None;
        }
        Some(Self { declared, state: snapshot.get(&peer_id(Kind::PeerState, name)).cloned(), trust_domain })
    }

    /// The peer's name in this cluster.
    pub fn name(&self) -> &str {
        &self.declared.id().name
    }

    /// The trust domain of its trust bundle.
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// Its `ClusterPeer` and its `PeerState`, which say whether it is trusted.
    pub fn peering(&self) -> Peering<'_> {
        let declared = self.declared.spec().expect("it was found as a ClusterPeer");
        Peering { declared, stored: self.state.as_ref().and_then(|state| state.spec()) }
    }

    /// The revision of its `ClusterPeer`.
    pub fn declared_at(&self) -> Revision {
        self.declared.modified
    }

    /// The revision since when its roots, CRLs and addresses are unchanged.
    pub fn changed_at(&self) -> Revision {
        self.state.iter().map(|state| state.modified).fold(self.declared_at(), Revision::max)
    }

    /// The name of its `ClusterPeer`.
    pub fn id(&self) -> &Id {
        self.declared.id()
    }

    /// The name of its `PeerState`.
    pub fn state_id(&self) -> Id {
        peer_id(Kind::PeerState, self.name())
    }

    /// Whether any of its gateways has passed the last probe of this cluster's control plane.
    pub fn has_reachable_gateway(&self) -> bool {
        self.gateways().iter().any(|gateway| !gateway.unreachable)
    }

    /// Its east-west gateways, by IP address.
    pub fn gateways(&self) -> &[PeerGateway] {
        self.peering().learned().map_or(&[], |state| &state.gateways)
    }

    /// Whether its workloads may call and be called.
    pub(crate) fn is_trusted(&self) -> bool {
        self.peering().for_workloads().is_some()
    }
}

/// The export of a host. Only Services have one.
pub(crate) fn export_of<'a>(snapshot: &'a Snapshot, host: &Host) -> Option<&'a ServiceExport> {
    let id = host.is_service().then(|| Id { kind: Kind::ServiceExport, ..host.stored.id().clone() })?;
    snapshot.get(&id)?.spec()
}
