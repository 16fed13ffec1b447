//! Which Gateways in Kubernetes belong to this mesh, and what their Deployments and Services need.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use resources::{
    Id, Kind, StoredResource,
    kinds::gateway_api::{KubernetesGateway, ListenerSet},
};

use super::{Mesh, gateway_api::Resolver, ingress::Class, istio_namespaces::is_left_to_istio};

/// A Gateway or an `IngressClass` in Kubernetes that needs proxies.
#[derive(Clone, Debug)]
pub struct DeployedGateway {
    /// The synced Gateway or class.
    pub gateway: Arc<StoredResource>,
    /// Where its proxies run.
    pub namespace: String,
    /// The TCP ports of its listeners, and of those of its listener sets.
    pub ports: BTreeSet<u16>,
    /// The UDP ports of the same listeners. A gateway has at least one port of either protocol.
    pub udp_ports: BTreeSet<u16>,
    /// The `ConfigMap` of its `infrastructure.parametersRef`.
    pub parameters: Option<Arc<StoredResource>>,
    /// The drain time that the control plane sends to its proxies, if any.
    pub drain_time: Option<Duration>,
}

/// The synced, accepted Gateways of this mesh's classes, and its synced classes of Ingresses.
///
/// A listener keeps its port while a certificate is missing. Otherwise the Gateway could lose its load balancer's
/// address.
pub fn deployed_gateways(mesh: &Mesh) -> Vec<DeployedGateway> {
    let resolver = Resolver::of(mesh);
    let synced = mesh.snapshot.all::<KubernetesGateway>().filter(|(stored, _)| stored.resource.is_from_kubernetes());
    let synced = synced.filter(|(stored, _)| !is_left_to_istio(&mesh.snapshot, &stored.id().namespace));
    let deployed = synced.filter_map(|(stored, gateway)| {
        let listeners = resolver.declared(resolver.parent(stored).ok()?);
        let valid = listeners.iter().filter(|one| one.conflict.is_none() && one.spec.protocol().is_some());
        let ports = |is_udp: bool| -> BTreeSet<u16> {
            let of_protocol = valid.clone().filter(|one| one.spec.is_udp() == is_udp);
            of_protocol.filter_map(|one| u16::try_from(one.spec.port).ok()).collect()
        };
        let parameters = resolver.parameters(stored.id(), gateway).ok()?.cloned();
        Some(DeployedGateway {
            gateway: stored.clone(),
            namespace: stored.id().namespace.clone(),
            ports: ports(false),
            udp_ports: ports(true),
            parameters,
            drain_time: mesh.snapshot.mesh_config.drain_time(),
        })
    });
    let classes = Class::all(&mesh.snapshot).filter_map(|class| {
        let gateway = class.stored.filter(|stored| stored.resource.is_from_kubernetes())?.clone();
        let parameters = match class.parameters() {
            Some(id) => Some(mesh.snapshot.get(&id)?.clone()),
            None => None,
        };
        Some(DeployedGateway {
            gateway,
            namespace: class.namespace()?.to_owned(),
            ports: class.ports().into(),
            udp_ports: BTreeSet::new(),
            parameters,
            drain_time: class.drain_time().or(mesh.snapshot.mesh_config.drain_time()),
        })
    });
    deployed.filter(|gateway| !gateway.ports.is_empty() || !gateway.udp_ports.is_empty()).chain(classes).collect()
}

/// Why a Gateway, or the first of its listeners that has a fault, is not served.
pub(crate) fn listener_error(mesh: &Mesh, gateway: &StoredResource) -> Option<String> {
    let resolver = Resolver::of(mesh);
    match resolver.parent(gateway) {
        Ok(parent) => resolver.declared(parent).iter().find_map(|one| resolver.programmed(one).err()),
        Err(error) => Some(error),
    }
    .map(|error| error.message)
}

/// Whether this mesh is the controller of a class, of an Ingress, or of a parent of routes, in Kubernetes.
pub fn is_served(mesh: &Mesh, id: &Id) -> bool {
    let resolver = Resolver::of(mesh);
    let stored = mesh.snapshot.get(id);
    match id.kind {
        Kind::Service | Kind::ServiceEntry => true,
        Kind::IngressClass => Class::named(&mesh.snapshot, &id.name).is_some(),
        Kind::Ingress => stored.is_some_and(|stored| Class::of_ingress(&mesh.snapshot, stored).is_some()),
        Kind::GatewayClass => resolver.check_class(&id.name, true).is_ok(),
        Kind::KubernetesGateway => stored.is_some_and(|stored| {
            let class = stored.spec::<KubernetesGateway>().map(|gateway| &gateway.gateway_class_name);
            class.is_some_and(|class| resolver.check_class(class, stored.resource.is_from_kubernetes()).is_ok())
        }),
        Kind::ListenerSet => {
            let set = stored.and_then(|stored| stored.spec::<ListenerSet>());
            let parent = set.and_then(|set| set.parent_ref.target(&id.namespace).id());
            parent.is_some_and(|parent| parent.kind == Kind::KubernetesGateway && is_served(mesh, &parent))
        }
        _ => false,
    }
}
