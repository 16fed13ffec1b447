//! The container of our proxy and its volumes, for sidecars and gateways alike.

use serde_json::{Value, json};
use types::pod::{CONTAINER, METRICS_PATH, READY_PATH, STATUS_PORT, TOKEN_AUDIENCE};

use crate::{
    json::{items, text},
    names::{PROXYLESS_FLAG, TRUST_BUNDLE_CONFIG_MAP, TRUST_BUNDLE_KEY},
    proxy_resources::ProxyResources,
    settings::Settings,
};

const DIR: &str = "/var/run/meshstore";
/// The kubelet rotates the token at 80% of this TTL.
const TOKEN_SECONDS: u32 = 3_600;
const TEMPORARY_VOLUME: &str = "meshstore-tmp";
/// The size of a gateway's volume for buffered requests. It is above the default of `request-buffer-disk-bytes-max`,
/// because the kubelet evicts a pod that exceeds it.
const TEMPORARY_VOLUME_SIZE: &str = "10Gi";

/// Whether the sidecar in the `spec` of a pod runs only the agent for proxyless gRPC.
pub(crate) fn is_proxyless(spec: &Value) -> bool {
    let ours = items(&spec["initContainers"]).iter().filter(|container| container["name"] == CONTAINER);
    ours.flat_map(|container| items(&container["args"])).any(|flag| text(flag).starts_with(PROXYLESS_FLAG))
}

/// The container that runs `meshstore proxy ROLE`, with more `arguments`. It meets the Pod Security Standard
/// `restricted`.
///
/// The container names no user. So it runs as the image's user, or as the user that OpenShift assigns.
pub(crate) fn container(settings: &Settings, role: &str, arguments: &[String], resources: &ProxyResources) -> Value {
    let own = [
        "proxy".to_owned(),
        role.to_owned(),
        "--pod".to_owned(),
        format!("--server={}", settings.server),
        format!("--cluster-domain={}", settings.domain),
        format!("--trust-bundle={DIR}/identity/{TRUST_BUNDLE_KEY}"),
        format!("--token-file={DIR}/identity/token"),
        format!("--state-dir={DIR}/state/proxy"),
        "--name=$(POD_NAME)".to_owned(),
        "--namespace=$(POD_NAMESPACE)".to_owned(),
        "--service-account=$(SERVICE_ACCOUNT)".to_owned(),
        "--address=$(POD_IP)".to_owned(),
    ];
    let arguments = [&own[..], arguments].concat();
    let env = [
        ("POD_NAME", "metadata.name"),
        ("POD_NAMESPACE", "metadata.namespace"),
        ("SERVICE_ACCOUNT", "spec.serviceAccountName"),
        ("POD_IP", "status.podIPs"),
    ];
    let env = env.map(|(name, path)| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
    json!({
        "name": CONTAINER,
        "image": settings.image,
        "args": arguments,
        "env": env,
        "imagePullPolicy": Some(&settings.proxies.image_pull_policy).filter(|policy| !policy.is_empty()),
        "resources": resources,
        // The chart's PodMonitor finds proxies by this name.
        "ports": [{"name": "meshstore-stats", "containerPort": STATUS_PORT, "protocol": "TCP"}],
        "securityContext": {
            "runAsNonRoot": true,
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            {"name": "meshstore-identity", "mountPath": format!("{DIR}/identity"), "readOnly": true},
            {"name": "meshstore-state", "mountPath": format!("{DIR}/state")},
        ],
    })
}

/// The annotations of a pod that point Prometheus at its proxy.
pub(crate) fn scrape_annotations() -> [(String, String); 4] {
    [("scrape", "true"), ("scheme", "http"), ("port", &STATUS_PORT.to_string()), ("path", METRICS_PATH)]
        .map(|(name, value)| (format!("prometheus.io/{name}"), value.to_owned()))
}

/// The volumes that [`container`] mounts. The private key stays in memory.
pub(crate) fn volumes() -> [Value; 2] {
    let token = json!({"audience": TOKEN_AUDIENCE, "expirationSeconds": TOKEN_SECONDS, "path": "token"});
    let sources = json!([{"serviceAccountToken": token}, {"configMap": {"name": TRUST_BUNDLE_CONFIG_MAP}}]);
    [
        json!({"name": "meshstore-identity", "projected": {"sources": sources}}),
        json!({"name": "meshstore-state", "emptyDir": {"medium": "Memory"}}),
    ]
}

/// The sysctl of a gateway's pod, by which its proxy binds ports below 1024 without a capability.
pub(crate) fn low_ports_sysctl() -> Value {
    json!({"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"})
}

/// Gives a gateway's [`container`] its readiness probe, and a volume on disk for the files of request buffering.
/// Returns all its volumes.
pub(crate) fn configure_gateway(container: &mut Value) -> Vec<Value> {
    let ready = json!({"path": READY_PATH, "port": STATUS_PORT});
    container["readinessProbe"] =
        json!({"httpGet": ready, "periodSeconds": 2, "timeoutSeconds": 3, "failureThreshold": 10});
    if let Some(mounts) = container["volumeMounts"].as_array_mut() {
        mounts.push(json!({"name": TEMPORARY_VOLUME, "mountPath": "/tmp"}));
    }
    let volume = json!({"name": TEMPORARY_VOLUME, "emptyDir": {"sizeLimit": TEMPORARY_VOLUME_SIZE}});
    volumes().into_iter().chain([volume]).collect()
}

/// Without this annotation, the Cluster Autoscaler never removes the node of a pod that has the temporary volume.
pub(crate) fn eviction_annotation() -> (String, String) {
    ("cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes".to_owned(), TEMPORARY_VOLUME.to_owned())
}
