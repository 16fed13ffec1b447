//! Validates one `Sidecar`. Source: Istio's `ValidateSidecar`.

use types::Namespace;

use super::{CaptureMode, EgressListener, IngressListener, OutboundTrafficMode, Sidecar, SidecarPort};
use crate::kinds::{check::ResourceCheck, destination_rule::check_pool};

const NO_UNIX: &str = "Unix sockets are not supported: proxies listen and connect by TCP only";

pub(super) fn sidecar(check: &mut ResourceCheck, sidecar: &Sidecar) {
    if let Some(selector) = &sidecar.workload_selector {
        check.selector("spec.workloadSelector.labels", &selector.labels);
    }
    if *sidecar == (Sidecar { workload_selector: sidecar.workload_selector.clone(), ..Sidecar::default() }) {
        let message = "a Sidecar without settings would only cancel those of the namespace and the mesh";
        check.error("spec", message, "set egress, ingress, outboundTrafficPolicy or inboundConnectionPool");
    }
    ports(check, "spec.ingress", sidecar.ingress.iter().map(|listener| listener.port.as_ref()));
    ports(check, "spec.egress", sidecar.egress.iter().map(|listener| listener.port.as_ref()));
    for (index, listener) in sidecar.ingress.iter().enumerate() {
        ingress(check, &format!("spec.ingress[{index}]"), listener);
    }
    for (index, listener) in sidecar.egress.iter().enumerate() {
        egress(check, &format!("spec.egress[{index}]"), listener);
    }
    check_pool(check, "spec.inboundConnectionPool", sidecar.inbound_connection_pool.as_ref());
    if let Some(policy) = &sidecar.outbound_traffic_policy
        && let Some(proxy) = &policy.egress_proxy
    {
        let field = "spec.outboundTrafficPolicy.egressProxy";
        check.host(format_args!("{field}.host"), &proxy.host);
        check.port(format_args!("{field}.port.number"), proxy.port.as_ref().map_or(0, |port| port.number));
        if policy.mode == OutboundTrafficMode::RegistryOnly {
            check.error(field, "with REGISTRY_ONLY, no traffic would reach the egressProxy", "use the mode ALLOW_ANY");
        }
    }
}

fn ports<'a>(check: &mut ResourceCheck, field: &str, ports: impl Iterator<Item = Option<&'a SidecarPort>>) {
    let mut numbers = Vec::new();
    for (index, port) in ports.enumerate().filter_map(|(index, port)| Some((index, port?))) {
        let field = format!("{field}[{index}].port");
        check.port(format_args!("{field}.number"), port.number);
        if !port.protocol.is_empty() && !port.is_http_proxy() {
            check.protocol(format_args!("{field}.protocol"), &port.protocol);
        }
        if numbers.contains(&port.number) {
            check.error(field, format!("duplicate port {}", port.number), "keep one");
        }
        numbers.push(port.number);
    }
}

fn ingress(check: &mut ResourceCheck, field: &str, listener: &IngressListener) {
    if listener.port.is_none() {
        check.error(field, "an ingress listener needs a port", "");
    }
    bind(check, field, &listener.bind);
    let endpoint = &listener.default_endpoint;
    let endpoint_field = format!("{field}.defaultEndpoint");
    let is_needed = !endpoint.is_empty() || listener.capture_mode == CaptureMode::None;
    if endpoint.starts_with("unix:") {
        check.error(endpoint_field, NO_UNIX, "use 127.0.0.1:PORT");
    } else if is_needed && listener.endpoint().is_none() {
        check.error(
            endpoint_field,
            format!("{endpoint:?} is not 127.0.0.1, 0.0.0.0, [::1] or [::] with a port"),
            "use 127.0.0.1:PORT",
        );
    } else if let (Some(own), Some(endpoint)) = (listener.bind_address(), listener.endpoint())
        && (own == endpoint || own.ip().is_unspecified() && own.port() == endpoint.port())
    {
        check.error(
            endpoint_field,
            "the listener would forward to itself",
            "use another port, or bind another address",
        );
    }
    check_pool(check, &format!("{field}.connectionPool"), listener.connection_pool.as_ref());
}

fn egress(check: &mut ResourceCheck, field: &str, listener: &EgressListener) {
    bind(check, field, &listener.bind);
    if listener.port.is_none() && (listener.capture_mode == CaptureMode::None || !listener.bind.is_empty()) {
        check.warn(field, "without a port, the sidecar opens no listener for these hosts", "add port");
    }
    if listener.hosts.is_empty() {
        check.error(format_args!("{field}.hosts"), "at least one host is required", "\"~/*\" imports none");
    }
    for (index, entry) in listener.hosts.iter().enumerate() {
        let field = format!("{field}.hosts[{index}]");
        let Some((namespace, host)) = entry.split_once('/') else {
            check.error(field, format!("{entry:?} is not NAMESPACE/HOST"), format!("use \"*/{entry}\""));
            continue;
        };
        let name = namespace.strip_prefix('~').unwrap_or(namespace);
        if namespace != "~" && !matches!(name, "*" | ".") && Namespace::parse(name).is_err() {
            check.error(&field, format!("{namespace:?} is not a valid namespace"), "use \"*\", \".\" or a namespace");
        }
        check.host(&field, host);
        if host != "*" && !host.contains('.') {
            check.warn(field, format!("the short name {host:?} matches no Service"), "use its FQDN");
        }
    }
}

fn bind(check: &mut ResourceCheck, field: &str, address: &str) {
    if address.starts_with("unix:") {
        check.error(format_args!("{field}.bind"), NO_UNIX, "use 127.0.0.1");
    } else if !address.is_empty() {
        check.ip(format_args!("{field}.bind"), address);
    }
}
