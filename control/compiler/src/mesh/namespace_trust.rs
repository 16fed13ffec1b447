//! Says which resources a *tenant* has written. A tenant is an editor, or a user of a Kubernetes namespace that is not
//! trusted.
//!
//! The service registry depends on the trust of namespaces. So a change of trust invalidates everything, and these
//! functions record no read for it.

use resources::{
    Id, Kind, ROOT_NAMESPACE, Resource, StoredResource, covers, kinds::editor_grant::EditorGrant, visible,
};

use super::Snapshot;

/// The label of a Kubernetes namespace that the whole mesh trusts, with the value `true`.
pub const TRUSTED_LABEL: &str = "meshstore.io/trusted";

/// Whether the whole mesh trusts the users of this Namespace.
pub fn is_trusted(namespace: &Resource) -> bool {
    namespace.id.name == ROOT_NAMESPACE || namespace.labels.get(TRUSTED_LABEL).is_some_and(|value| value == "true")
}

/// Whether the users of a Kubernetes namespace can run gateways there that other namespaces must not trust.
pub fn has_untrusted_gateways(snapshot: &Snapshot, namespace: &str) -> bool {
    find(snapshot, namespace).is_some_and(|namespace| namespace.is_from_kubernetes() && !is_trusted(namespace))
}

/// Whether the whole mesh trusts the namespace with this name.
pub(crate) fn is_trusted_name(snapshot: &Snapshot, namespace: &str) -> bool {
    let stored = || snapshot.peek(&Id::new(Kind::Namespace, "", namespace));
    namespace == ROOT_NAMESPACE || stored().is_some_and(|stored| is_trusted(&stored.resource))
}

/// Whether a tenant has written this version of a resource.
pub(crate) fn is_by_tenant(snapshot: &Snapshot, stored: &StoredResource) -> bool {
    let is_synced = stored.resource.is_from_kubernetes() && !stored.id().kind.is_cluster_scoped();
    stored.is_by_editor || is_synced && !is_trusted_name(snapshot, &stored.id().namespace)
}

/// Whether a tenant has written a resource, or a `RouteSettings` for it.
pub(crate) fn has_tenant_settings(snapshot: &Snapshot, stored: &StoredResource) -> bool {
    let id = stored.id();
    let settings = || snapshot.attached(id).into_iter().filter(|one| one.id().kind == Kind::RouteSettings);
    is_by_tenant(snapshot, stored) || settings().any(|one| is_by_tenant(snapshot, one))
}

/// Whether the author of a resource has no authority over what belongs to `namespace`.
pub(crate) fn is_confined_in(snapshot: &Snapshot, stored: &StoredResource, namespace: &str) -> bool {
    stored.id().namespace != namespace && is_by_tenant(snapshot, stored)
}

/// As [`is_confined_in`], but only for resources from Kubernetes. It is used for the rules that admission already
/// enforces on an editor's changes.
pub(crate) fn is_from_untrusted_namespace(snapshot: &Snapshot, stored: &StoredResource, owner: &str) -> bool {
    stored.resource.is_from_kubernetes() && is_confined_in(snapshot, stored, owner)
}

/// Whether two snapshots trust different namespaces.
pub(super) fn trust_changed(snapshot: &Snapshot, before: &Snapshot) -> bool {
    let trusted = |snapshot| {
        Snapshot::stored_ids(snapshot, Kind::Namespace).filter(move |id| is_trusted_name(snapshot, &id.name))
    };
    !snapshot.shares(before, [Kind::Namespace]) && !trusted(snapshot).eq(trusted(before))
}

/// Whether a tenant of another namespace than `owner` may have written the resource: it is untrusted, or its namespace
/// has editors.
pub(crate) fn is_tenant_of_other(snapshot: &Snapshot, stored: &StoredResource, owner: &str) -> bool {
    let own = &stored.id().namespace;
    is_from_untrusted_namespace(snapshot, stored, owner)
        || own != owner && snapshot.all_in::<EditorGrant>(own).next().is_some()
}

/// The `exportTo` of a service entry's host that lies in the cluster domain or the clusterset domain, or covers it.
/// `None` if the entry's own, `export_to`, applies.
///
/// A pod's resolver tries such names first, as `web.shop.cluster.local` for `web.shop`. No label overrides this, so
/// that the hosts do not depend on the Namespaces.
pub(super) fn namespace_local_export_to(
    entry: &StoredResource,
    host: &str,
    export_to: &[String],
) -> Option<Vec<String>> {
    let own = entry.id().namespace.as_str();
    if !entry.resource.is_from_kubernetes() || own == ROOT_NAMESPACE || entry.domain.namespace_of(host) == Some(own) {
        return None;
    }
    let domains = [entry.domain.as_str(), types::names::CLUSTERSET_DOMAIN].map(|domain| format!("*.{domain}"));
    let only = if visible(export_to, own, own) { "." } else { "~" };
    domains.iter().any(|domain| covers(domain, host) || covers(host, domain)).then(|| vec![only.to_owned()])
}

fn find<'a>(snapshot: &'a Snapshot, namespace: &str) -> Option<&'a Resource> {
    snapshot.get(&Id::new(Kind::Namespace, "", namespace)).map(|stored| &stored.resource)
}
