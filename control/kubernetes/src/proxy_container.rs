//! The container of our proxy and its volumes, for sidecars and gateways alike.

use serde_json::{Value, json};
use types::pod::{CONTAINER, PROXY_UID, READY_PATH, STATUS_PORT, TOKEN_AUDIENCE};

use crate::{
    context::Settings,
    names::{TRUST_BUNDLE_CONFIG_MAP, TRUST_BUNDLE_KEY},
};

const DIR: &str = "/var/run/meshstore";
/// The kubelet rotates the token at 80% of this TTL.
const TOKEN_SECONDS: u32 = 3_600;

/// The container that runs `meshstore proxy ROLE`, with more `arguments`. It meets the Pod Security Standard `restricted`.
pub(crate) fn container(settings: &Settings, role: &str, arguments: &[String]) -> Value {
    let own = [
        "proxy".to_owned(),
        role.to_owned(),
        "--pod".to_owned(),
        format!("--server={}", settings.server),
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
        ("POD_IP", "status.podIP"),
    ];
    let env = env.map(|(name, path)| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
    let ready = json!({"path": READY_PATH, "port": STATUS_PORT});
    json!({
        "name": CONTAINER,
        "image": settings.image,
        "args": arguments,
        "env": env,
        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}},
        "securityContext": {
            "runAsUser": PROXY_UID,
            "runAsGroup": PROXY_UID,
            "runAsNonRoot": true,
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "startupProbe": {"httpGet": ready, "periodSeconds": 1, "failureThreshold": 600},
        "readinessProbe": {"httpGet": ready, "periodSeconds": 10, "timeoutSeconds": 3},
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            {"name": "meshstore-identity", "mountPath": format!("{DIR}/identity"), "readOnly": true},
            {"name": "meshstore-state", "mountPath": format!("{DIR}/state")},
        ],
    })
}

/// For a projected volume: the file `token`, with the pod's service account token for the mesh.
pub(crate) fn token_source() -> Value {
    json!({"serviceAccountToken": {"audience": TOKEN_AUDIENCE, "expirationSeconds": TOKEN_SECONDS, "path": "token"}})
}

/// The volumes that [`container`] mounts. The private key stays in memory.
pub(crate) fn volumes() -> [Value; 2] {
    let sources = json!([token_source(), {"configMap": {"name": TRUST_BUNDLE_CONFIG_MAP}}]);
    [
        json!({"name": "meshstore-identity", "projected": {"sources": sources}}),
        json!({"name": "meshstore-state", "emptyDir": {"medium": "Memory"}}),
    ]
}
