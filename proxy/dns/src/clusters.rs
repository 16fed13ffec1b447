//! DNS service discovery for `STRICT_DNS` and `LOGICAL_DNS` clusters.
//!
//! Owns: a task for each host name of each DNS cluster.
//! In:   DNS clusters, DNS responses.
//! Out:  the endpoints of each cluster, and a notification when they change.
//!
//! - The endpoints of a cluster are known after the first lookup of each of its names, even if a lookup fails.
//! - A failed lookup removes no address. NXDOMAIN or an empty response does.
//! - Requests to clusters never wait for DNS. Only the first request for a host outside the mesh does.

mod lookup_interval;
mod lookups;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use telemetry::Telemetry;
use tokio::sync::Notify;
use xds::{Dns, EndpointConfig};

use self::lookups::Lookups;
use crate::Resolver;

/// Whether a connection to `ip` would reach a socket that is bound to loopback.
pub fn is_on_loopback(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

/// The DNS clusters and their lookups.
pub struct DnsClusters {
    shared: Arc<LookupContext>,
    clusters: BTreeMap<Arc<str>, Lookups>,
}

/// The state that all lookups share.
struct LookupContext {
    resolver: Resolver,
    telemetry: Arc<Telemetry>,
    /// Maximum number of endpoints of one cluster; more are ignored.
    endpoints_max: usize,
    /// Whether any name may resolve to loopback. Otherwise only `localhost` does, which a namespace editor cannot
    /// declare.
    allows_loopback: bool,
    changed: Arc<Notify>,
}

impl DnsClusters {
    /// `endpoints_max`: of one cluster. `allows_loopback`: whether names other than `localhost` may resolve to
    /// loopback.
    pub fn new(resolver: Resolver, telemetry: Arc<Telemetry>, endpoints_max: usize, allows_loopback: bool) -> Self {
        let changed = Arc::new(Notify::new());
        Self {
            shared: Arc::new(LookupContext { resolver, telemetry, endpoints_max, allows_loopback, changed }),
            clusters: BTreeMap::new(),
        }
    }

    /// Notified when endpoints have changed.
    pub fn changed(&self) -> Arc<Notify> {
        self.shared.changed.clone()
    }

    /// Starts the lookups of a cluster. If only its settings have changed, known addresses stay.
    pub fn resolve(&mut self, cluster: &Arc<str>, dns: &Arc<Dns>) {
        let old = self.clusters.get(cluster);
        if old.is_some_and(|old| old.is_for(dns)) {
            return;
        }
        let lookups = Lookups::start(cluster, dns, old, &self.shared);
        self.clusters.insert(cluster.clone(), lookups);
    }

    /// The endpoints of a cluster; `None` before the first lookup of each name has completed.
    pub fn endpoints(&self, cluster: &str, dns: &Arc<Dns>) -> Option<Arc<Vec<EndpointConfig>>> {
        self.clusters.get(cluster).filter(|lookups| lookups.is_for(dns))?.endpoints()
    }

    /// The clusters that have lookups. [`Self::changed`] does not say which of them has changed.
    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.clusters.keys()
    }

    /// Stops the lookups of a cluster, if it has any.
    pub fn stop(&mut self, cluster: &str) {
        self.clusters.remove(cluster);
    }
}
