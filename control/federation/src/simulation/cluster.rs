//! One cluster of the simulation, and the facts that its peerings must respect.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use resources::{
    Id, Kind, Resource, Spec, Typed,
    kinds::{
        cluster_peer::ClusterPeer,
        peer_state::{PeerState, Peering, ReceivedBundle},
    },
};
use tls::Revocations;
use types::TrustDomain;

use crate::{
    Limits,
    admission::{self, Candidate, Refusal},
    error::FailureReason,
    parse_bundle,
    peering_stream::known_digest,
    status::PeeringStatus,
    testing::{bundle, crl, peer_id, peer_resource, resource, root},
};

/// Signs each root, and signs and parses each CRL, only once for all sequences.
#[derive(Default)]
pub(super) struct Certificates {
    /// By trust domain, and by the number of roots that the sequence has made before.
    roots: HashMap<(String, usize), String>,
    /// The ID of the cluster that has the key of each root of this sequence.
    owners: HashMap<String, usize>,
    crls: HashMap<Vec<u8>, String>,
    revoked: HashMap<String, BTreeSet<String>>,
}

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) name: &'static str,
    /// It tells a cluster from one that was bootstrapped with the same name and trust domain.
    pub(super) id: usize,
    pub(super) trust_domain: String,
    pub(super) is_away: bool,
    /// The manifest that was applied last for each name, with its cluster's ID. A restore leaves them, as it leaves
    /// Git.
    manifests: BTreeMap<String, (ClusterPeer, usize)>,
    data: Data,
    backup: Data,
}

/// What a backup has.
#[derive(Clone, Default)]
struct Data {
    /// The oldest first. Its CA has signed the certificates of the servers.
    roots: Vec<String>,
    /// The expiry of each revoked certificate.
    revoked: BTreeMap<u8, u64>,
    resources: BTreeMap<Id, Resource>,
    statuses: BTreeMap<String, PeeringStatus>,
    facts: Facts,
}

/// What has happened in a cluster, recorded without the state machine.
#[derive(Clone, Default)]
pub(super) struct Facts {
    /// By the name of the peer, since the last reset.
    learned: BTreeMap<String, Learned>,
    /// The highest `trustResets` for each name.
    resets: BTreeMap<String, u32>,
    /// The IDs of the clusters that an administrator has given each name and each trust domain to.
    given: BTreeMap<String, BTreeSet<usize>>,
    /// The names and trust domains in exports and policies.
    referred: BTreeSet<String>,
}

#[derive(Clone, Default)]
struct Learned {
    /// The expiry of each serial number.
    revoked: BTreeMap<String, u64>,
    roots: Vec<String>,
    removed_roots: Vec<String>,
}

impl Certificates {
    pub(super) fn restart(&mut self) {
        self.owners.clear();
    }

    fn root(&mut self, trust_domain: &str, owner: usize) -> String {
        let root = self.roots.entry((trust_domain.to_owned(), self.owners.len())).or_insert_with(|| root(trust_domain));
        self.owners.insert(root.clone(), owner);
        root.clone()
    }
}

impl Cluster {
    pub(super) fn bootstrap(name: &'static str, trust_domain: String, certificates: &mut Certificates) -> Self {
        let id = certificates.owners.len();
        let data = Data { roots: vec![certificates.root(&trust_domain, id)], ..Data::default() };
        Self { name, id, trust_domain, is_away: false, manifests: BTreeMap::new(), backup: data.clone(), data }
    }

    pub(super) fn revoke(&mut self, number: u8, expiry: u64) {
        self.data.revoked.entry(number).or_insert(expiry);
    }

    pub(super) fn rotate(&mut self, certificates: &mut Certificates) {
        if self.data.roots.len() == 1 {
            self.data.roots.push(certificates.root(&self.trust_domain, self.id));
        } else {
            self.data.roots.remove(0);
        }
    }

    pub(super) fn back_up(&mut self) {
        self.backup = self.data.clone();
    }

    pub(super) fn restore(&mut self) {
        self.data = self.backup.clone();
    }

    pub(super) fn has_peer(&self, name: &str) -> bool {
        self.peering(name).is_some()
    }

    pub(super) fn admit(&self, candidate: Candidate<'_>) -> Result<u32, Refusal> {
        admission::admit(candidate, self.data.resources.values(), &[])
    }

    /// Stores the `ClusterPeer` of a join. Without a confirmation, `other` may get only what nobody has had. A
    /// confirmation covers a name that `other` has chosen only if that name has its trust domain already.
    pub(super) fn add_peer(&mut self, other: &Self, trust_resets: u32, is_confirmed: bool, has_chosen_name: bool) {
        let state = self.data.resources.get(&peer_id(Kind::PeerState, other.name));
        let has_trust_domain =
            state.and_then(|one| PeerState::of(&one.spec)).is_some_and(|one| one.trust_domain == other.trust_domain);
        let is_name_confirmed = is_confirmed && (has_trust_domain || !has_chosen_name);
        let Facts { given, learned, resets, .. } = &mut self.data.facts;
        for (claim, is_confirmed) in [(other.name, is_name_confirmed), (&other.trust_domain, is_confirmed)] {
            let clusters = given.entry(claim.to_owned()).or_default();
            if is_confirmed || clusters.is_empty() {
                clusters.insert(other.id);
            }
        }
        if is_confirmed {
            learned.remove(other.name);
        }
        resets.insert(other.name.to_owned(), trust_resets);
        self.store_peer(other.name, other.manifest(trust_resets), other.id);
    }

