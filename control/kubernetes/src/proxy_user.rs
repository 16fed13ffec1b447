//! Chooses the user ID of a sidecar. The pod's nftables rules recognize the sidecar's connections by this ID.

use serde_json::{Value, json};
use types::pod::PROXY_UID;

use crate::json::text;

/// The annotation of a namespace with the only user IDs that OpenShift allows there, as `FIRST/COUNT` or `FIRST-LAST`.
const UID_RANGE: &str = "openshift.io/sa.scc.uid-range";

/// Sets the user and the group of an injected container. `namespace`: the `metadata` of the pod's namespace.
///
/// OpenShift gives applications the first ID of their namespace's range, so the proxy takes the last. Source: Istio.
pub(crate) fn assign(container: &mut Value, namespace: &Value) {
    let id = last_id(text(&namespace["annotations"][UID_RANGE])).unwrap_or(PROXY_UID);
    for field in ["runAsUser", "runAsGroup"] {
        container["securityContext"][field] = json!(id);
    }
}

fn last_id(range: &str) -> Option<u32> {
    let last = match range.split_once('/') {
        Some((first, count)) => first.parse::<u32>().ok()?.checked_add(count.parse::<u32>().ok()?.checked_sub(1)?)?,
        None => range.split_once('-')?.1.parse::<u32>().ok()?,
    };
    (last > 0).then_some(last)
}

/// The user ID of a sidecar's container.
pub(crate) fn of(sidecar: &Value) -> u32 {
    sidecar["securityContext"]["runAsUser"].as_u64().and_then(|id| u32::try_from(id).ok()).unwrap_or(PROXY_UID)
}

/// The flag that tells `proxy redirect` the sidecar's user ID. `None` for the default ID.
pub(crate) fn redirect_flag(sidecar: &Value) -> Option<String> {
    let id = of(sidecar);
    (id != PROXY_UID).then(|| format!("--proxy-uid={id}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sidecar_takes_the_last_id_of_a_valid_range() {
        for (range, expected) in [
            ("1000680000/10000", Some("--proxy-uid=1000689999")),
            ("5000-5999", Some("--proxy-uid=5999")),
            ("", None),
            ("0/1", None),
            ("5000/0", None),
            ("4294967295/2", None),
        ] {
            let mut sidecar = json!({});
            assign(&mut sidecar, &json!({"annotations": {UID_RANGE: range}}));
            assert_eq!(redirect_flag(&sidecar).as_deref(), expected, "{range}");
        }
    }
}
