//! Kubernetes' `EndpointSlice` and its predecessor `Endpoints`: the addresses of a Service without a selector.
//!
//! - For a Service with a selector they have no effect. Kubernetes wrote those, and its pods are not here.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    ConfigKind, Kind, Names, Spec, Unsupported,
    service::{Service, TargetPort, Transport},
    workload_entry::WorkloadEntry,
};
use crate::{
    mesh::{Snapshot, Stored},
    model::{
        Id, Ignored, Resource,
        field::{choice, message},
    },
    validate::{Check, MeshIndex, References},
};

/// The label by which a slice names its Service.
const SERVICE_LABEL: &str = "kubernetes.io/service-name";

message! {
    /// Some addresses of the Service that its label names.
    EndpointSlice {
        address_type: AddressType,
        endpoints: Vec<SliceEndpoint>,
        ports: Vec<EndpointPort>,
    }
}

choice! {
    AddressType { V4 = "IPv4", V6 = "IPv6", }
}

message! {
    SliceEndpoint {
        /// Only the first counts, as in Kubernetes.
        addresses: Vec<String>,
        conditions: EndpointConditions,
    }
}

message! {
    EndpointConditions {
        /// Unset means `true`.
        ready: Option<bool>,
    }
}

message! {
    EndpointPort {
        /// That of the Service's port.
        name: String,
        port: u32,
        protocol: Transport,
    }
}

message! {
    /// The addresses of the Service with the same name.
    Endpoints {
        subsets: Vec<EndpointSubset>,
    }
}

message! {
    EndpointSubset {
        addresses: Vec<EndpointAddress>,
        /// They get no traffic.
        not_ready_addresses: Vec<EndpointAddress>,
        ports: Vec<EndpointPort>,
    }
}

message! {
    EndpointAddress {
        ip: String,
    }
}

/// What Kubernetes copies from pods, nodes and the Service.
const COPIED: &[Ignored] = &[
    ("EndpointAddress", "hostname", &[]),
    ("EndpointAddress", "nodeName", &[]),
    ("EndpointAddress", "targetRef", &[]),
    ("EndpointConditions", "serving", &[]),
    ("EndpointConditions", "terminating", &[]),
    ("EndpointPort", "appProtocol", &[]),
    ("Metadata", "generateName", &[]),
    ("SliceEndpoint", "deprecatedTopology", &[]),
    ("SliceEndpoint", "hints", &[]),
    ("SliceEndpoint", "hostname", &[]),
    ("SliceEndpoint", "nodeName", &[]),
    ("SliceEndpoint", "targetRef", &[]),
    ("SliceEndpoint", "zone", &[]),
];

impl ConfigKind for EndpointSlice {
    const NAMES: Names = Names {
        kind: "EndpointSlice",
        group: "discovery.k8s.io",
        versions: &["v1"],
        plural: "endpointslices",
        short: &[],
    };

    const UNSUPPORTED: &'static [Unsupported] = &[Unsupported::refused(
        "AddressType",
        &["FQDN"],
        "Kubernetes has deprecated it: a ServiceEntry may list names",
    )];

    const FILLED_IN: &'static [Ignored] = COPIED;

    const FIELDS_AT_TOP: bool = true;

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        check_ports(check, "ports", &self.ports);
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            check.ip(
                format_args!("endpoints[{index}].addresses"),
                endpoint.addresses.first().map_or("", String::as_str),
            );
        }
    }

    fn check_own_references(&self, stored: &Arc<Stored>, mesh: &MeshIndex<'_>, references: &mut References) {
        check_service(stored, mesh.snapshot, references);
    }
}

impl ConfigKind for Endpoints {
    const NAMES: Names = Names { kind: "Endpoints", group: "", versions: &["v1"], plural: "endpoints", short: &["ep"] };

    const FILLED_IN: &'static [Ignored] = COPIED;

    const FIELDS_AT_TOP: bool = true;

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        for (index, subset) in self.subsets.iter().enumerate() {
            check_ports(check, &format!("subsets[{index}].ports"), &subset.ports);
            for (at, address) in subset.addresses.iter().enumerate() {
                check.ip(format_args!("subsets[{index}].addresses[{at}].ip"), &address.ip);
            }
        }
    }

    fn check_own_references(&self, stored: &Arc<Stored>, mesh: &MeshIndex<'_>, references: &mut References) {
        check_service(stored, mesh.snapshot, references);
    }
}

fn check_ports(check: &mut Check, field: &str, ports: &[EndpointPort]) {
    for (index, port) in ports.iter().enumerate() {
        check.port(format_args!("{field}[{index}].port"), port.port);
    }
}

fn check_service(stored: &Stored, snapshot: &Snapshot, references: &mut References) {
    if service_of(stored).and_then(|id| without_selector(snapshot, &id)).is_none() {
        let message = "these addresses have no effect: they belong to no Service without a selector";
        references.warn(stored.id(), "metadata", message, "");
    }
}

/// The Service whose listed addresses depend on a resource.
pub(crate) fn service_of(stored: &Stored) -> Option<Id> {
    let name = match stored.id().kind {
        Kind::Service | Kind::Endpoints => &stored.id().name,
        Kind::EndpointSlice => stored.resource.labels.get(SERVICE_LABEL)?,
        _ => return None,
    };
    Some(Id { kind: Kind::Service, namespace: stored.id().namespace.clone(), name: name.clone() })
}

fn without_selector<'a>(snapshot: &'a Snapshot, id: &Id) -> Option<&'a Service> {
    snapshot.get(id)?.spec::<Service>().filter(|service| service.selector.is_empty() && service.alias_of().is_none())
}

/// The ready addresses of a Service as workloads. `None` if it finds its workloads in another way.
pub(crate) fn listed_workloads(snapshot: &Snapshot, id: &Id) -> Option<Vec<Arc<Stored>>> {
    let service = without_selector(snapshot, id)?;
    let slices = snapshot
        .all_in::<EndpointSlice>(&id.namespace)
        .filter(|slice| slice.resource.labels.get(SERVICE_LABEL) == Some(&id.name));
    let lists = slices.chain(snapshot.get(&Id { kind: Kind::Endpoints, ..id.clone() }));
    let workloads =
        lists.flat_map(|list| ready(list).map(move |(address, ports)| (list, entry(service, address, ports))));
    let stored = |(index, (list, entry)): (usize, (&Arc<Stored>, WorkloadEntry))| {
        let id =
            Id { kind: Kind::WorkloadEntry, namespace: id.namespace.clone(), name: format!("{}-{index}", id.name) };
        let resource =
            Resource { id, labels: BTreeMap::new(), annotations: BTreeMap::new(), spec: Spec::WorkloadEntry(entry) };
        Arc::new(Stored { resource, ..**list })
    };
    Some(workloads.enumerate().map(stored).collect())
}

/// The addresses of a resource that may get traffic, with their ports.
fn ready(list: &Stored) -> impl Iterator<Item = (&String, &[EndpointPort])> {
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

#[cfg(test)]
mod tests {
    use crate::{
        mesh::Mesh,
        testing::{mesh, with},
    };

    #[test]
    fn a_service_follows_its_lists_until_it_has_a_selector() {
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
            let host = now.catalog.first("db.default.svc.cluster.local").expect("declared");
            let ports: Vec<_> =
                host.endpoints().iter().filter_map(|(_, workload)| host.ports[0].at(workload)).collect();
            assert_eq!(ports, expected, "{change}");
        }
    }
}
