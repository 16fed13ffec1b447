//! The objects of an installation. They are a function of the options, and hold no key.

use std::collections::BTreeMap;

use resources::Kind;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::SYSTEM_NAMESPACE;

use super::stateful_set::{self, PEER_PORT, PEERS, labels};
use crate::{
    names::{
        CONTROL_PLANE_PORT, INJECT_LABEL, INJECT_PATH, ISTIO_INJECT_LABEL, SERVER, TRUST_BUNDLE_CONFIG_MAP,
        VALIDATE_PATH, WARN_PATH, WEBHOOK_PORT,
    },
    syncer::custom_kinds,
};

/// The annotation of the namespace that has the [`Options`]. Like the volume, it outlasts an uninstallation.
pub(super) const OPTIONS_ANNOTATION: &str = "meshstore.io/install-options";
/// The name of the webhook that validates resources.
pub(super) const VALIDATING_WEBHOOK: &str = "validate.meshstore.io";

const GATEWAY_API: &str = "gateway.networking.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";

/// The choices of an installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// The image of the server, of sidecars and of gateways.
    pub image: String,
    /// The number of servers: 1 or 3.
    pub servers: u8,
    /// Whether the mesh was created with STRICT mTLS.
    pub strict_mtls: bool,
    /// Whether Istio's labels turn injection on, too.
    pub istio_injection: bool,
    /// The `StorageClass` of the server's volume. `None` for the cluster's default.
    pub storage_class: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        let image = format!("meshstore:{}", env!("CARGO_PKG_VERSION"));
        Self { image, servers: 1, strict_mtls: false, istio_injection: false, storage_class: None }
    }
}

pub(super) fn namespace(options: &Options) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {
        "name": SYSTEM_NAMESPACE,
        "labels": {"pod-security.kubernetes.io/enforce": "restricted"},
        "annotations": {OPTIONS_ANNOTATION: json!(options).to_string()},
    }})
}

pub(super) fn crd_name(kind: Kind) -> String {
    format!("{}.{}", kind.names().plural, kind.group())
}

/// A CRD without a schema: the webhook validates. `None` for a kind of the Gateway API, whose CRDs are the cluster's.
pub(super) fn crd(kind: Kind) -> Option<Value> {
    if kind.group() == GATEWAY_API {
        return None;
    }
    let names = kind.names();
    let condition = |name: &str| json!({"name": name, "type": "string", "jsonPath": format!(".status.conditions[?(@.type==\"{name}\")].status")});
    let age = json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"});
    let version = |(index, name): (usize, &&str)| {
        json!({
            "name": name,
            "served": true,
            "storage": index == 0,
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
            "subresources": {"status": {}},
            "additionalPrinterColumns": [condition("Accepted"), condition("Programmed"), age],
        })
    };
    let versions: Vec<_> = names.versions.iter().enumerate().map(version).collect();
    let scope = if kind.is_namespaced() { "Namespaced" } else { "Cluster" };
    Some(json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": crd_name(kind)},
        "spec": {
            "group": kind.group(),
            "scope": scope,
            "names": {"kind": kind.name(), "plural": names.plural, "shortNames": names.short, "categories": [SERVER]},
            "versions": versions,
        },
    }))
}

pub(super) fn gateway_class() -> Value {
    let spec = json!({"controllerName": config::GATEWAY_CONTROLLER});
    json!({"apiVersion": format!("{GATEWAY_API}/v1"), "kind": "GatewayClass", "metadata": {"name": SERVER}, "spec": spec})
}

/// The servers and their permissions, in the order of their creation.
pub(super) fn server(options: &Options) -> [Value; 7] {
    let metadata = json!({"name": SERVER, "namespace": SYSTEM_NAMESPACE});
    let rbac = format!("{RBAC}/v1");
    let ports = json!([
        {"name": "tls-mesh", "port": CONTROL_PLANE_PORT, "targetPort": CONTROL_PLANE_PORT, "protocol": "TCP"},
        {"name": "tls-webhooks", "port": 443, "targetPort": WEBHOOK_PORT, "protocol": "TCP"},
    ]);
    [
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}),
        json!({"apiVersion": rbac, "kind": "ClusterRole", "metadata": {"name": SERVER}, "rules": permissions()}),
        json!({
            "apiVersion": rbac,
            "kind": "ClusterRoleBinding",
            "metadata": {"name": SERVER},
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": SERVER},
            "subjects": [{"kind": "ServiceAccount", "name": SERVER, "namespace": SYSTEM_NAMESPACE}],
        }),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"selector": labels(), "ports": ports}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": PEERS, "namespace": SYSTEM_NAMESPACE}, "spec": {
            "clusterIP": "None",
            // A server is ready only once it has reached a quorum, by these names.
            "publishNotReadyAddresses": true,
            "selector": labels(),
            "ports": [{"name": "tls-peer", "port": PEER_PORT, "targetPort": PEER_PORT, "protocol": "TCP"}],
        }}),
        json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": metadata, "spec": {
            "maxUnavailable": 1,
            "selector": {"matchLabels": labels()},
        }}),
        json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": stateful_set::spec(options)}),
    ]
}

