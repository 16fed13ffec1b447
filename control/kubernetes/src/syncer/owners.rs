//! Names the workload of a pod after its topmost owner, by `ownerReferences`.
//!
//! - The chain of owners ends at the object that has the pod's template. An operator's resource above a Deployment, a
//!   `StatefulSet` or a `CronJob` often owns several workloads, so it names none of them.

use serde_json::Value;

use crate::json::{items, text};

/// The longest value of a label.
const LABEL_BYTES_MAX: usize = 63;
/// The labels in which a Deployment and an Argo Rollout give their pods the hash of the template.
const TEMPLATE_HASH_LABELS: [&str; 2] = ["pod-template-hash", "rollouts-pod-template-hash"];

/// The name of a pod's workload, as far as the pod shows it. Only the pod's [`job`] knows of a `CronJob`.
pub(super) fn workload(pod: &Value) -> String {
    let metadata = &pod["metadata"];
    label_value(match controller(pod) {
        // The owner of a static pod is its node.
        None | Some(("Node", _)) => text(&metadata["name"]),
        // Deployments and Argo Rollouts name a ReplicaSet `OWNER-HASH`, and put that hash in a label of its pods. So
        // the owner's name follows without a watch of all ReplicaSets, of which each Deployment keeps ten.
        Some(("ReplicaSet", name)) => {
            let owner = |label: &str| name.strip_suffix(metadata["labels"][label].as_str()?)?.strip_suffix('-');
            TEMPLATE_HASH_LABELS.into_iter().find_map(owner).unwrap_or(name)
        }
        Some((_, name)) => name,
    })
}

/// The name of the Job that owns a pod.
pub(super) fn job(pod: &Value) -> Option<String> {
    controller(pod).filter(|(kind, _)| *kind == "Job").map(|(_, name)| name.to_owned())
}

/// The name of the `CronJob` that owns a Job.
pub(super) fn cron_job(job: &Value) -> Option<String> {
    controller(job).filter(|(kind, _)| *kind == "CronJob").map(|(_, name)| label_value(name))
}

/// The kind and the name of the owner that controls an object. The API server accepts any text as that name. A name
/// that no label can hold is skipped, because the store would reject the pod's whole entry for it.
fn controller(object: &Value) -> Option<(&str, &str)> {
    let owner = items(&object["metadata"]["ownerReferences"]).iter().find(|owner| owner["controller"] == true)?;
    Some((text(&owner["kind"]), text(&owner["name"]))).filter(|(_, name)| types::is_dns_subdomain(name))
}

/// An object's name may have 253 characters, and a label keeps the first of them.
fn label_value(name: &str) -> String {
    name.chars().take(LABEL_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_workload_is_named_after_the_owner_of_its_pods() {
        let long = "a".repeat(70);
        let long_replica_set = format!("{long}-7d4b9c8f6d");
        for (kind, owner, hash_label, expected) in [
            ("ReplicaSet", "api-xk2bq-7d4b9c8f6d", "pod-template-hash", "api-xk2bq"),
            ("ReplicaSet", "web-7d4b9c8f6d", "rollouts-pod-template-hash", "web"),
            ("ReplicaSet", "web-7d4b9c8f6d", "other", "web-7d4b9c8f6d"),
            ("ReplicaSet", "web-v2", "pod-template-hash", "web-v2"),
            ("ReplicaSet", long_replica_set.as_str(), "pod-template-hash", &long[..63]),
            ("StatefulSet", "db", "other", "db"),
            ("Job", "import-29471040", "other", "import-29471040"),
            ("Workflow", "build", "other", "build"),
            ("Node", "worker", "other", "pod-x7k2p"),
            ("Workflow", "a;b", "other", "pod-x7k2p"),
        ] {
            let owners = json!([{"kind": "ConfigMap", "name": "c"}, {"kind": kind, "name": owner, "controller": true}]);
            let metadata =
                json!({"name": "pod-x7k2p", "labels": {hash_label: "7d4b9c8f6d"}, "ownerReferences": owners});
            assert_eq!(workload(&json!({"metadata": metadata})), expected, "{kind} {owner}");
        }
        assert_eq!(workload(&json!({"metadata": {"name": "debug-x7k2p"}})), "debug-x7k2p");
    }
}
