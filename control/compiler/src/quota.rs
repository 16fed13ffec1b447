//! The admission of an editor's change: it must pass the confinement of routes, and stay within the quota of all other
//! kinds.
//!
//! A few bytes of YAML can generate millions of xDS clusters, or gigabytes of hash tables. Rules for one host are
//! merged, and a wildcard covers many hosts, so only the sum over a namespace bounds the cost.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use resources::{
    FieldError, Id, Kind, Resource, Spec, covers,
    kinds::{
        ADDED_BYTES_MAX,
        destination_rule::{ConsistentHash, DestinationRule},
        request_authentication::JwtRule,
        route_settings::RouteSettings,
    },
};
use serde_json::Value;
use types::ClusterDomain;

use crate::{
    confine::violations,
    mesh::{
        ByAge, Mesh, Snapshot,
        scripts::{SCRIPT_BYTES_MAX, SCRIPTS_MAX, beyond_quota},
    },
    translate::{Translator, field_error},
};

/// Each Envoy gets all of them, and applies no policy while it updates them.
const CLUSTERS_MAX: usize = 1_000;
/// At most 64 MiB: a ring entry takes 16 bytes.
const HASH_ENTRIES_MAX: usize = 4 << 20;
const BYTES_MAX: usize = 32 << 20;
/// Each filter chain of a proxy gets a copy, and each request passes all header operations.
const SETTINGS_BYTES_MAX: usize = ADDED_BYTES_MAX;
/// For each one with a command operator, the proxy copies the message's header map.
const HEADER_OPERATIONS_MAX: usize = 128;
/// The control plane fetches and stores the JWKS of each.
const JWKS_URLS_MAX: usize = 8;
/// About what an endpoint takes in xDS.
const ENDPOINT_BYTES: usize = 256;
/// About what the buckets of one rate limit take on a control plane member, and an API key on a gateway.
const BUCKETS_BYTES: usize = 2 << 20;
const API_KEY_BYTES: usize = 128;

/// What the resources of one namespace cost a proxy that receives them all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Usage {
    clusters: usize,
    hash_entries: usize,
    /// The size of cluster settings and of inline endpoints. Each service port has its own copy.
    bytes: usize,
    jwks_urls: usize,
    /// The size of the JSON of all `ProxySettings`.
    settings_bytes: usize,
    header_operations: usize,
}

/// What the destination rules for one host add up to.
#[derive(Default)]
struct MergedRules {
    subsets: usize,
    /// The size of their JSON and their CA certificates. Each cluster of the host may get a copy of any part.
    bytes: usize,
    /// The entries of the largest table.
    hash_entries: usize,
}

/// Whether the resource is of a kind that [`refusals`] has to check.
pub fn has_cost(resource: &Resource) -> bool {
    [
        Kind::Service,
        Kind::ServiceEntry,
        Kind::DestinationRule,
        Kind::VirtualService,
        Kind::HttpRoute,
        Kind::GrpcRoute,
        Kind::TlsRoute,
        Kind::TcpRoute,
        Kind::UdpRoute,
        Kind::Ingress,
        Kind::RouteSettings,
        Kind::ReferenceGrant,
        Kind::BackendTlsPolicy,
        Kind::Secret,
        Kind::ConfigMap,
        Kind::RequestAuthentication,
        Kind::KubernetesGateway,
        Kind::ListenerSet,
        Kind::ProxySettings,
        Kind::TrafficExtension,
        Kind::RateLimit,
        Kind::ApiProduct,
        Kind::ApiClient,
        Kind::ApiKey,
    ]
    .contains(&resource.id.kind)
}

