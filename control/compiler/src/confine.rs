//! Limits each route, virtual host and listener to the authority of its authors: a setting reaches only what its
//! namespace may reach.
//!
//! Owns: [`Confined`], the only form in which the back end accepts them; the table of [`fields`]; each namespace's
//!       quota.
//! In:   each resource of a tenant, when it enters a snapshot; the routes, virtual hosts and listeners of the [`model`]
//!       for one proxy, with all attached policies.
//! Out:  the same values, in which all that a tenant may not do is closed or left out; the [`violations`] of a
//!       resource, for its author.
//!
//! - A new field reaches no shared proxy until the table lists it.
//! - The later passes read only the model and its sources. So they confine a new API or policy without knowing it.
//! - Editors and the users of untrusted Kubernetes namespaces are treated alike. Administrators are not confined.
//! - The proxies of a tenant's own namespace call whatever that tenant names.
//!
//! The [owners of hosts](HostOwners) confine each whole route table and each TLS port of a gateway. They remove a route
//! on another namespace's host, because even a closed route would take the owner's requests.

mod admission;
mod client_identity;
mod clusters;
mod cookie_domain;
mod destinations;
mod fields;
mod host_owners;
mod listeners;
mod owned_hosts;
pub(crate) mod quota;
mod secrets;
mod servers;
mod violations;
mod virtual_hosts;

use std::sync::Arc;

use model::{Action, Backend, Cause, Client, HttpRoute, Policy, PolicyKind, Reason, Source, Target};
use resources::{Kind, StoredResource};

use crate::{
    mesh::{Mesh, namespace_trust::is_confined_in},
    proxy::{NodeType, Proxy},
    translate::resource_of,
};
use destinations::Call;

pub use admission::refusals;
pub(crate) use clusters::confine_host;
pub(crate) use host_owners::HostOwners;
pub(crate) use servers::servers;
pub(crate) use violations::{closed_routes, closures, violations};

/// The reason of a host that belongs to another namespace.
const HOST_NOT_PERMITTED: &str = "HostNotPermitted";

/// A part of the model that has passed the confinement for one proxy. Only this module can make one.
#[derive(Debug, derive_more::Deref)]
pub(crate) struct Confined<T>(T);

/// The confinement for the proxies of one namespace.
#[derive(Clone, Copy)]
pub(crate) struct Confinement<'a> {
    mesh: &'a Mesh,
    namespace: &'a str,
    node_type: NodeType,
    client: Client,
}

impl<'a> Confinement<'a> {
    pub(crate) fn of(mesh: &'a Mesh, proxy: &'a Proxy) -> Self {
        Self { mesh, namespace: &proxy.namespace, node_type: proxy.node_type, client: proxy.client }
    }

    pub(crate) fn http(self, mut route: HttpRoute) -> Confined<HttpRoute> {
        self.confine_route(&mut route, &mut Vec::new());
        Confined(route)
    }

    /// `refused` gets the reason for each destination that the route may not call.
    fn confine_route(self, route: &mut HttpRoute, refused: &mut Vec<Reason>) {
        if let Some(reason) = self.withheld_secret(route) {
            refused.push(reason.clone());
            route.policies.retain(|policy| policy.kind.secret().is_none());
            route.close(Cause::Unenforceable, reason);
        }
        self.close_if_costly(route);
        if let Some(reason) = route.rules.iter().find_map(|rule| self.closure(&rule.source)) {
            return route.close(Cause::Unenforceable, reason);
        }
        let call = Call {
            root: if let [root, _] = &route.rules[..] { Some(&root.source) } else { None },
            hosts: &route.hosts,
            rewrites_host: route.all_policies().any(|policy| policy.kind.rewritten_host().is_some()),
        };
        if let Action::Forward(backends) = &mut route.action {
            self.confine_backends(backends, call, refused);
        }
        if let Err(reason) = self.confine_policies(&mut route.policies, call, refused) {
            route.close(Cause::Unenforceable, reason);
        }
        if let Some(reason) = self.forged_client_identity(route) {
            refused.push(reason.clone());
            route.close(Cause::Unenforceable, reason);
        }
        if let Some(reason) = self.foreign_cookie_domain(route) {
            refused.push(reason.clone());
            route.policies.retain(|policy| !matches!(*policy.kind, PolicyKind::Login(_)));
            route.close(Cause::Unenforceable, reason);
        }
    }

    fn confine_backends(self, backends: &mut [Backend], call: Call<'_>, refused: &mut Vec<Reason>) {
        for backend in backends {
            let mut result = self.confine_policies(&mut backend.policies, call, refused);
            if let Target::Destination(destination) = &mut backend.target {
                result = result
                    .and(self.confine_destination(destination, call).inspect_err(|reason| refused.push(reason.clone())))
                    .and(self.closure(&destination.source).map_or(Ok(()), Err));
            }
            if let Err(reason) = result {
                backend.close(Cause::Unenforceable, reason);
            }
        }
    }

    /// Removes the policies that call a forbidden destination. Fails unless those are only mirrors and error pages,
    /// without which a request is served.
    fn confine_policies(
        self,
        policies: &mut Vec<Policy>,
        call: Call<'_>,
        refused: &mut Vec<Reason>,
    ) -> Result<(), Reason> {
        let mut result = Ok(());
        policies.retain_mut(|policy| {
            let Err(reason) = self.confine_policy(policy, call) else { return true };
            refused.push(reason.clone());
            if !matches!(*policy.kind, PolicyKind::Mirror(..) | PolicyKind::ErrorPages(_)) {
                result = Err(reason);
            }
            false
        });
        result
    }

    fn confine_policy(self, policy: &mut Policy, call: Call<'_>) -> Result<(), Reason> {
        if policy.kind.destination().is_none() {
            return Ok(());
        }
        let kind = Arc::make_mut(&mut policy.kind);
        if let PolicyKind::Login(login) = kind {
            login.is_untrusted = self.tenant(&policy.source).is_some();
        }
        self.confine_destination(kind.destination_mut().expect("both methods know the same kinds"), call)
    }

    /// Why all that `source` configures is closed: its resource exceeds the quota, or the table withholds a protection.
    fn closure(self, source: &Source) -> Option<Reason> {
        let stored = resource_of(&self.mesh.snapshot, source)?;
        quota::excess_of(self.mesh, source).or_else(|| fields::closure(stored, source, self.namespace))
    }

    /// The resource of a source, if a tenant of another namespace than the proxy's has written it.
    fn tenant(self, source: &Source) -> Option<&'a StoredResource> {
        let stored = resource_of(&self.mesh.snapshot, source)?;
        // A `ConfigMap` is not confined as a tenant's resource, because an administrator has made it the settings of an
        // `IngressClass`.
        let is_of_class = stored.id().kind == Kind::ConfigMap;
        (!is_of_class && is_confined_in(&self.mesh.snapshot, stored, self.namespace)).then_some(stored)
    }
}

#[cfg(test)]
mod tests;
