//! The mutual TLS mode of each workload and port.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use resources::{
    Kind, ROOT_NAMESPACE, StoredResource,
    kinds::peer_authentication::{DEFAULT_ANNOTATION, MutualTlsMode, PeerAuthentication},
    selects,
};

use super::{Read, Snapshot, record_read};

/// The policies of each namespace, the oldest first.
type PoliciesByNamespace = BTreeMap<String, Vec<Arc<StoredResource>>>;

/// The `PeerAuthentication` policies of a snapshot.
#[derive(Debug, Default)]
pub(crate) struct PeerAuthentications {
    now: Arc<PoliciesByNamespace>,
    /// The policies that were just replaced. Some proxies may still enforce them.
    before: Option<Arc<PoliciesByNamespace>>,
}

impl PeerAuthentications {
    pub(crate) fn new(snapshot: &Snapshot, before: Option<&Self>) -> Self {
        let mut namespaces = PoliciesByNamespace::new();
        let mut all = snapshot.oldest_first::<PeerAuthentication>();
        all.sort_by_key(|(stored, _)| is_default(stored));
        for (stored, _) in all {
            namespaces.entry(stored.id().namespace.clone()).or_default().push(stored.clone());
        }
        Self { now: Arc::new(namespaces), before: before.map(|before| before.now.clone()) }
    }

    /// The same policies, after all proxies have received them. `None` if they have already.
    pub(crate) fn converged(&self) -> Option<Self> {
        self.before.is_some().then(|| Self { now: self.now.clone(), before: None })
    }

    /// What changes when the replaced policies are dropped.
    pub(crate) fn in_transition(&self) -> impl Iterator<Item = Read> {
        self.before.iter().flat_map(|before| {
            let differs = |namespace: &&String| {
                let [old, new] =
                    [&**before, &self.now].map(|all| all.get(*namespace).into_iter().flatten().map(Arc::as_ptr));
                old.ne(new)
            };
            before.keys().chain(self.now.keys()).filter(differs).map(|namespace| read_of(namespace))
        })
    }

    /// The policies that can apply to workloads of `namespace`: its own, and those of the mesh.
    pub(crate) fn of(&self, namespace: &str) -> Policies {
        record_read(|| read_of(namespace));
        record_read(|| read_of(ROOT_NAMESPACE));
        let mesh = (namespace != ROOT_NAMESPACE).then_some(ROOT_NAMESPACE);
        [&self.now, self.before.as_ref().unwrap_or(&self.now)].map(|all| {
            let found = std::iter::once(namespace).chain(mesh).filter_map(|namespace| all.get(namespace));
            found.flatten().cloned().collect()
        })
    }
}

/// Whether the mesh was created with this policy. It applies only while there is no other mesh-wide one.
pub(crate) fn is_default(policy: &StoredResource) -> bool {
    policy.resource.annotations.contains_key(DEFAULT_ANNOTATION)
}

/// The policy without a selector that applies in a namespace. The root namespace's policy applies to the whole mesh.
pub(crate) fn namespace_wide<'a>(snapshot: &'a Snapshot, namespace: &str) -> Option<&'a StoredResource> {
    let all = snapshot.all_in::<PeerAuthentication>(namespace).map(|stored| &**stored);
    all.filter(|stored| stored.spec::<PeerAuthentication>().is_some_and(|policy| policy.labels().is_none()))
        .min_by_key(|stored| (is_default(stored), stored.age()))
}

fn read_of(namespace: &str) -> Read {
    Read::KindIn(Kind::PeerAuthentication, namespace.to_owned())
}

/// The policies that can apply to workloads of one namespace: the current ones, and those that were just replaced.
pub(crate) type Policies = [Vec<Arc<StoredResource>>; 2];

/// The mode of one port of a workload, which has these labels. `ports` are the numbers by which a policy may name the
/// port.
///
/// Clients and the workload's proxy do not receive a new mode at the same time. Between `DISABLE` and `STRICT` the port
/// is permissive for a moment, so that no connection fails.
pub(crate) fn mode(policies: &Policies, labels: &BTreeMap<String, String>, ports: &[u16]) -> MutualTlsMode {
    use MutualTlsMode::{Disable, Permissive, Strict};
    match policies.each_ref().map(|policies| mode_of(policies, labels, ports)) {
        [Disable, Strict] | [Strict, Disable] => Permissive,
        [now, _] => now,
    }
}

/// The ports of a workload whose mode differs from that of its other ports.
pub(crate) fn port_level_overrides(policies: &Policies, labels: &BTreeMap<String, String>) -> BTreeSet<u16> {
    let usual = mode(policies, labels, &[]);
    let all = policies.iter().flatten().filter_map(|stored| stored.spec::<PeerAuthentication>());
    let named = all.flat_map(|policy| policy.port_level_mtls.keys()).filter_map(|port| u16::try_from(*port).ok());
    named.filter(|port| mode(policies, labels, &[*port]) != usual).collect()
}

/// The first policy that sets a mode wins: that of the port, the workload, the namespace, the mesh. Among policies of
/// the same scope, the oldest wins. The default is permissive. Source: Istio's `PeerAuthentication`.
fn mode_of(policies: &[Arc<StoredResource>], labels: &BTreeMap<String, String>, ports: &[u16]) -> MutualTlsMode {
    let oldest = |of_mesh: bool, is_match: &dyn Fn(&PeerAuthentication) -> bool| {
        let policies = policies.iter().filter(|stored| of_mesh == (stored.id().namespace == ROOT_NAMESPACE));
        policies.filter_map(|stored| stored.spec::<PeerAuthentication>()).find(|policy| is_match(policy))
    };
    let is_namespace_wide = |policy: &PeerAuthentication| policy.labels().is_none();
    let workload = oldest(false, &|policy| policy.labels().is_some_and(|selected| selects(selected, labels)));
    let wider = [workload, oldest(false, &is_namespace_wide), oldest(true, &is_namespace_wide)];
    let port = workload.and_then(|policy| ports.iter().find_map(|port| policy.port_level_mtls.get(&u32::from(*port))));
    let wider = wider.into_iter().flatten().filter_map(|policy| policy.mtls.as_ref());
    let mut modes = port.into_iter().chain(wider).map(|mtls| mtls.mode);
    modes.find(|mode| *mode != MutualTlsMode::Unset).unwrap_or(MutualTlsMode::Permissive)
}
