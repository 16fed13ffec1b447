//! The endpoints that `EndpointSlice`s and `Endpoints` list for a Service, as workloads.

use std::sync::Arc;

use resources::{
    Id, Kind, Resource, Spec, StoredResource,
    kinds::{
        endpoints::{EndpointPort, EndpointSlice, Endpoints, SERVICE_LABEL},
        service::{Service, TargetPort},
        workload_entry::WorkloadEntry,
    },
    selects,
};

use super::Snapshot;

/// The Service whose listed addresses depend on a resource.
pub(crate) fn service_of(stored: &StoredResource) -> Option<Id> {
    let name = match stored.id().kind {
        Kind::Service | Kind::Endpoints => &stored.id().name,
        Kind::EndpointSlice => stored.resource.labels.get(SERVICE_LABEL)?,
        _ => return None,
    };
    Some(Id { kind: Kind::Service, namespace: stored.id().namespace.clone(), name: name.clone() })
}

pub(crate) fn without_selector<'a>(snapshot: &'a Snapshot, id: &Id) -> Option<&'a Service> {
    snapshot
        .get(id)?
        .spec::<Service>()
        .filter(|service| service.selector.is_empty() && service.external_name().is_none())
}

/// The ready addresses of a Service as workloads. `None` if it finds its workloads in another way.
pub(super) fn listed_workloads(snapshot: &Snapshot, id: &Id) -> Option<Vec<Arc<StoredResource>>> {
    let service = without_selector(snapshot, id)?;
    let slices = snapshot
        .all_in::<EndpointSlice>(&id.namespace)
        .filter(|slice| slice.resource.labels.get(SERVICE_LABEL) == Some(&id.name));
    let lists = slices.chain(snapshot.get(&Id { kind: Kind::Endpoints, ..id.clone() }));
    let workloads =
        lists.flat_map(|list| ready(list).map(move |(address, ports)| (list, entry(service, address, ports))));
    let stored = |(index, (list, entry)): (usize, (&Arc<StoredResource>, WorkloadEntry))| {
        let id =
            Id { kind: Kind::WorkloadEntry, namespace: id.namespace.clone(), name: format!("{}-{index}", id.name) };
        let resource = Resource::new(id, Spec::WorkloadEntry(entry));
        Arc::new(StoredResource::new(resource, list.created, list.modified))
    };
    Some(workloads.enumerate().map(stored).collect())
}

/// The ready addresses of a resource, with their ports.
fn ready(list: &StoredResource) -> impl Iterator<Item = (&String, &[EndpointPort])> {
    let of_slice = list.spec::<EndpointSlice>().into_iter().flat_map(|slice| {
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.ready != Some(false));
        ready.filter_map(|endpoint| Some((endpoint.addresses.first()?, &slice.ports[..])))
    });
    let subsets = list.spec::<Endpoints>().into_iter().flat_map(|endpoints| &endpoints.subsets);
    of_slice.chain(subsets.flat_map(|subset| subset.addresses.iter().map(|address| (&address.ip, &subset.ports[..]))))
}

fn entry(service: &Service, address: &str, ports: &[EndpointPort]) -> WorkloadEntry {
    let ports = service.ports.iter().filter_map(|own| {
        let name = if let Some(TargetPort::Name(name)) = &own.target_port { name } else { &own.name };
        Some((name.clone(), ports.iter().find(|port| port.name == own.name)?.port))
    });
    WorkloadEntry { address: address.to_owned(), ports: ports.collect(), ..WorkloadEntry::default() }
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
}
