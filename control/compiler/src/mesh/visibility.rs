//! Applies `discoverySelectors` and the default `exportTo` of the `MeshConfig` to hosts, virtual services and
//! destination rules.
//!
//! - The indexes hold resources as these settings make them, so no lookup has to know the settings.
//! - Security policies apply in every namespace. An error in `discoverySelectors` never leaves a workload unprotected.

use std::{collections::BTreeMap, sync::Arc};

use resources::{Id, Kind, ROOT_NAMESPACE, Spec, StoredResource, kinds::service::EXPORT_TO};

use super::{ChangedResource, Snapshot, namespace_trust::trust_changed};

impl Snapshot {
    /// The `exportTo` that the `MeshConfig` gives to a resource with the list `own`. `None` if `own` applies.
    pub(crate) fn export_to_of_mesh_config(&self, stored: &StoredResource, own: &[String]) -> Option<Vec<String>> {
        if !self.is_discovered(&stored.id().namespace) {
            return Some(vec!["~".to_owned()]);
        }
        let default = match stored.id().kind {
            Kind::VirtualService => &self.mesh_config.default_virtual_service_export_to,
            Kind::DestinationRule => &self.mesh_config.default_destination_rule_export_to,
            _ => &self.mesh_config.default_service_export_to,
        };
        (own.is_empty() && !default.is_empty()).then(|| default.clone())
    }

    fn is_discovered(&self, name: &str) -> bool {
        let selectors = &self.mesh_config.discovery_selectors;
        selectors.is_empty()
            || name == ROOT_NAMESPACE
            || selectors.iter().any(|selector| selector.selects(&namespace_labels(self, name)))
    }

    /// Whether resources that did not change since `before` may have a different visibility now.
    pub(super) fn visibility_changed(&self, before: &Self) -> bool {
        !Arc::ptr_eq(&self.mesh_config, &before.mesh_config) && self.mesh_config != before.mesh_config
            || self.domain != before.domain
            || trust_changed(self, before)
            || !self.mesh_config.discovery_selectors.is_empty() && !self.shares(before, [Kind::Namespace])
    }

    /// Gives both versions of the changed resources the `exportTo` of the `MeshConfig`.
    pub(super) fn apply_visibility(&self, changed: &mut [ChangedResource]) {
        for stored in changed.iter_mut().flat_map(|change| change.before.iter_mut().chain(&mut change.after)) {
            let own = match &stored.resource.spec {
                Spec::Service(_) => stored.resource.annotations.get(EXPORT_TO).map_or_default(std::slice::from_ref),
                Spec::ServiceEntry(entry) => &entry.export_to,
                Spec::VirtualService(service) => &service.export_to,
                Spec::DestinationRule(rule) => &rule.export_to,
                _ => continue,
            };
            let Some(export_to) = self.export_to_of_mesh_config(stored, own) else { continue };
            let resource = &mut Arc::make_mut(stored).resource;
            match &mut resource.spec {
                Spec::ServiceEntry(entry) => entry.export_to = export_to,
                Spec::VirtualService(service) => service.export_to = export_to,
                Spec::DestinationRule(rule) => rule.export_to = export_to,
                _ => drop(resource.annotations.insert(EXPORT_TO.to_owned(), export_to.join(","))),
            }
        }
    }
}

pub(super) fn namespace_labels(snapshot: &Snapshot, name: &str) -> BTreeMap<String, String> {
    let stored = snapshot.get(&Id::new(Kind::Namespace, "", name));
    let mut labels = stored.map_or_default(|stored| stored.resource.labels.clone());
    labels.insert(NAME_LABEL.to_owned(), name.to_owned());
    labels
}

/// Kubernetes gives every namespace this label, with its name.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

#[cfg(test)]
mod tests {
    use crate::{
        mesh::Mesh,
        testing::{istio, mesh, with},
    };

    #[test]
    fn unchanged_hosts_follow_default_export_to_and_discovery_selectors() {
        let settings = |text| {
            format!(
                "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, data: {{mesh: '{text}'}}}}"
            )
        };
        let labelled = "{apiVersion: v1, kind: Namespace, metadata: {name: a, labels: {mesh: inside}}}";
        let mut now = Mesh::new(mesh(&istio("ServiceEntry", "a/x", "hosts: [x.com]")), None);
        for (change, expected) in [
            (settings("defaultServiceExportTo: [.]"), [true, false]),
            (settings("discoverySelectors: [{matchLabels: {mesh: inside}}]"), [false, false]),
            (labelled.to_owned(), [true, true]),
        ] {
            now = Mesh::new(with(&now.snapshot, &change), Some(&now));
            assert_eq!(
                ["a", "b"].map(|client_namespace| now.registry.find("x.com", client_namespace).is_some()),
                expected,
                "{change}"
            );
        }
    }
}
