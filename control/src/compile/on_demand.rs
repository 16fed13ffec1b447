//! The routes, clusters and endpoints of a proxy that loads hosts on demand.
//!
//! The sidecar's table `http_proxy` then has only the routes of wildcards and of hosts outside of the mesh. Its metadata
//! lists the domains of the mesh. Before the sidecar routes a request for one of these, it subscribes to `http_proxy/HOST`.
//! If that table has no virtual host for the request, `http_proxy` decides.
//!
//! - Both tables together route a request as the whole table does: the same code compiles them from fewer hosts.
//! - A proxy gets the clusters of the hosts that its listeners and route tables were compiled from. So does a gateway.
//! - The work for a revision depends on the hosts of the proxy, not on those of the mesh.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::envoy::config::route::v3::RouteConfiguration;

use super::{
    Compiled, Named, Origin, Proxy, named,
    names::HTTP_PROXY_ROUTES,
    outbound::http_proxy_routes,
    selection::Selection,
    tables::{Part, Tables},
    view::{self, CompiledHost},
    wire,
};
use crate::mesh::Mesh;

/// The metadata of a route table that lists the domains for which a sidecar has to ask.
const METADATA: &str = "meshstore.on_demand";
/// The longest name of a host. Source: RFC 1035.
const NAME_BYTES_MAX: usize = 253;

/// What a proxy that can load hosts on demand has asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Demand {
    /// While the mesh has at most this many hosts, the proxy gets all of them.
    pub(crate) preloaded_max: usize,
    /// The hosts that its workload calls, by the names that it uses.
    pub(crate) hosts: BTreeSet<Arc<str>>,
}

impl Demand {
    pub(crate) fn new(preloaded_max: usize) -> Self {
        Self { preloaded_max, hosts: BTreeSet::new() }
    }

    /// Follows a change of the subscribed route tables. Returns whether the hosts have changed.
    pub(crate) fn change(&mut self, subscribe: &[String], unsubscribe: &[String]) -> bool {
        let mut has_changed = false;
        for host in subscribe.iter().filter_map(|table| host_of(table)) {
            has_changed |= self.hosts.insert(host.into());
        }
        for host in unsubscribe.iter().filter_map(|table| host_of(table)) {
            has_changed |= self.hosts.remove(host);
        }
        has_changed
    }
}

fn host_of(table: &str) -> Option<&str> {
    table.strip_prefix(HTTP_PROXY_ROUTES)?.strip_prefix('/').filter(|host| host.len() <= NAME_BYTES_MAX)
}

/// The table `http_proxy`.
pub(super) fn base_table(mesh: &Mesh, proxy: &Proxy) -> RouteConfiguration {
    let wildcards = Selection::Only(mesh.host_names.wildcards().cloned().collect());
    let domains = wire::list(mesh.host_names.domains().map(|domain| wire::text(domain)).collect());
    let metadata = wire::metadata([(METADATA, wire::fields([("domains", domains)]))]);
    RouteConfiguration { metadata: Some(metadata), ..http_proxy_routes(mesh, proxy, &wildcards) }
}

/// The table `http_proxy/NAME`. It is empty if the mesh has no such host.
pub(super) fn host_table(mesh: &Mesh, proxy: &Proxy, name: &str) -> RouteConfiguration {
    let candidates = Selection::Only(mesh.host_names.candidates(name, &proxy.namespace));
    let mut table = http_proxy_routes(mesh, proxy, &candidates);
    table.name = format!("{HTTP_PROXY_ROUTES}/{name}");
    table.virtual_hosts.retain(|host| host.domains != ["*"]);
    table
}

/// The part of the mesh that one proxy uses. Its pieces are shared with other proxies.
#[derive(Clone, Debug, Default)]
pub(super) struct Used {
    pub(super) routes: Arc<Named>,
    pub(super) clusters: Arc<Named>,
    pub(super) endpoints: Arc<Named>,
    tables: BTreeMap<Part, Arc<Tables>>,
    /// By full name.
    hosts: BTreeMap<Arc<str>, UsedHost>,
}

#[derive(Clone, Debug)]
struct UsedHost {
    /// `None` if the proxy sees no such host.
    compiled: Option<Arc<CompiledHost>>,
    origin: Origin,
}

impl Used {
    /// The number of names that the proxy has asked for and that lead to no host.
    pub(super) fn unknown_names(&self) -> usize {
        let exists = |name: &str| self.hosts.get(name).is_some_and(|host| host.compiled.is_some());
        let is_known = |tables: &Tables| tables.origin.reads.hosts().any(|name| !name.starts_with('*') && exists(name));
        self.tables.iter().filter(|(part, tables)| **part != Part::Base && !is_known(tables)).count()
    }
}

impl Compiled {
    /// What `proxy` uses. `own`: what its listeners were compiled from. What did not change is taken from `last`.
    pub(super) fn used(&self, proxy: &Proxy, demand: &Demand, own: &Origin, last: &Used) -> Used {
        let parts = std::iter::once(Part::Base).chain(demand.hosts.iter().cloned().map(Part::Host));
        let tables: BTreeMap<_, _> =
            parts.map(|part| (part.clone(), self.tables(proxy, part.clone(), last.tables.get(&part)))).collect();
        let origins = tables.values().map(|tables| &tables.origin).chain([own]);
        let names: BTreeSet<_> = origins.flat_map(|origin| origin.reads.hosts()).collect();
        let hosts: BTreeMap<_, _> = names.into_iter().map(|name| self.used_host(proxy, name, last)).collect();
        let compiled = || hosts.values().filter_map(|host| host.compiled.as_ref());
        Used {
            routes: named(tables.values().flat_map(|tables| tables.named.values().cloned()), Some(&last.routes)),
            clusters: named(compiled().flat_map(|host| host.clusters.iter().cloned()), Some(&last.clusters)),
            endpoints: named(compiled().flat_map(|host| host.endpoints.iter().cloned()), Some(&last.endpoints)),
            tables,
            hosts,
        }
    }

    /// Whether [`Self::used`] would give `last` again for unchanged listeners. It allocates nothing: most changes do not concern
    /// most proxies.
    pub(super) fn still_uses(&self, demand: &Demand, last: &Used) -> bool {
        let asked = last.tables.keys().filter_map(|part| if let Part::Host(name) = part { Some(name) } else { None });
        let origins = last.tables.values().map(|tables| &tables.origin);
        let mut origins = origins.chain(last.hosts.values().map(|host| &host.origin));
        asked.eq(&demand.hosts) && origins.all(|origin| origin.is_current(&self.changes))
    }

    fn used_host(&self, proxy: &Proxy, name: &str, last: &Used) -> (Arc<str>, UsedHost) {
        match last.hosts.get_key_value(name) {
            Some((name, host)) if host.origin.is_current(&self.changes) => (name.clone(), host.clone()),
            _ => {
                let (compiled, reads) = view::host(&self.caller(proxy), name, self.inputs(), &self.pool);
                (name.into(), UsedHost { compiled, origin: Origin::new(reads, &self.changes) })
            }
        }
    }
}
