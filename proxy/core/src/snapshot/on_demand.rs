//! On-demand xDS: loads the hosts of a large mesh when the workload first calls them.
//!
//! Owns: the hosts that requests wait for, the subscribed ones, and when each was used.
//! In:   `ProxyShared::load_host` from requests, captured connections and DNS queries.
//! Out:  subscriptions to route tables `http_proxy/HOST`. The control plane adds the clusters that they name.
//!
//! - The control plane decides: if its table `http_proxy` lists no domains of the mesh, it is complete.
//! - A name that may belong to the mesh is never treated as external. Without the control plane's response, the host
//!   comes from the standby configuration. If that lacks it, the call fails.
//! - A host that is loaded, and a name outside the mesh, need no xDS request and take no lock.
//! - At the limit, the least recently used host is evicted.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use agent::Limits;
use filters::without_port;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::{sync::Notify, time::Instant};
use types::names::{HTTP_PROXY_ROUTES, OTHER_PORTS_HOST};
use xds::{RouteTable, Routes, StandbyEntries};

use super::{Snapshot, Subscription, accepted::Active};

/// The size of the negative cache: names for which the mesh has no host. An application may request any number of them.
const UNKNOWN_NAMES_MAX: usize = 32;
/// The size of the negative cache for addresses. It is separate, so that mistyped names do not evict the address of an
/// external database.
const UNKNOWN_ADDRESSES_MAX: usize = 96;
/// The most hosts, and the most addresses, that are remembered as used, to be subscribed to once they need on-demand
/// xDS.
const USED_HOSTS_MAX: usize = 256;

/// After this silence of the control plane, hosts come from the standby configuration. A server usually takes
/// milliseconds.
const STANDBY_AFTER: Duration = Duration::from_millis(500);
/// After this silence, a call fails unless the standby configuration has its host. An operator who raises
/// `host-load-timeout` expects a slow control plane, so a third of that limit applies if it is longer.
const FAILURE_AFTER: Duration = Duration::from_millis(1_700);

/// The host whose routes a table has, if the table belongs to on-demand xDS.
pub(crate) fn host_of_table(table: &str) -> Option<&str> {
    table.strip_prefix(HTTP_PROXY_ROUTES)?.strip_prefix('/')
}

/// The host without its port and without a trailing dot.
pub(crate) fn host_of_authority(authority: &str) -> &str {
    let host = without_port(authority);
    host.strip_suffix('.').unwrap_or(host)
}

impl Snapshot {
    /// The table that routes requests for `authority`. `None` if it is missing: see `ProxyShared::load_host`.
    pub(crate) fn route_table<'a>(&'a self, routes: &'a Routes, authority: &str) -> Option<&'a Arc<RouteTable>> {
        let table = match routes {
            Routes::Rds(name, version) => self
                .retired_tables
                .as_ref()
                .and_then(|retired| retired.get(name, *version))
                .or_else(|| self.routes.get(name))?,
            Routes::Inline(table) => table,
        };
        let (Some(domains), Some(loaded)) = (&table.on_demand, &self.loaded) else { return Some(table) };
        let host = host_of_authority(authority);
        match loaded.table(host) {
            Some(own) if own.has_virtual_host(authority) => Some(own),
            None if domains.contains(host) => None,
            _ => Some(table),
        }
    }

    /// Whether the control plane lets the workload call a Service by this name. `false` if the name is not loaded.
    pub(crate) fn is_service_name(&self, name: &str) -> bool {
        let routes = Routes::rds(HTTP_PROXY_ROUTES);
        // No Service has port 0.
        let authority = format!("{name}:0");
        self.route_table(&routes, &authority).and_then(|table| table.virtual_host_name(&authority))
            == Some(OTHER_PORTS_HOST)
    }

    /// Whether some hosts or addresses come by on-demand xDS.
    pub(crate) fn is_on_demand(&self) -> bool {
        self.loaded.is_some()
    }

    /// Whether the routes of exactly this name or address have come by on-demand xDS.
    pub(crate) fn is_loaded(&self, host: &str) -> bool {
        self.loaded.as_ref().is_some_and(|loaded| loaded.table(host).is_some())
    }

