//! VHDS: assembles the route tables whose virtual hosts arrive one by one. So a change of one host sends a gateway only
//! that host.
//!
//! - The proxy subscribes to all virtual hosts, and never on demand. So no request waits for the control plane.
//! - The control plane sends all changes of a revision in one response, and each table has at least one virtual host. A
//!   table without any is either incomplete or about to be removed, so it is not assembled.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    mem,
    sync::Arc,
    time::Instant,
};

use types::names::table_of_virtual_host;
use xds::RouteTable;

use super::SnapshotBuilder;

/// The name that subscribes to all resources of a type.
pub(crate) const WILDCARD: &str = "*";

/// The encoded parts of the tables. All keys are the names of tables.
#[derive(Default)]
pub(super) struct VirtualHosts {
    /// Once a table has used VHDS, the proxy stays subscribed.
    is_subscribed: bool,
    /// The RDS resources.
    settings: BTreeMap<String, Vec<u8>>,
    /// The VHDS resources, by their own names.
    hosts: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    /// The tables with a part that has changed since they were assembled.
    changed: BTreeSet<String>,
    /// Why a table, or some of its virtual hosts, are rejected.
    rejected: BTreeMap<String, Vec<String>>,
}

impl VirtualHosts {
    pub(super) fn subscription(&self) -> HashSet<Arc<str>> {
        self.is_subscribed.then(|| WILDCARD.into()).into_iter().collect()
    }

    pub(super) fn insert_table(&mut self, name: &str, settings: Vec<u8>) {
        self.is_subscribed = true;
        self.settings.insert(name.to_owned(), settings);
        self.changed.insert(name.to_owned());
    }

    pub(super) fn remove_table(&mut self, name: &str) {
        self.settings.remove(name);
        self.rejected.remove(name);
    }

    pub(super) fn insert(&mut self, name: &str, host: Vec<u8>) {
        let table = table_of_virtual_host(name);
        // A saved virtual host may have outlived its table. Only a subscription lets the control plane remove it.
        self.is_subscribed = true;
        self.hosts.entry(table.to_owned()).or_default().insert(name.to_owned(), host);
        self.changed.insert(table.to_owned());
    }

    pub(super) fn remove(&mut self, name: &str) {
        let table = table_of_virtual_host(name);
        let Some(hosts) = self.hosts.get_mut(table) else { return };
        hosts.remove(name);
        if hosts.is_empty() {
            self.hosts.remove(table);
        }
        self.changed.insert(table.to_owned());
    }
}

impl SnapshotBuilder {
    /// Accepts a new version of each table whose parts have changed. Only the changed virtual hosts are parsed.
    pub(super) fn assemble_tables(&mut self, now: Instant) {
        let VirtualHosts { settings, hosts, changed, rejected, .. } = &mut self.virtual_hosts;
        for name in mem::take(changed) {
            rejected.remove(&name);
            let Some((settings, hosts)) = settings.get(&name).zip(hosts.get(&name)) else { continue };
            let hosts: Vec<_> = hosts.values().map(Vec::as_slice).collect();
            let table = RouteTable::of_parts(settings, &hosts, self.routes.get(&*name).map(|(table, _)| &**table));
            let errors = match table {
                Ok(mut table) => {
                    let errors = mem::take(&mut table.rejected);
                    self.routes.insert(table.name.clone(), (Arc::new(table), now + self.warming));
                    errors
                }
                Err(error) => vec![error],
            };
            rejected.insert(name.clone(), errors.iter().map(|error| format!("{name}: {error}")).collect());
        }
    }

    /// Why virtual hosts are rejected, after the last build. Each VHDS response is rejected until all of them are
    /// valid.
    pub(crate) fn rejected_virtual_hosts(&self) -> impl Iterator<Item = String> {
        self.virtual_hosts.rejected.values().flatten().cloned()
    }
}
