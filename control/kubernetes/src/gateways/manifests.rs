//! The objects that run a Gateway.

use std::collections::BTreeMap;

use config::DeployedGateway;
use k8s_openapi::{
    DeepMerge,
    api::{
        apps::v1::Deployment,
        core::v1::{Service, ServiceAccount},
    },
};
use kube::Resource;
use resources::{
    UID_ANNOTATION, is_dns_label,
    kinds::{
        config_map::ConfigMap,
        gateway_api::{GATEWAY_LABEL, GatewayAddress, KubernetesGateway, gateway_label},
    },
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use types::pod::MANAGED_LABEL;

use crate::{context::Settings, names::INJECT_LABEL, proxy_container};

/// The fields that a patch may have, each as its key and its path. The server applies a patch with its own permissions, so none may choose
/// what runs, its security context or its service account.
const PATCHABLE: [&str; 28] = [
    "serviceAccount.metadata.labels",
    "serviceAccount.metadata.annotations",
    "serviceAccount.imagePullSecrets",
    "deployment.metadata.labels",
    "deployment.metadata.annotations",
    "deployment.spec.replicas",
    "deployment.spec.strategy",
    "deployment.spec.minReadySeconds",
    "deployment.spec.template.metadata.labels",
    "deployment.spec.template.metadata.annotations",
    "deployment.spec.template.spec.affinity",
    "deployment.spec.template.spec.nodeSelector",
    "deployment.spec.template.spec.tolerations",
    "deployment.spec.template.spec.topologySpreadConstraints",
    "deployment.spec.template.spec.priorityClassName",
    "deployment.spec.template.spec.terminationGracePeriodSeconds",
    "deployment.spec.template.spec.imagePullSecrets",
    "deployment.spec.template.spec.containers.name",
    "deployment.spec.template.spec.containers.resources",
    "service.metadata.labels",
    "service.metadata.annotations",
    "service.spec.type",
    "service.spec.ports",
    "service.spec.externalTrafficPolicy",
    "service.spec.sessionAffinity",
    "service.spec.allocateLoadBalancerNodePorts",
    "service.spec.loadBalancerClass",
    "service.spec.loadBalancerSourceRanges",
];

/// A patch in the `ConfigMap` of `infrastructure.parametersRef` is invalid.
#[derive(Debug, thiserror::Error)]
#[error("the key {key} of the Gateway's parameters is no valid patch: {reason}")]
pub(super) struct InvalidParameters {
    key: &'static str,
    reason: String,
}

pub(super) struct Manifests {
    pub(super) service_account: ServiceAccount,
    pub(super) deployment: Deployment,
    pub(super) service: Service,
}

impl Manifests {
    pub(super) fn of(deployed: &DeployedGateway, settings: &Settings) -> Result<Self, InvalidParameters> {
        let id = deployed.gateway.id();
        let spec = deployed.gateway.spec::<KubernetesGateway>().cloned().unwrap_or_default();
        let infrastructure = spec.infrastructure.unwrap_or_default();
        let name = object_name(&id.name, &spec.gateway_class_name);
        let selector = BTreeMap::from([
            (GATEWAY_LABEL.to_owned(), gateway_label(&id.name)),
            (MANAGED_LABEL.to_owned(), "true".to_owned()),
        ]);
        let mut labels = infrastructure.labels;
        labels.extend(selector.clone());
        let uid = deployed.gateway.resource.annotations.get(UID_ANNOTATION);
        let owner = json!({"apiVersion": id.kind.api_version(), "kind": "Gateway", "name": id.name, "uid": uid, "controller": true});
        let annotations = infrastructure.annotations;
        let metadata = json!({
            "name": name, "namespace": id.namespace, "labels": labels, "annotations": annotations, "ownerReferences": [owner],
        });

        labels.insert(INJECT_LABEL.to_owned(), "disabled".to_owned());
        let pod = json!({
            "serviceAccountName": name,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": {"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]},
            "containers": [proxy_container::container(settings, "gateway", &[])],
            "volumes": proxy_container::volumes(),
        });
        let template = json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": pod});
        let deployment =
            json!({"metadata": metadata, "spec": {"selector": {"matchLabels": selector}, "template": template}});

        let port =
            |port: &u16| json!({"name": format!("port-{port}"), "port": port, "targetPort": port, "protocol": "TCP"});
        let service = json!({"metadata": metadata, "spec": {
            "type": "LoadBalancer",
            "selector": selector,
            "ports": deployed.ports.iter().map(port).collect::<Vec<_>>(),
            "loadBalancerIP": spec.addresses.iter().find_map(GatewayAddress::ip),
        }});

        let patches = deployed.parameters.as_ref().and_then(|stored| stored.spec::<ConfigMap>());
        let patch = |key| (key, patches.and_then(|patches| patches.data.get(key)));
        Ok(Self {
            service_account: patched(json!({"metadata": metadata}), patch("serviceAccount"))?,
            deployment: patched(deployment, patch("deployment"))?,
            service: patched(service, patch("service"))?,
        })
    }
}

