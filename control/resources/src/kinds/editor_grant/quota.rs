//! The quota of a namespace that editors change: what its resources may cost the control plane and the proxies.
//!
//! A few bytes of YAML can ask for millions of xDS clusters, or for gigabytes of hash tables. Rules for one host are merged, and a
//! wildcard covers many hosts, so only the sum over a namespace bounds the cost.

use std::collections::BTreeMap;

use serde_json::Value;
use types::ClusterDomain;

use crate::{
    host::covers,
    kinds::{
        Resource, Spec,
        destination_rule::{ConsistentHash, DestinationRule},
    },
};

const CLUSTERS_MAX: usize = 5_000;
/// At most 64 MiB: a point of a ring takes 16 bytes.
const HASH_ENTRIES_MAX: usize = 4 << 20;
const REGEX_BYTES_MAX: usize = 32 << 20;

/// What the resources of one namespace cost a proxy that follows them all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    clusters: usize,
    hash_entries: usize,
    regex_bytes: usize,
}

/// What the DestinationRules for one host add up to.
#[derive(Default)]
struct MergedRules {
    subsets: usize,
    /// Of the largest table.
    hash_entries: usize,
}

impl Usage {
    /// The usage of `namespace`. `mesh` has the resources of all namespaces, since a rule may name any host.
    pub fn of(namespace: &str, mesh: &[&Resource], domain: &ClusterDomain) -> Self {
        let hosts: Vec<_> = mesh.iter().flat_map(|resource| ports_by_host(resource, domain)).collect();
        let mut usage = Self::default();
        let mut rules = BTreeMap::<String, MergedRules>::new();
        for resource in mesh.iter().filter(|resource| resource.id.namespace == namespace) {
            usage.clusters += ports_by_host(resource, domain).iter().map(|(_, ports)| ports).sum::<usize>();
            match &resource.spec {
                Spec::DestinationRule(rule) => {
                    let merged = rules.entry(domain.full_name(&rule.host, namespace)).or_default();
                    merged.subsets += rule.subsets.len();
                    merged.hash_entries = merged.hash_entries.max(largest_table(rule));
                }
                Spec::VirtualService(_) | Spec::HttpRoute(_) | Spec::GrpcRoute(_) => {
                    usage.regex_bytes += regex_bytes(&serde_json::from_str(&resource.to_json()).unwrap_or_default());
                }
                _ => {}
            }
        }
        for (pattern, MergedRules { subsets, hash_entries }) in rules {
            let covered = hosts.iter().filter(|(host, _)| covers(&pattern, host));
            // The host may be created later.
            let ports = covered.map(|(_, ports)| ports).sum::<usize>().max(1);
            usage.clusters = usage.clusters.saturating_add(ports.saturating_mul(subsets));
            let tables = ports.saturating_mul(subsets + 1);
            usage.hash_entries = usage.hash_entries.saturating_add(tables.saturating_mul(hash_entries));
        }
        usage
    }

    /// What is beyond the quota, and more than it was `before`. So an editor can always reduce what an administrator has written.
    pub fn excess(self, before: Self) -> Option<String> {
        let all = [
            (self.clusters, before.clusters, CLUSTERS_MAX, "xDS clusters, one for each port and subset of a host"),
            (self.hash_entries, before.hash_entries, HASH_ENTRIES_MAX, "entries of consistent hashing tables"),
            (self.regex_bytes, before.regex_bytes, REGEX_BYTES_MAX, "bytes of compiled regular expressions"),
        ];
        let (used, _, max, unit) = all.into_iter().find(|(used, before, max, _)| used > max && used > before)?;
        Some(format!("{used} {unit}; the quota for editors is {max}"))
    }
}

/// The hosts that a resource declares, each with the number of its ports.
fn ports_by_host(resource: &Resource, domain: &ClusterDomain) -> Vec<(String, usize)> {
    let id = &resource.id;
    match &resource.spec {
        Spec::Service(service) => vec![(domain.full_name(&id.name, &id.namespace), service.ports.len())],
        Spec::ServiceEntry(entry) => {
            entry.hosts.iter().map(|host| (domain.full_name(host, &id.namespace), entry.ports.len())).collect()
        }
        _ => Vec::new(),
    }
}

fn largest_table(rule: &DestinationRule) -> usize {
    let balancers = rule.policies().flat_map(|policy| {
        policy.port_level_settings.iter().map(|port| &port.load_balancer).chain([&policy.load_balancer]).flatten()
    });
    let tables = balancers.filter_map(|balancer| balancer.consistent_hash.as_ref());
    tables.map(ConsistentHash::entries_max).max().unwrap_or_default() as usize
}

