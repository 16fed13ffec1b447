//! The one check for each destination that a tenant names for the proxy of another namespace, whatever field it is in.
//!
//! That proxy calls the destination with its own identity, and from its own place in the network. So a host of another
//! namespace needs a `ReferenceGrant`, and a name that DNS resolves gets [`AddressLimits`].

use model::{AddressLimits, Destination, Endpoints, Feature, Reason, Source};
use resources::{
    Id, Kind, Resolution, StoredResource, covers,
    kinds::{editor_grant::EditorGrant, service::Service},
};

use super::{Confined, Confinement};
use crate::{
    mesh::{
        Host,
        gateway_api::{NOT_PERMITTED, Resolver, how_to_grant, permit},
    },
    proxy::NodeType,
};

/// What the check has to know about the route of a destination.
#[derive(Clone, Copy, Default)]
pub(super) struct Call<'a> {
    /// The rule that delegates to the route. Its author chooses the hosts and the headers, so it needs the same rights
    /// as the delegate.
    pub(super) root: Option<&'a Source>,
    /// The hosts that the client has called.
    pub(super) hosts: &'a [String],
    pub(super) rewrites_host: bool,
}

impl Confinement<'_> {
    /// Confines a destination apart from its route, for its cluster. `None` if the proxy may not call it.
    pub(crate) fn destination(self, mut destination: Destination) -> Option<Confined<Destination>> {
        self.confine_destination(&mut destination, Call::default()).ok().map(|()| Confined(destination))
    }

    /// Whether `source` may call any host that the proxy sees, so that it can choose one at run time.
    pub(crate) fn may_call_any_host(self, source: &Source) -> bool {
        self.tenant(source).is_none()
    }

    pub(super) fn confine_destination(self, destination: &mut Destination, call: Call<'_>) -> Result<(), Reason> {
        let Destination { source, host, endpoints, .. } = destination;
        for source in [&*source].into_iter().chain(call.root) {
            let Some(tenant) = self.tenant(source) else { continue };
            let checked = match endpoints {
                Endpoints::Dns { limits, .. } => self.limits(tenant, host).map(|found| _ = limits.get_or_insert(found)),
                _ => self.check_host(tenant, host, call),
            };
            checked.map_err(|reason| Reason { source: source.clone(), ..reason })?;
        }
        Ok(())
    }

    /// Checks a host of the service registry. It is looked up as the proxy sees it, because the tenant may have
    /// declared its own host with the same name.
    fn check_host(self, tenant: &StoredResource, name: &str, call: Call<'_>) -> Result<(), Reason> {
        let host = self.mesh.registry.find(name, self.namespace).map(|host| &**host);
        self.check_grant(tenant, name, host)?;
        let Some(host) =
            host.filter(|host| host.resolution != Resolution::Static && host.is_confined_in(self.namespace))
        else {
            return Ok(());
        };
        if host.has_address_limits(self.namespace, self.node_type == NodeType::Gateway) {
            return self.check_client(name);
        }
        // The host's cluster has no address limits, because a sidecar's workload may call that name by itself. So a
        // tenant's route may send to it only the requests that were addressed to that name.
        let is_called = !call.hosts.is_empty() && call.hosts.iter().all(|called| covers(name, called));
        if is_called && !(host.resolution == Resolution::Passthrough && call.rewrites_host) {
            return Ok(());
        }
        Err(refusal(format!(
            "the sidecars of other namespaces reach {name} only through a ServiceEntry with endpoints, or an ExternalName"
        )))
    }

    /// Checks that the host belongs to the tenant, or that its namespace has granted it. The error does not reveal
    /// whether a Service exists.
    fn check_grant(self, tenant: &StoredResource, name: &str, host: Option<&Host>) -> Result<(), Reason> {
        let snapshot = &self.mesh.snapshot;
        let namespace = snapshot.domain.namespace_of(name).or_else(|| name.strip_suffix(".svc")?.split('.').nth(1));
        let by_name = || Some(Id::new(Kind::Service, namespace?, name.split('.').next()?));
        let Some(target) = host.map(|host| host.stored.id().clone()).or_else(by_name) else { return Ok(()) };
        if self.is_granted_to_editor(tenant, name, |grant| &grant.hostnames) {
            return Ok(());
        }
        permit(snapshot, tenant.id(), &target).map_err(|error| Reason {
            suggestion: how_to_grant(tenant.id(), &target),
            ..refusal(format!("the proxies of other namespaces get this route, and {}", error.message))
        })
    }

    /// The addresses at which the proxy may call a name from a URL.
    fn limits(self, tenant: &StoredResource, name: &str) -> Result<AddressLimits, Reason> {
        self.check_client(name)?;
        let service = Resolver::of(self.mesh).service_in_url(name);
        self.check_grant(tenant, name, service)?;
        let spec = service
            .filter(|host| host.stored.resource.is_from_kubernetes())
            .and_then(|host| host.stored.spec::<Service>());
        Ok(AddressLimits {
            // Without Kubernetes, nothing says which private addresses belong to other tenants.
            is_public_only: tenant.is_by_editor && !self.is_granted_to_editor(tenant, name, |grant| &grant.jwks_hosts),
            refused: self.mesh.cluster_addresses.ranges(),
            allowed: spec.into_iter().flat_map(Service::cluster_ips).cloned().collect(),
        })
    }

    fn check_client(self, name: &str) -> Result<(), Reason> {
        let reason = || refusal(format!("{} cannot check the addresses of {name}", self.client));
        self.client.has(Feature::AddressLimits).then_some(()).ok_or_else(reason)
    }

    /// Whether an editor has written the resource, and a grant of its namespace has the host in one of its lists.
    fn is_granted_to_editor(self, tenant: &StoredResource, name: &str, list: fn(&EditorGrant) -> &Vec<String>) -> bool {
        let grants =
            || self.mesh.snapshot.all_in::<EditorGrant>(&tenant.id().namespace).filter_map(|stored| stored.spec());
        tenant.is_by_editor && grants().flat_map(list).any(|pattern| covers(pattern, name))
    }
}

/// Why a destination is refused. The caller adds the source.
fn refusal(message: String) -> Reason {
    Reason { code: NOT_PERMITTED, message, ..Reason::default() }
}
