//! Says why the mesh cannot capture the traffic of a pod. Admission and the node agent share these rules.
//!
//! - The rules read a pod after injection. A pod without a sidecar is taken to be in node mode.

use serde_json::Value;
use types::pod::{
    ADMIN_PORT, CONTAINER, DNS_PORT, INBOUND_PORT, MODE_LABEL, NODE_PROXY_UIDS, OUTBOUND_PORT, STATUS_PORT,
};

use crate::{
    json::{items, named, text},
    names::{INJECT_LABEL, REDIRECT, RULES_GATE},
    proxy_user,
};

/// The TCP ports on which a proxy listens in its pod.
const PROXY_PORTS: [u16; 5] = [ADMIN_PORT, OUTBOUND_PORT, INBOUND_PORT, STATUS_PORT, DNS_PORT];
/// Words in the usual names of the runtime classes whose pods have their own kernel.
const SANDBOXED_RUNTIMES: [&str; 3] = ["gvisor", "runsc", "kata"];

/// Why the mesh cannot serve a pod, and what to do about it. `None` if it can.
pub(crate) fn reason(pod: &Value) -> Option<String> {
    let spec = &pod["spec"];
    let has_sidecar = named(&spec["initContainers"], CONTAINER).is_some();
    let is_injected = |container: &Value| has_sidecar && [CONTAINER, RULES_GATE].contains(&text(&container["name"]));
    let init = items(&spec["initContainers"]).iter().filter(|container| !is_injected(container));
    let mut containers = init.chain(items(&spec["containers"]));
    let reason = of_runtime(spec, has_sidecar)
        .map(str::to_owned)
        .or_else(|| reserved_id(spec, containers.clone()))
        .or_else(|| containers.find_map(reserved_port))?;
    let opt_out = if has_sidecar { format!("{INJECT_LABEL}=disabled") } else { format!("{MODE_LABEL}=none") };
    Some(format!("{reason}, or label the pod {opt_out}"))
}

fn of_runtime(spec: &Value, has_sidecar: bool) -> Option<&'static str> {
    let needs_agent = !has_sidecar || named(&spec["initContainers"], REDIRECT).is_none();
    let is_sandboxed = text(&spec["runtimeClassName"]).split(['-', '.']).any(|word| SANDBOXED_RUNTIMES.contains(&word));
    if spec["os"]["name"] == "windows" || spec["nodeSelector"]["kubernetes.io/os"] == "windows" {
        Some("the proxy does not run on Windows. Use a Linux node")
    } else if spec["schedulerName"] == "fargate-scheduler" {
        Some("Fargate allows neither the node agent nor NET_ADMIN, so traffic cannot be redirected. Use an EC2 node")
    } else if needs_agent && is_sandboxed {
        Some("the node agent cannot redirect traffic inside a sandboxed runtime. Choose another runtimeClassName")
    } else if !has_sidecar && spec["hostUsers"] == false {
        Some("nftables cannot recognize the node agent's proxy in a pod with hostUsers: false. Use a sidecar")
    } else {
        None
    }
}

/// Why one of `containers` cannot have its user or its group in the pod with this `spec`. `None` if all can.
pub(crate) fn reserved_id<'a>(spec: &Value, containers: impl Iterator<Item = &'a Value>) -> Option<String> {
    let reserved = named(&spec["initContainers"], CONTAINER).map(proxy_user::of).map_or(NODE_PROXY_UIDS, |id| id..=id);
    let mut fields = containers.flat_map(|container| [(container, "runAsUser"), (container, "runAsGroup")]);
    fields.find_map(|(container, field)| {
        let id = container["securityContext"][field].as_u64().or(spec["securityContext"][field].as_u64())?;
        reserved.contains(&u32::try_from(id).ok()?).then(|| {
            format!(
                "the container {} has {field} {id}, which is reserved for the proxy: its traffic would bypass the mesh. \
                 Choose another ID",
                text(&container["name"])
            )
        })
    })
}

fn reserved_port(container: &Value) -> Option<String> {
    let mut tcp = items(&container["ports"]).iter().filter(|port| matches!(text(&port["protocol"]), "" | "TCP"));
    let port = tcp.find_map(|port| PROXY_PORTS.into_iter().find(|reserved| port["containerPort"] == *reserved))?;
    let name = text(&container["name"]);
    Some(format!("the container {name} declares the port {port}, on which the proxy listens. Choose another port"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_mode_refuses_only_what_it_cannot_serve() {
        let user = |id: u32| json!({"securityContext": {"runAsUser": id}, "containers": [{"name": "web"}]});
        let port =
            |protocol: &str| json!({"containers": [{"ports": [{"containerPort": 15_006, "protocol": protocol}]}]});
        let sidecar = json!({"name": CONTAINER, "securityContext": {"runAsUser": 5_999}, "ports": [{"containerPort": STATUS_PORT}]});
        let modes = [json!([{"name": REDIRECT}, sidecar]), json!([{"name": RULES_GATE}, sidecar]), json!([])];
        // The columns are a sidecar, a sidecar with the node agent, and node mode.
        for (spec, word, refusals) in [
            (user(1_337), "", [false; 3]),
            (user(5_999), "runAsUser 5999", [true, true, false]),
            (user(*NODE_PROXY_UIDS.end()), "dataplane-mode=none", [false, false, true]),
            (port("TCP"), "port 15006", [true; 3]),
            (port("UDP"), "", [false; 3]),
            (json!({"hostUsers": false}), "hostUsers", [false, false, true]),
            (json!({"os": {"name": "windows"}}), "Windows", [true; 3]),
            (json!({"schedulerName": "fargate-scheduler"}), "Fargate", [true; 3]),
            (json!({"runtimeClassName": "kata-qemu"}), "sandboxed", [false, true, true]),
            (json!({"runtimeClassName": "katalyst"}), "", [false; 3]),
        ] {
            for (init, is_refused) in modes.iter().zip(refusals) {
                let mut pod = json!({"spec": spec});
                pod["spec"]["initContainers"] = init.clone();
                assert_eq!(reason(&pod).map(|reason| reason.contains(word)), is_refused.then_some(true), "{pod}");
            }
        }
    }
}
