//! Compiles route tables once for all proxies that get the same ones.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use proto::envoy::config::route::v3::RouteConfiguration;

use super::{Compiled, Named, Origin, Proxy, Role, on_demand, outbound, selection::Selection};

/// A part of the routes of a proxy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// All routes.
    Whole,
    /// The routes that a proxy which loads hosts on demand always has.
    Base,
    /// The routes of requests for a host, by the name that the workload calls.
    Host(Arc<str>),
}

/// The route tables of a [`Part`].
#[derive(Debug)]
pub(super) struct Tables {
    pub(super) named: Arc<Named>,
    pub(super) origin: Origin,
}

/// The properties of a proxy that its route tables depend on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RouteKey {
    role: Role,
    namespace: String,
    /// For a sidecar: only the labels that some rule asks for.
    labels: BTreeMap<String, String>,
    tunnels: bool,
}

/// The route tables that proxies use. Proxies choose their labels and hosts, so unused tables are forgotten.
#[derive(Debug, Default)]
pub(super) struct TablePool(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    tables: BTreeMap<(Part, RouteKey), Weak<Tables>>,
    /// With more tables than this, unused ones are forgotten.
    tables_max: usize,
}

impl Known {
    fn insert(&mut self, key: (Part, RouteKey), tables: &Arc<Tables>) {
        self.tables.insert(key, Arc::downgrade(tables));
        if self.tables.len() > self.tables_max {
            self.tables.retain(|_, tables| tables.strong_count() > 0);
            self.tables_max = 2 * self.tables.len() + 100;
        }
    }
}

impl Compiled {
    /// A part of the routes of `proxy`. `last`: the same part of its last configuration.
    pub(super) fn tables(&self, proxy: &Proxy, part: Part, last: Option<&Arc<Tables>>) -> Arc<Tables> {
        if let Some(last) = last.filter(|last| last.origin.is_current(&self.changes)) {
            return last.clone();
        }
        let key = (part, self.route_key(proxy));
        let known = self.table_pool.0.lock().tables.get(&key).and_then(Weak::upgrade);
        if let Some(tables) = known.filter(|tables| tables.origin.is_current(&self.changes)) {
            return tables;
        }
        let (tables, origin) = self.compile(|| self.route_tables(proxy, &key.0));
        let named = self.encode(&tables, |table| &table.name, last.map(|last| &last.named));
        let tables = Arc::new(Tables { named, origin });
        self.table_pool.0.lock().insert(key, &tables);
        tables
    }

    fn route_tables(&self, proxy: &Proxy, part: &Part) -> Vec<RouteConfiguration> {
        match (proxy.role, part) {
            (Role::Gateway, _) => self.gateways(proxy).route_tables(),
            (Role::Sidecar, Part::Whole) => vec![outbound::http_proxy_routes(self, proxy, &Selection::All)],
            (Role::Sidecar, Part::Base) => vec![on_demand::base_table(self, proxy)],
            (Role::Sidecar, Part::Host(name)) => vec![on_demand::host_table(self, proxy, name)],
        }
    }

    fn route_key(&self, proxy: &Proxy) -> RouteKey {
        let mut labels = proxy.labels.clone();
        if proxy.role == Role::Sidecar {
            labels.retain(|label, _| self.source_labels.contains(label));
        }
        RouteKey { role: proxy.role, namespace: proxy.namespace.clone(), labels, tunnels: proxy.tunnels }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{mesh, sidecar, trust_domain};

    #[test]
    fn used_tables_are_shared_and_unused_ones_forgotten() {
        let compiled = Compiled::new(mesh(""), &trust_domain(), None);
        let tables = |app, host: usize| compiled.tables(&sidecar(app), Part::Host(host.to_string().into()), None);
        let used = tables("a", 0);
        for host in 1..500 {
            tables("a", host);
        }
        assert!(Arc::ptr_eq(&used, &tables("b", 0)));
        assert!(compiled.table_pool.0.lock().tables.len() < 200);
    }
}
