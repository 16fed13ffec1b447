//! The proxies that get their configuration from this member.

use std::sync::Arc;

use config::Compiled;
use proto::mesh::ProxyState;
use tokio::sync::watch;
use types::Revision;

use super::wire;
use crate::registry::Registry;

/// The connected proxies, and the revisions that they are sent.
#[derive(Clone, Debug)]
pub struct ConnectedProxies {
    registry: Registry,
    compiled: watch::Receiver<Option<Arc<Compiled>>>,
}

impl ConnectedProxies {
    pub(crate) fn new(registry: Registry, compiled: watch::Receiver<Option<Arc<Compiled>>>) -> Self {
        Self { registry, compiled }
    }

    /// What each proxy was sent, has acknowledged and has rejected.
    pub fn list(&self) -> Vec<ProxyState> {
        self.registry.list().into_iter().map(wire::proxy).collect()
    }

    /// The last revisions of the configuration, in order. Empty until this member has read it.
    pub fn revisions(&self) -> Vec<Revision> {
        self.compiled.borrow().as_ref().map(|compiled| compiled.recent().to_vec()).unwrap_or_default()
    }
}
