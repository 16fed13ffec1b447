//! VHDS: assembles the route tables whose virtual hosts arrive one by one. So a change of one host sends a gateway only
//! that host.
//!
//! - The proxy subscribes to all virtual hosts, and never on demand. So no request waits for the control plane.
//! - The control plane sends all changes of a revision in one response, and each table has at least one virtual host. A
//!   table without any is either incomplete or about to be removed, so it is not assembled.
//! - A change visits only its own virtual hosts. A table is assembled from all of them if its settings have changed,
//!   because routes inherit those, or if one of them is rejected. For that, the encoded virtual hosts stay in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Instant,
};

use types::names::table_of_virtual_host;
use xds::RouteTable;

use super::{SnapshotBuilder, Subscription};

/// The name that subscribes to all resources of a type.
pub(crate) const WILDCARD: &str = "*";

/// The encoded parts of the tables. All keys are the names of tables.
#[derive(Default)]
pub(super) struct VirtualHosts {
    /// Once a table has used VHDS, the proxy stays subscribed.
    pub(super) subscription: Subscription,
    /// The RDS resources.
    settings: BTreeMap<String, Vec<u8>>,
    /// The VHDS resources, by their own names.
    hosts: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    /// The tables with a part that has changed since they were assembled.
    changed: BTreeSet<String>,
    /// For each assembled table, the previous content of the virtual hosts that have changed since. `None` is a new
    /// virtual host. A table whose settings have changed has no entry.
    replaced: BTreeMap<String, BTreeMap<String, Option<Vec<u8>>>>,
    /// Why a table, or some of its virtual hosts, are rejected.
    rejected: BTreeMap<String, Vec<String>>,
}

impl VirtualHosts {
    fn subscribe(&mut self) {
        if !self.subscription.names.contains_key(WILDCARD) {
            self.subscription.acquire(&WILDCARD.into());
        }
    }

    pub(super) fn insert_table(&mut self, name: &str, settings: Vec<u8>) {
        self.subscribe();
        self.replaced.remove(name);
        self.settings.insert(name.to_owned(), settings);
        self.changed.insert(name.to_owned());
    }

    pub(super) fn remove_table(&mut self, name: &str) {
        self.settings.remove(name);
        self.replaced.remove(name);
        self.rejected.remove(name);
    }

    /// Replaces an encoded virtual host, or removes it if `new` is `None`.
    pub(super) fn set(&mut self, name: &str, new: Option<Vec<u8>>) {
        // A saved virtual host may have outlived its table. Only a subscription lets the control plane remove it.
        self.subscribe();
        let table = table_of_virtual_host(name);
        let hosts = self.hosts.entry(table.to_owned()).or_default();
        let old = if let Some(new) = new { hosts.insert(name.to_owned(), new) } else { hosts.remove(name) };
        if hosts.is_empty() {
            self.hosts.remove(table);
        }
        if let Some(replaced) = self.replaced.get_mut(table) {
            replaced.entry(name.to_owned()).or_insert(old);
        }
        self.changed.insert(table.to_owned());
    }
}

impl SnapshotBuilder {
    /// Accepts a new version of each table whose parts have changed. Only the changed virtual hosts are parsed.
    pub(super) fn assemble_tables(&mut self, now: Instant) {
        let VirtualHosts { settings, hosts, changed, replaced, rejected, .. } = &mut self.virtual_hosts;
        for name in mem::take(changed) {
            rejected.remove(&name);
            let old_hosts = replaced.remove(&name);
            let Some((settings, hosts)) = settings.get(&name).zip(hosts.get(&name)) else { continue };
            let earlier = self.routes.get(&name).map(Arc::as_ref);
            let updated = old_hosts.and_then(|old| {
                let removed: Vec<_> = old.values().flatten().map(Vec::as_slice).collect();
                let added: Vec<_> = old.keys().filter_map(|host| hosts.get(host)).map(Vec::as_slice).collect();
                earlier?.with_changes(&removed, &added)
            });
            let whole =
                || RouteTable::of_parts(settings, &hosts.values().map(Vec::as_slice).collect::<Vec<_>>(), earlier);
            let errors = match updated.map_or_else(whole, Ok) {
                Ok(mut table) => {
                    let errors = mem::take(&mut table.rejected);
                    self.routes.set(table.name.clone(), Some((Arc::new(table), now + self.warming)));
                    replaced.insert(name.clone(), BTreeMap::new());
                    errors
                }
                Err(error) => vec![error],
            };
            if !errors.is_empty() {
                rejected.insert(name.clone(), errors.iter().map(|error| format!("{name}: {error}")).collect());
            }
        }
    }

    /// Why virtual hosts are rejected, after the last build. Each VHDS response is rejected until all of them are
    /// valid.
    pub(crate) fn rejected_virtual_hosts(&self) -> impl Iterator<Item = String> {
        self.virtual_hosts.rejected.values().flatten().cloned()
    }
}
