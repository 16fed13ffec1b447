//! The routes of a pod to a Service's node port, load balancer address or external IP.
//!
//! - They are the routes of the Service's cluster IP. kube-proxy would deliver plaintext, which a STRICT pod refuses.
//! - The calls of a Service whose pods have no sidecar pass through to kube-proxy, as do those to all other ports.
//! - `internalTrafficPolicy: Local` should not apply to these addresses. So such a Service's calls pass through too,
//!   unless it is STRICT.

use std::collections::BTreeSet;

use model::{Destination, VirtualHost};
use resources::{
    Id,
    kinds::{
        peer_authentication::MutualTlsMode,
        service::{Service, Topology},
        sidecar::OutboundTrafficMode,
    },
};

use super::{Router, default_routes};
use crate::{compile::CompiledMesh, encode::endpoints::mtls_mode, mesh::cluster_addresses::AddressRole, proxy::Proxy};

/// A virtual host for each port of `address` at which kube-proxy serves a Service.
pub(in crate::compile) fn frontend_routes(compiled: &CompiledMesh, proxy: &Proxy, address: &str) -> Vec<VirtualHost> {
    let owners = proxy.sidecar_pod().map_or_default(|_| compiled.cluster_addresses.owners(address));
    let mut services: Vec<(AddressRole, &Id)> = Vec::new();
    for (role, id) in &owners {
        match role {
            AddressRole::Node => services.extend(compiled.cluster_addresses.with_node_ports().map(|id| (*role, id))),
            AddressRole::LoadBalancer | AddressRole::ExternalIp => services.push((*role, id)),
            AddressRole::ClusterIp | AddressRole::Pod => {}
        }
    }
    // A tenant may give its Service any external IP, even the address of a pod or a cluster IP. Such an address gets no
    // routes here, because only the address of a node or a load balancer is commonly shared.
    let is_node = owners.iter().any(|(role, _)| *role == AddressRole::Node);
    if services.is_empty() || !is_node && owners.iter().any(|(role, _)| *role <= AddressRole::Pod) {
        return Vec::new();
    }
    services.sort_by_key(|(role, id)| (*role, compiled.snapshot.get(id).map(|stored| stored.age())));
    let sidecar = Router::new(compiled, proxy);
    let config = &compiled.snapshot.mesh_config;
    let mut taken = BTreeSet::new();
    let mut virtual_hosts = Vec::new();
    for (role, id) in services {
        let host = compiled.registry.first(&compiled.snapshot.domain.fqdn(&id.name, &id.namespace));
        let Some((host, service)) = host.and_then(|host| Some((host, host.stored.spec::<Service>()?))) else {
            continue;
        };
        let policies = compiled.peer_authentications.of(host.namespace());
        for port in &host.ports {
            let own = u32::from(port.number);
            let number = if role == AddressRole::Node { service.kube_proxy.node_ports.get(&own) } else { Some(&own) };
            let Some(&number) = number.filter(|number| taken.insert(**number)) else { continue };
            let is_imported =
                host.is_visible(&proxy.namespace) && sidecar.scope.imports(host.namespace(), &host.name, port.number);
            let uses_mtls = host.endpoints_at(port).into_iter().any(|(_, workload, target)| match host.topology() {
                Topology::SameNode => mtls_mode(config, &policies, port, workload, target) == MutualTlsMode::Strict,
                _ => config.supports_mtls(workload),
            });
            let routes = if is_imported && uses_mtls {
                sidecar.port_routes(&host.name, host, port)
            } else if role == AddressRole::ExternalIp
                && (is_imported || sidecar.scope.mode != OutboundTrafficMode::RegistryOnly)
            {
                // Without a route, the CIDR range of any tenant's ServiceEntry could take the call.
                default_routes(Destination::passthrough()).into()
            } else {
                continue;
            };
            let routes = sidecar.pipeline().compile(routes);
            let name = format!("{address}:{number}");
            virtual_hosts.push(VirtualHost::new(name.clone(), vec![name], routes));
        }
    }
    virtual_hosts
}
