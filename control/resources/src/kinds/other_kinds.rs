//! Kinds that commonly appear in users' manifests, but that the mesh does not store.
//!
//! - A kind of another system is skipped with a warning, also if one of ours has its name, as Argo's `Rollout` and
//!   Knative's `Service` do.
//! - A kind of a mesh API is rejected if traffic would be less protected, or go elsewhere, without it.
//! - Every kind of another gateway, mesh or CNI is rejected, since any of them may restrict access.
//! - An unknown name in a group of the mesh is rejected: it is probably misspelled.
//! - A user can skip a rejected kind by naming it. See [`SkippedKinds`].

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
    Unsupported::rejected("networking.k8s.io", &["NetworkPolicy"], NO_PACKET_FILTER),
    Unsupported::rejected("cloud.google.com", &["BackendConfig"], MAY_RESTRICT),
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
const NO_PACKET_FILTER: &str = "the mesh does not filter packets, so use an AuthorizationPolicy";
const MAY_RESTRICT: &str = "it configures another gateway, mesh or CNI, and may restrict access";

/// The domains of the API groups of other gateways, meshes and CNIs.
pub(super) const NETWORK_DOMAINS: &str = "\
    agentgateway.dev ako.vmware.com alb.networking.azure.io antrea.io apisix.apache.org \
    application-networking.k8s.aws appmesh.k8s.aws cilium.io citrix.com consul.hashicorp.com contour.heptio.com \
    elbv2.k8s.aws emissary-ingress.dev envoyproxy.io f5.com gateway.k8s.aws getambassador.io haproxy.org higress.io \
    isovalent.com k8s.ovn.org kgateway.dev konghq.com kuadrant.io kuma.io linkerd.io networking.gke.io \
    networking.k8s.io networking.x-k8s.io nginx.com nginx.org ngrok.com openservicemesh.io pomerium.io \
    projectcalico.org projectcontour.io smi-spec.io solo.io traefik.containo.us traefik.io tyk.io \
    voyager.appscode.com vpcresources.k8s.aws zalando.org";

/// The edit distance up to which a name counts as a misspelling of ours.
pub(super) const TYPOS_MAX: usize = 3;

/// The suffixes of the API groups that configure a mesh.
const MESH_GROUPS: [&str; 4] = ["istio.io", "gateway.networking.k8s.io", EXPERIMENTAL, "meshstore.io"];

/// The kinds whose documents are skipped instead of rejected. A kind that the mesh stores is never skipped, and neither
/// is one with a misspelled API group.
#[derive(Clone, Copy, Debug)]
pub enum SkippedKinds<'a> {
    /// The kinds that a user has named, each as `KIND` or `KIND.GROUP`.
    Named(&'a [String]),
    /// All kinds of other systems. It is for a reader that applies nothing, such as a deletion.
    All,
}

impl SkippedKinds<'_> {
    /// No kind.
    pub const NONE: Self = Self::Named(&[]);

    pub(crate) fn contains(self, api_version: &str, name: &str) -> bool {
        let is_other = || other_kind(api_version, name).is_some();
        let Self::Named(named) = self else { return is_other() };
        let is_named = |one: &String| {
            let (kind, group) = one.split_once('.').unwrap_or((one, group_of(api_version)));
            kind.eq_ignore_ascii_case(name) && group == group_of(api_version)
        };
        named.iter().any(is_named) && (is_other() || !name.is_empty() && Kind::named(name).next().is_none())
    }
}

/// How a user skips the kind of a rejected document.
pub(crate) fn how_to_skip(api_version: &str, name: &str) -> String {
    let kind = format!("{name}.{}", group_of(api_version));
    format!("replace or remove it, or skip it by --skip-kind {kind} if the mesh need not enforce it")
}

/// What happens to a document of a kind that is not stored. `None` for stored kinds and for misspelled ones.
pub(crate) fn other_kind(api_version: &str, name: &str) -> Option<Unsupported> {
    let group = group_of(api_version);
    let is_export = Kind::of_name(group, name) == Some(Kind::ServiceExport);
    if name.is_empty() || is_export || Kind::named(name).any(|kind| is_misspelling(group, kind.key_group())) {
        return None;
    }
    let is_foreign = !group.is_empty() && !MESH_GROUPS.iter().any(|suffix| group.ends_with(suffix));
    listed(group, name).or_else(|| is_foreign.then(|| foreign_kind(group, name)))
}

fn foreign_kind(group: &str, name: &str) -> Unsupported {
    if name.contains("NetworkPolicy") {
        Unsupported::rejected("", &[], NO_PACKET_FILTER)
    } else if NETWORK_DOMAINS.split(' ').any(|domain| is_in_domain(group, domain)) {
        Unsupported::rejected("", &[], MAY_RESTRICT)
    } else {
        Unsupported::ignored("", &[], NOT_NEEDED)
    }
}

/// Whether `name` is `domain`, or a name below it.
pub(super) fn is_in_domain(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

fn group_of(api_version: &str) -> &str {
    api_version.rsplit_once('/').map_or("", |(group, _)| group)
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
            ("monitoring.coreos.com/v1", "ServiceMonitor", Some(true)),
            ("sql.cnrm.cloud.google.com/v1beta1", "SQLInstance", Some(true)),
            ("notsolo.io/v1", "Thing", Some(true)),
            ("policy.linkerd.io/v1alpha1", "AuthorizationPolicy", Some(false)),
            ("networking.k8s.io/v1", "NetworkPolicy", Some(false)),
            ("extensions/v1beta1", "NetworkPolicy", Some(false)),
            ("policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy", Some(false)),
            ("gateway.envoyproxy.io/v1alpha1", "SecurityPolicy", Some(false)),
            ("traefik.io/v1alpha1", "Middleware", Some(false)),
            ("k8s.nginx.org/v1", "Policy", Some(false)),
            ("networking.k8s.io/v1", "Ingress", None),
            ("networking.k8s.io/v1", "Ingres", Some(false)),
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
    fn a_named_kind_is_skipped_unless_the_mesh_stores_it() {
        for (named, api_version, kind, is_skipped) in [
            ("NetworkPolicy", "networking.k8s.io/v1", "NetworkPolicy", true),
            ("networkpolicy.networking.k8s.io", "networking.k8s.io/v1", "NetworkPolicy", true),
            ("NetworkPolicy.networking.k8s.io", "projectcalico.org/v3", "NetworkPolicy", false),
            ("NetworkPolicy", "cilium.io/v2", "CiliumNetworkPolicy", false),
            ("EnvoyFilter", "networking.istio.io/v1alpha3", "EnvoyFilter", true),
            ("BackendLBPolicy", "gateway.networking.k8s.io/v1alpha2", "BackendLBPolicy", true),
            ("AuthorizationPolicy", "policy.linkerd.io/v1alpha1", "AuthorizationPolicy", true),
            ("AuthorizationPolicy", "security.isito.io/v1", "AuthorizationPolicy", false),
            ("", "v1", "", false),
        ] {
            assert_eq!(SkippedKinds::Named(&[named.to_owned()]).contains(api_version, kind), is_skipped, "{named}");
        }
        for kind in Kind::ALL {
            for skipped in [SkippedKinds::All, SkippedKinds::Named(&[kind.name().to_owned()])] {
                assert!(!skipped.contains(&kind.api_version(), kind.name()), "{kind:?}");
            }
        }
    }

    #[test]
    fn no_stored_kind_is_listed() {
        for kind in Kind::ALL {
            assert!(OTHER_KINDS.iter().all(|row| !row.names.contains(&kind.name())), "{kind:?}");
        }
    }
}
