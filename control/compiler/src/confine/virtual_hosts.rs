//! Confines the copies of routes that aliases and fallbacks have put into virtual hosts.
//!
//! The routes themselves were confined for the hosts that they name. A copy serves another host, so it needs more:
//!
//! - The author of an alias must have authority over the route. Otherwise a tenant could serve the backend of another
//!   namespace under a name that the policies of that namespace do not cover.
//! - Other namespaces decide how many hosts fall back to a route. So those copies have a quota of their own, and a
//!   namespace that exceeds it loses only its copies.

use std::{collections::HashMap, sync::Arc};

use model::{CompiledRoute, Origin, RouteList, VirtualHost};
use resources::{Kind, StoredResource};

use super::{Confined, Confinement, quota::QUOTA};
use crate::{
    mesh::namespace_trust::{is_by_tenant, is_confined_in},
    translate::resource_of,
};

/// The resource of each route of a list.
pub(super) type Authors<'a> = Vec<Option<&'a StoredResource>>;

impl<'a> Confinement<'a> {
    /// Confines the virtual hosts of one table.
    pub(crate) fn virtual_hosts(self, mut hosts: Vec<VirtualHost>) -> Vec<Confined<VirtualHost>> {
        let snapshot = &self.mesh.snapshot;
        // Many hosts share one list of fallbacks, so its resources are looked up once.
        let mut authors = HashMap::<_, Authors<'a>>::new();
        let mut copied_bytes = HashMap::<&str, usize>::new();
        for list in hosts.iter().flat_map(|host| &host.lists).filter(|list| list.origin != Origin::Own) {
            let find = || list.routes.iter().map(|route| self.author_of(route)).collect();
            let authors = authors.entry(Arc::as_ptr(&list.routes)).or_insert_with(find);
            for (route, author) in list.routes.iter().zip(authors).filter(|_| list.origin == Origin::Fallback) {
                if let Some(author) = author.filter(|author| is_by_tenant(snapshot, author)) {
                    *copied_bytes.entry(&author.id().namespace).or_default() += route.encoded.len();
                }
            }
        }
        for VirtualHost { lists, .. } in &mut hosts {
            for list in lists {
                let authors = || &authors[&Arc::as_ptr(&list.routes)];
                match &list.origin {
                    Origin::Own => {}
                    Origin::Alias(source) => {
                        let alias = resource_of(snapshot, source);
                        retain(list, authors(), |author| {
                            alias.is_some_and(|alias| !is_confined_in(snapshot, alias, &author.id().namespace))
                        });
                    }
                    Origin::Fallback => retain(list, authors(), |author| {
                        copied_bytes.get(&*author.id().namespace).is_none_or(|bytes| *bytes <= QUOTA.bytes)
                    }),
                }
            }
        }
        hosts.into_iter().map(Confined).collect()
    }

    /// The resource that a route comes from. `None` for the routes of the compiler and of an `IngressClass`, which stay
    /// in every copy because they may block a client or a path.
    fn author_of(self, route: &CompiledRoute) -> Option<&'a StoredResource> {
        let stored = resource_of(&self.mesh.snapshot, &route.source)?;
        (stored.id().kind != Kind::ConfigMap).then_some(stored)
    }
}

/// Keeps the routes whose authors pass the test, and those without an author.
pub(super) fn retain(list: &mut RouteList, authors: &Authors<'_>, is_kept: impl Fn(&StoredResource) -> bool) {
    if !authors.iter().flatten().all(|author| is_kept(author)) {
        let kept = list.routes.iter().zip(authors).filter(|(_, author)| author.is_none_or(&is_kept));
        list.routes = kept.map(|(route, _)| route.clone()).collect();
    }
}