/// Merges a patch in YAML into an object, as Istio does with the same keys.
fn patched<K>(object: Value, (key, patch): (&'static str, Option<&String>)) -> Result<K, InvalidParameters>
where
    K: Resource + DeepMerge + DeserializeOwned,
{
    let invalid = |reason: String| InvalidParameters { key, reason };
    let decode = |json| serde_json::from_value::<K>(json).map_err(|error| invalid(error.to_string()));
    let mut object = decode(object)?;
    let Some(patch) = patch else { return Ok(object) };
    let own = object.meta().clone();
    let patch = serde_saphyr::from_str(patch).map_err(|error| invalid(error.to_string()))?;
    if let Some(field) = forbidden_field(key, &patch) {
        return Err(invalid(format!("it cannot set {field}: see \"Gateways\" in the Kubernetes reference")));
    }
    object.merge_from(decode(patch)?);
    object.meta_mut().labels.get_or_insert_default().extend(own.labels.into_iter().flatten());
    Ok(object)
}

/// The first field at or below `path` that is not [`PATCHABLE`].
fn forbidden_field(path: &str, value: &Value) -> Option<String> {
    match value {
        _ if PATCHABLE.contains(&path) => None,
        Value::Object(fields) => fields.iter().find_map(|(name, value)| {
            let path = format!("{path}.{name}");
            let has_patchable_child =
                PATCHABLE.iter().any(|known| format!("{known}.").starts_with(&format!("{path}.")));
            if has_patchable_child { forbidden_field(&path, value) } else { Some(path) }
        }),
        Value::Array(items) => items.iter().find_map(|item| forbidden_field(path, item)),
        _ => Some(path.to_owned()),
    }
}

/// `GATEWAY-CLASS`, as the Gateway API suggests. If no Service can have that name, a part of it and a hash.
fn object_name(gateway: &str, class: &str) -> String {
    let name = format!("{gateway}-{class}");
    if is_dns_label(&name) && name.starts_with(|first: char| first.is_ascii_lowercase()) {
        return name;
    }
    let part: String = name.replace('.', "-").chars().take(44).collect();
    format!("gateway-{part}-{}", const_hex::encode(&Sha256::digest(&name)[..5]))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use resources::{SourceText, StoredResource};
    use types::Revision;

    use super::*;

    fn manifests(patch: &str) -> Result<Manifests, InvalidParameters> {
        let stored = |text: String| {
            let (mut parsed, errors) = resources::parse(&[SourceText { name: String::new(), text }], "shop");
            assert!(errors.is_empty(), "{errors:?}");
            Arc::new(StoredResource::new(parsed.remove(0).resource, Revision::FIRST, Revision::FIRST))
        };
        let gateway = format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {{name: edge, annotations: {{{UID_ANNOTATION}: a}}}},
              spec: {{gatewayClassName: meshstore, addresses: [{{value: 10.0.0.1}}], listeners: [{{name: a, port: 80, protocol: HTTP}}]}}}}"
        );
        let parameters =
            format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: a}}, data: {{deployment: '{patch}'}}}}");
        let deployed =
            DeployedGateway { gateway: stored(gateway), ports: [80].into(), parameters: Some(stored(parameters)) };
        Manifests::of(&deployed, &Settings { image: "meshstore:1".to_owned(), server: "server:15012".to_owned() })
    }

    #[test]
    fn a_patch_merges_by_name_and_sets_only_harmless_fields() {
        let patch = "{spec: {template: {spec: {containers: \
                     [{name: meshstore-proxy, resources: {limits: {memory: 1Gi}}}]}}}}";
        let Manifests { deployment, service, .. } = manifests(patch).expect("valid");
        let deployment = json!(deployment);
        assert_eq!(deployment["metadata"]["name"], "edge-meshstore");
        assert_eq!(deployment["metadata"]["namespace"], "shop");
        let container = &deployment["spec"]["template"]["spec"]["containers"][0];
        assert_eq!(container["image"], "meshstore:1");
        assert_eq!(container["resources"]["limits"]["memory"], "1Gi");
        assert!(deployment["spec"].get("replicas").is_none());
        assert_eq!(json!(service)["spec"]["loadBalancerIP"], "10.0.0.1");
        let of_pod = ["hostPID: true", "serviceAccountName: a", "containers: [{name: meshstore-proxy, image: a}]"];
        let of_pod = of_pod.map(|field| format!("{{spec: {{template: {{spec: {{{field}}}}}}}}}"));
        for patch in of_pod.iter().map(String::as_str).chain(["{spec: {replicas: many}}", "{metadata: {name: a}}"]) {
            assert!(manifests(patch).is_err(), "{patch}");
        }
    }

    #[test]
    fn each_gateway_has_a_valid_name_of_its_own() {
        let long = "a".repeat(252);
        let names = ["a.b", "a-b", "1", &format!("{long}b"), &format!("{long}c")].map(|name| object_name(name, "c"));
        assert!(names.iter().all(|name| is_dns_label(name) && !name.starts_with('1')), "{names:?}");
        assert_eq!(std::collections::BTreeSet::from(names).len(), 5);
    }
}
