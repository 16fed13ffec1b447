//! Adds the sidecar to a pod: a pure function of the pod.
//!
//! - The first init container redirects the pod's traffic, and the second is the sidecar. So all others are in the mesh.
//! - Injecting again only covers the containers that other webhooks have added. Their changes to ours stay.
//! - The pod stays JSON, which keeps the fields of a newer Kubernetes.

mod proxyless;

use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use serde::Deserialize;
use serde_json::{Value, json};
use types::pod::{CONTAINER, PRE_STOP_PATH, PROBE_PATH, PROXY_UID, STATUS_PORT};

use super::annotations::{Annotations, InvalidValue, boolean};
use crate::{
    context::Settings,
    names::{INJECT_LABEL, ISTIO_INJECT_LABEL},
    proxy_container,
};

/// The init container that installs the pod's nftables rules.
const REDIRECT: &str = "meshstore-redirect";

/// Why a pod cannot have a sidecar.
#[derive(Debug, thiserror::Error)]
pub(super) enum InjectionError {
    #[error("this is no pod: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error(transparent)]
    Value(#[from] InvalidValue),
    #[error(
        "the container {container} has {field} {PROXY_UID}, which is reserved for the sidecar: its traffic would bypass the mesh. \
         Choose another ID, or label the pod {INJECT_LABEL}=disabled"
    )]
    ProxyUser { container: String, field: &'static str },
    #[error(
        "the namespace enforces the Pod Security Standard {0}, which forbids the init container that redirects traffic: it needs \
         NET_ADMIN, and meshstore has no node agent yet. Enforce privileged, or label the pod {INJECT_LABEL}=disabled"
    )]
    PodSecurity(String),
}

/// What injection depends on besides the pod.
pub(super) struct Injector<'a> {
    pub(super) settings: &'a Settings,
    /// The Pod Security Standard that the namespace enforces, unless that is `privileged`.
    pub(super) standard: Option<&'a str>,
}

/// A pod after injection. It is unchanged if it gets no sidecar.
#[derive(Debug)]
pub(super) struct InjectedPod {
    pub(super) pod: Value,
    pub(super) warnings: Vec<String>,
}

impl Injector<'_> {
    /// `pod` may also be a pod template.
    pub(super) fn inject(&self, pod: &Value) -> Result<InjectedPod, InjectionError> {
        // Assigning to a field of a `Value` panics unless that is an object or null. This checks all types.
        let metadata = Pod::deserialize(pod)?.metadata;
        let mut pod = pod.clone();
        let is_gateway = items(&pod["spec"]["containers"]).iter().any(|container| container["name"] == CONTAINER);
        // The rules would redirect the traffic of the whole node.
        if pod["spec"]["hostNetwork"] == true || is_gateway || !wants_sidecar(&metadata)? {
            return Ok(InjectedPod { pod, warnings: Vec::new() });
        }
        let mut annotations = Annotations::parse(&metadata.annotations.unwrap_or_default())?;
        let is_proxyless = annotations.is_proxyless;
        if let Some(standard) = self.standard.filter(|_| !is_proxyless) {
            return Err(InjectionError::PodSecurity(standard.to_owned()));
        }
        annotations.sidecar_flags.extend(is_proxyless.then(proxyless::flag));
        // They name the workload in its telemetry. For everything else, the control plane takes labels from the API server.
        let labels = metadata.labels.into_iter().flatten();
        let names = labels.filter(|(key, value)| ["app", "version"].contains(&key.as_str()) && !value.is_empty());
        annotations.sidecar_flags.extend(names.map(|(key, value)| format!("--labels={key}={value}")));
        let spec = &mut pod["spec"];
        let mut init = items(&spec["initContainers"]).to_vec();
        let mut containers = items(&spec["containers"]).to_vec();
        let mut sidecar = remove(&mut init, CONTAINER).unwrap_or_else(|| self.sidecar(&annotations));
        let redirect =
            remove(&mut init, REDIRECT).or_else(|| (!is_proxyless).then(|| self.redirect(&annotations, &sidecar)));

        let mut warnings = annotations.warnings;
        let mut flags = items(&sidecar["args"]).to_vec();
        for container in init.iter_mut().chain(&mut containers) {
            if is_proxyless {
                warnings.extend(proxyless::configure(container));
                continue;
            }
            check_user(container, &spec["securityContext"])?;
            warnings.extend(warnings_of(container));
            if !annotations.keeps_probes {
                flags.extend(
                    ["readiness", "liveness", "startup"].into_iter().filter_map(|kind| rewrite_probe(container, kind)),
                );
            }
        }
        sidecar["args"] = flags.into();
        for container in containers.iter_mut().filter(|container| container["lifecycle"]["preStop"].is_null()) {
            container["lifecycle"]["preStop"] = json!({"httpGet": {"path": PRE_STOP_PATH, "port": STATUS_PORT}});
        }
        let mut volumes = items(&spec["volumes"]).to_vec();
        for ours in proxy_container::volumes().into_iter().chain(is_proxyless.then(proxyless::volume)) {
            if !volumes.iter().any(|volume| volume["name"] == ours["name"]) {
                volumes.push(ours);
            }
        }
        spec["initContainers"] = redirect.into_iter().chain([sidecar]).chain(init).collect();
        spec["containers"] = containers.into();
        spec["volumes"] = volumes.into();
        Ok(InjectedPod { pod, warnings })
    }

    fn sidecar(&self, annotations: &Annotations) -> Value {
        let mut sidecar = proxy_container::container(self.settings, "sidecar", &annotations.sidecar_flags);
        sidecar["restartPolicy"] = json!("Always");
        if annotations.is_proxyless {
            proxyless::mount_for_agent(&mut sidecar);
        }
        let resources = &mut sidecar["resources"];
        for (resource, limit) in &annotations.limits {
            // The default request might exceed the limit. Source: Istio.
            resources["requests"][*resource] = json!(limit);
            resources["limits"][*resource] = json!(limit);
        }
        for (resource, request) in &annotations.requests {
            resources["requests"][*resource] = json!(request);
        }
        sidecar
    }

    fn redirect(&self, annotations: &Annotations, sidecar: &Value) -> Value {
        let flags = annotations.redirect_flags.iter().map(String::as_str);
        let arguments: Vec<_> = ["proxy", "redirect"].into_iter().chain(flags).collect();
        json!({
            "name": REDIRECT,
            "image": self.settings.image,
            "args": arguments,
            // A ResourceQuota requires them of every container. Equal ones add nothing to the pod's.
            "resources": sidecar["resources"],
            "securityContext": {
                "runAsUser": 0,
                "runAsGroup": 0,
                "runAsNonRoot": false,
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "terminationMessagePolicy": "FallbackToLogsOnError",
        })
    }
}

