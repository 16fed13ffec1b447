//! The `StatefulSet` of the servers. Its pod template does not depend on their number, so adding servers restarts none.

use serde_json::{Value, json};
use types::SYSTEM_NAMESPACE;

use super::manifests::Options;
use crate::{
    names::{CONTROL_PLANE_PORT, SERVER, WEBHOOK_PORT},
    proxy_container::token_source,
};

/// The size of a server's volume.
pub(super) const VOLUME_SIZE: &str = "10Gi";
/// The headless Service that gives each server a DNS name.
pub(super) const PEERS: &str = "meshstore-peers";
pub(super) const PEER_PORT: u16 = 2380;

const TOKEN_DIRECTORY: &str = "/var/run/meshstore";
/// The mount point of the volume. It is the working directory, where commands find `credentials/`.
const DIRECTORY: &str = "/var/lib/meshstore";
const SERVER_UID: u32 = 65_532;
/// The port of health checks and metrics. Source: kubeadm's etcd.
const METRICS_PORT: u16 = 2381;

pub(super) fn labels() -> Value {
    json!({"app.kubernetes.io/name": SERVER, "app.kubernetes.io/component": "server"})
}

pub(super) fn spec(options: &Options) -> Value {
    let arguments = [
        "server".to_owned(),
        "--name=$(POD_NAME)".to_owned(),
        "--data-dir=data".to_owned(),
        format!("--mtls={}", if options.strict_mtls { "strict" } else { "permissive" }),
        format!("--listen-mesh-addr=0.0.0.0:{CONTROL_PLANE_PORT}"),
        // The control plane port is advertised at this host, too.
        format!("--initial-advertise-peer-urls=https://$(POD_NAME).{PEERS}.{SYSTEM_NAMESPACE}.svc:{PEER_PORT}"),
        format!("--listen-metrics-urls=http://0.0.0.0:{METRICS_PORT}"),
        "--kubernetes".to_owned(),
        format!("--kubernetes-image={}", options.image),
        format!("--kubernetes-token-file={TOKEN_DIRECTORY}/token"),
    ];
    let probe = |path: &str, period: u32, failures: u32| {
        let request = json!({"path": path, "port": METRICS_PORT});
        json!({"httpGet": request, "periodSeconds": period, "timeoutSeconds": 5, "failureThreshold": failures})
    };
    let port = |name: &str, port: u16| json!({"name": name, "containerPort": port, "protocol": "TCP"});
    let container = json!({
        "name": "server",
        "image": options.image,
        "args": arguments,
        "env": [{"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "workingDir": DIRECTORY,
        "ports": [port("mesh", CONTROL_PLANE_PORT), port("peer", PEER_PORT), port("webhooks", WEBHOOK_PORT), port("metrics", METRICS_PORT)],
        "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}},
        "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
        "startupProbe": probe("/readyz", 1, 600),
        "readinessProbe": probe("/readyz", 5, 3),
        "livenessProbe": probe("/livez", 10, 8),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [{"name": "data", "mountPath": DIRECTORY}, {"name": "token", "mountPath": TOKEN_DIRECTORY, "readOnly": true}],
    });
    let same_node = json!({"labelSelector": {"matchLabels": labels()}, "topologyKey": "kubernetes.io/hostname"});
    let spread = json!([{"weight": 100, "podAffinityTerm": same_node}]);
    let pod = json!({
        "serviceAccountName": SERVER,
        // They would set MESHSTORE_PORT and more.
        "enableServiceLinks": false,
        "securityContext": {
            "runAsUser": SERVER_UID,
            "runAsGroup": SERVER_UID,
            "runAsNonRoot": true,
            "fsGroup": SERVER_UID,
            // Otherwise each start would make the private keys group-readable.
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": spread}},
        "containers": [container],
        "volumes": [{"name": "token", "projected": {"sources": [token_source()]}}],
    });
    let mut claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": VOLUME_SIZE}}});
    if let Some(class) = &options.storage_class {
        claim["storageClassName"] = json!(class);
    }
    json!({
        "replicas": options.servers,
        "serviceName": PEERS,
        // After all have stopped, no server gets ready before a second one runs.
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels()},
        "template": {"metadata": {"labels": labels()}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    })
}
