//! Host names, namespaces, labels and protocols.

mod subnet;

use std::{cmp::Ordering, collections::BTreeMap};

pub use subnet::Subnet;

pub use types::names::ROOT_NAMESPACE;

/// The reserved name for all sidecars in a list of gateways.
pub const MESH: &str = "mesh";

/// Whether `pattern` covers `host`. Both may be a host, `*.suffix` or `*`.
pub fn covers(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        None => pattern == host,
        Some(suffix) => host.strip_prefix('*').unwrap_or(host).ends_with(suffix),
    }
}

/// The more specific of two host patterns, if one covers the other.
pub fn intersection<'a>(left: &'a str, right: &'a str) -> Option<&'a str> {
    if covers(left, right) { Some(right) } else { covers(right, left).then_some(left) }
}

/// Orders patterns for the same host, the more specific first: the exact host, then the longer suffix.
pub fn more_specific(left: &str, right: &str) -> Ordering {
    let rank = |pattern: &str| (pattern.starts_with('*'), std::cmp::Reverse(pattern.len()));
    rank(left).cmp(&rank(right))
}

/// Whether a resource of the namespace `owner` with this `exportTo` list is visible in `client_namespace`.
pub fn visible(export_to: &[String], owner: &str, client_namespace: &str) -> bool {
    let exports = |to: &String| match to.as_str() {
        "*" => true,
        "." => owner == client_namespace,
        "~" => false,
        namespace => namespace == client_namespace,
    };
    export_to.is_empty() || export_to.iter().any(exports)
}

/// Whether `labels` contains all labels of `selector`.
pub fn selects(selector: &BTreeMap<String, String>, labels: &BTreeMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// HTTP/1.1.
    Http,
    /// HTTP/2 without TLS, or by ALPN.
    Http2,
    /// gRPC.
    Grpc,
    /// gRPC, to which the workload's sidecar translates gRPC-Web requests.
    GrpcWeb,
    /// Any other protocol over TCP: TLS, databases.
    Tcp,
    /// Not declared. Proxies detect the protocol of each connection.
    Unknown,
}

impl Protocol {
    /// Parses `appProtocol`, or the name of a port. Of a name, the part before the first `-` counts.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let prefix = if text.starts_with("grpc-web") { "grpc-web" } else { text.split('-').next()? };
        Some(match text.strip_prefix("kubernetes.io/").unwrap_or(prefix) {
            "http" | "ws" => Self::Http,
            "http2" | "h2c" => Self::Http2,
            "grpc" => Self::Grpc,
            "grpc-web" => Self::GrpcWeb,
            "tcp" | "tls" | "https" | "mongo" | "redis" | "mysql" | "wss" => Self::Tcp,
            _ => return None,
        })
    }

    /// Whether the port may carry HTTP: it is declared so, or not declared.
    pub fn is_http(self) -> bool {
        self != Self::Tcp
    }

    /// Whether it is HTTP/2 or based on it.
    pub fn is_http2(self) -> bool {
        matches!(self, Self::Http2 | Self::Grpc | Self::GrpcWeb)
    }
}

/// The service discovery mode of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The endpoints are part of the configuration, and are sent by EDS.
    Static,
    /// By DNS, using all addresses. Envoy's `STRICT_DNS`.
    Dns,
    /// By DNS, using the first address. Envoy's `LOGICAL_DNS`.
    DnsRoundRobin,
    /// Traffic goes to the host and port that the client names.
    Passthrough,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::gateway::gateway_id;

    #[test]
    fn short_names_resolve_in_the_namespace_of_the_rule() {
        for (host, expected) in [
            ("reviews", "reviews.ns.svc.cluster.local"),
            ("reviews.other", "reviews.other"),
            ("*", "*"),
            ("*.com", "*.com"),
            ("10.0.0.1", "10.0.0.1"),
        ] {
            assert_eq!(types::ClusterDomain::default().fqdn(host, "ns"), expected);
        }
    }

    #[test]
    fn gateways_have_short_and_fully_qualified_names() {
        for (name, expected) in [
            ("edge", ("ns", "edge")),
            ("./edge", ("ns", "edge")),
            ("other/edge", ("other", "edge")),
            ("edge.other.svc.cluster.local", ("other", "edge")),
            ("edge.v2", ("ns", "edge.v2")),
            ("edge.v2.other.svc.cluster.local", ("other", "edge.v2")),
            ("edge.svc.cluster.local", ("ns", "edge.svc.cluster.local")),
        ] {
            let id = gateway_id(name, "ns");
            assert_eq!((&*id.namespace, &*id.name), expected, "{name}");
        }
    }

    #[test]
    fn wildcards_cover_suffixes() {
        for (pattern, host, expected) in [
            ("a.com", "a.com", true),
            ("a.com", "b.a.com", false),
            ("*.a.com", "b.a.com", true),
            ("*.a.com", "a.com", false),
            ("*.com", "*.a.com", true),
            ("*.a.com", "*.com", false),
            ("*", "x", true),
        ] {
            assert_eq!(covers(pattern, host), expected, "{pattern} {host}");
        }
        let mut patterns = ["*", "*.com", "a.b.com", "*.b.com"];
        patterns.sort_by(|left, right| more_specific(left, right));
        assert_eq!(patterns, ["a.b.com", "*.b.com", "*.com", "*"]);
    }

    #[test]
    fn export_to_decides_visibility() {
        for (list, client_namespace, expected) in [
            (vec![], "b", true),
            (vec!["*"], "b", true),
            (vec!["."], "b", false),
            (vec!["."], "a", true),
            (vec!["b"], "b", true),
            (vec!["~"], "a", false),
        ] {
            let list: Vec<String> = list.into_iter().map(str::to_owned).collect();
            assert_eq!(visible(&list, "a", client_namespace), expected, "{list:?}");
        }
    }
}
