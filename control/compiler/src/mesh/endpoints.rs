//! The endpoints that `EndpointSlice`s and `Endpoints` list for a Service, as workloads.
//!
//! An endpoint that is a pod of the Service's namespace has that pod's identity and labels. A pod of another namespace
//! does not. Otherwise a tenant could make a shared gateway call any pod with the gateway's identity, as in
//! CVE-2021-25740.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use resources::{
    Id, Kind, Resource, Spec, StoredResource, UID_ANNOTATION,
    kinds::{
        endpoints::{EndpointPort, EndpointSlice, Endpoints, SERVICE_LABEL},
        service::{Service, TargetPort},
        workload_entry::WorkloadEntry,
    },
    selects,
};
use types::pod::{NODE_LABEL, STATE_LABEL, UID_LABEL};

use super::{
    ChangedResource, Snapshot,
    cluster_addresses::{AddressRole, ClusterAddresses},
};

/// The Service whose listed addresses depend on a resource.
pub(crate) fn service_of(stored: &StoredResource) -> Option<Id> {
    let name = match stored.id().kind {
        Kind::Service | Kind::Endpoints => &stored.id().name,
        Kind::ServiceImport if stored.spec::<Service>().is_some() => &stored.id().name,
        Kind::EndpointSlice => stored.resource.labels.get(SERVICE_LABEL)?,
        _ => return None,
    };
    Some(Id { kind: Kind::Service, namespace: stored.id().namespace.clone(), name: name.clone() })
}

/// The Service to which an `EndpointSlice` or `Endpoints` adds its addresses.
pub(crate) fn listing_service<'a>(snapshot: &'a Snapshot, list: &StoredResource) -> Option<&'a Service> {
    let stored = snapshot.get(&service_of(list)?)?;
    let service = stored.spec::<Service>().filter(|service| service.external_name().is_none())?;
    let are_synced = stored.resource.is_from_kubernetes() && list.resource.is_from_kubernetes();
    (service.selector.is_empty() || are_synced).then_some(service)
}

/// The Services whose listed workloads a change may affect.
pub(super) fn affected_services(snapshot: &Snapshot, changed: &[ChangedResource]) -> BTreeSet<Id> {
    let mut affected = BTreeSet::new();
    let mut pods = BTreeMap::<_, BTreeSet<IpAddr>>::new();
    for stored in changed.iter().flat_map(|change| change.before.iter().chain(&change.after)) {
        affected.extend(service_of(stored));
        if let Some(pod) = stored.spec::<WorkloadEntry>().filter(|entry| entry.is_pod()) {
            pods.entry(&stored.id().namespace).or_default().extend(pod.ips());
        }
    }
    for (namespace, addresses) in pods {
        let lists = snapshot.all_in::<EndpointSlice>(namespace).chain(snapshot.all_in::<Endpoints>(namespace));
        let is_changed = |address: &str| address.parse::<IpAddr>().is_ok_and(|ip| addresses.contains(&ip));
        let with_pod = lists.filter(|list| listed_addresses(list).any(is_changed));
        affected.extend(with_pod.filter_map(|list| service_of(list)));
    }
    affected
}

/// The ready addresses that are listed for a Service, as workloads.
pub(super) fn listed_workloads(snapshot: &Snapshot, id: &Id, addresses: &ClusterAddresses) -> Vec<Arc<StoredResource>> {
    let slices = snapshot
        .all_in::<EndpointSlice>(&id.namespace)
        .filter(|slice| slice.resource.labels.get(SERVICE_LABEL) == Some(&id.name));
    let pod_at = |address| {
        let owners = addresses.owners(address).into_iter();
        let pods = owners.filter(|(role, pod)| *role == AddressRole::Pod && pod.namespace == id.namespace);
        pods.filter_map(|(_, pod)| snapshot.get(pod)).max_by(|left, right| left.age().cmp(&right.age()))
    };
    let mut workloads = Vec::new();
    let mut listed_pods = BTreeSet::new();
    for list in slices.chain(snapshot.get(&Id { kind: Kind::Endpoints, ..id.clone() })) {
        let Some(service) = listing_service(snapshot, list) else { continue };
        for (address, ports, node) in ready(list) {
            let pod = pod_at(address);
            let name = pod.map_or_else(|| format!("{}-{}", id.name, workloads.len()), |pod| pod.id().name.clone());
            let mut entry = entry(service, address, ports, pod.and_then(|pod| pod.spec()));
            // A dual-stack Service has a slice for each family, and both list the same pods. Pods on their node's
            // network share their addresses, so the ports count too.
            if pod.is_some() && !listed_pods.insert((name.clone(), entry.ports.clone())) {
                continue;
            }
            entry.labels.extend((!node.is_empty()).then(|| (NODE_LABEL.to_owned(), node.to_owned())));
            let mut resource =
                Resource::new(Id::new(Kind::WorkloadEntry, &id.namespace, &name), Spec::WorkloadEntry(entry));
            // The workload has the author of its list, so that confinement knows whether a tenant has chosen the
            // address.
            let uid = list.resource.annotations.get(UID_ANNOTATION);
            resource.annotations.extend(uid.map(|uid| (UID_ANNOTATION.to_owned(), uid.clone())));
            let stored = StoredResource::new(resource, list.created, list.modified);
            workloads.push(Arc::new(StoredResource { is_by_editor: list.is_by_editor, ..stored }));
        }
    }
    workloads
}

/// The ready addresses of an `EndpointSlice` or of `Endpoints`.
pub(crate) fn listed_addresses(list: &StoredResource) -> impl Iterator<Item = &str> {
    ready(list).map(|(address, ..)| address.as_str())
}

