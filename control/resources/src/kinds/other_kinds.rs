//! Kinds that commonly appear in users' manifests, but that the mesh does not store.
//!
//! - A kind of another system is skipped with a warning.
//! - A kind of a mesh API is rejected if traffic would be less protected, or go elsewhere, without it.
//! - An unknown name in a group of the mesh is rejected: it is probably misspelled.

use super::Kind;
use crate::document::Unsupported;

const NOT_NEEDED: &str = "the mesh does not need it";

/// By API group.
pub(super) const OTHER_KINDS: &[Unsupported] = &[
    Unsupported::ignored("apps", &["DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"], NO_WORKLOADS),
    Unsupported::ignored("batch", &["CronJob", "Job"], NO_WORKLOADS),
    Unsupported::ignored("", &["Pod", "PodTemplate", "ReplicationController"], NO_WORKLOADS),
    Unsupported::ignored("", &["ServiceAccount"], "a service account needs no resource, only a join token"),
    Unsupported::ignored(
        "",
        &["Event", "LimitRange", "Node", "PersistentVolume", "PersistentVolumeClaim", "ResourceQuota"],
        NOT_NEEDED,
    ),
    Unsupported::ignored("networking.k8s.io", &["Ingress", "IngressClass"], "gateways follow Gateway resources only"),
    Unsupported::ignored(
        "networking.k8s.io",
        &["NetworkPolicy"],
        "the mesh does not filter packets: use an AuthorizationPolicy",
    ),
    Unsupported::ignored(
        "install.istio.io",
        &["IstioOperator"],
        "put its meshConfig into the ConfigMap istio-system/istio",
    ),
    Unsupported::ignored(
        "networking.istio.io",
        &["ProxyConfig"],
        "it sets the image, environment and threads that a proxy starts with, and the mesh does not start proxies",
    ),
    Unsupported::rejected(
        "networking.istio.io",
        &["EnvoyFilter"],
        "it patches Envoy's internals, which the built-in proxy lacks",
    ),
    Unsupported::rejected(
        "extensions.istio.io",
        &["TrafficExtension", "WasmPlugin"],
        "the built-in proxy runs neither WebAssembly nor Lua",
    ),
    Unsupported::rejected(
        "rbac.istio.io",
        &["ClusterRbacConfig", "RbacConfig", "ServiceRole", "ServiceRoleBinding"],
        "Istio removed it in 1.6: use an AuthorizationPolicy",
    ),
    Unsupported::rejected(
        "authentication.istio.io",
        &["MeshPolicy", "Policy"],
        "Istio removed it in 1.6: use a PeerAuthentication or a RequestAuthentication",
    ),
    Unsupported::rejected("gateway.networking.k8s.io", &["UDPRoute"], "proxies forward TCP only"),
];

const NO_WORKLOADS: &str = "the mesh does not deploy workloads: start them with `meshstore run`";

/// The suffixes of the API groups that configure a mesh.
const MESH_GROUPS: [&str; 4] = ["istio.io", "gateway.networking.k8s.io", "gateway.networking.x-k8s.io", "meshstore.io"];

/// What happens to a document of a kind that is not stored. `None` for stored kinds and for misspelled ones.
pub(crate) fn other_kind(api_version: &str, name: &str) -> Option<Unsupported> {
    if name.is_empty() || Kind::ALL.iter().any(|kind| kind.name() == name) {
        return None;
    }
    let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
    let listed = OTHER_KINDS.iter().find(|row| row.of == group && row.names.contains(&name));
    let is_foreign = !group.is_empty() && !MESH_GROUPS.iter().any(|suffix| group.ends_with(suffix));
    listed.copied().or_else(|| is_foreign.then_some(Unsupported::ignored("", &[], NOT_NEEDED)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kinds_of_other_systems_are_skipped() {
        for (api_version, kind, is_ignored) in [
            ("apps/v1", "Deployment", Some(true)),
            ("v1", "ServiceAccount", Some(true)),
            ("cert-manager.io/v1", "Certificate", Some(true)),
            ("networking.istio.io/v1alpha3", "EnvoyFilter", Some(false)),
            ("rbac.istio.io/v1alpha1", "ServiceRole", Some(false)),
            ("v1", "Servise", None),
            ("security.istio.io/v1", "AuthorisationPolicy", None),
            ("security.isito.io/v1", "AuthorizationPolicy", None),
        ] {
            assert_eq!(other_kind(api_version, kind).map(|row| row.is_ignored), is_ignored, "{api_version} {kind}");
        }
    }

    #[test]
    fn no_stored_kind_is_listed() {
        for kind in Kind::ALL {
            assert!(OTHER_KINDS.iter().all(|row| !row.names.contains(&kind.name())), "{kind:?}");
        }
    }
}