fn permissions() -> Vec<Value> {
    let rule = |group: &str, resources: &[&str], verbs: &[&str]| json!({"apiGroups": [group], "resources": resources, "verbs": verbs});
    let named = |name: &str, mut rule: Value| {
        rule["resourceNames"] = json!([name]);
        rule
    };
    let read = ["get", "list", "watch"];
    let manage = ["get", "list", "watch", "create", "patch", "delete"];
    let webhooks = ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"];
    let mut rules = vec![
        // The syncer.
        rule("", &["configmaps", "namespaces", "nodes", "pods", "secrets", "services"], &read),
        rule("discovery.k8s.io", &["endpointslices"], &read),
        rule("apiextensions.k8s.io", &["customresourcedefinitions"], &read),
        rule("events.k8s.io", &["events"], &["create"]),
        // The identities of pods.
        rule("authentication.k8s.io", &["tokenreviews"], &["create"]),
        // The trust bundle. Server-side apply names the object that it creates, so `resourceNames` applies.
        named(TRUST_BUNDLE_CONFIG_MAP, rule("", &["configmaps"], &["create", "patch"])),
        named(SERVER, rule("admissionregistration.k8s.io", &webhooks, &["get", "list", "watch", "patch"])),
        // Gateways.
        rule("", &["serviceaccounts", "services"], &manage),
        rule("apps", &["deployments"], &manage),
    ];
    for (group, plurals) in plurals_by_group() {
        let statuses: Vec<_> = plurals.iter().map(|plural| format!("{plural}/status")).collect();
        rules.push(rule(group, &plurals, &read));
        rules.push(json!({"apiGroups": [group], "resources": statuses, "verbs": ["patch"]}));
    }
    rules
}

fn plurals_by_group() -> BTreeMap<&'static str, Vec<&'static str>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for kind in custom_kinds() {
        groups.entry(kind.group()).or_default().push(kind.names().plural);
    }
    groups
}

/// Both configurations of webhooks. The server owns their `caBundle`.
pub(super) fn webhooks(options: &Options) -> [Value; 2] {
    let resources = plurals_by_group().into_iter().map(|(group, plurals)| rule(group, &plurals, &["CREATE", "UPDATE"]));
    // It fails open, since the syncer validates again.
    let mut validating = vec![webhook(VALIDATING_WEBHOOK, VALIDATE_PATH, "Ignore", &resources.collect::<Vec<_>>())];
    let mut mutating = Vec::new();
    let workloads = [
        rule("apps", &["daemonsets", "deployments", "statefulsets"], &["CREATE", "UPDATE"]),
        rule("batch", &["cronjobs", "jobs"], &["CREATE"]),
    ];
    for (name, mut namespaces, mut pods) in injection_selectors(options) {
        namespaces.extend([is_not("kubernetes.io/metadata.name", SYSTEM_NAMESPACE), is_not(INJECT_LABEL, "disabled")]);
        let namespaces = json!({"matchExpressions": namespaces});
        if name.ends_with("namespace") {
            let mut warn = webhook(&format!("{name}.warn.meshstore.io"), WARN_PATH, "Ignore", &workloads);
            warn["namespaceSelector"] = namespaces.clone();
            validating.push(warn);
        }
        pods.push(is_not(INJECT_LABEL, "disabled"));
        // It fails closed: a pod without its sidecar would accept plaintext and enforce no policy.
        let mut inject =
            webhook(&format!("{name}.inject.meshstore.io"), INJECT_PATH, "Fail", &[rule("", &["pods"], &["CREATE"])]);
        inject["namespaceSelector"] = namespaces;
        inject["objectSelector"] = json!({"matchExpressions": pods});
        inject["reinvocationPolicy"] = json!("IfNeeded");
        mutating.push(inject);
    }
    [("MutatingWebhookConfiguration", mutating), ("ValidatingWebhookConfiguration", validating)].map(|(kind, webhooks)| {
        json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": SERVER}, "webhooks": webhooks})
    })
}

