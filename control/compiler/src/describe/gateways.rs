//! Compares the declared Gateways with the proxies that serve them.

use std::{collections::BTreeSet, sync::Arc};

use ingress_nginx::settings;
use resources::{
    Id, Kind, StoredResource,
    kinds::{gateway::Gateway, gateway_api::KubernetesGateway, ingress::Ingress, workload_entry::WorkloadEntry},
    selects,
};

use super::MeshDescription;
use crate::{
    NodeType, Proxy, Snapshot,
    mesh::{
        Mesh,
        gateway_api::{Resolver, gateway_of},
        gateway_deployments::{is_served, listener_error},
        ingress::{Class, has_certificate},
        istio_gateways::{own_gateways, serves},
    },
};

impl MeshDescription {
    /// The Gateways that have a listener which accepts no connections, each with the reason. `namespaces`: where
    /// gateway proxies run. A Gateway of Istio takes its Secrets from there.
    pub fn broken_gateways(&self, namespaces: &BTreeSet<&str>) -> Vec<(Id, String)> {
        self.compiled().map_or_default(|compiled| broken(&compiled, namespaces))
    }

    /// The Gateways of both APIs, and the classes with Ingresses, that none of `proxies` serves. Gateways of another
    /// controller's class are left out.
    pub fn unserved_gateways(&self, proxies: &[Arc<Proxy>]) -> Vec<Id> {
        let Some(compiled) = self.compiled() else { return Vec::new() };
        let snapshot = &compiled.snapshot;
        let proxies: Vec<_> = proxies.iter().filter(|proxy| proxy.node_type == NodeType::Gateway).collect();
        let of_istio = own_gateways(snapshot)
            .filter(|(stored, gateway)| !proxies.iter().any(|proxy| serves(snapshot, proxy, stored, gateway)))
            .map(|(stored, _)| stored.id().clone());
        let served = proxies.iter().filter_map(|proxy| gateway_of(snapshot, &proxy.namespace, &proxy.labels));
        let served: BTreeSet<_> = served.map(|(stored, _)| stored.id()).collect();
        let of_gateway_api =
            snapshot.stored_ids(Kind::KubernetesGateway).filter(|id| is_served(&compiled, id) && !served.contains(id));
        let served = proxies.iter().filter_map(|proxy| Class::of_proxy(snapshot, &proxy.namespace, &proxy.labels));
        let served: BTreeSet<_> = served.map(|class| class.name).collect();
        let used = snapshot.all::<Ingress>().filter_map(|(stored, _)| Class::of_ingress(snapshot, stored));
        let classes: BTreeSet<_> = used
            .filter(|class| !served.contains(class.name))
            .map(|class| Id {
                kind: Kind::IngressClass,
                namespace: class.namespace().unwrap_or("ingress-class").to_owned(),
                name: class.name.to_owned(),
            })
            .collect();
        of_istio.chain(of_gateway_api).chain(classes).collect()
    }
}

/// As [`MeshDescription::broken_gateways`].
pub(super) fn broken(mesh: &Mesh, namespaces: &BTreeSet<&str>) -> Vec<(Id, String)> {
    let snapshot = &mesh.snapshot;
    let of_istio = own_gateways(snapshot).filter_map(|(stored, gateway)| {
        let missing = missing_secret(snapshot, gateway, namespaces)?;
        let reason = format!("the namespace of its proxy has no Secret {missing} with the certificates that it needs");
        Some((stored.id().clone(), reason))
    });
    let served = snapshot.all::<KubernetesGateway>().filter(|(stored, _)| is_served(mesh, stored.id()));
    let ingresses = snapshot.all::<Ingress>().filter_map(|(stored, _)| {
        let mut secrets = Class::of_ingress(snapshot, stored)?
            .serve(stored)
            .filter(|one| !one.annotations.value(settings::SSL_PASSTHROUGH))?
            .certificates();
        let (_, missing) = secrets.find(|(_, secret)| !has_certificate(snapshot, secret))?;
        Some((stored.id().clone(), format!("there is no {missing} with its certificate")))
    });
    of_istio
        .chain(ingresses)
        .chain(served.filter_map(|(stored, _)| Some((stored.id().clone(), listener_error(mesh, stored)?))))
        .collect()
}

/// Whether a gateway proxy serves a Gateway of either API, a `ListenerSet` or an Ingress. It serves no other kind.
pub(super) fn is_served_by(mesh: &Mesh, stored: &StoredResource, proxy: &Proxy) -> bool {
    let Proxy { namespace, labels, .. } = proxy;
    let snapshot = &mesh.snapshot;
    match stored.id().kind {
        Kind::Gateway => stored.spec().is_some_and(|gateway| serves(snapshot, proxy, stored, gateway)),
        Kind::KubernetesGateway | Kind::ListenerSet => {
            let gateway = Resolver::of(mesh).parent(stored).map_or(stored.id(), |parent| parent.gateway_id);
            gateway_of(snapshot, namespace, labels).is_some_and(|(own, _)| own.id() == gateway)
        }
        Kind::Ingress => {
            Class::of_proxy(snapshot, namespace, labels).is_some_and(|class| class.serve(stored).is_some())
        }
        _ => false,
    }
}

/// The first Secret that a server of the Gateway needs and that none of its proxies has.
fn missing_secret<'a>(snapshot: &Snapshot, gateway: &'a Gateway, namespaces: &BTreeSet<&str>) -> Option<&'a str> {
    let has_selected_workload = |namespace: &&str| {
        let mut workloads =
            snapshot.all_in::<WorkloadEntry>(namespace).filter_map(|stored| stored.spec::<WorkloadEntry>());
        workloads.any(|workload| selects(&gateway.selector, &workload.labels))
    };
    let selected: BTreeSet<_> = namespaces.iter().copied().filter(has_selected_workload).collect();
    // A gateway proxy need not be registered as a workload. Then it may be in any of the namespaces.
    let namespaces = if selected.is_empty() { namespaces } else { &selected };
    let secrets =
        |name: &str| namespaces.iter().filter_map(|namespace| snapshot.secret(namespace, name)).collect::<Vec<_>>();
    let has_certificate = |name: &str| secrets(name).iter().any(|secret| secret.certificate().is_some());
    let has_ca = |name: &str| secrets(name).iter().any(|secret| secret.ca_certificates().is_some());
    gateway.servers.iter().find_map(|server| {
        let tls = server.tls()?;
        let ca = tls.ca_secret().filter(|name| !has_ca(name) && !has_ca(&format!("{name}-cacert")));
        tls.certificate_secrets().into_iter().find(|name| !has_certificate(name)).or(ca)
    })
}
