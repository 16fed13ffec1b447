//! Finds out why the containers of the mesh do not start, for `doctor` and for the waits of `install`.

use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::{ApiResource, ListParams};
use serde_json::Value;

use super::{
    cluster::{Cluster, InstallError, object_ref, reference},
    platform::Finding,
};
use crate::{
    json::{entries, named, text},
    names::{NODE_AGENT, REDIRECT, SERVER},
};

/// How many failures are reported. The pods of similar nodes all fail for the same reason.
const REPORTED_MAX: usize = 10;

impl Cluster {
    /// The servers, node agents and redirecting init containers that do not start. Empty if the cluster has no mesh.
    ///
    /// # Errors
    /// The API server cannot be reached, or the user may not read these objects.
    pub async fn check_pods(&self) -> Result<Vec<Finding>, InstallError> {
        let Some(namespace) = self.servers_namespace().await? else { return Ok(Vec::new()) };
        let mut messages = Vec::new();
        let servers = self.get(&reference("apps/v1", "StatefulSet", &namespace, SERVER)).await?;
        let agents = self.get(&reference("apps/v1", "DaemonSet", &namespace, NODE_AGENT)).await?;
        for set in [&servers, &agents] {
            messages.extend(of_set(self, set).await?);
        }
        let pending = ListParams::default().fields("status.phase=Pending");
        let of_redirect = |pod: &Value| of_pod(pod, named(&pod["status"]["initContainerStatuses"], REDIRECT)?);
        let redirects = self.list_matching(&ApiResource::erase::<Pod>(&()), None, pending, of_redirect).await?;
        messages.extend(redirects.unwrap_or_default());
        let fix = "see 'kubectl describe' for this object. docs/operations/platforms.md says what each platform needs";
        let mut findings: Vec<_> =
            messages.into_iter().take(REPORTED_MAX).map(|message| Finding { is_error: true, message, fix }).collect();
        if agents.is_null() && self.is_node_agent_enabled().await? {
            let message = format!("the DaemonSet {namespace}/{NODE_AGENT} is missing, so new pods of the mesh wait");
            findings.push(Finding { is_error: true, message, fix: "run 'helm upgrade' or 'meshstore install' again" });
        }
        Ok(findings)
    }
}

/// Why the pods of a `StatefulSet` or a `DaemonSet` are refused or fail. `set` is null if it does not exist.
pub(super) async fn of_set(cluster: &Cluster, set: &Value) -> Result<Vec<String>, InstallError> {
    let Some(namespace) = set["metadata"]["namespace"].as_str() else { return Ok(Vec::new()) };
    let labels = entries(&set["spec"]["selector"]["matchLabels"]).map(|(key, value)| format!("{key}={value}"));
    let selector = ListParams::default().labels(&labels.collect::<Vec<_>>().join(","));
    let failure = |pod: &Value| of_pod(pod, &pod["status"]["containerStatuses"][0]);
    let of_pods = cluster.list_matching(&ApiResource::erase::<Pod>(&()), Some(namespace), selector, failure).await?;
    Ok(failed_create(cluster, set).await.into_iter().chain(of_pods.unwrap_or_default()).collect())
}

/// The latest `FailedCreate` Event of a `StatefulSet` or a `DaemonSet` that lacks pods. `None` also if Events cannot be
/// read.
pub(super) async fn failed_create(cluster: &Cluster, set: &Value) -> Option<String> {
    let status = &set["status"];
    let desired = set["spec"]["replicas"].as_u64().or(status["desiredNumberScheduled"].as_u64());
    let created = status["replicas"].as_u64().or(status["currentNumberScheduled"].as_u64());
    // An Event outlasts its cause, so it is ignored once all pods have been created.
    if created >= desired {
        return None;
    }
    let fields = format!("reason=FailedCreate,involvedObject.uid={}", text(&set["metadata"]["uid"]));
    let selector = ListParams::default().fields(&fields);
    let dated = |event: &Value| Some(["lastTimestamp", "message"].map(|field| text(&event[field]).to_owned()));
    let namespace = set["metadata"]["namespace"].as_str();
    let events = cluster.list_matching(&ApiResource::erase::<Event>(&()), namespace, selector, dated).await;
    let [_, message] = events.ok()??.into_iter().max()?;
    Some(format!("{}: {message}", object_ref(set)))
}

fn of_pod(pod: &Value, container: &Value) -> Option<String> {
    let message = of_container(container)?;
    Some(format!("{} on the node {}: {message}", object_ref(pod), text(&pod["spec"]["nodeName"])))
}

/// Why the container with this status has exited or cannot start, in one line. `None` if it is ready.
pub(super) fn of_container(status: &Value) -> Option<String> {
    if status["ready"] == true {
        return None;
    }
    let sources = [&status["state"]["terminated"], &status["lastState"]["terminated"], &status["state"]["waiting"]];
    let message =
        sources.into_iter().map(|state| text(&state["message"]).trim()).find(|message| !message.is_empty())?;
    // The termination message of a crash is the tail of the log. The error at its end can have several lines.
    let lines: Vec<_> = message.lines().map(str::trim).collect();
    let start = lines.iter().rposition(|line| line.starts_with("Error:")).unwrap_or(lines.len() - 1);
    Some(lines[start..].join(" "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_crash_shows_its_whole_error_until_the_container_is_ready() {
        let mut status = json!({
            "state": {"waiting": {"message": "back-off 10s"}},
            "lastState": {"terminated": {"message": "starting\nError: no nft_redir.\n  Load it.\n"}},
        });
        assert_eq!(of_container(&status).unwrap(), "Error: no nft_redir. Load it.");
        status["ready"] = json!(true);
        assert_eq!(of_container(&status), None);
    }
}
