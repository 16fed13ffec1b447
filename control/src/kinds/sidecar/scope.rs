//! Which hosts a sidecar imports, and what it does with the others.

use std::collections::BTreeMap;

use super::{EgressListener, OutboundTrafficMode, Sidecar};
use crate::{
    kinds::virtual_service::Destination,
    mesh::{Snapshot, covers},
    model::Id,
};

/// The part of the mesh that one sidecar sees.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    /// That of the proxy. `.` means it, also in a resource of the root namespace.
    namespace: &'a str,
    egress: &'a [EgressListener],
    pub(crate) mode: OutboundTrafficMode,
    /// Where traffic for unknown hosts goes, and the resource that says so.
    pub(crate) egress_proxy: Option<(&'a Id, &'a Destination)>,
}

impl<'a> Scope<'a> {
    /// The scope of a sidecar with these labels. Without an `outboundTrafficPolicy`, that of the mesh counts.
    pub(crate) fn of(snapshot: &'a Snapshot, namespace: &'a str, labels: &BTreeMap<String, String>) -> Self {
        let found = Sidecar::of_workload(snapshot, namespace, labels);
        let own = found.and_then(|(_, sidecar)| sidecar.outbound_traffic_policy.as_ref());
        let of_mesh = snapshot.settings.outbound_traffic_policy.as_ref().map(|policy| policy.mode);
        Self {
            namespace,
            egress: found.map(|(_, sidecar)| &sidecar.egress[..]).unwrap_or_default(),
            mode: own.map(|policy| policy.mode).or(of_mesh).unwrap_or(OutboundTrafficMode::AllowAny),
            egress_proxy: found.and_then(|(id, _)| Some((id, own?.egress_proxy.as_ref()?))),
        }
    }

    /// Whether the sidecar imports a port of `host` from a resource of the namespace `owner`. A listener for the port has
    /// precedence over those for all ports.
    pub(crate) fn imports(self, owner: &str, host: &str, port: u16) -> bool {
        let wanted = Some(port).filter(|port| self.egress.iter().any(|listener| listener.only_port() == Some(*port)));
        let mut listeners = self.egress.iter().filter(|listener| listener.only_port() == wanted);
        self.egress.is_empty() || listeners.any(|listener| listener.imports(owner, host, self.namespace))
    }
}

impl EgressListener {
    /// Whether an entry of `hosts` includes the host, and none excludes it.
    pub(crate) fn imports(&self, owner: &str, host: &str, viewer: &str) -> bool {
        let is_owner = |namespace: &str| match namespace {
            "" | "*" => true,
            "." => owner == viewer,
            name => name == owner,
        };
        let entries = self.hosts.iter().filter_map(|entry| entry.split_once('/'));
        let namespaces = entries.filter(|(_, pattern)| covers(pattern, host)).map(|(namespace, _)| namespace);
        namespaces.clone().any(is_owner)
            && !namespaces.filter_map(|namespace| namespace.strip_prefix('~')).any(is_owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        mesh::ROOT_NAMESPACE,
        testing::{istio, labels, mesh},
    };

    #[test]
    fn the_most_specific_sidecar_sets_the_mode() {
        let text = [
            istio("Sidecar", "istio-system/mesh", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"),
            istio("Sidecar", "b/own", "egress: [{hosts: [\"*/*\"]}]"),
            istio("Sidecar", "b/one", "workloadSelector: {labels: {app: x}}, outboundTrafficPolicy: {}"),
        ];
        let (snapshot, empty) = (mesh(&text.concat()), mesh(""));
        for (snapshot, namespace, app, expected) in [
            (&empty, "a", "x", OutboundTrafficMode::AllowAny),
            (&snapshot, "a", "x", OutboundTrafficMode::RegistryOnly),
            (&snapshot, "b", "y", OutboundTrafficMode::AllowAny),
            (&snapshot, "b", "x", OutboundTrafficMode::RegistryOnly),
        ] {
            assert_eq!(Scope::of(snapshot, namespace, &labels(&[("app", app)])).mode, expected, "{namespace} {app}");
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
            let scope = Scope::of(&snapshot, "a", &labels(&[]));
            assert_eq!(scope.imports(owner, "x.com", port), expected, "{egress} {owner} {port}");
        }
    }
}
