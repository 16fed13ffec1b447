//! What the workloads of a service accept, without asking them: for `meshstore mesh check`.

use std::{collections::BTreeMap, sync::Arc};

use proto::{envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager, mesh};
use resources::{
    Id, Kind, Resource, Stored,
    kinds::{
        peer_authentication::MutualTlsMode,
        service::{Service, TargetPort},
        workload_entry::WorkloadEntry,
    },
    selects,
};
use types::{Revision, TrustDomain};

use crate::{
    compile::{Authorization, connection_manager as inbound_manager},
    mesh::{
        Catalog, Snapshot,
        mutual_tls::{PeerAuthentications, mode},
    },
    proxy::Role,
};

/// A workload of a service, and what its proxy asks of callers.
#[derive(Clone, Debug)]
pub struct Callee {
    /// Its name. `None` stands for the future workloads of a service that has none.
    pub workload: Option<String>,
    /// It refuses callers without a certificate of the mesh.
    pub requires_identity: bool,
    /// The `ALLOW` policies that hold for it, `NAMESPACE/NAME`.
    pub allowing: Vec<String>,
    /// How its proxy reads requests, and the filters that refuse them.
    pub manager: HttpConnectionManager,
}

/// The workloads of the Service `NAMESPACE/NAME`, as the stored `resources` describe them.
///
/// # Errors
/// A text for people, if there is no such service, or a resource cannot be read.
pub fn callees(
    resources: &[mesh::Resource],
    trust_domain: &TrustDomain,
    (namespace, name): (&str, &str),
) -> Result<Vec<Callee>, String> {
    let snapshot = snapshot(resources)?;
    let id = Id { kind: Kind::Service, namespace: namespace.to_owned(), name: name.to_owned() };
    let service = snapshot.get(&id).and_then(|stored| stored.spec::<Service>().cloned());
    let service = service.ok_or_else(|| format!("there is no service {namespace}/{name}"))?;
    let catalog = Catalog::new(&snapshot);
    let policies = PeerAuthentications::new(&snapshot, None).of(namespace);
    let authorization =
        |labels: &_| Authorization::of(&snapshot, &catalog, namespace, labels, trust_domain, Role::Sidecar);
    let callee = |workload: Option<String>, labels: &BTreeMap<String, String>, ports: &[u16]| {
        let authorization = authorization(labels);
        Callee {
            workload,
            requires_identity: mode(&policies, labels, ports) == MutualTlsMode::Strict,
            allowing: authorization.allowing(),
            manager: inbound_manager(&snapshot, &authorization, ports),
        }
    };
    let target = service.ports.first().and_then(|port| match &port.target_port {
        Some(TargetPort::Number(number)) => u16::try_from(*number).ok(),
        Some(TargetPort::Name(_)) => None,
        None => u16::try_from(port.port).ok(),
    });
    let selected = snapshot.all::<WorkloadEntry>().filter(|(stored, entry)| {
        stored.id().namespace == namespace && !service.selector.is_empty() && selects(&service.selector, &entry.labels)
    });
    let found: Vec<_> = selected
        .map(|(stored, entry)| {
            let ports = entry.ports.values().filter_map(|port| u16::try_from(*port).ok());
            callee(Some(stored.id().name.clone()), &entry.labels, &ports.chain(target).collect::<Vec<_>>())
        })
        .collect();
    let none = || vec![callee(None, &service.selector, target.as_slice())];
    Ok(if found.is_empty() { none() } else { found })
}

fn snapshot(resources: &[mesh::Resource]) -> Result<Snapshot, String> {
    let mut snapshot = Snapshot::empty(Revision::FIRST);
    for mesh::Resource { group, kind, namespace, name, json, create_revision, mod_revision } in resources {
        let (kind, created) = (Kind::of_name(group, kind), Revision::new(*create_revision));
        let (Some(kind), Some(created), Some(modified)) = (kind, created, Revision::new(*mod_revision)) else {
            return Err(format!("{namespace}/{name} is of a newer release: use the program of that release"));
        };
        let id = Id { kind, namespace: namespace.clone(), name: name.clone() };
        let resource = Resource::from_json(&id, json.as_bytes()).map_err(|error| format!("{id}: {error}"))?;
        snapshot.put(Arc::new(Stored { resource, created, modified }));
    }
    Ok(snapshot)
}