    /// Whether the host of `authority` may belong to the mesh, and is not loaded.
    pub(crate) fn needs_loading(&self, authority: &str) -> bool {
        let Some(loaded) = &self.loaded else { return false };
        let host = host_of_authority(authority);
        loaded.table(host).is_none() && loaded.base.on_demand.as_ref().is_some_and(|domains| domains.contains(host))
    }
}

/// The hosts that calls wait for, on their way from the workers to the xDS client.
#[derive(Debug, Default)]
pub(crate) struct AwaitedHosts {
    hosts: Mutex<HashSet<Arc<str>>>,
    pub(crate) added: Notify,
    /// The awaited hosts that are to be loaded from the standby configuration.
    overdue: Mutex<HashSet<Arc<str>>>,
    pub(crate) overdue_added: Notify,
    pub(crate) snapshot_replaced: Notify,
    pub(crate) standby: Mutex<StandbyEntries>,
    /// Since when the control plane owes the proxy its routes. One clock serves all calls, so only the first calls of
    /// an outage wait for a server.
    unanswered_since: Mutex<Option<Instant>>,
}

impl AwaitedHosts {
    /// The state of a proxy that has not heard from a server yet.
    pub(crate) fn new() -> Self {
        Self { unanswered_since: Mutex::new(Some(Instant::now())), ..Self::default() }
    }

    /// Requests a host from the control plane, or from the standby configuration if the control plane is silent.
    /// Returns `false` if neither can be expected to have it. With too many hosts waiting, the caller's next attempt
    /// adds it.
    pub(crate) fn request(&self, host: &str, limits: &Limits) -> bool {
        let add = |hosts: &Mutex<HashSet<Arc<str>>>, added: &Notify| {
            let mut hosts = hosts.lock();
            if hosts.len() < limits.loaded_hosts_max {
                hosts.insert(host.into());
            }
            added.notify_one();
        };
        add(&self.hosts, &self.added);
        let silence = self.silence().unwrap_or_default();
        if silence >= STANDBY_AFTER && self.standby.lock().has(host) {
            add(&self.overdue, &self.overdue_added);
            return true;
        }
        silence < FAILURE_AFTER.max(limits.host_load_timeout / 3)
    }

    pub(crate) fn take(&self) -> HashSet<Arc<str>> {
        std::mem::take(&mut self.hosts.lock())
    }

    pub(crate) fn take_overdue(&self) -> HashSet<Arc<str>> {
        std::mem::take(&mut self.overdue.lock())
    }

    /// For how long the proxy has been without a server, or has waited for routes that it subscribed to.
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.unanswered_since.lock().map(|since| since.elapsed())
    }

    /// Starts the clock of [`Self::silence`], unless it is running.
    pub(crate) fn expect_response(&self) {
        self.unanswered_since.lock().get_or_insert_with(Instant::now);
    }

    /// Stops the clock of [`Self::silence`], because the control plane has responded.
    pub(crate) fn got_response(&self) {
        *self.unanswered_since.lock() = None;
    }
}

/// The hosts that a captured application has used without a subscription. If the mesh grows, they need one before the
/// control plane fails, and a pooled connection makes no new call that would load them.
pub(crate) struct UsedHosts {
    names: Cache<Box<str>, ()>,
    /// Addresses have a cache of their own. Most of them are outside the mesh, and must not evict the names.
    addresses: Cache<Box<str>, ()>,
}

impl UsedHosts {
    pub(crate) fn new() -> Self {
        Self { names: Cache::new(USED_HOSTS_MAX), addresses: Cache::new(USED_HOSTS_MAX) }
    }

    pub(crate) fn record(&self, host: &str) {
        let used = if types::ip_of_host(host).is_some() { &self.addresses } else { &self.names };
        if used.get(host).is_none() {
            used.insert(host.into(), ());
        }
    }

    pub(crate) fn all(&self) -> Vec<Box<str>> {
        self.names.iter().chain(self.addresses.iter()).map(|(host, ())| host).collect()
    }

    /// Requests, once, each host that now needs on-demand xDS.
    pub(crate) fn request_missing(&self, snapshot: &Snapshot, request: impl Fn(&str)) {
        for used in [&self.names, &self.addresses] {
            used.retain(|host, ()| {
                let is_missing = snapshot.needs_loading(host);
                if is_missing {
                    request(host);
                }
                !is_missing && !snapshot.is_loaded(host)
            });
        }
    }
}