/// Why an editor of `namespaces` may not write the resources `written`, which turn `before` into `after`.
pub fn refusals(before: &Mesh, after: Snapshot, namespaces: &[String], written: &[Id]) -> Vec<FieldError> {
    let Some(last) = written.last() else { return Vec::new() };
    let [earlier, now] = [&before.snapshot, &after].map(resources_of);
    let excesses = namespaces.iter().filter_map(|name| {
        let excess = Usage::of(name, &now, &after.domain).excess(&Usage::of(name, &earlier, &after.domain));
        let excess = excess.or_else(|| {
            let fails_more = !beyond_quota(&after, name).is_subset(&beyond_quota(&before.snapshot, name));
            fails_more.then(|| format!("more than its quota of {SCRIPTS_MAX} scripts with {SCRIPT_BYTES_MAX} bytes"))
        })?;
        Some(FieldError::new(
            last,
            "spec",
            format!("the namespace {name} would have {excess}"),
            "use fewer, or ask an administrator",
        ))
    });
    let excesses: Vec<_> = excesses.collect();
    // Routes are translated with the service registry. That index is built only once its size is known to be within the
    // quota.
    if excesses.is_empty() {
        refused_routes(before, &Mesh::new(after, Some(before)), namespaces, written)
    } else {
        excesses
    }
}

/// What the confinement would do to the written routes, to the targets of written settings, and to the routes that lose
/// their share of the quota.
fn refused_routes(before: &Mesh, after: &Mesh, namespaces: &[String], written: &[Id]) -> Vec<FieldError> {
    let mut affected: BTreeSet<_> = written.iter().cloned().collect();
    for id in written {
        let settings = after.snapshot.get(id).and_then(|stored| stored.spec::<RouteSettings>());
        affected.extend(settings.into_iter().flat_map(|one| &one.target_refs).map(|target| target.id(&id.namespace)));
    }
    // The routes of a delegate are measured with its roots.
    let delegates = written.iter().filter(|id| id.kind == Kind::VirtualService);
    let roots = delegates.flat_map(|id| after.snapshot.attached(id)).map(|root| root.id().clone());
    affected.extend(roots.filter(|root| namespaces.contains(&root.namespace)));
    let accounts = namespaces.iter().filter_map(|name| after.route_quota.namespaces.get(name));
    let beyond = accounts.flat_map(|account| account.excesses.keys());
    affected.extend(beyond.filter(|id| before.route_quota.excess(id).is_none()).cloned());
    let translator = Translator::new(after);
    let stored = affected.iter().filter_map(|id| after.snapshot.get(id));
    let errors = stored
        .flat_map(|stored| violations(&translator, stored).into_iter().map(|reason| field_error(stored.id(), reason)));
    errors.chain(affected.iter().filter_map(|id| complex_regex(after, id))).collect()
}

/// A regular expression without a small DFA takes long for each byte, and proxies do not account for that.
fn complex_regex(mesh: &Mesh, id: &Id) -> Option<FieldError> {
    let account = mesh.route_quota.namespaces.get(&id.namespace)?;
    let measurement = account.resources.get(&ByAge(mesh.snapshot.get(id)?.clone()))?.as_ref()?;
    let (regex, _) = measurement.regexes.iter().filter(|(_, bytes)| bytes.is_none()).min()?;
    let message = format!(
        "the regular expression {regex:?} is too costly for an editor's route: its DFA has too many states, or it ignores case \
         and has a large class such as [\\W_]"
    );
    Some(FieldError::new(id, "spec", message, "simplify it, or ask an administrator"))
}

fn resources_of(snapshot: &Snapshot) -> Vec<&Resource> {
    snapshot.iter().map(|stored| &stored.resource).collect()
}

