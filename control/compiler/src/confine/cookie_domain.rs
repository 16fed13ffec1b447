//! Confines the cookie domain of a tenant's login.
//!
//! A browser sends the cookie of a domain to all its hosts. So a tenant's login may span only a domain whose wildcard
//! the tenant's namespace owns.

use model::{HttpRoute, PolicyKind, Reason};
use resources::{
    MESH, Spec, StoredResource,
    kinds::{
        gateway::{Gateway, gateway_id},
        gateway_api::{AttachmentPoint, Route},
    },
};

use super::{Confinement, HOST_NOT_PERMITTED};
use crate::{
    mesh::{
        Mesh,
        gateway_api::Resolver,
        ingress::{Class, HostOwner},
        ownership::GatewayOwner,
    },
    translate::resource_of,
};

impl Confinement<'_> {
    /// Why the login of a route may not have its cookie domain. `None` if it may.
    pub(super) fn foreign_cookie_domain(self, route: &HttpRoute) -> Option<Reason> {
        route.policies.iter().find_map(|policy| {
            let PolicyKind::Login(login) = &*policy.kind else { return None };
            let author = self.tenant(&policy.source).filter(|_| !login.cookie_domain.is_empty())?;
            let namespace = &author.id().namespace;
            let wildcard = format!("*.{}", login.cookie_domain);
            let root = resource_of(&self.mesh.snapshot, route.root());
            if root.is_some_and(|root| owns(self.mesh, root, namespace, &wildcard)) {
                return None;
            }
            let message = format!("the namespace {namespace} does not own {wildcard} at the route's gateway");
            Some(Reason {
                code: HOST_NOT_PERMITTED,
                suggestion: "remove cookieDomain, or ask the gateway's owner to assign that wildcard".to_owned(),
                ..Reason::new(policy.source.at("cookieDomain"), message)
            })
        })
    }
}

/// Whether `namespace` owns the wildcard at each gateway that the resource `routes` names.
pub(super) fn owns(mesh: &Mesh, routes: &StoredResource, namespace: &str, wildcard: &str) -> bool {
    let snapshot = &mesh.snapshot;
    match &routes.resource.spec {
        Spec::Ingress(_) => Class::of_ingress(snapshot, routes)
            .is_some_and(|class| HostOwner::of(class, wildcard).namespace == Some(namespace)),
        Spec::VirtualService(service) => {
            let of_matches = service.http.iter().flat_map(|rule| &rule.r#match).flat_map(|one| &one.gateways);
            let names = service.gateways.iter().chain(of_matches).filter(|name| *name != MESH);
            let mut gateways =
                names.filter_map(|name| snapshot.get(&gateway_id(name, &routes.id().namespace))?.spec::<Gateway>());
            gateways.all(|gateway| {
                let owner = GatewayOwner::of(snapshot, wildcard, |_, other| other.shares_proxies_with(gateway));
                owner.is_some_and(|owner| owner.assigns(wildcard, namespace))
            })
        }
        _ => Route::of(routes).is_some_and(|route| {
            let mut parents =
                route.parent_refs.iter().filter(|parent| parent.attachment_point() == AttachmentPoint::Gateway);
            parents.all(|parent| Resolver::of(mesh).assigns(route, parent, wildcard))
        }),
    }
}