    pub(super) fn apply(&mut self, other: &Self, trust_resets: u32) {
        self.apply_manifest(other.name, other.manifest(trust_resets), other.id);
    }

    pub(super) fn apply_again(&mut self, name: &str) {
        if let Some((manifest, id)) = self.manifests.get(name).cloned() {
            self.apply_manifest(name, manifest, id);
        }
    }

    pub(super) fn delete(&mut self, name: &str) {
        self.data.resources.remove(&peer_id(Kind::ClusterPeer, name));
    }

    pub(super) fn remove(&mut self, name: &str) {
        let Data { resources, statuses, facts, .. } = &mut self.data;
        resources.retain(|id, _| id.name != name);
        statuses.remove(name);
        facts.learned.remove(name);
        facts.resets.remove(name);
        self.release_unused_claims();
    }

    /// A name or a trust domain is free again once no peer has it, and no export or policy refers to it.
    fn release_unused_claims(&mut self) {
        let Data { resources, facts, .. } = &mut self.data;
        let has_trust_domain = |resource: &Resource, claim: &str| match &resource.spec {
            Spec::ClusterPeer(ClusterPeer { trust_domain, .. }) | Spec::PeerState(PeerState { trust_domain, .. }) => {
                [&resource.id.name, trust_domain].iter().any(|one| *one == claim)
            }
            _ => false,
        };
        let is_in_use = |claim: &String| resources.values().any(|resource| has_trust_domain(resource, claim));
        facts.given.retain(|claim, _| facts.referred.contains(claim) || is_in_use(claim));
    }

    pub(super) fn remove_rival_of(&mut self, other: &Self) {
        if let Some(rival) = self.rival_of(other.name, &other.trust_domain) {
            self.remove(&rival);
        }
    }

    pub(super) fn export(&mut self, name: &str) {
        let Some(trust_domain) = self.peering(name).map(|peering| peering.declared.trust_domain.clone()) else {
            return;
        };
        let rules = format!("{{rules: [{{from: [{{source: {{trustDomains: [{trust_domain}]}}}}]}}]}}");
        let export = resource("meshstore.io/v1 ServiceExport", &format!("{{to: [{name}]}}"));
        for mut resource in [export, resource("security.istio.io/v1 AuthorizationPolicy", &rules)] {
            resource.id.name = format!("for-{}", self.data.resources.len() + self.data.facts.referred.len() * 100);
            self.data.resources.insert(resource.id.clone(), resource);
        }
        self.data.facts.referred.extend([name.to_owned(), trust_domain]);
    }

    /// Opens a stream to `other`, and reads its first update.
    pub(super) fn receive(
        &mut self,
        other: &Self,
        corruption: Option<(usize, char)>,
        now: u64,
        certificates: &mut Certificates,
    ) {
        let Some(mut state) = self.peering(other.name).and_then(Peering::resume) else { return };
        let failure = match () {
            () if self.is_away || other.is_away => Some(FailureReason::Unreachable),
            () if !self.accepts_server(other.name, other) => Some(FailureReason::Untrusted),
            () if !other.accepts_server(self.name, self) => Some(FailureReason::Refused),
            () => None,
        };
        let status = self.data.statuses.entry(other.name.to_owned()).or_default();
        (status.connected, status.reason, status.last_error) =
            (failure.is_none(), failure.unwrap_or_default(), "failed".into());
        let mut revoked = other.data.revoked.clone();
        revoked.retain(|_, expiry| *expiry > now);
        let crls =
            certificates.crls.entry(revoked.keys().copied().collect()).or_insert_with_key(|numbers| crl(numbers));
        let mut sent = bundle(other.data.roots.concat(), crls.clone(), &revoked);
        if let Some((position, character)) = corruption {
            let text = if position % 2 == 0 || sent.crls.is_empty() { &mut sent.roots } else { &mut sent.crls };
            let position = position / 2 % text.len();
            text.replace_range(position..=position, &character.to_string());
        }
        if failure.is_none() && (corruption.is_some() || known_digest(&state) != sent.digest) {
            let parsed = parse_bundle(sent, &TrustDomain::parse(&state.trust_domain).unwrap(), &Limits::default());
            let content = parsed.as_ref().ok().cloned();
            status.rejected_bundle = state.receive(parsed, now).err().map(|error| error.to_string());
            if let Some(content) = content.filter(|_| status.rejected_bundle.is_none()) {
                self.data.facts.learned.entry(other.name.to_owned()).or_default().add(content);
            }
        }
        self.store(other.name, Spec::PeerState(state));
    }

