//! Which namespaces may have Ingresses for a host. The class may assign the host. Otherwise the oldest Ingress owns it.

use ingress_nginx::Finding;
use resources::{Id, Kind, StoredResource, covers, more_specific};

use super::Class;
use crate::mesh::{namespace_trust::is_by_tenant, ownership::oldest_claim};

/// On an `IngressClass`: entries `NAMESPACE/HOST` with commas, as in the `hosts` of Istio's Gateway. Only the entries
/// with the most specific host apply. The first of them names the owner, and the others share the host. The namespace
/// `*` stands for all.
const HOSTS_ANNOTATION: &str = "meshstore.io/hosts";
/// On the Ingress that owns a host: the namespaces that may add paths to it, with commas, or `*`.
const SHARED_ANNOTATION: &str = "meshstore.io/shared-with";

/// The owner of one host of a class.
pub(crate) struct HostOwner<'a> {
    class: Class<'a>,
    /// The namespace that owns the host. `None` if the host is open to all namespaces.
    pub(crate) namespace: Option<&'a str>,
    /// Whether the class names the owner.
    pub(crate) is_assigned: bool,
    /// The owner's oldest Ingress for the host.
    ingress: Option<&'a Id>,
    shared_with: Vec<&'a str>,
}

impl<'a> HostOwner<'a> {
    pub(crate) fn of(class: Class<'a>, host: &str) -> Self {
        let entries = || {
            assignments(class).filter_map(|entry| entry.split_once('/')).filter(|(_, pattern)| covers(pattern, host))
        };
        let best = entries().map(|(_, pattern)| pattern).min_by(|left, right| more_specific(left, right));
        let mut shared_with: Vec<_> =
            entries().filter(|(_, pattern)| Some(*pattern) == best).map(|(name, _)| name).collect();
        let assigned = shared_with.iter().copied().find(|name| *name != "*");
        let oldest = oldest_claim(class.snapshot, Kind::Ingress, host, |stored| {
            assigned.is_none_or(|owner| owner == stored.id().namespace) && class.serve(stored).is_some()
        });
        shared_with.extend(oldest.into_iter().flat_map(|stored| list(stored, SHARED_ANNOTATION)));
        let ingress = oldest.map(StoredResource::id);
        let namespace = assigned.or(ingress.map(|id| id.namespace.as_str()));
        Self { class, namespace, is_assigned: assigned.is_some(), ingress, shared_with }
    }

    /// Whether the tenants of a namespace may add paths to the host.
    pub(crate) fn admits_namespace(&self, namespace: &str) -> bool {
        self.namespace.is_none_or(|owner| owner == namespace)
            || self.shared_with.iter().any(|name| ["*", namespace].contains(name))
    }

    /// Whether the Ingress may add paths to the host.
    pub(crate) fn admits(&self, ingress: &StoredResource) -> bool {
        self.admits_namespace(&ingress.id().namespace) || !is_by_tenant(self.class.snapshot, ingress)
    }

    /// Whether the Ingress may take the whole host, as an alias or for its certificate.
    pub(crate) fn yields_to(&self, ingress: &StoredResource) -> bool {
        self.namespace.is_none_or(|owner| owner == ingress.id().namespace)
            || !is_by_tenant(self.class.snapshot, ingress)
    }

    /// What would let `namespace` use the host. It names no resource, because the reader may be a tenant of another
    /// namespace.
    pub(crate) fn how_to_share(&self, namespace: &str) -> String {
        let of_class = format!("list both namespaces in the annotation {HOSTS_ANNOTATION} of the IngressClass");
        match self.ingress {
            Some(_) => {
                format!("annotate the host's oldest Ingress with {SHARED_ANNOTATION}={namespace}, or {of_class}")
            }
            None => of_class,
        }
    }
}

impl<'a> Class<'a> {
    /// The hosts and wildcards that the class assigns to namespaces.
    pub(crate) fn assigned_hosts(self) -> impl Iterator<Item = &'a str> {
        assignments(self).filter_map(|entry| Some(entry.split_once('/')?.1))
    }
}

/// A warning for each entry of the class that assigns nothing.
pub(super) fn invalid_assignments(class: Class<'_>) -> impl Iterator<Item = Finding> {
    assignments(class).filter(|entry| entry.matches('/').count() != 1).map(|entry| {
        let field = format!("metadata.annotations.{HOSTS_ANNOTATION}");
        Finding::warning(
            field,
            format!("{entry:?} assigns no host"),
            "write NAMESPACE/HOST, such as shop/*.shop.example.com",
        )
    })
}

fn assignments(class: Class<'_>) -> impl Iterator<Item = &str> {
    class.stored.into_iter().flat_map(|stored| list(stored, HOSTS_ANNOTATION))
}

fn list<'a>(stored: &'a StoredResource, annotation: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let text = stored.resource.annotations.get(annotation).map_or("", String::as_str);
    text.split([',', ' ', '\n']).filter(|item| !item.is_empty())
}
