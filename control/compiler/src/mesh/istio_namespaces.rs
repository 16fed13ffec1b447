//! Says which namespaces of a Kubernetes cluster still belong to Istio.
//!
//! The mesh reads the resources of such a namespace, because its own callers follow their routes. But it does not act
//! as their controller: it rejects none of them, writes no status, and deploys no gateway there.

use resources::{
    Id, Kind, ROOT_NAMESPACE, StoredResource,
    kinds::{
        namespace::{IN_MESH_ANNOTATION, KUBE_SYSTEM},
        service::Service,
        workload_entry::{TLS_MODE_LABEL, WorkloadEntry},
    },
};

use super::Snapshot;

/// Whether a Service is that of Istio's control plane. The Service of a revision has the name `istiod-REVISION`.
pub fn is_istiod(namespace: &str, name: &str) -> bool {
    namespace == ROOT_NAMESPACE && (name == "istiod" || name.starts_with("istiod-"))
}

/// Whether a namespace belongs to Istio: the cluster has Istio, and the namespace has neither a label that adds it to
/// this mesh, nor a proxy of this mesh. The root namespace configures both meshes, and never belongs to Istio alone.
pub fn is_left_to_istio(snapshot: &Snapshot, namespace: &str) -> bool {
    let has_label =
        || find(snapshot, namespace).is_some_and(|one| one.resource.annotations.contains_key(IN_MESH_ANNOTATION));
    let has_proxy = || snapshot.all_in::<WorkloadEntry>(namespace).any(|stored| has_own_proxy(stored));
    !["", ROOT_NAMESPACE].contains(&namespace) && has_istio(snapshot) && !has_label() && !has_proxy()
}

/// The namespace of the resource that a diagnostic names as `KIND NAMESPACE/NAME`. A Namespace counts as its own.
pub fn namespace_of(resource: &str) -> &str {
    match resource.split_once(' ') {
        Some(("Namespace", name)) => name,
        Some((_, name)) => name.split_once('/').map_or("", |(namespace, _)| namespace),
        None => "",
    }
}

/// Whether the mesh shares a Kubernetes cluster with Istio. Istio counts from its installation, because the trust
/// between the meshes can only be set up afterwards. That trust alone counts, too, since istiod may run outside the
/// cluster.
pub fn has_istio(snapshot: &Snapshot) -> bool {
    let is_kubernetes = find(snapshot, KUBE_SYSTEM).is_some_and(|one| one.resource.is_from_kubernetes());
    let mut services = snapshot.all_in::<Service>(ROOT_NAMESPACE).map(|stored| stored.id());
    is_kubernetes && (snapshot.mesh_config.is_beside_istio() || services.any(|id| is_istiod(&id.namespace, &id.name)))
}

/// A `WorkloadEntry` that users have written in Kubernetes may describe a machine with Istio's sidecar.
fn has_own_proxy(stored: &StoredResource) -> bool {
    stored.spec::<WorkloadEntry>().is_some_and(|entry| {
        entry.labels.contains_key(TLS_MODE_LABEL) && (entry.is_pod() || !stored.resource.is_from_kubernetes())
    })
}

fn find<'a>(snapshot: &'a Snapshot, namespace: &str) -> Option<&'a StoredResource> {
    snapshot.get(&Id::new(Kind::Namespace, "", namespace)).map(|stored| &**stored)
}