impl Usage {
    /// The usage of `namespace` without its routes. `mesh` has the resources of all namespaces, since a rule may name
    /// any host. Counting stops soon after twice the quota, which bounds its own cost.
    fn of(namespace: &str, mesh: &[&Resource], domain: &ClusterDomain) -> Self {
        let own = || mesh.iter().filter(|resource| resource.id.namespace == namespace);
        let clusters = own().flat_map(|resource| ports_by_host(resource, domain)).map(|(_, ports)| ports.max(1)).sum();
        let jwks_urls = own().copied().flat_map(jwks_urls).collect::<BTreeSet<_>>().len();
        let mut usage = Self { clusters, jwks_urls, ..Self::default() };
        let hosts = Hosts::new(mesh, domain);
        let certificates = CaCertificates::new(mesh);
        // The bytes that backend TLS policies add to each cluster, by the name of their target.
        let mut backend_tls = BTreeMap::<String, usize>::new();
        let mut rules = BTreeMap::<String, MergedRules>::new();
        for resource in own() {
            if usage.clusters > 2 * CLUSTERS_MAX || usage.bytes > 2 * BYTES_MAX {
                return usage;
            }
            match &resource.spec {
                Spec::DestinationRule(rule) => {
                    let merged = rules.entry(domain.fqdn(&rule.host, namespace)).or_default();
                    merged.subsets += rule.subsets.len();
                    let secrets = rule.credentials().map(|tls| &tls.credential_name);
                    let secrets = secrets.flat_map(|name| [name.clone(), format!("{name}-cacert")]);
                    // Each caller resolves the name in its own namespace.
                    let callers = rule.selector().map(|_| namespace);
                    let ca_bytes = secrets.map(|name| certificates.bytes(&name, callers)).max();
                    merged.bytes += resource.to_json().len() + ca_bytes.unwrap_or_default();
                    merged.hash_entries = merged.hash_entries.max(largest_table(rule));
                }
                Spec::BackendTlsPolicy(_) => {
                    let policy = json_of(resource);
                    let references = names(&policy["spec"]["validation"]["caCertificateRefs"]);
                    let ca_bytes: usize = references.map(|name| certificates.bytes(name, Some(namespace))).sum();
                    let bytes = ca_bytes + resource.to_json().len();
                    for target in names(&policy["spec"]["targetRefs"]) {
                        let largest = backend_tls.entry(target.to_owned()).or_default();
                        *largest = bytes.max(*largest);
                    }
                }
                Spec::RateLimit(limit) if !limit.by.is_empty() => {
                    usage.bytes += BUCKETS_BYTES;
                }
                Spec::RateLimit(_) | Spec::ApiProduct(_) | Spec::ApiClient(_) => {
                    usage.bytes += resource.to_json().len();
                }
                Spec::ApiKey(_) => usage.bytes += API_KEY_BYTES,
                Spec::ProxySettings(settings) => {
                    usage.settings_bytes += resource.to_json().len();
                    usage.header_operations += settings.header_operations();
                }
                Spec::ServiceEntry(entry) => {
                    let names: usize = entry.subject_alt_names.iter().map(String::len).sum();
                    usage.bytes +=
                        (entry.endpoints.len() * ENDPOINT_BYTES + names) * entry.hosts.len() * entry.ports.len();
                }
                _ => {}
            }
        }
        let wildcards: Vec<_> = rules.iter().filter(|(pattern, _)| pattern.starts_with('*')).collect();
        for target in own() {
            let Some(bytes) = backend_tls.get(&target.id.name) else { continue };
            for (host, ports) in ports_by_host(target, domain) {
                let covering = wildcards.iter().filter(|(pattern, _)| covers(pattern, &host)).map(|(_, rule)| *rule);
                let subsets = covering.chain(rules.get(&host)).map(|rule| rule.subsets).max().unwrap_or_default();
                usage.bytes = usage.bytes.saturating_add(bytes.saturating_mul(ports).saturating_mul(subsets + 1));
            }
        }
        for (pattern, MergedRules { subsets, bytes, hash_entries }) in rules {
            let ports = hosts.ports(&pattern);
            usage.clusters = usage.clusters.saturating_add(ports.saturating_mul(subsets));
            let tables = ports.saturating_mul(subsets + 1);
            usage.hash_entries = usage.hash_entries.saturating_add(tables.saturating_mul(hash_entries));
            usage.bytes = usage.bytes.saturating_add(tables.saturating_mul(bytes));
        }
        usage
    }

