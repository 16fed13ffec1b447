//! Finds resources that compete for the same workloads, host or port.
//!
//! Istio reports each resource in a conflict. Validation reports only the newer one, so this module adds a message for
//! the older resource.

use resources::{
    Code, FieldError, Id, Resource, Spec, StoredResource,
    kinds::{
        gateway::{Gateway, Server, ServerTlsSettings},
        service_entry::ServiceEntry,
        sidecar::Sidecar,
        telemetry::Telemetry,
        virtual_service::VirtualService,
    },
    selects, visible,
};

use super::field_error;
use crate::mesh::Mesh;

/// The conflicts of one resource of `mesh`.
pub(super) fn check(mesh: &Mesh, resource: &Resource) -> Vec<FieldError> {
    let Some(own) = mesh.snapshot.get(&resource.id) else { return Vec::new() };
    match &resource.spec {
        Spec::Sidecar(sidecar) => sidecars(mesh, own.id(), sidecar).into_iter().collect(),
        Spec::Telemetry(telemetry) => telemetries(mesh, own, telemetry).into_iter().collect(),
        Spec::VirtualService(service) if service.is_for_sidecars() => routed_hosts(mesh, own, service),
        Spec::Gateway(gateway) => servers(mesh, own, gateway),
        Spec::ServiceEntry(entry) => protocols(mesh, own.id(), entry),
        _ => Vec::new(),
    }
}

fn sidecars(mesh: &Mesh, id: &Id, sidecar: &Sidecar) -> Option<FieldError> {
    mesh.snapshot.all_in::<Sidecar>(&id.namespace).filter(|other| other.id() != id).find_map(|other| {
        let code = match (sidecar.labels(), other.spec::<Sidecar>()?.labels()) {
            (None, None) => Code::MultipleSidecarsWithoutSelectors,
            (Some(own), Some(other)) if selects(own, other) || selects(other, own) => Code::ConflictingSidecars,
            _ => return None,
        };
        let message = format!("{} selects the same workloads, and only the older one applies", other.id());
        Some(field_error(code, id, "spec.workloadSelector", message, "merge the two"))
    })
}

fn telemetries(mesh: &Mesh, own: &StoredResource, telemetry: &Telemetry) -> Option<FieldError> {
    let all = mesh.snapshot.all_in::<Telemetry>(&own.id().namespace);
    let competes = |other: &Telemetry| other.has_scope_of(telemetry);
    let others = all.filter(|other| other.id() != own.id() && other.spec().is_some_and(competes));
    let other = others.min_by_key(|other| other.age()).filter(|other| other.age() > own.age())?;
    let message = format!("{} applies to the same workloads, so it has no effect", other.id());
    Some(field_error(telemetry.conflict_code(), own.id(), "spec.selector", message, "merge the two"))
}

fn routed_hosts(mesh: &Mesh, own: &StoredResource, service: &VirtualService) -> Vec<FieldError> {
    let namespace = &own.id().namespace;
    let competes = |other: &StoredResource| {
        other.spec::<VirtualService>().is_some_and(|spec| {
            let exports = [(&service.export_to[..], own.id()), (&spec.export_to[..], other.id())];
            other.id() != own.id() && spec.is_for_sidecars() && (other.id().namespace == *namespace || overlap(exports))
        })
    };
    let conflict = |(index, host): (usize, &String)| {
        let host = own.fqdn(host);
        let others: Vec<_> = mesh.virtual_services.of_host(&host).iter().filter(|other| competes(other)).collect();
        if others.iter().any(|other| other.id().namespace == *namespace && other.age() < own.age()) {
            return None;
        }
        let message = format!("{} also routes {host:?}, and a sidecar follows only one of them", others.first()?.id());
        let suggestion = "put both into one resource, or separate them by exportTo";
        Some(field_error(Code::ConflictingHosts, own.id(), format_args!("spec.hosts[{index}]"), message, suggestion))
    };
    service.hosts.iter().enumerate().filter_map(conflict).collect()
}

/// Whether some namespace sees both resources, each given with its `exportTo`.
fn overlap(exports: [(&[String], &Id); 2]) -> bool {
    let named = exports.iter().flat_map(|(to, id)| to.iter().chain([&id.namespace]));
    let mut namespaces = named.filter(|name| !matches!(name.as_str(), "." | "*" | "~"));
    namespaces.any(|namespace| exports.iter().all(|(to, id)| visible(to, &id.namespace, namespace)))
}

fn servers(mesh: &Mesh, own: &StoredResource, gateway: &Gateway) -> Vec<FieldError> {
    let all = mesh.snapshot.all::<Gateway>();
    let others = all.filter(|(other, spec)| other.id() != own.id() && gateway.shares_proxies_with(spec));
    let others: Vec<_> =
        others.flat_map(|(other, spec)| spec.servers.iter().map(move |server| (other, server))).collect();
    let mut found = Vec::new();
    for (index, server) in gateway.servers.iter().enumerate() {
        let mut newer = others.iter().filter(|(other, _)| other.age() > own.age());
        if let Some((other, (field, reason))) = newer.find_map(|(other, later)| Some((other, server.conflict(later)?)))
        {
            let field = format!("spec.servers[{index}].{field}");
            let message = format!("the newer {} {reason}", other.id());
            found.push(field_error(Code::ConflictingGateways, own.id(), field, message, "change one of them"));
        }
        if let Some((other, _)) = others.iter().find(|(_, other)| share_certificate(server, other)) {
            let message = format!(
                "{} has the same certificate on this port, so a client may reuse an HTTP/2 connection for the hosts of both",
                other.id()
            );
            let field = format!("spec.servers[{index}].tls");
            let suggestion = "keep their TLS settings equal, or use one Gateway";
            found.push(field_error(Code::DuplicateCertificate, own.id(), field, message, suggestion));
        }
    }
    found
}

fn share_certificate(left: &Server, right: &Server) -> bool {
    let number = |server: &Server| server.port.as_ref().map(|port| port.number);
    let share = |(left, right): (&ServerTlsSettings, &ServerTlsSettings)| {
        left.certificate_secrets().iter().any(|name| right.certificate_secrets().contains(name))
            || left.certificate_files().iter().any(|files| right.certificate_files().contains(files))
    };
    number(left) == number(right) && left.tls().zip(right.tls()).is_some_and(share)
}

fn protocols(mesh: &Mesh, id: &Id, entry: &ServiceEntry) -> Vec<FieldError> {
    let mut found = Vec::new();
    for (other, spec) in mesh.snapshot.all::<ServiceEntry>().filter(|(other, _)| other.id() != id) {
        let Some(host) = entry.hosts.iter().find(|host| spec.hosts.contains(host)) else { continue };
        if !overlap([(&entry.export_to[..], id), (&spec.export_to[..], other.id())]) {
            continue;
        }
        for (index, port) in entry.ports.iter().enumerate() {
            let mut same =
                spec.ports.iter().filter(|same| same.number == port.number && same.is_tcp() && port.is_tcp());
            if let Some(same) = same.find(|same| !same.protocol.eq_ignore_ascii_case(&port.protocol)) {
                let message =
                    format!("{} gives port {} of {host:?} the protocol {:?}", other.id(), port.number, same.protocol);
                let field = format!("spec.ports[{index}].protocol");
                found.push(field_error(Code::ConflictingProtocols, id, field, message, "use the same one in both"));
            }
        }
    }
    found
}
