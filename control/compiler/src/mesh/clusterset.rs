//! The Services that span clusters, with the hosts `NAME.NAMESPACE.svc.clusterset.local`. Source: KEP-1645.
//!
//! Such a service combines the exports of one name: the local one, and those of the peers. It is never stored. The
//! indexes get it as a derived resource, which has the spec of a Service and the ID `ServiceImport NAMESPACE/NAME`. So
//! it selects its local workloads as any Service does, and `encode/endpoints/remote.rs` adds the workloads of the
//! peers.
//!
//! - It has the ports of all exports. Where exports conflict, the local one wins, and then the peer with the first
//!   name. The KEP prefers the oldest export, but a peer could claim any age.
//! - A local Service takes part only while it is exported.

use std::{collections::BTreeSet, sync::Arc};

use resources::{
    Id, Kind, Resource, Spec, StoredResource,
    kinds::{
        service::{EXPORT_TO, HEADLESS, KubeProxy, Service, ServicePort, TargetPort},
        service_export::{ServiceExport, shared_service},
        service_import::ServiceImport,
    },
};
use types::Revision;

use super::{ChangedResource, Snapshot, namespace_trust::is_by_tenant};

/// The exports of one name in all clusters.
#[derive(Debug)]
pub struct ClustersetService<'a> {
    /// The ID of the derived resource.
    pub id: Id,
    /// The local Service, if it is exported.
    pub local: Option<&'a StoredResource>,
    /// The exports of the peers, ordered by the peers' names. The `to` of a local export limits them.
    pub imports: Vec<(&'a str, &'a ServiceImport)>,
}

impl<'a> ClustersetService<'a> {
    /// All services that any cluster exports, ordered by namespace and name.
    pub fn all(snapshot: &'a Snapshot) -> Vec<Self> {
        let exports = snapshot.all::<ServiceExport>().map(|(stored, _)| stored.id());
        let imports = snapshot.all::<ServiceImport>().map(|(stored, _)| stored.id());
        let ids: BTreeSet<_> = exports.chain(imports).filter_map(derived_id).collect();
        ids.iter().filter_map(|id| Self::find(snapshot, id)).collect()
    }

    /// The service with the namespace and the name of `id`. `None` if no cluster exports it.
    pub(crate) fn find(snapshot: &'a Snapshot, id: &Id) -> Option<Self> {
        let id = Id { kind: Kind::ServiceImport, ..id.clone() };
        let (export, imports) = snapshot.exports_of(&id, &types::names::clusterset_host(&id.name, &id.namespace));
        let local = export.and_then(|_| snapshot.get(&Id { kind: Kind::Service, ..id.clone() })).map(Arc::as_ref);
        let local = local.filter(|stored| stored.spec::<Service>().is_some_and(|spec| spec.external_name().is_none()));
        (local.is_some() || !imports.is_empty()).then_some(Self { id, local, imports })
    }

    /// The combined Service. Its selector is the local Service's.
    pub fn spec(&self) -> Service {
        let local = self.local.and_then(StoredResource::spec::<Service>);
        let of_local = local.map(|local| (local.is_headless(), local.kube_proxy.client_ip_affinity));
        let of_first_peer = self.imports.first().map(|(_, import)| (import.headless, import.client_ip_affinity));
        let (is_headless, client_ip_affinity) = of_local.or(of_first_peer).unwrap_or_default();
        let local = local.cloned().unwrap_or_default();
        let topology = local.kube_proxy.topology;
        let mut spec = Service {
            cluster_ip: if is_headless { HEADLESS } else { "" }.to_owned(),
            cluster_ips: Vec::new(),
            kube_proxy: KubeProxy { client_ip_affinity, topology, ..KubeProxy::default() },
            ..local
        };
        spec.ports.retain(ServicePort::is_tcp);
        for port in self.imports.iter().flat_map(|(_, import)| &import.ports) {
            if spec.ports.iter().all(|known| known.port != port.number) {
                spec.ports.push(ServicePort {
                    name: port.name.clone(),
                    port: port.number,
                    // No port of a workload can have this name, so no local workload serves a port that only peers
                    // export.
                    target_port: Some(TargetPort::Name("(remote)".to_owned())),
                    app_protocol: port.protocol.clone(),
                    ..ServicePort::default()
                });
            }
        }
        spec
    }

    fn derived_resource(&self, snapshot: &Snapshot) -> Arc<StoredResource> {
        let mut resource = Resource::new(self.id.clone(), Spec::Service(self.spec()));
        let export_to = self.local.and_then(|local| local.resource.annotations.get(EXPORT_TO));
        resource.annotations.extend(export_to.map(|list| (EXPORT_TO.to_owned(), list.clone())));
        let stored = StoredResource::new(resource, Revision::FIRST, Revision::FIRST);
        Arc::new(StoredResource { domain: snapshot.domain.clone(), ..stored })
    }
}

/// The ID of the derived resource that depends on a Service, an export or an import.
fn derived_id(id: &Id) -> Option<Id> {
    let name = if id.kind == Kind::Service { &id.name } else { shared_service(id)? };
    Some(Id::new(Kind::ServiceImport, &id.namespace, name))
}

/// How the derived resources change, when `changed` turns the snapshot `before` into `after`.
pub(super) fn derived_changes(
    changed: &[ChangedResource],
    before: &Snapshot,
    after: &Snapshot,
) -> Vec<ChangedResource> {
    let affected: BTreeSet<_> = changed.iter().filter_map(|change| derived_id(&change.key)).collect();
    let change = |key: Id| {
        let local = Id { kind: Kind::Service, ..key.clone() };
        let by_tenant = |snapshot: &Snapshot| snapshot.get(&local).is_some_and(|stored| is_by_tenant(snapshot, stored));
        let author_differs = by_tenant(before) != by_tenant(after);
        let [before, after] =
            [before, after].map(|snapshot| Some(ClustersetService::find(snapshot, &key)?.derived_resource(snapshot)));
        let differs = before.as_ref().map(|stored| &stored.resource) != after.as_ref().map(|stored| &stored.resource);
        (differs || (author_differs && after.is_some())).then_some(ChangedResource { key, before, after })
    };
    affected.into_iter().filter_map(change).collect()
}
