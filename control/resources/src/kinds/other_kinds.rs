//! Kinds that commonly appear in users' manifests, but that the mesh does not store.
//!
//! - A kind of another system is skipped with a warning, also if one of ours has its name, as Argo's `Rollout` and
//!   Knative's `Service` do.
//! - A kind of a mesh API is rejected if traffic would be less protected, or go elsewhere, without it.
//! - An unknown name in a group of the mesh is rejected: it is probably misspelled.

use super::Kind;
use crate::document::Unsupported;

/// The API group of the Gateway API's experimental kinds.
const EXPERIMENTAL: &str = "gateway.networking.x-k8s.io";
const NOT_NEEDED: &str = "the mesh does not need it";
/// Why the mesh supports neither a `WasmPlugin` nor a `TrafficExtension` with `wasm`. The text follows a colon.
pub const NO_WEBASSEMBLY: &str = "the built-in proxy runs no WebAssembly, only the Lua of a TrafficExtension";

/// The kinds that the mesh does not store, by API group, each with the reason.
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
        "it sets the image, environment and threads that a proxy starts with, which its flags or the annotations of its pod decide here",
    ),
    Unsupported::rejected(
        "networking.istio.io",
        &["EnvoyFilter"],
        "it patches Envoy's internals, which the built-in proxy lacks",
    ),
    Unsupported::rejected("extensions.istio.io", &["WasmPlugin"], NO_WEBASSEMBLY),
    Unsupported::rejected(EXPERIMENTAL, &["XBackend"], "it is experimental: use a ServiceEntry"),
    Unsupported::rejected(
        EXPERIMENTAL,
        &["XBackendTrafficPolicy"],
        "it is experimental: use a DestinationRule, or the sessionPersistence of a route",
    ),
    Unsupported::ignored(EXPERIMENTAL, &["XMesh"], NOT_NEEDED),
    Unsupported::ignored(EXPERIMENTAL, &["XTelemetryPolicy"], "it is experimental: use a Telemetry"),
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
];

const NO_WORKLOADS: &str = "the mesh does not deploy workloads: start them with `meshstore run`";

/// The edit distance up to which an API group counts as a misspelling of ours.
const TYPOS_MAX: usize = 3;

/// The suffixes of the API groups that configure a mesh.
const MESH_GROUPS: [&str; 4] = ["istio.io", "gateway.networking.k8s.io", EXPERIMENTAL, "meshstore.io"];

/// What happens to a document of a kind that is not stored. `None` for stored kinds and for misspelled ones.
pub(crate) fn other_kind(api_version: &str, name: &str) -> Option<Unsupported> {
    let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
    let is_export = Kind::of_name(group, name) == Some(Kind::ServiceExport);
    if name.is_empty() || is_export || Kind::named(name).any(|kind| is_misspelling(group, kind.key_group())) {
        return None;
    }
    let is_foreign = !group.is_empty() && !MESH_GROUPS.iter().any(|suffix| group.ends_with(suffix));
    listed(group, name).or_else(|| is_foreign.then_some(Unsupported::ignored("", &[], NOT_NEEDED)))
}

/// Whether `group` is probably meant to be `ours`. Skipping a policy for a typo would leave its workloads unprotected.
fn is_misspelling(group: &str, ours: &str) -> bool {
    // Kubernetes requires a dot in the group of a custom resource.
    !group.contains('.') || group.contains("istio") || strsim::damerau_levenshtein(group, ours) <= TYPOS_MAX
}

/// A kind of Istio that a cluster may have, and that the mesh does not honour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnsupportedKind {
    /// Its API group.
    pub group: &'static str,
    /// The `kind` of its objects.
    pub name: &'static str,
    /// Its resource in the API server.
    pub plural: &'static str,
    /// The version that Istio serves.
    pub version: &'static str,
}

impl UnsupportedKind {
    /// The unsupported kinds that exist in the supported releases of Istio.
    pub const ALL: &[Self] = &[
        Self { group: "networking.istio.io", name: "EnvoyFilter", plural: "envoyfilters", version: "v1alpha3" },
        Self { group: "networking.istio.io", name: "ProxyConfig", plural: "proxyconfigs", version: "v1beta1" },
        Self { group: "extensions.istio.io", name: "WasmPlugin", plural: "wasmplugins", version: "v1alpha1" },
    ];

    /// Why it is not supported. The text follows a colon.
    pub fn reason(&self) -> &'static str {
        listed(self.group, self.name).map_or(NOT_NEEDED, |row| row.reason)
    }

    /// Whether traffic may be less protected without it.
    pub fn may_guard_access(&self) -> bool {
        listed(self.group, self.name).is_some_and(|row| !row.is_ignored)
    }
}

fn listed(group: &str, name: &str) -> Option<Unsupported> {
    OTHER_KINDS.iter().copied().find(|row| row.of == group && row.names.contains(&name))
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
            ("argoproj.io/v1alpha1", "Rollout", Some(true)),
            ("serving.knative.dev/v1", "Service", Some(true)),
            ("policy.linkerd.io/v1alpha1", "AuthorizationPolicy", Some(true)),
            ("meshstore.io/v1", "Rollout", None),
            ("multicluster.x-k8s.io/v1beta1", "ServiceExport", None),
            ("multicluster.x-k8s.io/v1beta1", "ServiceImport", Some(true)),
            ("networking.istio.io/v1", "AuthorizationPolicy", None),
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
