//! Which hosts a sidecar imports, and its outbound traffic policy for the others.

use std::collections::BTreeMap;

use resources::{
    Id, ROOT_NAMESPACE, covers,
    kinds::{
        sidecar::{EgressListener, OutboundTrafficMode, Sidecar},
        virtual_service::Destination,
    },
    selects,
};

use super::{Mesh, Snapshot};

/// The part of the mesh that is visible to one sidecar.
#[derive(Clone, Copy)]
pub(crate) struct SidecarScope<'a> {
    /// The proxy's namespace, which `.` means even in a resource of the root namespace.
    namespace: &'a str,
    egress: &'a [EgressListener],
    pub(crate) mode: OutboundTrafficMode,
    /// Where traffic for unknown hosts goes, and the resource that sets it.
    pub(crate) egress_proxy: Option<(&'a Id, &'a Destination)>,
}

impl<'a> SidecarScope<'a> {
    /// The scope of a sidecar with these labels. Without an `outboundTrafficPolicy`, the mesh's policy applies.
    pub(crate) fn of(snapshot: &'a Snapshot, namespace: &'a str, labels: &BTreeMap<String, String>) -> Self {
        let found = sidecar_of(snapshot, namespace, labels);
        let own = found.and_then(|(_, sidecar)| sidecar.outbound_traffic_policy.as_ref());
        let of_mesh = snapshot.mesh_config.outbound_traffic_policy.as_ref().map(|policy| policy.mode);
        Self {
            namespace,
            egress: found.map_or_default(|(_, sidecar)| &sidecar.egress[..]),
            mode: own.map(|policy| policy.mode).or(of_mesh).unwrap_or(OutboundTrafficMode::AllowAny),
            egress_proxy: found.and_then(|(id, _)| Some((id, own?.egress_proxy.as_ref()?))),
        }
    }

    /// The FQDNs of all hosts that the sidecar may import, some of them several times. `None` if it imports everything.
    pub(crate) fn candidates(self, mesh: &'a Mesh) -> Option<impl Iterator<Item = &'a str>> {
        let entries = self.egress.iter().flat_map(|listener| &listener.hosts);
        let imports_all = self.egress.iter().any(|listener| listener.only_port().is_none())
            && self.egress.iter().all(|listener| listener.hosts.iter().any(|entry| entry == "*/*"))
            && !entries.clone().any(|entry| entry.starts_with('~'));
        if self.egress.is_empty() || imports_all {
            return None;
        }
        let included = entries.filter(|entry| !entry.starts_with('~')).filter_map(|entry| entry.split_once('/'));
        Some(included.flat_map(move |(namespace, pattern)| {
            let namespace = match namespace {
                "" | "*" => None,
                "." => Some(self.namespace),
                name => Some(name),
            };
            let is_wildcard = pattern.starts_with('*');
            let listed = is_wildcard.then(|| mesh.host_names.named_in(namespace)).into_iter().flatten();
            listed.filter(move |host| covers(pattern, host)).chain((!is_wildcard).then_some(pattern))
        }))
    }

    /// Whether the sidecar imports a port of `host` from a resource of the namespace `owner`. A listener for the port
    /// has precedence over those for all ports.
    pub(crate) fn imports(self, owner: &str, host: &str, port: u16) -> bool {
        let wanted = Some(port).filter(|port| self.egress.iter().any(|listener| listener.only_port() == Some(*port)));
        let mut listeners = self.egress.iter().filter(|listener| listener.only_port() == wanted);
        self.egress.is_empty() || listeners.any(|listener| listener.imports(owner, host, self.namespace))
    }
}

/// The `Sidecar` that applies to a workload: the oldest that selects its labels, else the default of its namespace,
/// else the default of the mesh.
pub(crate) fn sidecar_of<'a>(
    snapshot: &'a Snapshot,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> Option<(&'a Id, &'a Sidecar)> {
    let ranked = snapshot.policies::<Sidecar>(namespace).filter_map(|(stored, sidecar)| {
        let owner = &stored.id().namespace;
        let rank = match sidecar.labels() {
            Some(selector) if owner == namespace && selects(selector, labels) => 0,
            None if owner == namespace => 1,
            None if owner == ROOT_NAMESPACE => 2,
            _ => return None,
        };
        Some(((rank, stored.age()), (stored.id(), sidecar)))
    });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, found)| found)
}

/// All labels that some `Sidecar` selects by.
pub(crate) fn selector_labels(snapshot: &Snapshot) -> impl Iterator<Item = String> {
    snapshot.all::<Sidecar>().filter_map(|(_, sidecar)| sidecar.labels()).flat_map(BTreeMap::keys).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{istio, labels, mesh};

    #[test]
    fn the_most_specific_sidecar_sets_the_mode() {
        let text = [
            istio("Sidecar", "istio-system/mesh", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"),
            istio("Sidecar", "b/own", "egress: [{hosts: [\"*/*\"]}]"),
            istio("Sidecar", "b/one", "workloadSelector: {labels: {app: x}}, outboundTrafficPolicy: {}"),
        ];
        let snapshot = mesh(&text.concat());
        let empty = mesh("");
        for (snapshot, namespace, app, expected) in [
            (&empty, "a", "x", OutboundTrafficMode::AllowAny),
            (&snapshot, "a", "x", OutboundTrafficMode::RegistryOnly),
            (&snapshot, "b", "y", OutboundTrafficMode::AllowAny),
            (&snapshot, "b", "x", OutboundTrafficMode::RegistryOnly),
        ] {
            assert_eq!(
                SidecarScope::of(snapshot, namespace, &labels(&[("app", app)])).mode,
                expected,
                "{namespace} {app}"
            );
        }
    }

    #[test]
    fn hosts_are_imported_by_namespace_name_and_port() {
        let by_port = "{port: {number: 81, protocol: HTTP}, hosts: ['b/*']}, {hosts: ['./*']}";
        for (egress, owner, port, expected) in [
            ("", "b", 80, true),
            ("{hosts: ['./*']}", "a", 80, true),
            ("{hosts: ['./*']}", ROOT_NAMESPACE, 80, false),
            ("{hosts: ['*/*.com']}", "b", 80, true),
            ("{hosts: ['b/y.com']}", "b", 80, false),
            ("{hosts: ['~/*']}", "a", 80, false),
            ("{hosts: ['*/*', '~b/*']}", "b", 80, false),
            ("{hosts: ['*/*', '~b/*']}", "c", 80, true),
            (by_port, "b", 81, true),
            (by_port, "b", 80, false),
            (by_port, "a", 81, false),
            ("{port: {number: 3128, protocol: HTTP_PROXY}, hosts: ['b/*']}", "b", 80, true),
        ] {
            let snapshot = mesh(&istio("Sidecar", "istio-system/all", &format!("egress: [{egress}]")));
            let scope = SidecarScope::of(&snapshot, "a", &labels(&[]));
            assert_eq!(scope.imports(owner, "x.com", port), expected, "{egress} {owner} {port}");
        }
    }
}
