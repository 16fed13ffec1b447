//! A `ClusterPeer` together with its `PeerState`.

use std::sync::Arc;

use proto::federation::{Addresses, Gateway, PeerTrustBundle};
use resources::{
    Id, Kind, Resource, Spec, StoredResource,
    kinds::{
        cluster_peer::{ClusterPeer, PEERS_NAMESPACE},
        peer_state::{PeerGateway, PeerState},
        service_export::ServiceExport,
    },
};
use tls::{CredentialsError, TrustBundle};
use types::{Revision, TrustDomain};

use super::{Host, Snapshot};

/// Another cluster of the federation. Clones share its resources.
#[derive(Clone, Debug)]
pub struct Peer {
    declared: Arc<StoredResource>,
    state: Option<Arc<StoredResource>>,
    trust_domain: TrustDomain,
}

/// The state that this cluster has synced from a peer, besides its services.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerSyncState {
    /// The peer's trust bundle. Before the first sync, this is the bootstrap bundle of the `ClusterPeer`, without a
    /// digest.
    pub trust_bundle: PeerTrustBundle,
    /// Whether a newer `trust_bundle` was rejected.
    pub suspended: bool,
    /// Its control plane ports.
    pub servers: Vec<String>,
    /// Its gateways, by IP address.
    pub gateways: Vec<Gateway>,
}

fn peer_id(kind: Kind, peer: &str) -> Id {
    Id { kind, namespace: PEERS_NAMESPACE.to_owned(), name: peer.to_owned() }
}

impl Peer {
    /// All peers, ordered by name.
    pub fn all(snapshot: &Snapshot) -> Vec<Self> {
        snapshot.all::<ClusterPeer>().filter_map(|(stored, _)| Self::named(snapshot, &stored.id().name)).collect()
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

    /// The addresses in its `ClusterPeer`.
    pub fn addresses(&self) -> Addresses {
        Addresses { servers: self.spec().servers.clone(), gateways: self.spec().gateways.clone() }
    }

    /// The revision of its `ClusterPeer`.
    pub fn declared_at(&self) -> Revision {
        self.declared.modified
    }

    /// The revision since when its roots, CRLs and addresses are unchanged.
    pub fn changed_at(&self) -> Revision {
        self.state.iter().map(|state| state.modified).fold(self.declared_at(), Revision::max)
    }

    /// Its current roots and CRLs.
    pub fn bundle(&self) -> Result<TrustBundle, CredentialsError> {
        let (roots, crls) = self.trust_bundle();
        TrustBundle::federated(&self.trust_domain, roots.as_bytes(), crls.as_bytes())
    }

    /// The name of its `ClusterPeer`.
    pub fn id(&self) -> &Id {
        self.declared.id()
    }

    /// The name of its `PeerState`.
    pub fn state_id(&self) -> Id {
        peer_id(Kind::PeerState, self.name())
    }

    /// The same peer with another `PeerState`.
    #[must_use]
    pub fn with_state(&self, state: Option<Arc<StoredResource>>) -> Self {
        Self { state, ..self.clone() }
    }

    /// The `PeerState` that holds `sync_state`.
    pub fn state_with(&self, sync_state: PeerSyncState) -> Resource {
        let PeerSyncState { trust_bundle: PeerTrustBundle { digest, roots, crls }, suspended, servers, gateways } =
            sync_state;
        let gateway = |Gateway { address, locality, unreachable }| PeerGateway { address, locality, unreachable };
        let gateways = gateways.into_iter().map(gateway).collect();
        let state = PeerState {
            first_roots: self.spec().roots.clone(),
            digest,
            roots,
            revocations: crls,
            suspended,
            servers,
            gateways,
        };
        Resource::new(self.state_id(), Spec::PeerState(state))
    }

    /// The state that was synced from the peer.
    pub fn sync_state(&self) -> PeerSyncState {
        let first = || PeerState { roots: self.spec().roots.clone(), ..PeerState::default() };
        let PeerState { digest, roots, revocations: crls, suspended, servers, gateways, .. } =
            self.state().cloned().unwrap_or_else(first);
        let gateway = |PeerGateway { address, locality, unreachable }| Gateway { address, locality, unreachable };
        PeerSyncState {
            trust_bundle: PeerTrustBundle { digest, roots, crls },
            suspended,
            servers,
            gateways: gateways.into_iter().map(gateway).collect(),
        }
    }

    /// Whether any of its gateways has passed the last probe of this cluster's control plane.
    pub fn has_reachable_gateway(&self) -> bool {
        self.gateways().iter().any(|gateway| !gateway.unreachable)
    }

    /// Its roots and its CRLs, PEM.
    pub(crate) fn trust_bundle(&self) -> (&str, &str) {
        self.state().map_or((&self.spec().roots, ""), |state| (&state.roots, &state.revocations))
    }

    /// Whether its workloads may call and be called. They may not while its revocation status is unknown.
    pub(crate) fn is_trusted(&self) -> bool {
        self.state().is_none_or(|state| !state.suspended)
    }

    pub(crate) fn gateways(&self) -> &[PeerGateway] {
        self.state().map_or(&[], |state| &state.gateways)
    }

    fn spec(&self) -> &ClusterPeer {
        self.declared.spec().expect("it was found as a ClusterPeer")
    }

    fn state(&self) -> Option<&PeerState> {
        // After a rotation, an administrator may update the `ClusterPeer` to the roots that the peer has sent already.
        let is_current = |state: &&PeerState| [&state.first_roots, &state.roots].contains(&&self.spec().roots);
        self.state.as_ref()?.spec::<PeerState>().filter(is_current)
    }
}

/// The export of a host. Only Services have one.
pub(crate) fn export_of<'a>(snapshot: &'a Snapshot, host: &Host) -> Option<&'a ServiceExport> {
    let id = host.is_service().then(|| Id { kind: Kind::ServiceExport, ..host.stored.id().clone() })?;
    snapshot.get(&id)?.spec()
}
