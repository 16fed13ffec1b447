//! Applies the template of a `WorkloadGroup` to its workloads and their proxies.

use std::{borrow::Cow, cmp::Reverse, net::SocketAddr};

use proto::mesh::{Probe, probe::Request};
use resources::{
    Resource, Spec, StoredResource,
    kinds::{
        workload_entry::{GROUP_LABEL, app_ports},
        workload_group::{Labels, WorkloadGroup, add_missing, ip},
    },
    selects,
};

use super::{Mesh, ResolvedTargetPort, Snapshot};
use crate::proxy::Proxy;

/// The `WorkloadGroup` of a workload.
pub(crate) fn group_of<'a>(
    snapshot: &'a Snapshot,
    namespace: &'a str,
    service_account: &str,
    labels: &Labels,
) -> Option<&'a WorkloadGroup> {
    let is_member = |stored: &StoredResource, group: &WorkloadGroup| match (labels.get(GROUP_LABEL), group.labels()) {
        (Some(name), _) => stored.id().name == *name && group.service_account() == service_account,
        (None, wanted) if wanted.is_empty() => group.service_account() == service_account,
        (None, wanted) => selects(&wanted, labels),
    };
    let groups = snapshot
        .all_in::<WorkloadGroup>(namespace)
        .filter_map(|stored| Some((stored, stored.spec::<WorkloadGroup>()?)));
    let groups = groups.filter(|(stored, group)| is_member(stored, group));
    let best = groups.min_by_key(|&(stored, group)| {
        (Reverse(group.labels().len()), group.service_account() != service_account, stored.age())
    });
    best.map(|(_, group)| group)
}

/// The entry of a workload that registers itself, with what its group adds.
pub fn complete_entry(snapshot: &Snapshot, mut resource: Resource) -> Resource {
    if let Spec::WorkloadEntry(entry) = &mut resource.spec
        && let Some(group) = group_of(snapshot, &resource.id.namespace, &entry.service_account, &entry.labels)
    {
        // The template has the ports of the application. Callers must go to the proxy's port in front of each.
        let ports =
            group.template.ports.iter().filter_map(|(name, port)| Some((name.clone(), entry.proxy_port(*port)?)));
        let ports: Vec<_> = ports.collect();
        add_missing(&mut entry.ports, ports);
        group.apply_default_labels(&mut entry.labels);
        entry.weight = group.template.weight;
        add_missing(&mut resource.annotations, group.metadata.annotations.clone());
    }
    resource
}

/// A proxy with the labels that its group adds.
pub(crate) fn complete_proxy<'a>(snapshot: &Snapshot, proxy: &'a Proxy) -> Cow<'a, Proxy> {
    let mut complete = Cow::Borrowed(proxy);
    // The labels of a pod come from the API server alone.
    if proxy.pod.is_none()
        && let Some(group) = group_of(snapshot, &proxy.namespace, &proxy.service_account, &proxy.labels)
    {
        group.apply_default_labels(&mut complete.to_mut().labels);
    }
    complete
}

/// The readiness probe of a workload, with Istio's defaults.
pub fn probe_of(mesh: &Mesh, namespace: &str, service_account: &str, labels: &Labels) -> Option<Probe> {
    let group = group_of(&mesh.snapshot, namespace, service_account, labels)?;
    let probe = group.probe.as_ref()?;
    let (_, host, port) = probe.target()?;
    let mut labels = labels.clone();
    group.apply_default_labels(&mut labels);
    let port = app_port(mesh, namespace, &labels, port.try_into().ok()?);
    let or = |value, default| if value == 0 { default } else { value };
    let grpc = probe.grpc.as_ref().map(|grpc| Request::GrpcService(grpc.service.clone()));
    Some(Probe {
        initial_delay_seconds: probe.initial_delay_seconds,
        timeout_seconds: or(probe.timeout_seconds, 1),
        period_seconds: or(probe.period_seconds, 10),
        success_threshold: or(probe.success_threshold, 1),
        failure_threshold: or(probe.failure_threshold, 3),
        address: SocketAddr::new(ip(host)?, port).to_string(),
        request: probe.http_get.as_ref().map(|get| Request::Http(get.compile())).or(grpc),
    })
}

/// The port that `number` means. Workloads on one host have different ports, so the port of one of the
/// workload's Services means the application's port behind it.
fn app_port(mesh: &Mesh, namespace: &str, labels: &Labels, number: u16) -> u16 {
    if app_ports(labels).any(|(_, port)| port == number) {
        return number;
    }
    let hosts = mesh.registry.serving(namespace, labels);
    let ports = hosts.iter().flat_map(|host| &host.ports);
    let mut ports = ports.filter(|port| port.number == number || port.target == ResolvedTargetPort::Number(number));
    let behind = ports.find_map(|port| {
        let wanted = if let ResolvedTargetPort::Name(name) = &port.target { name } else { &port.name };
        app_ports(labels).find(|(name, _)| name == wanted)
    });
    behind.map_or(number, |(_, port)| port)
}

#[cfg(test)]
mod tests;
