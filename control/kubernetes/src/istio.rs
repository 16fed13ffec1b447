//! Recognizes the pods that have Istio's proxy, and makes our pods recognizable to istiod.

use resources::kinds::workload_entry::{SIDECAR_TLS_MODE, TLS_MODE_LABEL};
use serde_json::{Value, json};

use crate::{
    json::{items, named},
    names::{ISTIO_CONTAINER, ISTIO_INJECT_LABEL, ISTIO_INJECTION_LABEL, ISTIO_REVISION_LABEL},
};

/// The lists in which Istio's proxy can be. A native sidecar is an init container.
const CONTAINER_LISTS: [&str; 2] = ["initContainers", "containers"];
/// The init containers by which Istio installs its iptables rules, or checks those of its CNI plugin.
const INIT_CONTAINERS: [&str; 2] = ["istio-init", "istio-validation"];

/// Whether a pod has Istio's proxy. A container with the image `auto` is only a placeholder, which our injector
/// replaces.
pub(crate) fn has_proxy(pod: &Value) -> bool {
    let mut containers = CONTAINER_LISTS.iter().filter_map(|list| named(&pod["spec"][list], ISTIO_CONTAINER));
    containers.any(|container| container["image"] != "auto")
}

/// Whether Istio's sidecar accepts mTLS for a pod. Istio's injector gives its label only to such pods.
pub(crate) fn accepts_mtls(pod: &Value) -> bool {
    has_proxy(pod) && has_mtls_label(pod) && pod["spec"]["hostNetwork"] != true
}

/// Whether a pod is one of Istio's gateways. Istio's agent calls that role `router`.
pub(crate) fn is_gateway(pod: &Value) -> bool {
    let proxy = named(&pod["spec"]["containers"], ISTIO_CONTAINER);
    proxy.is_some_and(|proxy| items(&proxy["args"]).starts_with(&[json!("proxy"), json!("router")]))
}

/// Whether istiod tells its proxies to call a pod by mTLS.
pub(crate) fn has_mtls_label(pod: &Value) -> bool {
    pod["metadata"]["labels"][TLS_MODE_LABEL] == SIDECAR_TLS_MODE
}

/// Makes Istio's proxies call a pod by mTLS. As with Istio's own injector, a value that the pod has already stays.
pub(crate) fn add_mtls_label(pod: &mut Value) {
    let label = &mut pod["metadata"]["labels"][TLS_MODE_LABEL];
    if label.is_null() {
        *label = json!(SIDECAR_TLS_MODE);
    }
}

/// Why a pod cannot get our proxy in addition to Istio's, and what to do. `None` if it does not have Istio's.
/// `namespace`: the `metadata` of its namespace.
pub(crate) fn second_proxy_error(pod: &Value, namespace: &Value) -> Option<String> {
    let candidates = [
        ("its namespace", namespace, ISTIO_INJECTION_LABEL),
        ("its namespace", namespace, ISTIO_REVISION_LABEL),
        ("the pod's template", &pod["metadata"], ISTIO_INJECT_LABEL),
        ("the pod's template", &pod["metadata"], ISTIO_REVISION_LABEL),
    ];
    let is_on = |value: &Value| value.is_string() && value != "disabled" && value != "false";
    has_proxy(pod).then(|| {
        let fix = match candidates.into_iter().find(|(_, metadata, label)| is_on(&metadata["labels"][label])) {
            Some((owner, _, label)) => format!("remove the label {label} from {owner}"),
            None => format!("replace it by a pod without the container {ISTIO_CONTAINER}"),
        };
        format!("the pod has Istio's proxy, and cannot have that of meshstore, too. To move it to meshstore, {fix}")
    })
}

/// A pod with Istio's proxy as it was before Istio's injection, as far as that matters to our injector.
pub(crate) fn before_injection(pod: &Value) -> Value {
    let mut original = pod.clone();
    for list in CONTAINER_LISTS {
        let kept =
            items(&pod["spec"][list]).iter().filter(|one| INIT_CONTAINERS.iter().all(|name| one["name"] != *name));
        let placeholder = json!({"name": ISTIO_CONTAINER, "image": "auto"});
        original["spec"][list] =
            kept.map(|one| if one["name"] == ISTIO_CONTAINER { &placeholder } else { one }).cloned().collect();
    }
    original
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(list: &str, image: &str, labels: &Value) -> Value {
        json!({"metadata": {"labels": labels}, "spec": {list: [{"name": ISTIO_CONTAINER, "image": image}]}})
    }

    #[test]
    fn only_a_sidecar_with_the_label_accepts_mtls() {
        for (list, image, mode, expected) in [
            ("containers", "proxyv2", "istio", true),
            ("initContainers", "proxyv2", "istio", true),
            ("containers", "proxyv2", "disabled", false),
            ("containers", "auto", "istio", false),
            ("ephemeralContainers", "proxyv2", "istio", false),
        ] {
            let pod = pod(list, image, &json!({TLS_MODE_LABEL: mode}));
            assert_eq!(accepts_mtls(&pod), expected, "{pod}");
        }
    }

    #[test]
    fn the_error_names_the_label_that_has_caused_the_injection() {
        for (of_namespace, of_pod, fix) in [
            (json!({"istio-injection": "enabled"}), json!({}), "label istio-injection from its namespace"),
            (json!({"istio.io/rev": "1-32"}), json!({}), "label istio.io/rev from its namespace"),
            (json!({"istio-injection": "disabled"}), json!({ISTIO_INJECT_LABEL: "true"}), "inject from the pod's"),
            (json!({}), json!({}), "without the container istio-proxy"),
        ] {
            let error = second_proxy_error(&pod("containers", "proxyv2", &of_pod), &json!({"labels": of_namespace}));
            assert!(error.as_ref().is_some_and(|error| error.contains(fix)), "{error:?}");
        }
    }
}
