//! Keeps the clusters that a proxy may still use after its configuration has stopped referring to them.
//!
//! - Envoy looks up a cluster for each retry, and for each `ext_authz` check of a draining connection. Without the
//!   cluster, such a request fails, or passes unchecked.
//! - A proxy that has rejected its listeners or routes keeps using its old ones.
//! - The clusters of a deleted host are not retained.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use compiler::{Mesh, ProxyConfig, ResourceType};
use tokio::time::Instant;

use super::session::{Session, host_of};

/// Longer than the 45 seconds for which our agent, like Istio's, lets Envoy drain a listener.
pub(super) const DRAIN_TIME: Duration = Duration::from_mins(1);

/// Maximum number of hosts, and the longest name, that are retained because a client reports that it has them.
const RESUMED_HOSTS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 253;

/// The retained hosts of one stream.
#[derive(Default)]
pub(super) struct RetainedHosts {
    /// The hosts that draining connections may still use, each with the time at which it expires.
    draining: BTreeMap<String, Instant>,
    /// While the proxy rejects listeners or routes, the hosts that it had at that time.
    rejected: Option<BTreeSet<String>>,
}

impl RetainedHosts {
    /// Retains hosts for the [`DRAIN_TIME`].
    pub(super) fn drain(&mut self, hosts: Vec<String>) {
        self.draining.extend(hosts.into_iter().map(|host| (host, Instant::now() + DRAIN_TIME)));
    }

    /// Retains the hosts of the `clusters` with which an Envoy reconnects, if `config` lacks them: one may be the
    /// previous external authorizer. Returns whether there are any.
    pub(super) fn resume(&mut self, clusters: &[(String, String)], config: &ProxyConfig, mesh: &Mesh) -> bool {
        let mut providers = mesh.snapshot.mesh_config.extension_providers.iter();
        if !self.draining.is_empty() || !providers.any(|provider| provider.authorizer().is_some()) {
            return false;
        }
        let lacking = clusters.iter().filter(|(name, _)| config.resources(ResourceType::Cluster).get(name).is_none());
        let hosts: BTreeSet<_> =
            lacking.filter_map(|(name, _)| host_of(name)).filter(|host| host.len() <= NAME_BYTES_MAX).collect();
        self.drain(hosts.into_iter().take(RESUMED_HOSTS_MAX).collect());
        !self.draining.is_empty()
    }

    /// Tracks the NACKs of a session. Returns whether that has changed the hosts.
    pub(super) fn track_nacks(&mut self, session: &Session) -> bool {
        let is_rejected = session.has_rejected_referrers();
        let has_changed = is_rejected != self.rejected.is_some();
        if has_changed {
            self.rejected = is_rejected.then(|| session.hosts());
        }
        has_changed
    }

    /// When the next host expires.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.draining.values().min().copied()
    }

    /// Removes the expired hosts, and returns the others.
    pub(super) fn hosts(&mut self) -> BTreeSet<String> {
        self.draining.retain(|_, deadline| *deadline > Instant::now());
        self.draining.keys().chain(self.rejected.iter().flatten()).cloned().collect()
    }
}