/// The webhook's selectors have chosen the pod, which may opt out. Our label takes precedence, then Istio's, then its annotation.
fn wants_sidecar(metadata: &ObjectMeta) -> Result<bool, InvalidValue> {
    let invalid =
        |key: &str, value: &str, expected| InvalidValue { key: key.to_owned(), value: value.to_owned(), expected };
    let labels = metadata.labels.as_ref();
    match labels.and_then(|labels| labels.get(INJECT_LABEL)).map(String::as_str) {
        Some("enabled") => Ok(true),
        Some("disabled") => Ok(false),
        Some(other) => Err(invalid(INJECT_LABEL, other, "enabled or disabled")),
        None => match labels.into_iter().chain(&metadata.annotations).find_map(|map| map.get(ISTIO_INJECT_LABEL)) {
            Some(value) => boolean(value).map_err(|expected| invalid(ISTIO_INJECT_LABEL, value, expected)),
            None => Ok(true),
        },
    }
}

fn check_user(container: &Value, of_pod: &Value) -> Result<(), InjectionError> {
    for field in ["runAsUser", "runAsGroup"] {
        if container["securityContext"][field].as_u64().or(of_pod[field].as_u64()) == Some(u64::from(PROXY_UID)) {
            return Err(InjectionError::ProxyUser { container: name(container).to_owned(), field });
        }
    }
    Ok(())
}

fn warnings_of(container: &Value) -> Vec<String> {
    let name = name(container);
    let is_plaintext = |hook: &&str| {
        let request = &container["lifecycle"][*hook]["httpGet"];
        request.is_object() && request["port"] != STATUS_PORT
    };
    let hooks = ["postStart", "preStop"].into_iter().filter(is_plaintext);
    let hooks =
        hooks.map(|hook| format!("the {hook} hook of {name} uses httpGet, which fails under STRICT mTLS: use exec"));
    let template = (container["image"] == "auto").then(|| {
        format!("the image \"auto\" of {name} is not replaced: a Gateway of the class meshstore deploys a gateway")
    });
    hooks.chain(template).collect()
}

/// Points a probe at the sidecar, and returns the flag by which the sidecar runs it. `None` if the probe stays as it is.
fn rewrite_probe(container: &mut Value, kind: &str) -> Option<Value> {
    let field = format!("{kind}Probe");
    let probe = &container[&field];
    let handler = ["httpGet", "tcpSocket", "grpc"].into_iter().find(|handler| probe[*handler].is_object())?;
    let mut action = probe[handler].clone();
    let is_named = |port: &&Value| port["name"].is_string() && port["name"] == action["port"];
    let named = items(&container["ports"]).iter().find(is_named).map(|port| &port["containerPort"]);
    // The kubelet cannot run a probe of an unknown port either.
    let port = named.unwrap_or(&action["port"]).as_u64()?;
    // With a host, the kubelet does not call this pod.
    if port == u64::from(STATUS_PORT) || action["host"].as_str().is_some_and(|host| !host.is_empty()) {
        return None;
    }
    action["port"] = json!(port);
    let mut original = json!({"timeoutSeconds": probe["timeoutSeconds"].as_u64().unwrap_or(1)});
    original[handler] = action;
    let name = format!("{}/{kind}", name(container));
    let probe = container[&field].as_object_mut()?;
    probe.remove(handler);
    probe.insert("httpGet".to_owned(), json!({"path": format!("{PROBE_PATH}{name}"), "port": STATUS_PORT}));
    // The kubelet expands $(VARIABLE) in arguments, but not in probes.
    Some(json!(format!("--probe={name}={original}").replace('$', "$$")))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn name(container: &Value) -> &str {
    container["name"].as_str().unwrap_or_default()
}

fn remove(containers: &mut Vec<Value>, name: &str) -> Option<Value> {
    let index = containers.iter().position(|container| container["name"] == name)?;
    Some(containers.remove(index))
}

#[cfg(test)]
mod tests;
