//! The status of the proxies that are connected to this member.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use config::{Proxy, ResourceType};
use parking_lot::Mutex;
use types::{Revision, SpiffeId};

/// How long the oldest acknowledged revision is cached, so that many waiters do not each scan all proxies.
const ACKED_CACHE_TTL: Duration = Duration::from_millis(10);

/// The two variants of the xDS protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Delta,
    StateOfTheWorld,
}

/// What a client has acknowledged of one type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) sent: Option<Revision>,
    pub(crate) acknowledged: Option<Revision>,
    /// The revision of the client's last NACK, and the reason.
    pub(crate) rejected: Option<(Revision, String)>,
}

/// The status of a connected proxy.
#[derive(Clone, Debug)]
pub(crate) struct ProxyStatus {
    /// The ID of the xDS node; empty until the first request.
    pub(crate) node: String,
    pub(crate) spiffe_id: SpiffeId,
    pub(crate) client_version: String,
    pub(crate) protocol: Protocol,
    pub(crate) types: BTreeMap<ResourceType, Progress>,
    /// The version of the mesh's trust bundle that the proxy has acknowledged.
    pub(crate) roots: Option<Revision>,
}

/// All connected proxies. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Registry(Arc<Mutex<Connected>>);

#[derive(Debug, Default)]
struct Connected {
    last_key: u64,
    proxies: BTreeMap<u64, ProxyStatus>,
    /// Those whose labels and role are verified, by their identity and their key.
    verified: HashMap<SpiffeId, BTreeMap<u64, Arc<Proxy>>>,
    /// When the proxies' ACKs were last compared, and the result.
    acked: Option<(Instant, Option<Revision>)>,
}

impl Connected {
    /// The oldest endpoints revision that any proxy is at; `None` if no proxy subscribes to endpoints.
    fn oldest_endpoints(&mut self) -> Option<Revision> {
        if let Some((_, oldest)) = self.acked.filter(|(at, _)| at.elapsed() < ACKED_CACHE_TTL) {
            return oldest;
        }
        let acked = |progress: &Progress| {
            let rejected = progress.rejected.as_ref().map(|(revision, _)| *revision);
            progress.acknowledged.max(rejected).unwrap_or(Revision::FIRST)
        };
        let all = self.proxies.values().filter_map(|status| status.types.get(&ResourceType::Endpoints));
        let oldest = all.map(acked).min();
        self.acked = Some((Instant::now(), oldest));
        oldest
    }
}

impl Registry {
    /// Adds a proxy, until the returned entry is dropped.
    pub(crate) fn add(&self, spiffe_id: SpiffeId, protocol: Protocol) -> Entry {
        let node = String::new();
        let client_version = String::new();
        let types = BTreeMap::new();
        let status = ProxyStatus { node, spiffe_id, client_version, protocol, types, roots: None };
        let mut proxies = self.0.lock();
        proxies.last_key += 1;
        let key = proxies.last_key;
        proxies.proxies.insert(key, status);
        Entry { registry: self.clone(), key }
    }

    /// Whether all connected proxies have sent an ACK or NACK for the endpoints of `revision`, or later ones.
    pub(crate) fn have_endpoints(&self, revision: Revision) -> bool {
        self.0.lock().oldest_endpoints().is_none_or(|oldest| oldest >= revision)
    }

    /// Whether a connected proxy of this identity passes the test.
    pub(crate) fn any(&self, spiffe_id: &SpiffeId, test: impl Fn(&Proxy) -> bool) -> bool {
        self.0.lock().verified.get(spiffe_id).is_some_and(|proxies| proxies.values().any(|proxy| test(proxy)))
    }

    /// The connected proxies whose labels and role are verified.
    pub(crate) fn verified(&self) -> Vec<Arc<Proxy>> {
        self.0.lock().verified.values().flat_map(BTreeMap::values).cloned().collect()
    }

    /// One of them, by its identity and the ID of its node.
    pub(crate) fn find(&self, spiffe_id: &SpiffeId, node: &str) -> Option<Arc<Proxy>> {
        self.0.lock().verified.get(spiffe_id)?.values().rfind(|proxy| proxy.id == node).cloned()
    }

    /// All connected proxies, ordered by node ID.
    pub(crate) fn list(&self) -> Vec<ProxyStatus> {
        let mut all: Vec<_> = self.0.lock().proxies.values().cloned().collect();
        all.sort_by(|left, right| left.node.cmp(&right.node));
        all
    }
}

/// A proxy's entry in the registry. Dropping it removes the proxy.
#[derive(Debug)]
pub(crate) struct Entry {
    registry: Registry,
    key: u64,
}

impl Entry {
    fn with(&self, change: impl FnOnce(&mut ProxyStatus)) {
        if let Some(status) = self.registry.0.lock().proxies.get_mut(&self.key) {
            change(status);
        }
    }

    /// Records what the proxy has claimed, once that is verified.
    pub(crate) fn set_verified(&self, spiffe_id: &SpiffeId, proxy: &Proxy) {
        self.registry.0.lock().verified.entry(spiffe_id.clone()).or_default().insert(self.key, Arc::new(proxy.clone()));
    }

    pub(crate) fn set_node(&self, node: &str, client_version: &str) {
        self.with(|status| (status.node, status.client_version) = (node.to_owned(), client_version.to_owned()));
    }

    pub(crate) fn update<'a>(
        &self,
        progress: impl Iterator<Item = (ResourceType, &'a Progress)>,
        roots: Option<Revision>,
    ) {
        self.with(|status| {
            status.roots = roots;
            for (resource_type, progress) in progress {
                if status.types.get(&resource_type) != Some(progress) {
                    status.types.insert(resource_type, progress.clone());
                }
            }
        });
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let Connected { proxies, verified, .. } = &mut *self.registry.0.lock();
        if let Some(ProxyStatus { spiffe_id, .. }) = proxies.remove(&self.key)
            && let Some(of_identity) = verified.get_mut(&spiffe_id)
        {
            of_identity.remove(&self.key);
            if of_identity.is_empty() {
                verified.remove(&spiffe_id);
            }
        }
    }
}
