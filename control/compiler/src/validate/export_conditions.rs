//! The conditions that say whether a `ServiceExport` works. Source of their types and reasons: KEP-1645.

use resources::{
    Id, Kind, Protocol,
    kinds::service::{Service, ServicePort},
};

use crate::{
    compile::CompiledMesh,
    compile::east_west::lacks_mtls,
    mesh::{ClustersetService, east_west_gateway},
};

/// The type of a condition, its status, its reason and its message.
type Condition = (&'static str, bool, &'static str, String);
/// A reason and a message.
type Problem = (&'static str, String);

/// The conditions of a `ServiceExport`. Empty for a resource of another kind.
pub(super) fn of(compiled: &CompiledMesh, id: &Id) -> Vec<Condition> {
    if id.kind != Kind::ServiceExport {
        return Vec::new();
    }
    let true_unless = |kind, reason, problem: Option<Problem>| match problem {
        Some((reason, message)) => (kind, false, reason, message),
        None => (kind, true, reason, String::new()),
    };
    let invalid = why_invalid(compiled, id);
    let unready = invalid.clone().map(|(_, message)| ("Failed", message)).or_else(|| why_unready(compiled, id));
    let (kind, has_none, reason, message) = true_unless("Conflict", "NoConflicts", conflict(compiled, id));
    vec![
        true_unless("Valid", "Valid", invalid),
        true_unless("Ready", "Exported", unready),
        (kind, !has_none, reason, message),
    ]
}

fn why_invalid(compiled: &CompiledMesh, id: &Id) -> Option<Problem> {
    let id = Id { kind: Kind::Service, ..id.clone() };
    match compiled.snapshot.get(&id).and_then(|stored| stored.spec::<Service>()) {
        Some(service) if service.external_name().is_some() => {
            Some(("InvalidServiceType", "an ExternalName cannot be exported".to_owned()))
        }
        Some(service) if !service.ports.iter().any(ServicePort::is_tcp) => {
            Some(("InvalidServiceType", "the Service has no TCP port, and only TCP crosses clusters".to_owned()))
        }
        Some(_) => None,
        None => Some(("NoService", format!("there is no {id}"))),
    }
}

fn why_unready(compiled: &CompiledMesh, id: &Id) -> Option<Problem> {
    if east_west_gateway::advertised(&compiled.snapshot).is_empty() {
        return Some(("Pending", format!("there is no east-west gateway: {}", east_west_gateway::NO_GATEWAY_HINT)));
    }
    let host = |id: &Id| compiled.registry.first(&compiled.snapshot.domain.fqdn(&id.name, &id.namespace));
    if host(&east_west_gateway::service_id()).is_some_and(|gateways| !gateways.has_ready_endpoint()) {
        return Some(("Pending", format!("no pod in {} is ready", east_west_gateway::POD_NAMESPACE)));
    }
    let message = "none of its workloads accepts mutual TLS on a TCP port: add them to the mesh";
    lacks_mtls(compiled, host(id)?).then(|| ("Failed", message.to_owned()))
}

fn conflict(compiled: &CompiledMesh, id: &Id) -> Option<Problem> {
    let ClustersetService { local, imports, .. } = ClustersetService::find(&compiled.snapshot, id)?;
    let local = local?.spec::<Service>()?;
    let own_ports: Vec<_> = local
        .ports
        .iter()
        .filter(|port| port.is_tcp())
        .map(|port| (port.port, &port.name, port.declared_protocol()))
        .collect();
    imports.iter().find_map(|(peer, import)| {
        let mut ports = import.ports.iter().map(|port| (port.number, &port.name, Protocol::parse(&port.protocol)));
        if import.headless != local.is_headless() {
            Some((
                "TypeConflict",
                format!("the Service is headless either here or in {peer}: each cluster uses its own type"),
            ))
        } else if ports.len() != own_ports.len() || !ports.all(|port| own_ports.contains(&port)) {
            Some((
                "PortConflict",
                format!("the Service has other ports in {peer}: a call goes to the clusters that have its port"),
            ))
        } else if import.client_ip_affinity != local.kube_proxy.client_ip_affinity {
            Some((
                "SessionAffinityConflict",
                format!("the Service has another sessionAffinity in {peer}: each cluster uses its own setting"),
            ))
        } else {
            None
        }
    })
}
