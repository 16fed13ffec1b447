//! Istio's annotations of a pod. Each is honoured, rejected for its value, or named in a warning.

use std::{collections::BTreeMap, num::NonZeroU16};

use ipnet::IpNet;

use crate::names::ISTIO_INJECT_LABEL;

/// An annotation or a label has an invalid value.
#[derive(Debug, thiserror::Error)]
#[error("{key} has the invalid value {value:?}: write {expected}")]
pub(super) struct InvalidValue {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) expected: &'static str,
}

/// What the annotations change.
#[derive(Debug, Default)]
pub(super) struct Annotations {
    /// Flags of `proxy redirect`.
    pub(super) redirect_flags: Vec<String>,
    /// Flags of `proxy sidecar`.
    pub(super) sidecar_flags: Vec<String>,
    /// The sidecar's quantities by resource.
    pub(super) requests: BTreeMap<&'static str, String>,
    pub(super) limits: BTreeMap<&'static str, String>,
    /// The kubelet probes the application itself.
    pub(super) keeps_probes: bool,
    /// The pod gets the agent for proxyless gRPC in place of a sidecar.
    pub(super) is_proxyless: bool,
    pub(super) warnings: Vec<String>,
}

impl Annotations {
    pub(super) fn parse(annotations: &BTreeMap<String, String>) -> Result<Self, InvalidValue> {
        let mut parsed = Self::default();
        for (key, value) in annotations {
            let invalid = |expected| InvalidValue { key: key.clone(), value: value.clone(), expected };
            parsed.add(key, value.trim()).map_err(invalid)?;
        }
        if parsed.is_proxyless && !parsed.redirect_flags.is_empty() {
            parsed.warnings.push("the traffic.sidecar.istio.io annotations have no effect with grpc-agent".to_owned());
        }
        Ok(parsed)
    }

    /// Fails with what a valid value is.
    fn add(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match key {
            "traffic.sidecar.istio.io/includeInboundPorts" | "traffic.sidecar.istio.io/includeOutboundIPRanges"
                if value == "*" => {}
            "traffic.sidecar.istio.io/includeInboundPorts" => self.redirect("include-inbound-ports", &ports(value)?),
            "traffic.sidecar.istio.io/excludeInboundPorts" => self.redirect("exclude-inbound-ports", &ports(value)?),
            "traffic.sidecar.istio.io/excludeOutboundPorts" => self.redirect("exclude-outbound-ports", &ports(value)?),
            "traffic.sidecar.istio.io/includeOutboundIPRanges" => self.redirect("include-outbound-cidrs", &cidrs(value)?),
            "traffic.sidecar.istio.io/excludeOutboundIPRanges" => self.redirect("exclude-outbound-cidrs", &cidrs(value)?),
            "sidecar.istio.io/proxyCPU" => self.requests.extend([("cpu", quantity(value)?)]),
            "sidecar.istio.io/proxyMemory" => self.requests.extend([("memory", quantity(value)?)]),
            "sidecar.istio.io/proxyCPULimit" => self.limits.extend([("cpu", quantity(value)?)]),
            "sidecar.istio.io/proxyMemoryLimit" => self.limits.extend([("memory", quantity(value)?)]),
            "sidecar.istio.io/logLevel" => self.sidecar_flags.push(format!("--log-level={}", log_level(value)?)),
            "sidecar.istio.io/rewriteAppHTTPProbers" => self.keeps_probes = !boolean(value)?,
            "inject.istio.io/templates" if value == "grpc-agent" => self.is_proxyless = true,
            "proxy.istio.io/config" => self.warnings.push(format!(
                "the annotation {key} has no effect: set numTrustedProxies and the like in a ProxySettings or the MeshConfig"
            )),
            // The injector has read the first.
            _ if key == ISTIO_INJECT_LABEL || !is_of_istio(key) => {}
            _ => self.warnings.push(format!("the annotation {key} has no effect: meshstore does not support it")),
        }
        Ok(())
    }

    fn redirect(&mut self, flag: &str, list: &[&str]) {
        // An empty inclusion means none, which is not the default.
        if !list.is_empty() || flag.starts_with("include") {
            self.redirect_flags.push(format!("--{flag}={}", list.join(",")));
        }
    }
}

fn is_of_istio(key: &str) -> bool {
    key.split_once('/').is_some_and(|(domain, _)| domain == "istio.io" || domain.ends_with(".istio.io"))
}

