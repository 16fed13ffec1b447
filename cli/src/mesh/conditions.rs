//! The `status` of a resource, as a cell of a table.

use serde_json::Value;

/// The reasons of the conditions that fail, or `Accepted`. `None` if the resource has no status.
pub(super) fn summary(json: &str) -> Option<String> {
    let document: Value = serde_json::from_str(json).ok()?;
    let status = document.get("status")?;
    let parts = ["parents", "ancestors", "listeners"].into_iter().flat_map(|list| items(&status[list]));
    let conditions: Vec<_> = parts.chain([status]).flat_map(|part| items(&part["conditions"])).collect();
    let mut reasons = Vec::new();
    // `Programmed` is not shown, because it fails only together with one of these conditions, which names the cause.
    let is_cause = |one: &Value| matches!(one["type"].as_str(), Some("Accepted" | "ResolvedRefs" | "Ready"));
    for condition in conditions.iter().filter(|one| is_cause(one)) {
        let reason = condition["reason"].as_str().filter(|_| condition["status"] != "True");
        reasons.extend(reason.filter(|reason| !reasons.contains(reason) && !reason.starts_with("ListenersNot")));
    }
    (!conditions.is_empty()).then(|| if reasons.is_empty() { "Accepted".to_owned() } else { reasons.join(",") })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_cause_is_named_once() {
        let part = |kind, status, reason| json!({"conditions": [{"type": kind, "status": status, "reason": reason}]});
        let missing = part("ResolvedRefs", "False", "BackendNotFound");
        for (status, expected) in [
            (json!({"parents": []}), None),
            (json!({"listeners": [part("Conflicted", "False", "NoConflicts")]}), Some("Accepted")),
            (json!({"parents": [missing, missing]}), Some("BackendNotFound")),
            (part("Accepted", "Unknown", "Pending"), Some("Pending")),
        ] {
            assert_eq!(summary(&json!({"status": status}).to_string()).as_deref(), expected);
        }
    }
}