/// When a host was used last, by a logical clock that counts snapshots. So requests read no clock, and rarely write.
type LastUse = Arc<AtomicU64>;

/// The loaded hosts of a snapshot.
#[derive(Debug)]
pub(super) struct LoadedHosts {
    base: Arc<RouteTable>,
    hosts: HashMap<Arc<str>, (Arc<RouteTable>, LastUse)>,
    now: u64,
}

impl LoadedHosts {
    /// The table of a host, which counts as used.
    fn table(&self, host: &str) -> Option<&Arc<RouteTable>> {
        let (table, used) = self.hosts.get(host)?;
        if used.load(Relaxed) < self.now {
            used.store(self.now, Relaxed);
        }
        Some(table)
    }
}

/// The hosts that the proxy subscribes to.
#[derive(Debug, Default)]
pub(crate) struct SubscribedHosts {
    hosts: HashMap<Arc<str>, LastUse>,
    /// The route tables of these hosts, and those that accepted listeners refer to.
    pub(super) route_names: Subscription,
    now: u64,
}

impl SubscribedHosts {
    /// Returns whether the host is new.
    pub(crate) fn add(&mut self, host: &str) -> bool {
        let is_new = !self.hosts.contains_key(host);
        if is_new {
            self.hosts.insert(host.into(), Arc::new(AtomicU64::new(self.now + 1)));
            self.route_names.acquire(&table_of(host).into());
        }
        is_new
    }

    pub(crate) fn count(&self) -> usize {
        self.hosts.len()
    }

    pub(crate) fn contains(&self, host: &str) -> bool {
        self.hosts.contains_key(host)
    }

    /// Keeps the hosts whose route tables `keep` accepts by name.
    pub(super) fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        for (host, _) in self.hosts.extract_if(|host, _| !keep(&table_of(host))) {
            self.route_names.release(&table_of(&host).into());
        }
    }

    /// Evicts the least recently used hosts beyond the limit. `snapshot` shows which names are not in the service
    /// registry.
    pub(crate) fn evict(&mut self, hosts_max: usize, snapshot: &Snapshot) {
        let table = |host: &str| snapshot.loaded.as_ref()?.hosts.get(host);
        let is_unknown = |host: &str| table(host).is_some_and(|(table, _)| table.is_empty());
        let is_address = |host: &str| types::ip_of_host(host).is_some();
        self.truncate(UNKNOWN_NAMES_MAX, |host| is_unknown(host) && !is_address(host));
        self.truncate(UNKNOWN_ADDRESSES_MAX, |host| is_unknown(host) && is_address(host));
        self.truncate(hosts_max, |_| true);
    }

    fn truncate(&mut self, max: usize, counts: impl Fn(&str) -> bool) {
        if self.hosts.len() <= max {
            return;
        }
        let counted = self.hosts.iter().filter(|(host, _)| counts(host));
        let mut by_use: Vec<_> = counted.map(|(host, used)| (used.load(Relaxed), host.clone())).collect();
        by_use.sort_unstable();
        for (_, host) in by_use.iter().rev().skip(max) {
            self.hosts.remove(host);
            self.route_names.release(&table_of(host).into());
        }
    }

    /// The hosts of the next snapshot, which has these tables. `None` if it has the whole mesh: then nothing is
    /// subscribed.
    pub(super) fn loaded(&mut self, tables: &Active<RouteTable>) -> Option<LoadedHosts> {
        let base = tables.get(HTTP_PROXY_ROUTES)?;
        if base.on_demand.is_none() {
            self.retain(|_| false);
            return None;
        }
        self.now += 1;
        let hosts = tables.iter().filter_map(|(name, table)| {
            let (host, used) = self.hosts.get_key_value(host_of_table(name)?)?;
            Some((host.clone(), (table.clone(), used.clone())))
        });
        Some(LoadedHosts { base: base.clone(), hosts: hosts.collect(), now: self.now })
    }
}

/// The name of the route table of a host.
pub(crate) fn table_of(host: &str) -> String {
    format!("{HTTP_PROXY_ROUTES}/{host}")
}
