//! The settings of the mesh that decide who sees hosts, virtual services and destination rules.
//!
//! - The indexes hold resources as these settings make them, so no lookup has to know the settings.
//! - Security policies hold in every namespace. A mistake in `discoverySelectors` never opens a workload.

use std::sync::Arc;

use super::{ChangedResource, Snapshot, Stored};
use crate::kinds::{Kind, Spec, service::EXPORT_TO};

impl Snapshot {
    /// The `exportTo` that the settings give to a resource with the list `own`. `None` if its own counts.
    pub(crate) fn export_by_settings(&self, stored: &Stored, own: &[String]) -> Option<Vec<String>> {
        let default = match stored.id().kind {
            Kind::VirtualService => &self.settings.default_virtual_service_export_to,
            Kind::DestinationRule => &self.settings.default_destination_rule_export_to,
            _ => &self.settings.default_service_export_to,
        };
        (own.is_empty() && !default.is_empty()).then(|| default.clone())
    }

    /// Whether resources that did not change since `before` may be seen by others now.
    pub(super) fn has_other_visibility(&self, before: &Self) -> bool {
        !Arc::ptr_eq(&self.settings, &before.settings) && self.settings != before.settings
    }

    /// Gives the changed resources the `exportTo` of the settings.
    pub(super) fn apply_visibility(&self, changed: &mut [ChangedResource]) {
        for stored in changed.iter_mut().filter_map(|change| change.after.as_mut()) {
            let own = match &stored.resource.spec {
                Spec::Service(_) => {
                    stored.resource.annotations.get(EXPORT_TO).map(std::slice::from_ref).unwrap_or_default()
                }
                Spec::ServiceEntry(entry) => &entry.export_to,
                Spec::VirtualService(service) => &service.export_to,
                Spec::DestinationRule(rule) => &rule.export_to,
                _ => continue,
            };
            let Some(export_to) = self.export_by_settings(stored, own) else { continue };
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