/// The ready addresses of a resource, with their ports and their nodes.
fn ready(list: &StoredResource) -> impl Iterator<Item = (&String, &[EndpointPort], &str)> {
    let of_slice = list.spec::<EndpointSlice>().into_iter().flat_map(|slice| {
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.ready != Some(false));
        ready.filter_map(|endpoint| Some((endpoint.addresses.first()?, &slice.ports[..], &*endpoint.node_name)))
    });
    let subsets = list.spec::<Endpoints>().into_iter().flat_map(|endpoints| &endpoints.subsets);
    of_slice
        .chain(subsets.flat_map(|subset| subset.addresses.iter().map(|address| (&address.ip, &subset.ports[..], ""))))
}

fn entry(service: &Service, address: &str, ports: &[EndpointPort], pod: Option<&WorkloadEntry>) -> WorkloadEntry {
    let ports = service.ports.iter().filter_map(|own| {
        let name = if let Some(TargetPort::Name(name)) = &own.target_port { name } else { &own.name };
        Some((name.clone(), ports.iter().find(|port| port.name == own.name)?.port))
    });
    let mut base = pod.cloned().unwrap_or_default();
    // The `EndpointSlice` or `Endpoints` decides the ports and the readiness. The pod's UID and state labels are
    // removed, since the pod would decide both if they stayed.
    base.labels.retain(|label, _| ![UID_LABEL, STATE_LABEL].contains(&label.as_str()));
    WorkloadEntry { address: address.to_owned(), ports: ports.collect(), ..base }
}

/// A workload as selectors see it. As in Istio, the labels of its `metadata` count too, and have precedence.
pub(super) fn with_all_labels(stored: &Arc<StoredResource>) -> Arc<StoredResource> {
    let outer = &stored.resource.labels;
    let mut complete = stored.clone();
    if stored.spec::<WorkloadEntry>().is_some_and(|entry| !selects(outer, &entry.labels))
        && let Spec::WorkloadEntry(entry) = &mut Arc::make_mut(&mut complete).resource.spec
    {
        entry.labels.extend(outer.clone());
    }
    complete
}

#[cfg(test)]
mod tests {
    use crate::{
        mesh::Mesh,
        testing::{mesh, with},
    };

    #[test]
    fn a_pod_is_an_endpoint_as_in_kubernetes() {
        let pod = "{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: a}, spec: {address: 10.0.0.1, \
                   ports: {http: 9}, labels: {app: db, meshstore.io/pod-uid: u, meshstore.io/pod-state: unready}}}";
        for publishes in [false, true] {
            let service = format!(
                "{{apiVersion: v1, kind: Service, metadata: {{name: db}}, spec: {{selector: {{app: db}}, \
                 publishNotReadyAddresses: {publishes}, ports: [{{name: http, port: 1}}, {{name: b, port: 2, targetPort: http}}]}}}}"
            );
            let now = Mesh::new(with(&mesh(pod), &service), None);
            let host = now.registry.first("db.default.svc.cluster.local").expect("declared");
            let (_, workload) = host.endpoints()[0];
            assert_eq!([0, 1].map(|at| host.ports[at].at(workload)), [Some(1), Some(9)]);
            assert_eq!(host.is_ready(workload), publishes);
        }
    }

    #[test]
    fn a_service_uses_its_endpoint_slices_until_it_has_a_selector() {
        let service = |rest| {
            format!("{{apiVersion: v1, kind: Service, metadata: {{name: db}}, spec: {{ports: [{{port: 1}}], {rest}}}}}")
        };
        let slice = |service| {
            format!(
                "{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {{name: a, labels: {{kubernetes.io/service-name: {service}}}}}, \
                 ports: [{{port: 2}}], endpoints: [{{addresses: [10.0.0.1]}}, {{addresses: [10.0.0.2], conditions: {{ready: false}}}}]}}"
            )
        };
        let older = "{apiVersion: v1, kind: Endpoints, metadata: {name: db}, subsets: [{addresses: [{ip: 10.0.0.3}], ports: [{port: 3}]}]}";
        let mut now = Mesh::new(mesh(&slice("db")), None);
        for (change, expected) in [
            (service(""), &[2][..]),
            (older.to_owned(), &[2, 3]),
            (slice("other"), &[3]),
            (service("selector: {app: db}"), &[]),
        ] {
            now = Mesh::new(with(&now.snapshot, &change), Some(&now));
            let host = now.registry.first("db.default.svc.cluster.local").expect("declared");
            let ports: Vec<_> =
                host.endpoints().iter().filter_map(|(_, workload)| host.ports[0].at(workload)).collect();
            assert_eq!(ports, expected, "{change}");
        }
    }

    #[test]
    fn the_slices_of_both_families_list_a_pod_once() {
        let service = "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {ports: [{port: 1}]}}";
        let slice = |name: &str, address: &str| {
            format!(
                "{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {{name: {name}, labels: {{kubernetes.io/service-name: db}}}}, \
                 ports: [{{port: 2}}], endpoints: [{{addresses: ['{address}']}}]}}"
            )
        };
        let pod = "{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: a}, spec: {address: 10.0.0.1, \
                   labels: {meshstore.io/pod-uid: u, meshstore.io/pod-second-address: fd00--1}}}";
        let before = Mesh::new(with(&with(&mesh(service), &slice("a", "10.0.0.1")), &slice("b", "fd00::1")), None);
        let after = Mesh::new(with(&before.snapshot, pod), Some(&before));
        let count =
            |now: &Mesh| now.registry.first("db.default.svc.cluster.local").expect("declared").endpoints().len();
        assert_eq!([count(&before), count(&after)], [2, 1]);
    }
}
