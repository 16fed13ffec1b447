//! The routes of a pod to a Service's node port, load balancer address or external IP.
//!
//! - They are the routes of the Service's cluster IP. kube-proxy would deliver plaintext, which a STRICT pod refuses.
//! - A Service whose pods have no sidecar gets none. Its calls pass through to kube-proxy, as do those to all other ports.
//! - Neither does a Service with `internalTrafficPolicy: Local`, because that policy must not apply to these addresses.

use std::collections::BTreeSet;

use proto::envoy::config::route::v3::VirtualHost;
use resources::{
    Id,
    kinds::service::{Service, Topology},
};

use super::Router;
use crate::{
    compile::{CompiledMesh, endpoint::supports_mtls, rollouts::split_route},
    mesh::cluster_addresses::AddressRole,
    proxy::Proxy,
};

/// A virtual host for each port of `address` at which kube-proxy serves a Service.
pub(in crate::compile) fn frontend_routes(compiled: &CompiledMesh, proxy: &Proxy, address: &str) -> Vec<VirtualHost> {
    let owners = proxy.sidecar_pod().map(|_| compiled.cluster_addresses.owners(address)).unwrap_or_default();
    let mut services: Vec<(AddressRole, &Id)> = Vec::new();
    for (role, id) in &owners {
        match role {
            AddressRole::Node => services.extend(compiled.cluster_addresses.with_node_ports().map(|id| (*role, id))),
            AddressRole::LoadBalancer | AddressRole::ExternalIp => services.push((*role, id)),
            AddressRole::ClusterIp | AddressRole::Pod => {}
        }
    }
    // A tenant may give its Service any external IP. Only that of a node or a load balancer is commonly shared.
    let is_node = owners.iter().any(|(role, _)| *role == AddressRole::Node);
    if services.is_empty() || !is_node && owners.iter().any(|(role, _)| *role <= AddressRole::Pod) {
        return Vec::new();
    }
    services.sort_by_key(|(role, id)| (*role, compiled.snapshot.get(id).map(|stored| stored.age())));
    let sidecar = Router::new(compiled, proxy);
    let mut taken = BTreeSet::new();
    let mut virtual_hosts = Vec::new();
    for (role, id) in services {
        let host = compiled.registry.first(&compiled.snapshot.domain.fqdn(&id.name, &id.namespace));
        let Some((host, service)) = host.and_then(|host| Some((host, host.stored.spec::<Service>()?))) else {
            continue;
        };
        let is_routed = host.is_visible(&proxy.namespace)
            && host.topology() != Topology::SameNode
            && host.endpoints().iter().any(|(_, workload)| supports_mtls(workload));
        for port in &host.ports {
            let own = u32::from(port.number);
            let number = if role == AddressRole::Node { service.kube_proxy.node_ports.get(&own) } else { Some(&own) };
            let Some(&number) = number.filter(|number| taken.insert(**number)) else { continue };
            if is_routed && sidecar.scope.imports(host.namespace(), &host.name, port.number) {
                let mut routes = sidecar.port_routes(&host.name, host, port);
                for route in &mut routes {
                    split_route(route, compiled, &proxy.namespace);
                }
                let name = format!("{address}:{number}");
                virtual_hosts.push(VirtualHost { domains: vec![name.clone()], name, routes, ..Default::default() });
            }
        }
    }
    virtual_hosts
}