/// The size of all regular expressions in a route. Istio's are in `regex` and in the `match` of a rewrite. Those of the Gateway API
/// are beside a `type`.
fn regex_bytes(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.iter().map(regex_bytes).sum(),
        Value::Object(fields) => {
            let is_typed = fields.get("type").is_some_and(|kind| kind == "RegularExpression");
            let is_regex = |name: &str| match name {
                "regex" | "match" => true,
                "value" | "service" | "method" => is_typed,
                _ => false,
            };
            let size = |(name, value): (&String, &Value)| match value {
                Value::String(expression) if is_regex(name) => types::regex_bytes(expression),
                other => regex_bytes(other),
            };
            fields.iter().map(size).sum()
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Documents, SourceText};

    /// The excess of the namespace `shop` with these resources, each given by its kind and its spec.
    fn excess(resources: &[(&str, String)]) -> Option<String> {
        let document = |(number, (kind, spec)): (usize, &(&str, String))| {
            let group = if *kind == "Service" { "v1" } else { "networking.istio.io/v1" };
            format!("{{apiVersion: {group}, kind: {kind}, metadata: {{name: r{number}}}, spec: {spec}}}\n")
        };
        let text = resources.iter().enumerate().map(document).collect::<Vec<_>>().join("---\n");
        let documents = Documents::read(&[SourceText { name: "a.yaml".into(), text }], "shop");
        assert_eq!(documents.parsed.len(), resources.len(), "{:?}", documents.problems);
        let mesh: Vec<_> = documents.parsed.iter().map(|parsed| &parsed.resource).collect();
        Usage::of("shop", &mesh, &ClusterDomain::default()).excess(Usage::default())
    }

    fn list(count: usize, item: impl Fn(usize) -> String) -> String {
        (1..=count).map(item).collect::<Vec<_>>().join(", ")
    }

    fn service(ports: usize) -> (&'static str, String) {
        ("Service", format!("{{ports: [{}]}}", list(ports, |port| format!("{{name: p{port}, port: {port}}}"))))
    }

    fn subsets(host: &str, count: usize) -> (&'static str, String) {
        let subsets = list(count, |number| format!("{{name: v{number}, labels: {{version: v{number}}}}}"));
        ("DestinationRule", format!("{{host: '{host}', subsets: [{subsets}]}}"))
    }

    fn hashing(table: &str) -> (&'static str, String) {
        let policy = format!("{{loadBalancer: {{consistentHash: {{useSourceIp: true, {table}}}}}}}");
        ("DestinationRule", format!("{{host: r0, trafficPolicy: {policy}}}"))
    }

    fn matches(count: usize, regex: &str) -> (&'static str, String) {
        let matches = list(count, |number| format!("{{uri: {{regex: '{regex}{number}'}}}}"));
        (
            "VirtualService",
            format!("{{hosts: [r0], http: [{{match: [{matches}], route: [{{destination: {{host: r0}}}}]}}]}}"),
        )
    }

    #[test]
    fn an_ordinary_service_is_within_the_quota() {
        assert_eq!(excess(&[service(3), subsets("r0", 5), hashing("maglev: {}"), matches(100, "/a/[0-9]+/")]), None);
    }

    #[test]
    fn costs_count_across_resources() {
        for (resources, unit) in [
            (vec![service(100), subsets("r0", 30), subsets("r0", 30)], "xDS clusters"),
            (vec![service(100), subsets("*.cluster.local", 60)], "xDS clusters"),
            (vec![service(1), hashing("ringHash: {minimumRingSize: 8000000}")], "hashing"),
            (vec![service(1), hashing("maglev: {}"), subsets("r0", 100)], "hashing"),
            (vec![service(100), hashing("maglev: {}")], "hashing"),
            (vec![matches(40, ".{500}")], "regular expressions"),
        ] {
            let excess = excess(&resources);
            assert!(excess.as_ref().is_some_and(|excess| excess.contains(unit)), "{unit}: {excess:?}");
        }
    }

    #[test]
    fn an_editor_may_reduce_what_is_beyond_the_quota() {
        let clusters = |clusters| Usage { clusters, ..Usage::default() };
        assert_eq!(clusters(CLUSTERS_MAX + 1).excess(clusters(CLUSTERS_MAX + 1)), None);
        assert!(clusters(CLUSTERS_MAX + 2).excess(clusters(CLUSTERS_MAX + 1)).is_some());
    }
}