/// Each way to turn injection on, with its requirements for the labels of the namespace and of the pod. A selector has no OR,
/// so each is a webhook. A pod may match several, since injection is idempotent.
fn injection_selectors(options: &Options) -> Vec<(&'static str, Vec<Value>, Vec<Value>)> {
    let is = |key: &str, value: &str| json!({"key": key, "operator": "In", "values": [value]});
    let no_opt_out = || is_not(ISTIO_INJECT_LABEL, "false");
    let mut injection_selectors = vec![
        ("namespace", vec![is(INJECT_LABEL, "enabled")], vec![no_opt_out()]),
        ("pod", vec![], vec![is(INJECT_LABEL, "enabled")]),
    ];
    if options.istio_injection {
        let revision = || json!({"key": "istio.io/rev", "operator": "Exists"});
        let not_disabled = || is_not("istio-injection", "disabled");
        injection_selectors.extend([
            ("istio-namespace", vec![is("istio-injection", "enabled")], vec![no_opt_out()]),
            ("istio-pod", vec![not_disabled()], vec![is(ISTIO_INJECT_LABEL, "true")]),
            ("revision-namespace", vec![revision(), not_disabled()], vec![no_opt_out()]),
            ("revision-pod", vec![not_disabled()], vec![revision(), no_opt_out()]),
        ]);
    }
    injection_selectors
}

fn is_not(key: &str, value: &str) -> Value {
    json!({"key": key, "operator": "NotIn", "values": [value]})
}

fn rule(group: &str, resources: &[&str], operations: &[&str]) -> Value {
    json!({"apiGroups": [group], "apiVersions": ["*"], "resources": resources, "operations": operations, "scope": "*"})
}

fn webhook(name: &str, path: &str, failure_policy: &str, rules: &[Value]) -> Value {
    json!({
        "name": name,
        "clientConfig": {"service": {"namespace": SYSTEM_NAMESPACE, "name": SERVER, "port": 443, "path": path}},
        "rules": rules,
        "failurePolicy": failure_policy,
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::{
        api::{
            admissionregistration::v1::MutatingWebhookConfiguration, apps::v1::StatefulSet, core::v1::Service,
            policy::v1::PodDisruptionBudget, rbac::v1::ClusterRole,
        },
        apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
    };
    use serde::de::DeserializeOwned;

    use super::*;

    /// Decoding drops a misspelled field.
    fn assert_known_fields<K: Serialize + DeserializeOwned>(manifest: &Value) {
        let decoded: K = serde_json::from_value(manifest.clone()).unwrap();
        let lost = json!(json_patch::diff(manifest, &json!(decoded)));
        assert!(lost.as_array().unwrap().iter().all(|operation| operation["op"] == "add"), "{lost}");
    }

    #[test]
    fn kubernetes_knows_every_field() {
        let options = Options { istio_injection: true, storage_class: Some("fast".to_owned()), ..Options::default() };
        assert_known_fields::<ClusterRole>(&server(&options)[1]);
        assert_known_fields::<Service>(&server(&options)[4]);
        assert_known_fields::<PodDisruptionBudget>(&server(&options)[5]);
        assert_known_fields::<StatefulSet>(&server(&options)[6]);
        assert_known_fields::<MutatingWebhookConfiguration>(&webhooks(&options)[0]);
        assert_known_fields::<CustomResourceDefinition>(&crd(Kind::VirtualService).unwrap());
        assert_eq!(crd(Kind::GatewayClass), None);
    }

    #[test]
    fn only_injection_fails_closed_and_only_by_a_label() {
        for istio_injection in [false, true] {
            let [mutating, validating] = webhooks(&Options { istio_injection, ..Options::default() });
            for webhook in mutating["webhooks"].as_array().unwrap() {
                let selectors = format!("{}{}", webhook["namespaceSelector"], webhook["objectSelector"]);
                assert!(selectors.contains("\"In\"") || selectors.contains("\"Exists\""), "{selectors}");
                assert!(selectors.contains(&is_not("kubernetes.io/metadata.name", SYSTEM_NAMESPACE).to_string()));
                assert_eq!(webhook["failurePolicy"], "Fail");
            }
            assert_eq!(mutating.to_string().contains("istio-injection"), istio_injection);
            assert!(!validating.to_string().contains("\"Fail\""));
            assert!(!format!("{mutating}{validating}").contains("caBundle"));
        }
    }
}
