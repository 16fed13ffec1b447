//! Virtual hosts, and the operations that make one from the routes of another.
//!
//! A gateway may have thousands of routes, and compiles each of them once. So a virtual host refers to
//! [`CompiledRoute`]s, which the next version of its table can share. An operation never looks into such a route. It
//! records the [`Origin`] of each copy, by which the confinement decides whether the copy may stay.

use std::{collections::BTreeMap, sync::Arc};

use crate::{HttpRoute, Source};

/// The routes for the requests to some domains.
#[derive(Clone, Debug, Default)]
pub struct VirtualHost {
    /// The name in logs and statistics.
    pub name: String,
    /// The names and wildcards that it serves. At a sidecar, they may have a port.
    pub domains: Vec<String>,
    /// Whether plaintext requests are redirected to HTTPS, before any route.
    pub requires_https: bool,
    /// The routes. A request gets the first one that matches.
    pub lists: Vec<RouteList>,
}

/// Consecutive routes of a virtual host that are there for the same reason.
#[derive(Clone, Debug, PartialEq)]
pub struct RouteList {
    /// Why the virtual host has these routes.
    pub origin: Origin,
    /// The routes, in their order.
    pub routes: CompiledRoutes,
}

/// Why a virtual host has some routes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The routes name the host, or the compiler has added them.
    Own,
    /// This field has made the host another name for the host of the routes.
    Alias(Source),
    /// The routes belong to a wildcard that covers the host. A proxy searches only one virtual host, so it needs a
    /// copy.
    Fallback,
}

/// An [`HttpRoute`] that has passed all stages of the compiler for one kind of proxy.
#[derive(Debug, PartialEq)]
pub struct CompiledRoute {
    /// The rule, path or annotation that the route was translated from.
    pub source: Source,
    /// The resource of its [root](HttpRoute::root), without a field.
    pub root: Source,
    /// The hosts of the service registry whose clusters the route needs.
    pub called_hosts: Box<[String]>,
    /// Whether some of its requests fail only because this kind of proxy cannot enforce a policy.
    pub is_unsupported: bool,
    /// What the back end has made of the route. Other stages read only its length.
    pub encoded: Box<[u8]>,
    /// The route after its confinement. It is kept only while a gateway is compiled for its description.
    pub model: Option<Box<HttpRoute>>,
}

/// Routes in their order. A clone shares them.
pub type CompiledRoutes = Arc<[Arc<CompiledRoute>]>;

/// The virtual hosts of a gateway's route table. Each has one domain.
#[derive(Clone, Debug, Default)]
pub struct RouteTable(BTreeMap<String, VirtualHost>);

impl VirtualHost {
    /// A virtual host with only its own routes.
    pub fn new(name: String, domains: Vec<String>, routes: CompiledRoutes) -> Self {
        Self { name, domains, requires_https: false, lists: vec![RouteList { origin: Origin::Own, routes }] }
    }

    /// All routes, in their order.
    pub fn routes(&self) -> impl Iterator<Item = &CompiledRoute> {
        self.lists.iter().flat_map(|list| &*list.routes).map(Arc::as_ref)
    }
}

impl RouteTable {
    /// The domains of the virtual hosts, in alphabetical order.
    pub fn domains(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The virtual hosts, in the alphabetical order of their domains.
    pub fn hosts(&self) -> impl Iterator<Item = &VirtualHost> {
        self.0.values()
    }

    /// Whether a virtual host has exactly this domain.
    pub fn contains(&self, domain: &str) -> bool {
        self.0.contains_key(domain)
    }

    /// The virtual host of a domain. A new one has no routes, so it responds with status 404.
    pub fn host(&mut self, domain: &str) -> &mut VirtualHost {
        let new = || VirtualHost { domains: vec![domain.to_owned()], ..VirtualHost::default() };
        self.0.entry(domain.to_owned()).or_insert_with(new)
    }

    /// Adds routes after those that a domain has.
    pub fn append(&mut self, domain: &str, routes: CompiledRoutes) {
        self.host(domain).lists.push(RouteList { origin: Origin::Own, routes });
    }

    /// Adds routes before those that a domain has.
    pub fn prepend(&mut self, domain: &str, routes: CompiledRoutes) {
        self.host(domain).lists.insert(0, RouteList { origin: Origin::Own, routes });
    }

    /// Adds routes at the end of each virtual host.
    pub fn append_to_all(&mut self, routes: &CompiledRoutes) {
        for host in self.0.values_mut() {
            host.lists.push(RouteList { origin: Origin::Own, routes: routes.clone() });
        }
    }

    /// Adds the routes of each domain of `later` after those that the domain has here.
    pub fn merge(&mut self, later: Self) {
        for (domain, mut host) in later.0 {
            self.host(&domain).lists.append(&mut host.lists);
        }
    }

    /// Removes the virtual hosts whose domains fail the test.
    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|domain, _| is_kept(domain));
    }

    /// As [`Self::retain`], but the test sees each whole virtual host, and may change it.
    pub fn retain_mut(&mut self, mut is_kept: impl FnMut(&mut VirtualHost) -> bool) {
        self.0.retain(|_, host| is_kept(host));
    }

    /// Removes the virtual host of a domain, and returns a table with only that one.
    pub fn take(&mut self, domain: &str) -> Option<Self> {
        self.0.remove_entry(domain).map(|entry| Self([entry].into()))
    }

    /// Makes `domain` serve nothing but these routes, such as a redirect. A domain that exists stays as it is.
    pub fn add_if_absent(&mut self, domain: &str, routes: impl FnOnce() -> CompiledRoutes) {
        if !self.contains(domain) {
            self.append(domain, routes());
        }
    }

    /// Appends the own routes of `wildcard` to each other domain that `falls_back`.
    pub fn add_fallback(&mut self, wildcard: &str, falls_back: impl Fn(&str) -> bool) {
        let own =
            self.0.get(wildcard).into_iter().flat_map(|host| &host.lists).filter(|list| list.origin == Origin::Own);
        let copies: Vec<_> =
            own.map(|list| RouteList { origin: Origin::Fallback, routes: list.routes.clone() }).collect();
        for (_, host) in self.0.iter_mut().filter(|(domain, _)| *domain != wildcard && falls_back(domain)) {
            host.lists.extend_from_slice(&copies);
        }
    }

    /// Gives `domain` a virtual host that serves its requests as the virtual host of `covering` does now.
    pub fn split_off(&mut self, domain: &str, covering: &str) {
        if let Some(wider) = self.0.get(covering) {
            self.0.insert(domain.to_owned(), VirtualHost { domains: vec![domain.to_owned()], ..wider.clone() });
        }
    }

    /// The virtual hosts, in the alphabetical order of their domains. They have no names yet.
    pub fn into_hosts(self) -> Vec<VirtualHost> {
        self.0.into_values().collect()
    }
}