pub(super) fn boolean(value: &str) -> Result<bool, &'static str> {
    value.to_ascii_lowercase().parse().map_err(|_| "true or false")
}

fn ports(value: &str) -> Result<Vec<&str>, &'static str> {
    list(value, |port| port.parse::<NonZeroU16>().is_ok()).ok_or("port numbers, such as 80,443")
}

fn cidrs(value: &str) -> Result<Vec<&str>, &'static str> {
    list(value, |cidr| cidr.parse::<IpNet>().is_ok()).ok_or("CIDRs, such as 10.0.0.0/8,192.0.2.1/32")
}

fn list(value: &str, is_valid: impl Fn(&str) -> bool) -> Option<Vec<&str>> {
    let items = value.split(',').map(str::trim).filter(|item| !item.is_empty());
    items.map(|item| is_valid(item).then_some(item)).collect()
}

fn quantity(value: &str) -> Result<String, &'static str> {
    let (number, unit) = value.split_at(value.find(char::is_alphabetic).unwrap_or(value.len()));
    let is_valid = number.parse::<f64>().is_ok_and(f64::is_sign_positive)
        && ["", "m", "k", "M", "G", "T", "Ki", "Mi", "Gi", "Ti"].contains(&unit);
    if is_valid { Ok(value.to_owned()) } else { Err("a quantity, such as 100m or 128Mi") }
}

/// Our name of one of Envoy's levels.
fn log_level(value: &str) -> Result<&str, &'static str> {
    match value {
        "trace" | "debug" | "info" | "warn" | "error" | "off" => Ok(value),
        "warning" => Ok("warn"),
        "critical" => Ok("error"),
        _ => Err("trace, debug, info, warning, error, critical or off"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(key: &str, value: &str) -> Result<Annotations, InvalidValue> {
        Annotations::parse(&[(key.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn traffic_annotations_become_flags() {
        for (name, value, flags) in [
            ("includeInboundPorts", "*", ""),
            ("includeInboundPorts", "", "--include-inbound-ports="),
            ("includeInboundPorts", "80, 443", "--include-inbound-ports=80,443"),
            ("excludeInboundPorts", "", ""),
            ("excludeInboundPorts", "9090", "--exclude-inbound-ports=9090"),
            ("excludeOutboundPorts", "5432,", "--exclude-outbound-ports=5432"),
            ("includeOutboundIPRanges", "*", ""),
            ("includeOutboundIPRanges", "", "--include-outbound-cidrs="),
            ("excludeOutboundIPRanges", "10.0.0.0/8,fd00::/8", "--exclude-outbound-cidrs=10.0.0.0/8,fd00::/8"),
        ] {
            let parsed = parse(&format!("traffic.sidecar.istio.io/{name}"), value).unwrap();
            assert_eq!(parsed.redirect_flags.concat(), flags, "{name}: {value}");
            assert!(parsed.warnings.is_empty());
        }
    }

    #[test]
    fn an_invalid_value_is_rejected_with_its_annotation() {
        for (key, value) in [
            ("traffic.sidecar.istio.io/excludeInboundPorts", "*"),
            ("traffic.sidecar.istio.io/excludeInboundPorts", "0"),
            ("traffic.sidecar.istio.io/excludeOutboundPorts", "80 --other-flag"),
            ("traffic.sidecar.istio.io/excludeOutboundIPRanges", "10.0.0.1"),
            ("sidecar.istio.io/proxyCPU", "-1"),
            ("sidecar.istio.io/proxyCPULimit", "inf"),
            ("sidecar.istio.io/proxyMemory", "128MB"),
            ("sidecar.istio.io/proxyMemoryLimit", ""),
            ("sidecar.istio.io/logLevel", "loud"),
            ("sidecar.istio.io/rewriteAppHTTPProbers", "maybe"),
        ] {
            assert!(parse(key, value).unwrap_err().to_string().starts_with(key), "{key}: {value}");
        }
    }

    #[test]
    fn every_other_annotation_of_istio_gets_a_warning() {
        for key in ["proxy.istio.io/config", "traffic.sidecar.istio.io/includeOutboundPorts", "istio.io/rev"] {
            assert!(parse(key, "x").unwrap().warnings[0].contains(key));
        }
        for key in [ISTIO_INJECT_LABEL, "prometheus.io/scrape", "notistio.io/a", "istio.io"] {
            assert!(parse(key, "true").unwrap().warnings.is_empty(), "{key}");
        }
    }
}
