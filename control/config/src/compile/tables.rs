//! Compiles route tables once for all proxies that get the same ones.

use std::{collections::BTreeMap, sync::Arc};

use proto::envoy::config::route::v3::RouteConfiguration;

use super::{Compiled, Provenance, ResourceMap, gateway::Gateways, on_demand, pod::CalledPod};
use crate::{
    mesh::{Read, record_read},
    proxy::{Proxy, Role},
};

/// A part of the routes of a proxy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RoutePart {
    /// All routes.
    Full,
    /// The routes that a proxy which uses on-demand xDS always has.
    Base,
    /// The routes of requests for a host, by the name that the workload calls.
    Host(Arc<str>),
    /// No routes, only the clusters of a host that a listener or its `ext_authz` filter refers to, by full name.
    Clusters(Arc<str>),
}

/// The route tables of a [`RoutePart`].
#[derive(Debug)]
pub(super) struct Tables {
    pub(super) named: Arc<ResourceMap>,
    /// Whether they route nothing.
    pub(super) is_empty: bool,
    pub(super) provenance: Provenance,
}

/// The properties of a proxy that its route tables depend on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RouteKey {
    role: Role,
    is_pod: bool,
    namespace: String,
    /// For a sidecar, only the labels that some rule matches on.
    labels: BTreeMap<String, String>,
}

impl Compiled {
    /// A part of the routes of `proxy`. `last`: the same part of its last configuration.
    pub(super) fn tables(&self, proxy: &Proxy, part: &RoutePart, last: Option<&Arc<Tables>>) -> Arc<Tables> {
        let is_current = |tables: &Tables| tables.provenance.is_current(&self.changes);
        if let Some(last) = last.filter(|last| is_current(last)) {
            return last.clone();
        }
        self.table_cache.get_or_insert_with((part.clone(), self.route_key(proxy)), is_current, || {
            let (tables, provenance) = self.compile(|| self.route_tables(proxy, part));
            let is_empty = tables.iter().all(|table| table.virtual_hosts.is_empty());
            Tables {
                named: self.encode(&tables, |table| &table.name, last.map(|last| &last.named)),
                is_empty,
                provenance,
            }
        })
    }

    fn route_tables(&self, proxy: &Proxy, part: &RoutePart) -> Vec<RouteConfiguration> {
        match (proxy.role, part) {
            (_, RoutePart::Clusters(name)) => {
                // The read is the whole result: a part gets the clusters of every host that its tables have read.
                record_read(|| Read::Host(name.to_string()));
                Vec::new()
            }
            (Role::Gateway, _) => Gateways { compiled: self, proxy }.route_tables(),
            (Role::Sidecar, RoutePart::Full) => vec![on_demand::full_table(self, proxy)],
            (Role::Sidecar, RoutePart::Base) => vec![on_demand::base_table(self, proxy)],
            (Role::Sidecar, RoutePart::Host(name)) => {
                let table = on_demand::host_table(self, proxy, name);
                let mut domains = table.virtual_hosts.iter().flat_map(|host| &host.domains);
                let is_claimed = domains.any(|domain| domain.split(':').next() == Some(name));
                let pod = (!is_claimed).then(|| CalledPod::find(self, proxy, name)).flatten();
                vec![pod.map_or(table, |pod| pod.table())]
            }
        }
    }

    pub(super) fn route_key(&self, proxy: &Proxy) -> RouteKey {
        let mut labels = proxy.labels.clone();
        // Labels that no rule matches on would only keep equivalent sidecars from sharing their tables.
        if proxy.role == Role::Sidecar {
            labels.retain(|label, _| self.source_labels.contains(label));
        }
        RouteKey { role: proxy.role, is_pod: proxy.pod.is_some(), namespace: proxy.namespace.clone(), labels }
    }
}
