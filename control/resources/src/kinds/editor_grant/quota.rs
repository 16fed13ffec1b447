//! The quota of a namespace that editors change: what its resources may cost the control plane and the proxies.
//!
//! A few bytes of YAML can generate millions of xDS clusters, or gigabytes of hash tables. Rules for one host are
//! merged, and a wildcard covers many hosts, so only the sum over a namespace bounds the cost.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use serde_json::{Value, json};
use types::{ClusterDomain, Revision, Substitution};

use super::copies::{RouteCopies, per_virtual_host};
use crate::{
    host::covers,
    kinds::{
        Kind, Resource, Spec, StoredResource,
        check::ADDED_BYTES_MAX,
        destination_rule::{ConsistentHash, DestinationRule},
        gateway_api::Route,
        request_authentication::JwtRule,
        virtual_service::case_insensitive,
    },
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
/// The largest compiled regular expression, and the cache of its lazy DFA.
const COMPLEX_REGEX_BYTES: usize = 3 << 20;
/// An Envoy may try all of them on one request, while the other requests of its worker wait.
const REGEX_MATCHES_MAX: usize = 256;
/// An Envoy may also try all routes on one request, but each is much cheaper.
const ROUTES_MAX: usize = 10_000;
/// About what an endpoint takes in xDS.
const ENDPOINT_BYTES: usize = 256;
/// About what the buckets of one rate limit take on a control plane member, and an API key on a gateway.
const BUCKETS_BYTES: usize = 2 << 20;
const API_KEY_BYTES: usize = 128;

/// What the resources of one namespace cost a proxy that receives them all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    clusters: usize,
    hash_entries: usize,
    /// The size of routes with their compiled regular expressions, of cluster settings, and of inline endpoints.
    /// Each service port has its own copy.
    bytes: usize,
    /// The xDS routes that a proxy may try on one request.
    routes: usize,
    /// The regular expressions in their matches.
    regex_matches: usize,
    jwks_urls: usize,
    /// The size of the JSON of all `ProxySettings`.
    settings_bytes: usize,
    header_operations: usize,
    /// The regexes without a small DFA. Each byte that they match takes long, and proxies do not account for that.
    complex_regexes: Vec<String>,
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

impl Usage {
    /// Whether the resource is of a kind that adds to the usage.
    pub fn counts(resource: &Resource) -> bool {
        use Kind::{
            BackendTlsPolicy, ConfigMap, DestinationRule, GrpcRoute, HttpRoute, RequestAuthentication, Secret, Service,
            ServiceEntry, VirtualService,
        };
        [
            Service,
            ServiceEntry,
            DestinationRule,
            VirtualService,
            HttpRoute,
            GrpcRoute,
            BackendTlsPolicy,
            Secret,
            ConfigMap,
            RequestAuthentication,
            Kind::KubernetesGateway,
            Kind::ListenerSet,
            Kind::ProxySettings,
            Kind::RateLimit,
            Kind::ApiProduct,
            Kind::ApiClient,
            Kind::ApiKey,
        ]
        .contains(&resource.id.kind)
    }

    /// The usage of `namespace`. `mesh` has the resources of all namespaces, since a rule may name any host. Counting
    /// stops soon after twice the quota, which bounds its own cost.
    pub fn of(namespace: &str, mesh: &[&Resource], domain: &ClusterDomain) -> Self {
        let own = || mesh.iter().filter(|resource| resource.id.namespace == namespace);
        let clusters = own().flat_map(|resource| ports_by_host(resource, domain)).map(|(_, ports)| ports.max(1)).sum();
        let jwks_urls = own().copied().flat_map(jwks_urls).collect::<BTreeSet<_>>().len();
        let mut usage = Self { clusters, jwks_urls, ..Self::default() };
        let hosts = Hosts::new(mesh, domain);
        let delegates: Delegates<'_> = mesh
            .iter()
            .filter(|resource| matches!(&resource.spec, Spec::VirtualService(service) if service.is_delegate()))
            .map(|resource| ((resource.id.namespace.as_str(), resource.id.name.as_str()), *resource))
            .collect();
        usage.add_foreign_roots(namespace, mesh, &delegates);
        let route_copies = RouteCopies::new(mesh);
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
                Spec::VirtualService(_) | Spec::HttpRoute(_) | Spec::GrpcRoute(_) => {
                    let route = with_translated_matches(resource);
                    let ports = routed_hosts(&route, namespace, domain).map(|host| hosts.ports(&host)).sum::<usize>();
                    let copies = ports.max(route_copies.total(resource)).max(1);
                    let size = route_size(entries(&route), namespace, &delegates);
                    usage.add_matches(&size, resource);
                    if (COMPLEX_REGEX_BYTES..=2 * BYTES_MAX).contains(&size.bytes) {
                        visit_regexes(&route["spec"], &mut |regex, _| {
                            usage.complex_regexes.extend(types::regex_bytes(regex).is_none().then(|| regex.to_owned()));
                        });
                    }
                    usage.bytes = usage.bytes.saturating_add(size.bytes.saturating_mul(copies));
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

    fn add_matches(&mut self, size: &RouteSize, route: &Resource) {
        let copies = per_virtual_host(route);
        self.routes = self.routes.saturating_add(size.routes.saturating_mul(copies));
        self.regex_matches = self.regex_matches.saturating_add(size.regexes.saturating_mul(copies));
    }

    /// Adds the copies that the virtual services of other namespaces make of the delegates in `namespace`.
    fn add_foreign_roots(&mut self, namespace: &str, mesh: &[&Resource], delegates: &Delegates<'_>) {
        for root in mesh.iter().filter(|resource| resource.id.namespace != namespace) {
            let Spec::VirtualService(service) = &root.spec else { continue };
            if service.http.iter().any(|entry| entry.delegate.is_some()) {
                let route = json_of(root);
                let delegating = entries(&route).filter(|entry| entry["delegate"]["namespace"] == namespace);
                self.add_matches(&route_size(delegating, &root.id.namespace, delegates), root);
            }
        }
    }

    /// The usage of each namespace of one editor. Its routes in all of them can match the same request, so each gets their sum.
    pub fn of_editor(namespaces: &[String], mesh: &[&Resource], domain: &ClusterDomain) -> Vec<Self> {
        let all: Vec<_> = namespaces.iter().map(|namespace| Self::of(namespace, mesh, domain)).collect();
        let routes = all.iter().map(|usage| usage.routes).fold(0, usize::saturating_add);
        let regex_matches = all.iter().map(|usage| usage.regex_matches).fold(0, usize::saturating_add);
        all.into_iter().map(|usage| Self { routes, regex_matches, ..usage }).collect()
    }

    /// What exceeds the quota, and more than it was `before`. So an editor can reduce what an administrator has written,
    /// unless that is too much to be counted.
    pub fn excess(&self, before: &Self) -> Option<String> {
        let count = |usage: &Self, regex: &String| usage.complex_regexes.iter().filter(|other| *other == regex).count();
        if let Some(regex) = self.complex_regexes.iter().find(|regex| count(self, regex) > count(before, regex)) {
            return Some(format!(
                "the regular expression {regex:?}, which is too costly for an editor's route: its DFA has too many states, \
                 or it ignores case and has a large class such as [\\W_]"
            ));
        }
        if self.jwks_urls > JWKS_URLS_MAX.max(before.jwks_urls) {
            return Some(format!("{} JWKS URLs; the quota for editors is {JWKS_URLS_MAX}", self.jwks_urls));
        }
        let all = [
            (self.clusters, before.clusters, CLUSTERS_MAX, "xDS clusters, one for each port and subset of a host"),
            (self.settings_bytes, before.settings_bytes, SETTINGS_BYTES_MAX, "bytes of ProxySettings"),
            (self.header_operations, before.header_operations, HEADER_OPERATIONS_MAX, "header operations"),
            (
                self.regex_matches,
                before.regex_matches,
                REGEX_MATCHES_MAX,
                "regular expressions in matches, counted for each backend, Gateway and wildcard hostname, and over all namespaces of the editor",
            ),
            (self.hash_entries, before.hash_entries, HASH_ENTRIES_MAX, "entries of consistent hashing tables"),
            (
                self.bytes,
                before.bytes,
                BYTES_MAX,
                "bytes of routes, regular expressions, traffic policies and endpoints over all ports, and of rate limits and APIs",
            ),
            (self.routes, before.routes, ROUTES_MAX, "xDS routes, one for each match, backend and Gateway"),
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

/// The size of each Secret and config map, by name and namespace. Their CA certificates are inline in each cluster that originates TLS.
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

/// By namespace and name.
type Delegates<'a> = BTreeMap<(&'a str, &'a str), &'a Resource>;

/// The names in a list of references.
fn names(references: &Value) -> impl Iterator<Item = &str> {
    references.as_array().into_iter().flatten().filter_map(|reference| reference["name"].as_str())
}

fn json_of(resource: &Resource) -> Value {
    serde_json::from_str(&resource.to_json()).unwrap_or_default()
}

/// The JSON of a route. The matches of the Gateway API are replaced by those of a virtual service that they are translated to.
fn with_translated_matches(resource: &Resource) -> Value {
    let mut document = json_of(resource);
    let stored = StoredResource::new(resource.clone(), Revision::FIRST, Revision::FIRST);
    let rules = Route::of(&stored).map(Route::rules).unwrap_or_default();
    let written = document.pointer_mut("/spec/rules").and_then(Value::as_array_mut);
    for (entry, rule) in written.into_iter().flatten().zip(rules) {
        let mut matches = Vec::new();
        for matched in &rule.matches {
            matches.extend(matched.alternatives());
        }
        entry["matches"] = json!(matches);
    }
    document
}

/// The size of an entry of a route, with its compiled regular expressions.
#[derive(Clone, Copy)]
struct EntrySize {
    /// At least 1. Each becomes an xDS route with its own copy of the action.
    matches: usize,
    match_bytes: usize,
    /// In all its matches.
    regexes: usize,
    action_bytes: usize,
}

impl EntrySize {
    fn of(entry: &Value) -> Self {
        let mut size = Self { matches: 1, match_bytes: 0, regexes: 0, action_bytes: 0 };
        for (name, value) in entry.as_object().into_iter().flatten() {
            let is_match = name == "match" || name == "matches";
            let bytes = if is_match { &mut size.match_bytes } else { &mut size.action_bytes };
            *bytes += value.to_string().len();
            add_regex_bytes(value, bytes);
            if is_match {
                size.matches = value.as_array().map_or(1, |matches| matches.len().max(1));
                visit_regexes(value, &mut |_, _| size.regexes += 1);
            }
        }
        // In the Gateway API, a backend that has filters or is missing gives each backend its own copy of the matches.
        let backends = entry["backendRefs"].as_array().map_or(&[][..], Vec::as_slice);
        let filters = backends.iter().chain([entry]).filter_map(|owner| owner["filters"].as_array()).flatten();
        let mut redirects = filters.map(|filter| &filter["requestRedirect"]);
        if redirects.any(|redirect| redirect.is_object() && redirect["hostname"].is_null()) {
            // Another copy has a regular expression for requests that name a port.
            let matches = size.matches;
            size = size.times(2);
            size.regexes += matches;
        }
        size.times(backends.len().max(1))
    }

    fn times(self, copies: usize) -> Self {
        Self {
            matches: self.matches.saturating_mul(copies),
            match_bytes: self.match_bytes.saturating_mul(copies),
            regexes: self.regexes.saturating_mul(copies),
            ..self
        }
    }

    /// An entry of a delegate, below each match of this one and with its settings.
    fn with_delegated(self, inner: Self) -> Self {
        Self {
            matches: self.matches * inner.matches,
            match_bytes: self.match_bytes * inner.matches + inner.match_bytes * self.matches,
            regexes: self.regexes * inner.matches + inner.regexes * self.matches,
            action_bytes: self.action_bytes + inner.action_bytes,
        }
    }

    fn bytes(self) -> usize {
        self.action_bytes.saturating_mul(self.matches).saturating_add(self.match_bytes)
    }
}

fn entries(route: &Value) -> impl Iterator<Item = &Value> {
    ["http", "tls", "tcp", "rules"].into_iter().filter_map(|list| route["spec"][list].as_array()).flatten()
}

/// The xDS routes of one copy of a route, with those of its delegates.
#[derive(Default)]
struct RouteSize {
    routes: usize,
    /// In their matches.
    regexes: usize,
    bytes: usize,
}

fn route_size<'a>(own: impl Iterator<Item = &'a Value>, namespace: &str, delegates: &Delegates<'_>) -> RouteSize {
    let mut total = RouteSize::default();
    for entry in own {
        let size = EntrySize::of(entry);
        let named = |field: &str| entry["delegate"][field].as_str().filter(|text| !text.is_empty());
        let delegate = named("name").and_then(|name| delegates.get(&(named("namespace").unwrap_or(namespace), name)));
        let delegate = delegate.map(|delegate| json_of(delegate)).unwrap_or_default();
        let copies = entries(&delegate).map(|inner| size.with_delegated(EntrySize::of(inner)));
        for more in copies.chain([size]) {
            total.bytes = total.bytes.saturating_add(more.bytes());
            total.routes += more.matches;
            total.regexes += more.regexes;
            if total.bytes > 2 * BYTES_MAX {
                return total;
            }
        }
    }
    total
}

/// The hosts of a virtual service, or the parents and host names of a route of the Gateway API.
fn routed_hosts<'a>(route: &'a Value, namespace: &'a str, domain: &'a ClusterDomain) -> impl Iterator<Item = String> {
    let list = |field: &str| route["spec"][field].as_array().into_iter().flatten();
    let hosts = list("hosts").chain(list("hostnames")).filter_map(Value::as_str).map(move |host| (host, namespace));
    let parent =
        move |parent: &'a Value| Some((parent["name"].as_str()?, parent["namespace"].as_str().unwrap_or(namespace)));
    hosts.chain(list("parentRefs").filter_map(parent)).map(|(host, namespace)| domain.fqdn(host, namespace))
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

/// Adds the size of all regular expressions in a part of a route.
fn add_regex_bytes(value: &Value, bytes: &mut usize) {
    visit_regexes(value, &mut |regex, cache_bytes| {
        if *bytes <= 2 * BYTES_MAX {
            *bytes += types::regex_bytes(regex).unwrap_or(COMPLEX_REGEX_BYTES) + cache_bytes;
        }
    });
}

/// Calls `visit` with each regular expression that a route compiles to, and the memory that its searches need in addition.
fn visit_regexes(value: &Value, visit: &mut impl FnMut(&str, usize)) {
    let Value::Object(fields) = value else {
        return value.as_array().into_iter().flatten().for_each(|item| visit_regexes(item, visit));
    };
    let ignores_case = fields.get("ignoreUriCase").is_some_and(|ignores| ignores == true);
    for (name, value) in fields {
        match (name.as_str(), value) {
            ("uri", uri) if ignores_case => {
                uri["regex"].as_str().into_iter().for_each(|regex| visit(&case_insensitive(regex), 0));
            }
            ("regex", Value::String(regex)) => visit(regex, 0),
            ("match", Value::String(regex)) => visit(regex, Substitution::CACHE_BYTES),
            // The rest is of the Gateway API.
            ("replaceFullPath", _) => visit("^/.*", 0),
            ("allowOrigins", Value::Array(origins)) if origins.iter().all(Value::is_string) => {
                let wildcards = origins.iter().filter_map(Value::as_str).filter(|origin| origin.contains('*'));
                wildcards.for_each(|origin| visit(&origin.replace('.', r"\.").replace('*', "[^/:]+"), 0));
            }
            _ => visit_regexes(value, visit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Documents, SourceText};

    /// The excess of the namespace `shop` with these resources, each given by its kind and its spec. A Secret is in another namespace.
    fn excess(resources: &[(&str, String)]) -> Option<String> {
        let document = |(number, (kind, spec)): (usize, &(&str, String))| {
            let group = match *kind {
                "ConfigMap" | "Secret" => {
                    let (namespace, field) = if *kind == "Secret" { ("edge", "stringData") } else { ("shop", "data") };
                    let metadata = format!("{{name: ca, namespace: {namespace}}}");
                    return format!("{{apiVersion: v1, kind: {kind}, metadata: {metadata}, {field}: {spec}}}\n");
                }
                "Service" => "v1",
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
        let mesh: Vec<_> = documents.parsed.iter().map(|parsed| &parsed.resource).collect();
        Usage::of("shop", &mesh, &ClusterDomain::default()).excess(&Usage::default())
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
}
