//! Keeps the traffic of an owned host from the tenants that its [owners](HostOwners) do not admit, in each route table
//! and at each TLS port of a gateway.
//!
//! - A tenant's route for such a host is removed. It is not closed, because it would then take the owner's traffic.
//! - A tenant's wildcard would get the host wherever the owner has no route. So the host gets a virtual host or a
//!   filter chain of its own there, which serves it as if the tenant's route did not exist. Other tables and ports do
//!   not grow.
//! - The gateway cannot remove a login's cookie from a connection that it only forwards. So a tenant gets no such
//!   connection for a name to which browsers send the cookie of another namespace.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use model::{
    ChainAction, CompiledRoutes, FilterChain, Listener, Origin, RouteList, RouteTable, Source, Traffic, VirtualHost,
};
use resources::{Kind, StoredResource, kinds::route_settings::RouteSettings};
use types::names::BLACK_HOLE_CLUSTER;

use super::{
    cookie_domain::owns,
    host_owners::{HostOwners, widest_first},
    virtual_hosts::{Authors, retain},
};
use crate::{
    mesh::{Snapshot, gateway_api::permit_delegation, namespace_trust::is_by_tenant, ownership::claiming_names},
    translate::resource_of,
};

/// Caches the tenant of each route in a list, by the list's memory address. The entry holds the list, so that no other
/// list gets that address.
type Tenants<'a> = HashMap<usize, (CompiledRoutes, Authors<'a>)>;

/// The logins whose cookies browsers send to each name or wildcard.
pub(super) type CookieScopes<'a> = BTreeMap<String, Vec<Login<'a>>>;

/// A route with a login.
pub(super) struct Login<'a> {
    /// The resource that has attached the route with the login.
    route: &'a StoredResource,
    /// Whether the login also protects the names that its namespace may not route. A tenant's login does that only in
    /// a domain that was assigned to it. Otherwise it could claim a wide wildcard, and close the older hosts of others.
    has_authority: bool,
}

impl<'a> HostOwners<'a> {
    /// Whether the confinement of one virtual host of a table depends on the others. That is so if a tenant has routes
    /// for a wildcard: their copies share a quota, and the hosts of other owners may get virtual hosts of their own.
    pub(crate) fn spans_hosts(&self, table: &RouteTable) -> bool {
        let snapshot = &self.mesh.snapshot;
        let is_of_tenant = |source: &Source| {
            let stored = resource_of(snapshot, source).filter(|stored| stored.id().kind != Kind::ConfigMap);
            stored.is_some_and(|stored| is_by_tenant(snapshot, stored))
        };
        let lists = table.hosts().flat_map(|host| {
            host.lists.iter().filter(|list| list.origin == Origin::Fallback || host.domains[0].starts_with('*'))
        });
        // Many hosts share one list of fallbacks, so its resources are looked up once.
        let mut seen = HashSet::new();
        let mut routes = lists.filter(|list| seen.insert(Arc::as_ptr(&list.routes))).flat_map(|list| &*list.routes);
        routes.any(|route| is_of_tenant(&route.source) || is_of_tenant(&route.root))
    }

    /// Whether the confinement of one filter chain of a listener depends on the others. That is so if any of them
    /// forwards the connections of a tenant.
    pub(crate) fn spans_chains(&self, chains: &[FilterChain]) -> bool {
        chains.iter().any(|chain| self.tenant_of(chain).is_some())
    }

