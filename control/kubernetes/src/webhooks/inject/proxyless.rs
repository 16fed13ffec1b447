//! Adds the agent for proxyless gRPC to a pod, as Istio's template `grpc-agent` does. No traffic is redirected.

use serde_json::{Value, json};

use super::name;
use crate::{json::add_named, names::PROXYLESS_FLAG};

const VOLUME: &str = "meshstore-grpc";
const DIR: &str = "/var/run/meshstore/grpc";

/// The volume with the bootstrap file, the certificates and the xDS socket. The private key stays in memory.
pub(super) fn volume() -> Value {
    json!({"name": VOLUME, "emptyDir": {"medium": "Memory"}})
}

/// The flag that makes the sidecar's container run only the agent.
pub(super) fn flag() -> String {
    format!("{PROXYLESS_FLAG}{DIR}")
}

/// Lets the agent write the volume. It has no metrics, so it declares no port for them.
pub(super) fn configure_agent(agent: &mut Value) {
    agent["ports"] = json!([]);
    add_named(&mut agent["volumeMounts"], json!({"name": VOLUME, "mountPath": DIR}));
}

/// Points a container's gRPC library to the agent. Returns a warning about its probes.
pub(super) fn configure(container: &mut Value) -> Option<String> {
    add_named(&mut container["volumeMounts"], json!({"name": VOLUME, "mountPath": DIR, "readOnly": true}));
    add_named(&mut container["env"], json!({"name": "GRPC_XDS_BOOTSTRAP", "value": format!("{DIR}/bootstrap.json")}));
    let probe = ["readinessProbe", "livenessProbe", "startupProbe"]
        .into_iter()
        .find(|probe| container[probe]["grpc"].is_object())?;
    Some(format!(
        "the {probe} of {} uses plaintext, which an xDS-enabled gRPC server rejects: it needs a port of its own",
        name(container)
    ))
}
