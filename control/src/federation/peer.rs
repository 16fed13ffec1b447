//! A `ClusterPeer` together with its `PeerState`.

use std::{collections::BTreeMap, sync::Arc};

use client::{Client, ClientError, Compare, Comparison, Get, Op};
use proto::federation::{Addresses, Gateway, Trust};
use tls::{CredentialsError, TrustBundle};
use types::{Revision, TrustDomain};

use super::PEERS_NAMESPACE;
use crate::{
    kinds::{
        Kind, Spec,
        cluster_peer::ClusterPeer,
        peer_state::{PeerGateway, PeerState},
    },
    mesh::{Snapshot, Stored},
    model::{Id, Resource},
};

/// Another cluster of the federation. Clones share its resources.
#[derive(Clone, Debug)]
pub struct Peer {
    declared: Arc<Stored>,
    state: Option<Arc<Stored>>,
    trust_domain: TrustDomain,
}

/// What this cluster has learned from a peer, beside its services.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Learned {
    /// Before the first contact: the roots of the `ClusterPeer`, without a digest.
    pub trust: Trust,
    /// Its mesh ports.
    pub servers: Vec<String>,
    /// Its gateways, by IP address.
    pub gateways: Vec<Gateway>,
}

pub(super) fn id(kind: Kind, peer: &str) -> Id {
    Id { kind, namespace: PEERS_NAMESPACE.to_owned(), name: peer.to_owned() }
}

pub(super) fn resource(id: Id, spec: Spec) -> Resource {
    Resource { id, labels: BTreeMap::new(), annotations: BTreeMap::new(), spec }
}

impl Peer {
    pub(crate) fn all(snapshot: &Snapshot) -> Vec<Self> {
        snapshot.all::<ClusterPeer>().filter_map(|(stored, _)| Self::named(snapshot, &stored.id().name)).collect()
    }

    pub(crate) fn named(snapshot: &Snapshot, name: &str) -> Option<Self> {
        let declared = snapshot.get(&id(Kind::ClusterPeer, name))?.clone();
        let trust_domain = TrustDomain::parse(&declared.spec::<ClusterPeer>()?.trust_domain).ok()?;
        Some(Self { declared, state: snapshot.get(&id(Kind::PeerState, name)).cloned(), trust_domain })
    }

    /// What this cluster calls it.
    pub fn name(&self) -> &str {
        &self.declared.id().name
    }

    /// The only trust domain that its roots vouch for.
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

    /// The revision since when its roots, revocations and addresses are unchanged.
    pub fn changed_at(&self) -> Revision {
        self.state.iter().map(|state| state.modified).fold(self.declared_at(), Revision::max)
    }

    /// Its present roots and revocations.
    pub fn bundle(&self) -> Result<TrustBundle, CredentialsError> {
        let (roots, revocations) = self.trust();
        TrustBundle::federated(&self.trust_domain, roots.as_bytes(), revocations.as_bytes())
    }

    /// What was learned from it.
    pub fn learned(&self) -> Learned {
        let first = || PeerState { roots: self.spec().roots.clone(), ..PeerState::default() };
        let PeerState { digest, roots, revocations, servers, gateways, .. } =
            self.state().cloned().unwrap_or_else(first);
        let gateway = |PeerGateway { address, locality, unreachable }| Gateway { address, locality, unreachable };
        Learned {
            trust: Trust { digest, roots, revocations },
            servers,
            gateways: gateways.into_iter().map(gateway).collect(),
        }
    }

    /// The same from the store, which may be ahead of this member's configuration.
    pub async fn read_learned(&self, store: &Client) -> Result<Learned, ClientError> {
        let id = id(Kind::PeerState, self.name());
        let state = store.get(Get::key(id.key())).await?.kvs.first().and_then(|kv| {
            let resource = Resource::from_json(&id, &kv.value).ok()?;
            Some(Arc::new(Stored { resource, created: kv.create_revision, modified: kv.mod_revision }))
        });
        Ok(Self { state, ..self.clone() }.learned())
    }

    /// The operation that stores `learned`.
    pub fn put_learned(&self, learned: Learned) -> Op {
        let Learned { trust: Trust { digest, roots, revocations }, servers, gateways } = learned;
        let gateway = |Gateway { address, locality, unreachable }| PeerGateway { address, locality, unreachable };
        let (first_roots, gateways) = (self.spec().roots.clone(), gateways.into_iter().map(gateway).collect());
        let state = PeerState { first_roots, digest, roots, revocations, servers, gateways };
        let state = resource(id(Kind::PeerState, self.name()), Spec::PeerState(state));
        Op::put(state.id.key(), state.to_json())
    }

    /// The condition that nobody has changed or removed its `ClusterPeer`.
    pub fn is_unchanged(&self) -> Comparison {
        Compare::mod_revision(self.declared.id().key()).equal(self.declared_at().get())
    }

    /// Its roots and its revocation lists, PEM.
    pub(crate) fn trust(&self) -> (&str, &str) {
        self.state().map_or((&self.spec().roots, ""), |state| (&state.roots, &state.revocations))
    }

    pub(crate) fn gateways(&self) -> &[PeerGateway] {
        self.state().map_or(&[], |state| &state.gateways)
    }

    fn spec(&self) -> &ClusterPeer {
        self.declared.spec().expect("it was found as a ClusterPeer")
    }

    fn state(&self) -> Option<&PeerState> {
        self.state.as_ref()?.spec::<PeerState>().filter(|state| state.first_roots == self.spec().roots)
    }
}
