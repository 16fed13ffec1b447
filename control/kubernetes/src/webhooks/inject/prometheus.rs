//! Points the `prometheus.io` annotations of a pod at its sidecar, which then scrapes the application. Source: Istio's metrics merging.

use serde_json::Value;
use types::pod::STATUS_PORT;

use super::port_number;
use crate::{
    annotations::boolean,
    json::{items, text},
    proxy_container::scrape_annotations,
};

/// Rewrites the annotations. Returns the sidecar's flag if the application has metrics of its own.
///
/// # Errors
/// A warning: the annotations name no URL, and stay as they are.
pub(super) fn merge_metrics(pod: &mut Value) -> Result<Option<String>, String> {
    let own = |name: &str| text(&pod["metadata"]["annotations"][format!("prometheus.io/{name}")]).trim();
    let flag = match boolean(own("scrape")) {
        Ok(false) => return Ok(None),
        // A copy of an injected pod has our annotations, and its sidecar must not scrape itself.
        _ if own("port").parse() == Ok(STATUS_PORT) => None,
        Err(_) if own("port").is_empty() => None,
        _ => {
            let url = url(own("scheme"), own("port"), own("path"), items(&pod["spec"]["containers"]));
            let invalid = "the prometheus.io annotations name no valid port and path, so the sidecar does not serve these metrics";
            // The kubelet expands $(VARIABLE) in arguments.
            Some(format!("--app-metrics={}", url.ok_or(invalid)?).replace('$', "$$"))
        }
    };
    for (key, value) in scrape_annotations() {
        pod["metadata"]["annotations"][key] = value.into();
    }
    Ok(flag)
}

/// Without a port, Prometheus scrapes those that the containers declare, or else port 80. The sidecar takes the first.
fn url(scheme: &str, port: &str, path: &str, containers: &[Value]) -> Option<http::Uri> {
    let port = if port.is_empty() {
        containers.iter().find_map(|container| container["ports"][0]["containerPort"].as_u64()).unwrap_or(80)
    } else {
        port.parse().ok().or_else(|| containers.iter().find_map(|container| port_number(container, &port.into())))?
    };
    let scheme = if scheme == "https" { "https" } else { "http" };
    let path = if path.is_empty() { "metrics" } else { path.trim_start_matches('/') };
    format!("{scheme}://localhost:{}/{path}", u16::try_from(port).ok()?).parse().ok()
}
