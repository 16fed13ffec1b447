//! Waits until an installation works, and reports why it does not yet.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    cluster::{Cluster, InstallError, reference},
    failures,
};
use crate::{
    json::text,
    names::{INJECT_LABEL, NODE_AGENT, SERVER, WEBHOOK_PORT, server_name},
};

/// The name of the webhook that validates namespaces. Unlike the other one, it needs no CRD.
const VALIDATING_WEBHOOK: &str = "metadata.validate.meshstore.io";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls until `unready_reason` finds none. Reports each new one.
pub(super) async fn wait<F: Future<Output = Result<Option<String>, InstallError>>>(
    deadline: Instant,
    report: &dyn Fn(&str),
    unready_reason: impl Fn() -> F,
) -> Result<(), InstallError> {
    let mut reported = String::new();
    while let Some(reason) = unready_reason().await? {
        if Instant::now() >= deadline {
            return Err(InstallError::Timeout(reason));
        }
        if reason != reported {
            report(&format!("Waiting: {reason}"));
            reported = reason;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Why the servers of the current template are not all ready.
pub(super) async fn of_servers(cluster: &Cluster, namespace: &str) -> Result<Option<String>, InstallError> {
    let set = cluster.get(&reference("apps/v1", "StatefulSet", namespace, SERVER)).await?;
    let servers = set["spec"]["replicas"].as_u64().unwrap_or_default();
    if set["status"]["replicas"].as_u64() > Some(servers) {
        return Ok(Some("the surplus servers are stopping".to_owned()));
    }
    let mut missing = None;
    // A rolling update waits for the pod that it has replaced last. So an unready pod of the current template is
    // reported before a missing one.
    for name in (0..servers).map(server_name) {
        let pod = cluster.get(&reference("v1", "Pod", namespace, &name)).await?;
        if !is_current(&set, &pod) {
            missing = Some(format!("the StatefulSet has not created the pod {name}"));
            continue;
        }
        let claim = cluster.get(&reference("v1", "PersistentVolumeClaim", namespace, &format!("data-{name}"))).await?;
        if let Some(unready_reason) = server_unready_reason(&pod, &claim) {
            return Ok(Some(format!("{name}: {unready_reason}")));
        }
    }
    Ok(failures::failed_create(cluster, &set).await.or(missing))
}

fn is_current(set: &Value, pod: &Value) -> bool {
    !pod.is_null()
        && set["status"]["observedGeneration"] == set["metadata"]["generation"]
        && set["status"]["updateRevision"] == pod["metadata"]["labels"]["controller-revision-hash"]
        && pod["metadata"]["deletionTimestamp"].is_null()
}

fn server_unready_reason(pod: &Value, claim: &Value) -> Option<String> {
    let container = &pod["status"]["containerStatuses"][0];
    if container["ready"] == true {
        return None;
    }
    if claim["status"]["phase"] == "Pending" {
        return Some(match claim["spec"]["storageClassName"].as_str() {
            Some(class) => format!("the StorageClass {class} has not provided a volume"),
            None => format!(
                "the server needs a volume, and the cluster has no default StorageClass. Create one, or a PersistentVolume of \
                 {}; or run 'meshstore uninstall --purge', and install with --storage-class",
                text(&claim["spec"]["resources"]["requests"]["storage"])
            ),
        });
    }
    let of_pod = || pod["status"]["conditions"][0]["message"].as_str().map(str::to_owned);
    Some(match failures::of_container(container).or_else(of_pod) {
        Some(message) => format!("the server is not ready: {message}"),
        None => "the server is starting".to_owned(),
    })
}

/// Why no node agent runs, if there should be any. One is enough, because a rolling update may take hours, and a node
/// may be down.
pub(super) async fn of_node_agents(cluster: &Cluster, namespace: &str) -> Result<Option<String>, InstallError> {
    let set = cluster.get(&reference("apps/v1", "DaemonSet", namespace, NODE_AGENT)).await?;
    let count = |field: &str| set["status"][field].as_u64().unwrap_or_default();
    let is_observed = set["status"]["observedGeneration"] == set["metadata"]["generation"];
    if set.is_null() || (is_observed && count("numberAvailable") > 0) {
        return Ok(None);
    }
    let failure = failures::of_set(cluster, &set).await?.into_iter().next();
    Ok(failure.or_else(|| Some(format!("the pods of the DaemonSet {NODE_AGENT} are starting"))))
}

/// Why the API server cannot call the webhooks.
pub(super) async fn of_webhooks(cluster: &Cluster, configurations: &[Value]) -> Result<Option<String>, InstallError> {
    for manifest in configurations {
        let configuration = cluster.get(manifest).await?;
        let mut webhooks = configuration["webhooks"].as_array().into_iter().flatten();
        if webhooks.any(|webhook| text(&webhook["clientConfig"]["caBundle"]).is_empty()) {
            return Ok(Some("the server has not set the caBundle of its webhooks".to_owned()));
        }
    }
    // Validation fails open, so only a denial shows that the Service, the network and the certificate work.
    let mut invalid = reference("v1", "Namespace", "", "meshstore-install-check");
    invalid["metadata"]["annotations"] = json!({"sidecar.istio.io/proxyCPU": "invalid"});
    // Without our label, the namespace would belong to Istio in a cluster that has it, and only get a warning.
    invalid["metadata"]["labels"] = json!({INJECT_LABEL: "enabled"});
    match cluster.apply(&invalid, true).await {
        Err(error) if error.to_string().contains(VALIDATING_WEBHOOK) => Ok(None),
        Err(error) => Ok(Some(error.to_string())),
        Ok(_) => {
            Ok(Some(format!("the API server has not reached the webhooks, on port {WEBHOOK_PORT} of the server's pod")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unready_reason_is_named() {
        let set = json!({"metadata": {"generation": 2}, "status": {"observedGeneration": 2, "updateRevision": "new"}});
        let pod = |revision: &str, container: Value| json!({"metadata": {"labels": {"controller-revision-hash": revision}}, "status": {"containerStatuses": [container]}});
        let claim = |phase: &str| json!({"status": {"phase": phase}});
        let ready = |revision: &str| pod(revision, json!({"ready": true}));
        assert!(is_current(&set, &ready("new")) && !is_current(&set, &ready("old")) && !is_current(&set, &Value::Null));
        assert_eq!(server_unready_reason(&ready("new"), &claim("Bound")), None);
        for (pod, phase, expected) in [
            (pod("new", Value::Null), "Pending", "no default StorageClass"),
            (pod("new", json!({"state": {"waiting": {"message": "no such image"}}})), "Bound", "no such image"),
            (
                pod("new", json!({"lastState": {"terminated": {"message": "started\ndisk full\n"}}})),
                "Bound",
                ": disk full",
            ),
        ] {
            let unready_reason = server_unready_reason(&pod, &claim(phase)).unwrap();
            assert!(unready_reason.contains(expected), "{unready_reason}");
        }
    }
}
