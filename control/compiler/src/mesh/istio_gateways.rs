//! Which proxies serve one of Istio's Gateways. Its selector spans namespaces.
//!
//! - Any user who may create a pod chooses that pod's labels. So a pod serves another namespace's Gateway only if its
//!   own namespace is trusted.
//! - Outside Kubernetes, an administrator has bound the labels of each gateway, so the selector alone decides.

use std::collections::BTreeSet;

use resources::{
    StoredResource,
    kinds::{
        gateway::{Gateway, Server},
        gateway_api::GATEWAY_LABEL,
        ingress::CLASS_LABEL,
        workload_entry::{GATEWAY_TLS_MODE, TLS_MODE_LABEL, WorkloadEntry},
    },
    selects,
};
use types::pod::MANAGED_LABEL;

use super::{
    Mesh, Snapshot, east_west_gateway,
    istio_namespaces::is_left_to_istio,
    namespace_trust::{is_from_untrusted_namespace, is_trusted_name},
};
use crate::proxy::Proxy;

/// Whether a gateway proxy gets the servers of one of Istio's Gateways.
pub(crate) fn serves(snapshot: &Snapshot, proxy: &Proxy, stored: &StoredResource, gateway: &Gateway) -> bool {
    // A Gateway of the Gateway API, or an `IngressClass`, decides which namespaces its proxies serve. Others are
    // shared, as in Istio.
    let is_managed = [MANAGED_LABEL, GATEWAY_LABEL, CLASS_LABEL].iter().any(|label| proxy.labels.contains_key(*label));
    // The chart's east-west gateway carries the traffic of all namespaces, and serves nothing else.
    let is_east_west = proxy.pod.is_some() && east_west_gateway::listen_address(proxy).is_some();
    selects(&gateway.selector, &proxy.labels)
        && !is_east_west
        && (proxy.pod.is_none() || trusts_pods_of(snapshot, stored, &proxy.namespace))
        && !(is_managed && is_from_untrusted_namespace(snapshot, stored, &proxy.namespace))
}

/// The registered proxies that serve a Gateway.
pub(crate) fn serving_proxies(mesh: &Mesh, stored: &StoredResource, gateway: &Gateway) -> Vec<Proxy> {
    let selected = selected_proxies(mesh, gateway).into_iter();
    selected.filter(|proxy| serves(&mesh.snapshot, proxy, stored, gateway)).collect()
}

/// The namespaces of the registered proxies that serve a Gateway. These proxies take its Secrets from there.
pub(crate) fn serving_namespaces(mesh: &Mesh, stored: &StoredResource, gateway: &Gateway) -> BTreeSet<String> {
    serving_proxies(mesh, stored, gateway).into_iter().map(|proxy| proxy.namespace).collect()
}

/// The port that a server names, and the one at which the proxy listens for it.
pub(crate) fn port_numbers(mesh: &Mesh, proxy: &Proxy, server: &Server) -> Option<(u16, u16)> {
    let valid = |number: u32| u16::try_from(number).ok().filter(|number| *number != 0);
    let port = server.port.as_ref()?;
    let number = valid(port.number)?;
    Some((number, valid(port.target_port).unwrap_or_else(|| target_port(mesh, proxy, number))))
}

/// Where the proxy listens for a port. As in Istio, a Service in front of the proxy may map it to another one.
pub(crate) fn target_port(mesh: &Mesh, proxy: &Proxy, number: u16) -> u16 {
    let services = mesh.registry.serving(&proxy.namespace, &proxy.labels);
    let mut ports = services.iter().flat_map(|host| &host.ports).filter(|port| port.number == number);
    ports.find_map(|port| port.at_proxy(proxy)).unwrap_or(number)
}

/// Whether a Gateway selects proxies, of which each is a pod that the Gateway's namespace does not trust.
pub(crate) fn selects_only_untrusted_pods(mesh: &Mesh, stored: &StoredResource, gateway: &Gateway) -> bool {
    let selected = selected_proxies(mesh, gateway);
    !selected.is_empty()
        && selected.iter().all(|proxy| proxy.pod.is_some() && !trusts_pods_of(&mesh.snapshot, stored, &proxy.namespace))
}

/// The Gateways of Istio's API that this mesh has to serve. That leaves out each one that selects a gateway of Istio.
/// Any tenant can run a pod that looks like one. So such a pod counts only if the Gateway trusts it, or belongs to
/// Istio.
pub(crate) fn own_gateways(snapshot: &Snapshot) -> impl Iterator<Item = (&StoredResource, &Gateway)> {
    let all = snapshot.all::<Gateway>().map(|(stored, gateway)| (&**stored, gateway));
    let of_istio: Vec<_> = snapshot.all::<WorkloadEntry>().filter(|(_, pod)| pod.is_istio_gateway()).collect();
    all.filter(move |(stored, gateway)| {
        let mut selected = of_istio.iter().filter(|(_, pod)| selects(&gateway.selector, &pod.labels));
        !selected.any(|(pod, _)| {
            trusts_pods_of(snapshot, stored, &pod.id().namespace) || is_left_to_istio(snapshot, &stored.id().namespace)
        })
    })
}

fn trusts_pods_of(snapshot: &Snapshot, gateway: &StoredResource, namespace: &str) -> bool {
    gateway.id().namespace == namespace || is_trusted_name(snapshot, namespace)
}

/// The registered gateways with the labels of a Gateway's selector.
pub(crate) fn selected_proxies(mesh: &Mesh, gateway: &Gateway) -> Vec<Proxy> {
    let mut selected = Vec::new();
    for namespace in mesh.gateway_service_accounts.namespaces().collect::<BTreeSet<_>>() {
        for stored in mesh.snapshot.all_in::<WorkloadEntry>(namespace) {
            if let Some(entry) = stored.spec::<WorkloadEntry>()
                && entry.label(TLS_MODE_LABEL) == GATEWAY_TLS_MODE
                && selects(&gateway.selector, &entry.labels)
            {
                selected.push(Proxy::of_entry(&stored.id().name, namespace, entry));
            }
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{istio, mesh, with};

    #[test]
    fn a_gateway_is_ours_unless_istio_has_a_pod_for_it() {
        let servers = "servers: [{port: {number: 80, name: a, protocol: HTTP}, hosts: ['*']}]";
        let gateway = mesh(&istio("Gateway", "a", &format!("selector: {{istio: ingress}}, {servers}")));
        let of_istio = "meshstore.io/istio-gateway: 'true'";
        for (name, label, expected) in [
            ("p", of_istio, 0),
            ("istio-system/p", of_istio, 0),
            ("evil/p", of_istio, 1),
            ("p", "security.istio.io/tlsMode: disabled", 1),
        ] {
            let pod = istio("WorkloadEntry", name, &format!("address: 10.0.0.1, labels: {{istio: ingress, {label}}}"));
            assert_eq!(own_gateways(&with(&gateway, &pod)).count(), expected, "{name} {label}");
        }
    }
}