    fn tenant_of(&self, chain: &FilterChain) -> Option<&'a StoredResource> {
        chain.carries(Traffic::Tcp).then(|| self.tenant(&chain.source)).flatten()
    }

    /// Confines the routes of one table. Returns the hosts that have got a virtual host of their own.
    pub(crate) fn confine_table(&self, table: &mut RouteTable) -> Vec<String> {
        let mut tenants = Tenants::new();
        let mut wildcards = HashMap::new();
        table.retain_mut(|host| {
            let is_changed = self.confine_host(host, false, &mut tenants);
            let has_own_routes =
                host.lists.iter().any(|list| list.origin != Origin::Fallback && !list.routes.is_empty());
            let is_kept = !is_changed || has_own_routes || host.requires_https;
            if is_kept && host.domains[0].starts_with('*') {
                let has_tenant =
                    |list: &RouteList| self.tenants(&list.routes, &mut tenants).iter().any(Option::is_some);
                wildcards.insert(host.domains[0].clone(), host.lists.iter().any(has_tenant).then(|| host.clone()));
            }
            is_kept
        });
        if wildcards.values().all(Option::is_none) {
            return Vec::new();
        }
        let mut added = HashSet::new();
        for name in &*self.owned_names() {
            let covering = || covering_names(name).find_map(|wider| wildcards.get(&wider));
            let Some(Some(wildcard)) = (!table.contains(name)).then(covering).flatten() else { continue };
            let mut host = VirtualHost { domains: vec![name.clone()], ..wildcard.clone() };
            // The routes that are copied from the wildcard count in the quota for fallback routes.
            for list in host.lists.iter_mut().filter(|list| list.origin == Origin::Own) {
                list.origin = Origin::Fallback;
            }
            // If a covering wildcard has just got its own virtual host, this name needs one too. Otherwise it would
            // lose the routes that only its own owners admit.
            if self.confine_host(&mut host, true, &mut tenants)
                || claiming_names(name).any(|wider| added.contains(&wider))
            {
                *table.host(name) = host;
                added.insert(name.clone());
            }
        }
        added.into_iter().collect()
    }

    /// Removes the routes that the owners of a virtual host do not admit. Returns whether there were any.
    /// `is_copy`: the virtual host is a copy of a wildcard's, so not even an alias in it names the host.
    fn confine_host(&self, host: &mut VirtualHost, is_copy: bool, tenants: &mut Tenants<'a>) -> bool {
        let VirtualHost { domains, lists, .. } = host;
        let owners = LazyCell::new(|| self.owners(&domains[0]));
        let mut is_changed = false;
        for list in lists {
            let is_named = !is_copy && list.origin != Origin::Fallback;
            // An Ingress that names the host needs no check: ownership was checked when the host's Ingresses were
            // merged.
            let is_kept =
                |one: &StoredResource| is_named && one.id().kind == Kind::Ingress || owners.admit(one, is_named);
            let routes = list.routes.len();
            retain(list, self.tenants(&list.routes.clone(), tenants), is_kept);
            is_changed |= list.routes.len() < routes;
        }
        is_changed
    }

    /// Many hosts share one list of fallbacks, so its resources are looked up once.
    fn tenants<'t>(&self, routes: &CompiledRoutes, known: &'t mut Tenants<'a>) -> &'t Authors<'a> {
        let find = || (routes.clone(), routes.iter().map(|route| self.tenant(&route.root)).collect());
        &known.entry(Arc::as_ptr(routes).addr()).or_insert_with(find).1
    }

    /// Confines the filter chains that forward a tenant's connections by their SNI.
    pub(crate) fn confine_chains(&self, listener: &mut Listener) {
        let chains = &mut listener.chains;
        if listener.inspection.is_none() || !self.spans_chains(chains) {
            return;
        }
        let tenants: Vec<_> = chains.iter().map(|chain| self.tenant_of(chain)).collect();
        let mut before = BTreeMap::new();
        for (index, chain) in chains.iter().enumerate() {
            let names = &chain.matches.server_names;
            before.extend(
                names.iter().cloned().chain(names.is_empty().then(|| "*".to_owned())).map(|name| (name, index)),
            );
        }
        let scopes = self.cookie_scopes();
        let mut moved = BTreeMap::new();
        for name in widest_first(self.owned_names().iter().chain(before.keys()).chain(scopes.keys()).cloned()) {
            let is_admitted = |(wider, index): &(String, usize)| {
                tenants[*index].is_none_or(|tenant| {
                    self.owners(&name).admit(tenant, *wider == name) && !self.leaks_cookie(&scopes, tenant, &name)
                })
            };
            let mut candidates =
                covering_names(&name).filter_map(|wider| before.get(&wider).map(|index| (wider, *index)));
            let wanted = candidates.find(is_admitted).map(|(_, index)| index);
            let selected = |wider: String| moved.get(&wider).copied().or_else(|| Some(Some(*before.get(&wider)?)));
            if wanted != covering_names(&name).find_map(selected).flatten() {
                moved.insert(name.clone(), wanted);
            }
        }
        let black_hole = FilterChain::new(Source::default(), ChainAction::to_cluster(BLACK_HOLE_CLUSTER));
        let copy = |(name, index): (&String, &Option<usize>)| {
            let FilterChain { source, tls, action, .. } = index.map_or(&black_hole, |index| &chains[index]);
            FilterChain { tls: tls.clone(), ..FilterChain::new(source.clone(), action.clone()) }
                .for_names(vec![name.clone()])
        };
        let copies: Vec<_> = moved.iter().map(copy).collect();
        let kept = chains.drain(..).filter_map(|mut chain| {
            let mut names = std::mem::take(&mut chain.matches.server_names);
            let is_default = names.is_empty();
            names.retain(|name| !moved.contains_key(name));
            (is_default || !names.is_empty()).then(|| chain.for_names(names))
        });
        *chains = kept.chain(copies).collect();
    }

    /// Where browsers send the cookies of the logins of this gateway, and of the domain logins of administrators.
    pub(super) fn cookie_scopes(&self) -> CookieScopes<'a> {
        let snapshot = &self.mesh.snapshot;
        let mut scopes = CookieScopes::new();
        for (stored, settings) in snapshot.all::<RouteSettings>() {
            let Some(domain) = settings.oidc.as_ref().map(|client| &client.cookie_domain) else { continue };
            let namespace = &stored.id().namespace;
            let wildcard = format!("*.{domain}");
            let is_trusted = !self.is_confined(stored);
            let targets = settings.target_refs.iter().filter_map(|target| snapshot.get(&target.id(namespace)));
            for route in targets.flat_map(|target| with_roots(snapshot, target)) {
                let hosts = self.hosts_of(route);
                let is_served = || !hosts.is_empty() && (is_trusted || owns(self.mesh, route, namespace, &wildcard));
                let spans_domain = !domain.is_empty() && (!is_by_tenant(snapshot, stored) || is_served());
                let has_authority =
                    spans_domain && (is_trusted || self.owners(&wildcard).are_assigned(route.id().kind));
                for name in if spans_domain { vec![wildcard.clone(), domain.clone()] } else { hosts } {
                    scopes.entry(name).or_default().push(Login { route, has_authority });
                }
            }
        }
        scopes
    }

    /// Whether a connection of the tenant for this server name would carry the cookie of another namespace's login.
    pub(super) fn leaks_cookie(&self, scopes: &CookieScopes<'_>, tenant: &StoredResource, name: &str) -> bool {
        let mut logins = claiming_names(name).filter_map(|wider| scopes.get(&wider)).flatten();
        logins.any(|Login { route, has_authority }| {
            route.id().namespace != tenant.id().namespace && (*has_authority || self.admits(route, name))
        })
    }
}

/// A resource with routes, and the virtual services that may delegate to it.
fn with_roots<'a>(snapshot: &'a Snapshot, routes: &'a StoredResource) -> impl Iterator<Item = &'a StoredResource> {
    let roots = snapshot.attached(routes.id()).into_iter().filter(|root| root.id().kind == Kind::VirtualService);
    roots.filter(move |root| permit_delegation(snapshot, root.id(), routes.id()).is_ok()).chain([routes])
}

/// The names by which a proxy may select a virtual host or a filter chain for `name`, the most specific first.
fn covering_names(name: &str) -> impl Iterator<Item = String> {
    claiming_names(name).chain(["*".to_owned()])
}

#[cfg(test)]
mod tests;
