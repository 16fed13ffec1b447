//! Keeps the users of a Kubernetes namespace from hijacking the traffic of another.
//!
//! Kubernetes RBAC authorizes them, so their resources bypass the admission checks of the editor role. A resource is *untrusted* if it is synced from a
//! namespace that is not trusted. It cannot route another namespace's Service for other callers, claim the address of its pods, or configure
//! its Gateways.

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

/// Whether the resource must not affect what belongs to the namespace `owner`.
pub(crate) fn is_from_untrusted_namespace(snapshot: &Snapshot, stored: &StoredResource, owner: &str) -> bool {
    let own = &stored.id().namespace;
    own != owner
        && own != ROOT_NAMESPACE
        && stored.resource.is_from_kubernetes()
        && !find(snapshot, own).is_some_and(is_trusted)
}

/// Whether a tenant of another namespace than `owner` may have written the resource: it is untrusted, or its namespace has editors.
pub(crate) fn is_tenant_of_other(snapshot: &Snapshot, stored: &StoredResource, owner: &str) -> bool {
    let own = &stored.id().namespace;
    is_from_untrusted_namespace(snapshot, stored, owner)
        || own != owner && snapshot.all_in::<EditorGrant>(own).next().is_some()
}

/// The `exportTo` of a service entry's host that lies in the cluster domain or the clusterset domain, or covers it. `None` if the entry's own, `export_to`, applies.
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