    /// What the status prints for the peer with this name. `None` if the peering works.
    pub(super) fn problem(&self, name: &str) -> Option<String> {
        let Some(peering) = self.peering(name) else { return Some("it is no peer".to_owned()) };
        let status = self.data.statuses.get(name).cloned().unwrap_or_default();
        let problem = status.failure(name, peering, false).map(|(_, problem)| problem);
        assert!(problem.is_some() || peering.for_workloads().is_some(), "the status hides that {name} is not trusted");
        problem
    }

    fn manifest(&self, trust_resets: u32) -> ClusterPeer {
        let (trust_domain, roots) = (self.trust_domain.clone(), self.data.roots.concat());
        ClusterPeer { trust_domain, roots, trust_resets, ..ClusterPeer::default() }
    }

    fn apply_manifest(&mut self, name: &str, manifest: ClusterPeer, id: usize) {
        if self.rival_of(name, &manifest.trust_domain).is_some() {
            return;
        }
        let Facts { given, learned, resets, .. } = &mut self.data.facts;
        for claim in [name, &manifest.trust_domain] {
            given.entry(claim.to_owned()).or_default().insert(id);
        }
        let highest = resets.entry(name.to_owned()).or_default();
        if manifest.trust_resets > *highest {
            *highest = manifest.trust_resets;
            learned.remove(name);
        }
        self.store_peer(name, manifest, id);
    }

    /// A peering starts for each version of a `ClusterPeer`, and first stores the state from which it goes on.
    fn store_peer(&mut self, name: &str, manifest: ClusterPeer, id: usize) {
        self.manifests.insert(name.to_owned(), (manifest.clone(), id));
        self.store(name, Spec::ClusterPeer(manifest));
        if let Some(state) = self.peering(name).and_then(Peering::resume) {
            self.store(name, Spec::PeerState(state));
        }
        self.release_unused_claims();
    }

    fn store(&mut self, name: &str, spec: Spec) {
        let resource = peer_resource(name, spec);
        self.data.resources.insert(resource.id.clone(), resource);
    }

    fn peering(&self, name: &str) -> Option<Peering<'_>> {
        let spec = |kind| Some(&self.data.resources.get(&peer_id(kind, name))?.spec);
        let declared = ClusterPeer::of(spec(Kind::ClusterPeer)?)?;
        Some(Peering { declared, stored: spec(Kind::PeerState).and_then(PeerState::of) })
    }

    fn peerings(&self) -> impl Iterator<Item = (&str, Peering<'_>)> {
        let names = self.data.resources.keys().filter(|id| id.kind == Kind::ClusterPeer);
        names.filter_map(|id| Some((id.name.as_str(), self.peering(&id.name)?)))
    }

    /// The peer with this trust domain, if it has another name.
    fn rival_of(&self, name: &str, trust_domain: &str) -> Option<String> {
        let mut others = self.peerings().filter(|(other, _)| *other != name);
        others.find(|(_, peering)| peering.declared.trust_domain == trust_domain).map(|(other, _)| other.to_owned())
    }

    fn accepts_server(&self, name: &str, other: &Self) -> bool {
        let bundle = self.peering(name).and_then(Peering::for_servers);
        bundle.is_some_and(|bundle| bundle.roots.contains(&other.data.roots[0]))
    }
}

impl Learned {
    fn add(&mut self, bundle: ReceivedBundle) {
        self.revoked.extend(bundle.expirations);
        self.removed_roots.extend(self.roots.drain(..).filter(|root| !bundle.roots.contains(root)));
        self.roots = bundle.roots;
    }
}

impl Facts {
    /// Checks the roots and CRLs that the proxies of `cluster` would get at `now`.
    pub(super) fn check(cluster: &Cluster, now: u64, certificates: &mut Certificates) -> Result<(), String> {
        let Self { learned, given, .. } = &cluster.data.facts;
        for (name, peering) in cluster.peerings() {
            let Some(bundle) = peering.for_workloads() else { continue };
            let violation = |what: &str| Err(format!("{} trusts {name} {what}", cluster.name));
            let mut owners = certificates.owners.iter().filter(|(root, _)| bundle.roots.contains(*root));
            let claims = [name, &peering.declared.trust_domain];
            if owners.any(|(_, owner)| claims.iter().any(|claim| !given[*claim].contains(owner))) {
                return violation("with a name or a trust domain of another cluster");
            }
            let Some(learned) = learned.get(name) else { return violation("before its first bundle") };
            if learned.removed_roots.iter().any(|root| bundle.roots.contains(root)) {
                return violation("with a root that it has removed");
            }
            let revoked = certificates.revoked.entry(bundle.crls.to_owned()).or_insert_with(|| {
                Revocations::from_pem(bundle.crls.as_bytes()).unwrap().serials().iter().map(const_hex::encode).collect()
            });
            if learned.revoked.iter().any(|(serial, expiry)| *expiry > now && !revoked.contains(serial)) {
                return violation("without one of its revocations");
            }
        }
        Ok(())
    }
}
