//! The proxies that get their configuration from this member.

use std::{sync::Arc, time::Duration};

use compiler::{CompiledMesh, Proxy};
use proto::mesh::ProxyState;
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};
use types::{Revision, SpiffeId};

use super::wire;
use crate::registry::{Registry, SentResources};

/// How long a stream may take to say what it has sent.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The connected proxies, and the revisions that they are sent.
#[derive(Clone, Debug)]
pub struct ConnectedProxies {
    registry: Registry,
    compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
}

impl ConnectedProxies {
    pub(crate) fn new(registry: Registry, compiled: watch::Receiver<Option<Arc<CompiledMesh>>>) -> Self {
        Self { registry, compiled }
    }

    /// What each proxy was sent, has acknowledged and has rejected.
    pub fn list(&self) -> Vec<ProxyState> {
        self.registry.list().into_iter().map(wire::proxy).collect()
    }

    /// The proxies whose streams have closed recently, the latest last. Each has the revisions that have affected it
    /// since.
    pub fn departed(&self) -> Vec<ProxyState> {
        self.registry.departed().into_iter().map(wire::proxy).collect()
    }

    /// The streams whose node ID passes the test, the newest first, each with a query for what it has sent. The query
    /// returns `None` if the stream has closed, or if it is blocked because its proxy does not read.
    pub fn sent(
        &self,
        test: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = (ProxyState, impl Future<Output = Option<Vec<SentResources>>>)> {
        self.registry.streams(test).into_iter().map(|(status, inspect)| {
            let query = async move {
                let (inspection, sent) = oneshot::channel();
                inspect.send(inspection).await.ok()?;
                sent.await.ok()
            };
            (wire::proxy(status), async { timeout(INSPECTION_TIMEOUT, query).await.ok()? })
        })
    }

    /// Whether a proxy of this identity is connected that passes the test. Its labels and its role are verified.
    pub fn any(&self, spiffe_id: &SpiffeId, test: impl Fn(&Proxy) -> bool) -> bool {
        self.registry.any(spiffe_id, test)
    }

    /// The proxies, with their verified labels and roles.
    pub fn verified(&self) -> Vec<Arc<Proxy>> {
        self.registry.verified()
    }

    /// A verified proxy, by its identity and the ID of its xDS node.
    pub fn find(&self, spiffe_id: &SpiffeId, node: &str) -> Option<Arc<Proxy>> {
        self.registry.find(spiffe_id, node)
    }

    /// The configuration that the proxies are sent, at each revision. `None` until this member has read it.
    pub fn configuration(&self) -> watch::Receiver<Option<Arc<CompiledMesh>>> {
        self.compiled.clone()
    }

    /// The last revisions of the configuration, in order. Empty until this member has read it.
    pub fn revisions(&self) -> Vec<Revision> {
        self.compiled.borrow().as_ref().map_or_default(|compiled| compiled.recent().to_vec())
    }
}
