//! Decides at which addresses the proxies of other namespaces call a tenant's host.
//!
//! - The control plane drops the literal addresses that are refused, for all clients. The proxy checks those that DNS
//!   returns.
//! - Only an address that a tenant has written is dropped. A selected pod stays, also on its node's network, and so
//!   does a registered workload.

use std::{collections::BTreeSet, net::IpAddr, ptr};

use model::AddressLimits;
use resources::{
    Id,
    kinds::{service::Service, service_entry::ServiceEntry, workload_entry::WorkloadEntry},
};
use types::{effective_address, special_address_kind};

use super::{
    Host, Mesh,
    cluster_addresses::AddressRole,
    gateway_api::{Resolver, permit},
    namespace_trust::is_by_tenant,
};

/// The addresses of a host that [has address limits](Host::has_address_limits).
pub(crate) struct TenantAddresses<'a> {
    mesh: &'a Mesh,
    host: &'a Host,
    /// The dropped endpoints by identity, because another endpoint may rightly have the same address.
    dropped: BTreeSet<*const WorkloadEntry>,
}

impl<'a> TenantAddresses<'a> {
    pub(crate) fn new(mesh: &'a Mesh, host: &'a Host) -> Self {
        let mut dropped = BTreeSet::new();
        for Host { stored, workloads, listed, .. } in host.declarations() {
            let entry = stored.spec::<ServiceEntry>().filter(|_| is_by_tenant(&mesh.snapshot, stored));
            let written =
                workloads.iter().chain(listed).filter(|one| !one.is_by_workload && is_by_tenant(&mesh.snapshot, one));
            // A `WorkloadEntry` with the labels of a pod is a real pod, because admission rejects those labels from
            // users. An inline endpoint can forge them, so its address is always checked.
            let chosen = written.filter_map(|one| one.spec::<WorkloadEntry>()).filter(|one| !one.is_pod());
            let chosen = chosen.chain(entry.into_iter().flat_map(|entry| &entry.endpoints));
            dropped.extend(
                chosen.filter(|one| mesh.address_refusal(stored.id(), &one.address).is_some()).map(ptr::from_ref),
            );
        }
        Self { mesh, host, dropped }
    }

    /// Whether proxies get this endpoint of the host.
    pub(crate) fn allows(&self, endpoint: &WorkloadEntry) -> bool {
        !self.dropped.contains(&ptr::from_ref(endpoint))
    }

    /// The limits of a cluster that resolves names. The exceptions are the pods and Services that the host names and
    /// may call.
    pub(crate) fn limits(&self) -> AddressLimits {
        let Self { mesh, host, .. } = *self;
        let endpoints = host.endpoints().into_iter().map(|(_, endpoint)| endpoint.address.as_str());
        let mut named = BTreeSet::new();
        for name in endpoints.chain(host.external_name()) {
            named.insert(name.to_owned());
            // The name of an instance has one label more than that of its headless Service.
            let service = Resolver::of(mesh)
                .service_in_url(name)
                .or_else(|| Resolver::of(mesh).service_in_url(name.split_once('.')?.1));
            let Some(service) = service else { continue };
            named.extend(service.stored.spec::<Service>().into_iter().flat_map(Service::cluster_ips).cloned());
            if service.is_headless() {
                let ips = service.endpoints().into_iter().flat_map(|(_, endpoint)| endpoint.ips());
                named.extend(ips.map(|ip| ip.to_string()));
            }
        }
        named.retain(|name| name.parse::<IpAddr>().is_ok() && mesh.address_refusal(host.stored.id(), name).is_none());
        let allowed = named.into_iter().collect();
        AddressLimits { is_public_only: false, refused: mesh.cluster_addresses.ranges(), allowed }
    }
}

impl Mesh {
    /// Describes an address that the tenant's resource `referrer` may not lead to. `None` if the address is allowed, or
    /// if it is a name that only DNS can decide.
    pub(crate) fn address_refusal(&self, referrer: &Id, address: &str) -> Option<&'static str> {
        let literal = if address.trim_end_matches('.') == "localhost" { "127.0.0.1" } else { address };
        let ip = effective_address(literal.parse().ok()?);
        let is_granted = |target: &Id| permit(&self.snapshot, referrer, target).is_ok();
        let has_granted_service = |pod: &Id| {
            let entry = self.snapshot.get(pod).and_then(|stored| stored.spec::<WorkloadEntry>());
            let mut hosts = entry.into_iter().flat_map(|entry| self.registry.serving(&pod.namespace, &entry.labels));
            hosts.any(|host| is_granted(host.stored.id()))
        };
        let owners = self.cluster_addresses.owners(&ip.to_string());
        let by_owner = owners.iter().rev().find_map(|(role, id)| match role {
            AddressRole::Node => Some("the address of a node"),
            AddressRole::ClusterIp if !is_granted(id) => Some("a cluster IP of another namespace"),
            AddressRole::Pod if id.namespace != referrer.namespace && !has_granted_service(id) => {
                Some("a pod of another namespace")
            }
            _ => None,
        });
        // A node also has an address in the network of its pods, such as that of its bridge.
        let is_vacant =
            owners.iter().all(|(role, _)| *role > AddressRole::Pod) && self.cluster_addresses.is_in_pod_network(ip);
        special_address_kind(ip).or(by_owner).or(is_vacant.then_some("an address of the pod network without a pod"))
    }
}

#[cfg(test)]
mod tests {
    use resources::Kind;

    use super::*;
    use crate::testing::{mesh, with};

    #[test]
    fn a_pod_of_another_namespace_needs_a_grant_for_its_service() {
        let pod = "{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: web, namespace: bank}, \
                   spec: {address: 10.244.1.5, labels: {app: web, meshstore.io/pod-uid: u, meshstore.io/pod-second-address: fd00-1--5}}}";
        let service = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: bank}, spec: {selector: {app: web}, ports: [{port: 80}]}}";
        let grant = "{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, metadata: {name: a, namespace: bank}, \
                     spec: {from: [{group: '', kind: Service, namespace: friend}], to: [{group: '', kind: Service}]}}";
        let now = Mesh::new(with(&with(&mesh(pod), service), grant), None);
        assert_eq!(now.cluster_addresses.ranges(), ["10.244.1.0/24", "fd00:1::/64"]);
        for (namespace, address, is_refused) in [
            ("bank", "10.244.1.5", false),
            ("friend", "10.244.1.5", false),
            ("shop", "10.244.1.5", true),
            ("shop", "::ffff:10.244.1.5", true),
            ("bank", "10.244.1.1", true),
            ("friend", "fd00:1::5", false),
            ("shop", "fd00:1:0::5", true),
            ("bank", "fd00:1::1", true),
            ("shop", "169.254.169.254", true),
            ("shop", "localhost", true),
            ("shop", "10.200.0.50", false),
            ("shop", "example.com", false),
        ] {
            let refusal = now.address_refusal(&Id::new(Kind::Service, namespace, "a"), address);
            assert_eq!(refusal.is_some(), is_refused, "{namespace} {address}");
        }
    }
}
