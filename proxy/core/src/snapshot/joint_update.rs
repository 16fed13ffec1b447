//! Switches the listeners and the route tables of a gateway together, if one revision changes both.
//!
//! A protection may move between a listener and a route. A request would pass neither if it met the listener of one
//! revision and the route of the other.
//!
//! - The old listeners and tables stay active until all new ones are ready, but no longer than the warming timeout.
//! - A connection gets its new listener a moment after the switch. Until then, it finds the old table, and the clusters
//!   of that table.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use xds::{ListenerConfig, RouteTable};

use super::{Snapshot, SnapshotBuilder, accepted::Active};

const VIRTUAL_HOSTS: &str = "type.googleapis.com/envoy.config.route.v3.VirtualHost";
/// How long new snapshots keep the route tables of a replaced listener. A short time is enough, because a connection
/// moves to the new listener as soon as its task runs.
const RETENTION: Duration = Duration::from_secs(1);

/// The tables of the listeners that the last joint update has replaced.
#[derive(Debug)]
pub(super) struct RetiredTables {
    /// The versions in the `Routes::Rds` of those listeners.
    versions: foldhash::HashSet<u64>,
    tables: Active<RouteTable>,
    pub(super) until: Instant,
}

impl RetiredTables {
    /// `old` is the last snapshot with the `replaced` listeners.
    pub(super) fn new<'a>(
        replaced: impl Iterator<Item = &'a Arc<ListenerConfig>>,
        old: &Snapshot,
        now: Instant,
    ) -> Self {
        let versions = replaced.flat_map(|listener| listener.route_versions()).collect();
        Self { versions, tables: old.routes.clone(), until: now + RETENTION }
    }

    /// The old table `name`, if `version` is that of a replaced listener.
    pub(super) fn get(&self, name: &str, version: u64) -> Option<&Arc<RouteTable>> {
        self.versions.contains(&version).then(|| self.tables.get(name))?
    }

    /// Whether a connection of a replaced listener may still be routed to this cluster.
    pub(super) fn uses_cluster(&self, name: &str) -> bool {
        !self.versions.is_empty() && self.tables.values().any(|table| table.clusters.contains(name))
    }
}

impl SnapshotBuilder {
    /// Call this before an LDS response is applied. It begins a joint update if virtual hosts will follow: when the
    /// control plane says so, and at the start of each stream.
    pub(crate) fn begin_listeners(&mut self, precedes_virtual_hosts: bool, now: Instant) {
        self.awaited_types.extend(precedes_virtual_hosts.then_some(VIRTUAL_HOSTS));
        if self.awaited_types.contains(VIRTUAL_HOSTS) {
            self.joint_update.get_or_insert(now + self.warming);
        }
    }
}