    /// What exceeds the quota, and more than it was `before`. So an editor can reduce what an administrator has
    /// written, unless that is too much to be counted.
    fn excess(&self, before: &Self) -> Option<String> {
        if self.jwks_urls > JWKS_URLS_MAX.max(before.jwks_urls) {
            return Some(format!("{} JWKS URLs; the quota for editors is {JWKS_URLS_MAX}", self.jwks_urls));
        }
        let all = [
            (self.clusters, before.clusters, CLUSTERS_MAX, "xDS clusters, one for each port and subset of a host"),
            (self.settings_bytes, before.settings_bytes, SETTINGS_BYTES_MAX, "bytes of ProxySettings"),
            (self.header_operations, before.header_operations, HEADER_OPERATIONS_MAX, "header operations"),
            (self.hash_entries, before.hash_entries, HASH_ENTRIES_MAX, "entries of consistent hashing tables"),
            (
                self.bytes,
                before.bytes,
                BYTES_MAX,
                "bytes of traffic policies and endpoints over all ports, and of rate limits and APIs",
            ),
        ];
        let (used, _, max, unit) =
            all.into_iter().find(|(used, before, max, _)| used > max && (used > before || *used > 2 * max))?;
        Some(format!("{used} {unit}; the quota for editors is {max}"))
    }
}

/// The URLs from which the control plane fetches JWKS for a resource.
pub fn jwks_urls(resource: &Resource) -> Vec<String> {
    let Spec::RequestAuthentication(policy) = &resource.spec else { return Vec::new() };
    policy.jwt_rules.iter().filter_map(JwtRule::jwks_url).collect()
}

/// The size of each Secret and config map, by name and namespace. Their CA certificates are inline in each cluster that
/// originates TLS.
struct CaCertificates<'a>(BTreeMap<&'a str, Vec<(&'a Resource, OnceCell<usize>)>>);

impl<'a> CaCertificates<'a> {
    fn new(mesh: &[&'a Resource]) -> Self {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for object in mesh.iter().filter(|resource| [Kind::Secret, Kind::ConfigMap].contains(&resource.id.kind)) {
            by_name.entry(object.id.name.as_str()).or_default().push((*object, OnceCell::new()));
        }
        Self(by_name)
    }

    /// The largest with this name: in `namespace`, or else the largest Secret of any.
    fn bytes(&self, name: &str, namespace: Option<&str>) -> usize {
        let named = self.0.get(name).into_iter().flatten();
        let visible = named.filter(|(object, _)| match namespace {
            Some(namespace) => object.id.namespace == namespace,
            None => object.id.kind == Kind::Secret,
        });
        visible.map(|(object, bytes)| *bytes.get_or_init(|| object.to_json().len())).max().unwrap_or_default()
    }
}

/// The number of ports of each host of the mesh.
struct Hosts(BTreeMap<String, usize>);

impl Hosts {
    fn new(mesh: &[&Resource], domain: &ClusterDomain) -> Self {
        let mut hosts = BTreeMap::new();
        for (host, ports) in mesh.iter().flat_map(|resource| ports_by_host(resource, domain)) {
            *hosts.entry(host).or_default() += ports;
        }
        Self(hosts)
    }

    /// The ports of all hosts that a pattern covers. At least 1, since a host may be created later.
    fn ports(&self, pattern: &str) -> usize {
        let ports = if pattern.starts_with('*') {
            self.0.iter().filter(|(host, _)| covers(pattern, host)).map(|(_, ports)| ports).sum()
        } else {
            self.0.get(pattern).copied().unwrap_or_default()
        };
        ports.max(1)
    }
}

/// The names in a list of references.
fn names(references: &Value) -> impl Iterator<Item = &str> {
    references.as_array().into_iter().flatten().filter_map(|reference| reference["name"].as_str())
}

fn json_of(resource: &Resource) -> Value {
    serde_json::from_str(&resource.to_json()).unwrap_or_default()
}

/// The hosts that a resource declares, each with the number of its ports.
fn ports_by_host(resource: &Resource, domain: &ClusterDomain) -> Vec<(String, usize)> {
    let id = &resource.id;
    match &resource.spec {
        Spec::Service(service) => vec![(domain.fqdn(&id.name, &id.namespace), service.ports.len())],
        Spec::ServiceEntry(entry) => {
            entry.hosts.iter().map(|host| (domain.fqdn(host, &id.namespace), entry.ports.len())).collect()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::mesh;
    use resources::{Documents, SourceText, StoredResource};

    /// The excess of the namespace `shop` with these resources, each given by its kind and its spec. A Secret is in
    /// another namespace.
    fn excess(resources: &[(&str, String)]) -> Option<String> {
        let document = |(number, (kind, spec)): (usize, &(&str, String))| {
            let group = match *kind {
                "ConfigMap" | "Secret" => {
                    let (namespace, field) = if *kind == "Secret" { ("edge", "stringData") } else { ("shop", "data") };
                    let metadata = format!("{{name: ca, namespace: {namespace}}}");
                    return format!("{{apiVersion: v1, kind: {kind}, metadata: {metadata}, {field}: {spec}}}\n");
                }
                "Service" => "v1",
                "TrafficExtension" => "extensions.istio.io/v1alpha1",
                "ProxySettings" => "meshstore.io/v1",
                "BackendTLSPolicy" | "HTTPRoute" | "GRPCRoute" => "gateway.networking.k8s.io/v1",
                "RequestAuthentication" => "security.istio.io/v1",
                _ => "networking.istio.io/v1",
            };
            format!("{{apiVersion: {group}, kind: {kind}, metadata: {{name: r{number}}}, spec: {spec}}}\n")
        };
        let text = resources.iter().enumerate().map(document).collect::<Vec<_>>().join("---\n");
        let documents = Documents::parse(&[SourceText { name: "a.yaml".into(), text }], "shop");
        assert_eq!(documents.parsed.len(), resources.len(), "{:?}", documents.errors);
        let before = Mesh::new(mesh(""), None);
        let mut after = before.snapshot.clone();
        let written: Vec<_> = documents.parsed.iter().map(|parsed| parsed.resource.id.clone()).collect();
        for parsed in documents.parsed {
            after.replace(StoredResource {
                is_by_editor: true,
                ..StoredResource::new(parsed.resource, after.revision, after.revision)
            });
        }
        refusals(&before, after, &["shop".to_owned()], &written).pop().map(|error| error.message)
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

    fn large_body(matches: usize) -> (&'static str, String) {
        let response = format!("{{status: 200, body: {{string: {}}}}}", "a".repeat(100_000));
        let matches = list(matches, |port| format!("{{port: {port}}}"));
        ("VirtualService", format!("{{hosts: [r0], http: [{{match: [{matches}], directResponse: {response}}}]}}"))
    }

    fn issuer(number: usize) -> (&'static str, String) {
        ("RequestAuthentication", format!("{{jwtRules: [{{issuer: 'https://{number}.example.com'}}]}}"))
    }

    #[test]
    fn an_ordinary_service_is_within_the_quota() {
        assert_eq!(excess(&[large_body(10)]), None);
        assert_eq!(excess(&[service(3), subsets("r0", 5), hashing("maglev: {}"), matches(100, "/a/[0-9]+/")]), None);
    }

    #[test]
    fn costs_count_across_resources() {
        let hash = format!("{{maglev: {{tableSize: 7}}, httpQueryParameterName: {}}}", "a".repeat(100_000));
        let large_rule =
            ("DestinationRule", format!("{{host: r0, trafficPolicy: {{loadBalancer: {{consistentHash: {hash}}}}}}}"));
        for (resources, unit) in [
            (vec![service(100), subsets("r0", 30), subsets("r0", 30)], "xDS clusters"),
            (vec![service(100), subsets("*.cluster.local", 60)], "xDS clusters"),
            (vec![service(1), hashing("ringHash: {minimumRingSize: 8000000}")], "hashing"),
            (vec![service(1), hashing("maglev: {}"), subsets("r0", 100)], "hashing"),
            (vec![service(100), hashing("maglev: {}")], "hashing"),
            (vec![matches(40, ".{200}")], "regular expressions"),
            (vec![service(100), matches(1, ".{200}")], "regular expressions"),
            (vec![large_body(1000)], "bytes of routes"),
            (vec![service(800), large_rule], "traffic policies"),
            ((0..=JWKS_URLS_MAX).map(issuer).collect(), "JWKS URLs"),
            (vec![matches(1, "[ab]*a[ab]{20}c")], "too many states"),
            (vec![matches(1, "(?i:[ -\u{d000}]){0}")], "ignores case"),
            (vec![matches(1, r"(?i)[\Da]")], "ignores case"),
            (vec![matches(300, ".*b")], "regular expressions in matches"),
        ] {
            let excess = excess(&resources);
            assert!(excess.as_ref().is_some_and(|excess| excess.contains(unit)), "{unit}: {excess:?}");
        }
    }

    #[test]
    fn ca_certificates_count_for_each_cluster() {
        let ca = |kind| (kind, format!("{{ca.crt: {}}}", "a".repeat(500_000)));
        let policy = |group: &str, kind: &str| {
            let validation = "{hostname: a.test, caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]}";
            let target = format!("{{group: '{group}', kind: {kind}, name: r0}}");
            ("BackendTLSPolicy", format!("{{targetRefs: [{target}], validation: {validation}}}"))
        };
        let hosts = list(100, |number| format!("h{number}.test"));
        let entry = format!("{{hosts: [{hosts}], resolution: DNS, ports: [{{number: 1, name: a, protocol: TCP}}]}}");
        let rule = "{host: r0, trafficPolicy: {tls: {mode: SIMPLE, credentialName: ca}}}".to_owned();
        assert_eq!(excess(&[service(3), ca("ConfigMap"), policy("", "Service")]), None);
        for resources in [
            vec![service(100), ca("ConfigMap"), policy("", "Service")],
            vec![service(1), ca("ConfigMap"), policy("", "Service"), subsets("r0", 100)],
            vec![service(1), ca("ConfigMap"), policy("", "Service"), subsets("*.cluster.local", 100)],
            vec![("ServiceEntry", entry), ca("ConfigMap"), policy("networking.istio.io", "ServiceEntry")],
            vec![service(100), ca("Secret"), ("DestinationRule", rule)],
        ] {
            let kinds: Vec<_> = resources.iter().map(|(kind, _)| kind).collect();
            assert!(excess(&resources).is_some_and(|excess| excess.contains("traffic policies")), "{kinds:?}");
        }
    }

    #[test]
    fn a_delegate_counts_for_each_entry_that_delegates_to_it() {
        let (kind, with_hosts) = matches(1, ".{200}");
        let delegate = (kind, with_hosts.replace("hosts: [r0], ", ""));
        let root = |entries| {
            let entry = |number| format!("{{match: [{{port: {number}}}], delegate: {{name: r0}}}}");
            (kind, format!("{{hosts: [web], http: [{}]}}", list(entries, entry)))
        };
        assert_eq!(excess(&[delegate.clone(), root(1)]), None);
        assert!(excess(&[delegate, root(100)]).is_some());
    }

    #[test]
    fn a_delegation_that_would_have_millions_of_matches_is_not_built() {
        let matches = |name: &str| list(3_000, |number| format!("{{{name}: {{exact: /{number}}}}}"));
        let delegate = format!("{{http: [{{match: [{}], directResponse: {{status: 200}}}}]}}", matches("uri"));
        let root = format!("{{hosts: [web], http: [{{match: [{}], delegate: {{name: r0}}}}]}}", matches("authority"));
        let excess = excess(&[("VirtualService", delegate), ("VirtualService", root)]);
        assert!(excess.is_some_and(|excess| excess.contains("bytes of routes")));
    }

    #[test]
    fn each_copy_of_a_match_counts() {
        let regexes = list(100, |number| format!("{{path: {{type: RegularExpression, value: '/a/[0-9]+/{number}'}}}}"));
        let route = |fields: &str, matches: &str, rule: &str| {
            ("HTTPRoute", format!("{{{fields} rules: [{{{rule} matches: [{matches}]}}]}}"))
        };
        let backends = |count| format!("backendRefs: [{}],", list(count, |port| format!("{{name: a, port: {port}}}")));
        let headers = list(130, |number| {
            format!("{{path: {{value: /a}}, headers: [{{type: RegularExpression, name: a, value: b{number}}}]}}")
        });
        let methods = list(300, |number| format!("{{method: {{method: M{number}}}}}"));
        let (kind, service) = matches(100, ".*b");
        assert_eq!(excess(&[route("hostnames: [a.test, b.test],", &regexes, &backends(2))]), None);
        for resource in [
            route("", &regexes, &backends(3)),
            route("hostnames: [a.b.test, '*.b.test', '*.test'],", &regexes, ""),
            route("", &regexes, "filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}],"),
            route("", &headers, ""),
            ("GRPCRoute", format!("{{rules: [{{matches: [{methods}]}}]}}")),
            (kind, service.replace("hosts:", "gateways: [edge/a, edge/b, edge/c], hosts:")),
        ] {
            let excess = excess(std::slice::from_ref(&resource));
            assert!(excess.is_some_and(|excess| excess.contains("regular expressions in matches")), "{}", resource.1);
        }
        assert!(excess(&[route("", "", &backends(100))]).is_some_and(|excess| excess.contains("bytes of routes")));
        let paths = list(300, |number| format!("{{path: {{value: /a{number}}}}}"));
        assert!(excess(&[route("", &paths, &backends(20))]).is_some_and(|excess| excess.contains("xDS routes")));
    }

    #[test]
    fn a_route_counts_for_each_host_of_a_gateway() {
        let hosts = list(100, |number| format!("h{number}.test"));
        let server = format!("{{port: {{number: 80, name: a, protocol: HTTP}}, hosts: [{hosts}]}}");
        let (kind, service) = large_body(10);
        let bound = (kind, service.replace("hosts: [r0]", "hosts: ['*.test'], gateways: [r0]"));
        let excess = excess(&[("Gateway", format!("{{servers: [{server}]}}")), bound]);
        assert!(excess.is_some_and(|excess| excess.contains("bytes of routes")));
    }

    #[test]
    fn an_editor_may_reduce_what_is_beyond_the_quota() {
        let clusters = |clusters| Usage { clusters, ..Usage::default() };
        assert_eq!(clusters(CLUSTERS_MAX + 1).excess(&clusters(CLUSTERS_MAX + 1)), None);
        assert!(clusters(CLUSTERS_MAX + 2).excess(&clusters(CLUSTERS_MAX + 1)).is_some());
    }

    #[test]
    fn proxy_settings_count_together() {
        let removals = ("ProxySettings", format!("{{headers: {{request: {{remove: [{}]}}}}}}", ["a"; 64].join(", ")));
        assert_eq!(excess(&vec![removals.clone(); 2]), None);
        assert!(excess(&vec![removals; 3]).is_some_and(|excess| excess.contains("header operations")));
        let settings = ("ProxySettings", format!("{{headers: {{request: {{set: {{a: {}}}}}}}}}", "x".repeat(10_000)));
        assert_eq!(excess(&vec![settings.clone(); 6]), None);
        assert!(excess(&vec![settings; 7]).is_some_and(|excess| excess.contains("bytes of ProxySettings")));
    }

    #[test]
    fn scripts_count_together() {
        for (bytes, allowed) in [(1, SCRIPTS_MAX), (60_000, 2)] {
            let script = ("TrafficExtension", format!("{{lua: {{inlineCode: {}}}}}", "a".repeat(bytes)));
            assert_eq!(excess(&vec![script.clone(); allowed]), None);
            assert!(excess(&vec![script; allowed + 1]).is_some_and(|excess| excess.contains("scripts")));
        }
    }
}
