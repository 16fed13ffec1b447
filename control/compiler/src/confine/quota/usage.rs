//! The quota of a tenant's resources without routes: what its clusters, servers, filters and key sets cost.
//!
//! A few bytes of YAML can generate millions of xDS clusters, or gigabytes of hash tables. The rules for one host are
//! merged, and a wildcard covers many hosts. So only the sum over a namespace bounds the cost.

use std::collections::{BTreeSet, HashMap};

use resources::{
    Id, Kind, Spec, StoredResource,
    kinds::{
        ADDED_BYTES_MAX,
        destination_rule::{ConsistentHash, DestinationRule},
        gateway::Server,
        gateway_api::BackendTlsPolicy,
        request_authentication::JwtRule,
    },
};

use super::measure::ports;
use crate::mesh::{
    Mesh,
    gateway_api::Resolver,
    quota::{Excess, HostRules, Unit, Usage},
};

/// The most xDS clusters of an editor's namespace. Each Envoy gets all clusters, and applies no policy while it updates
/// them.
pub(in crate::confine) const EDITOR_CLUSTERS_MAX: usize = 1_000;
/// The most xDS clusters of a Kubernetes namespace. The syncer limits its ports to the same number, so only the
/// clusters of subsets count.
const KUBERNETES_CLUSTERS_MAX: usize = 4_000;
/// About what an endpoint takes in xDS.
const ENDPOINT_BYTES: usize = 256;
/// About what the buckets of one rate limit take on a member of the control plane.
const BUCKETS_BYTES: usize = 2 << 20;
/// A traffic policy of up to this size costs no more than the rest of its cluster.
const SMALL_POLICY_BYTES: usize = 1 << 10;

/// The most that one namespace may use of a unit, and the name of the unit.
fn limit(unit: Unit, is_by_editor: bool) -> (usize, &'static str) {
    match unit {
        Unit::Clusters if is_by_editor => (EDITOR_CLUSTERS_MAX, "xDS clusters, one for each port and subset of a host"),
        Unit::Clusters => (KUBERNETES_CLUSTERS_MAX, "xDS clusters of subsets, over all ports"),
        // A ring entry takes 16 bytes, so these are at most 64 MiB.
        Unit::HashEntries => (4 << 20, "entries of consistent hashing tables"),
        Unit::Bytes => (32 << 20, "bytes of traffic policies and endpoints over all ports, and of rate limits"),
        // Each filter chain of a proxy gets a copy of the `ProxySettings`.
        Unit::SettingsBytes => (ADDED_BYTES_MAX, "bytes of ProxySettings"),
        // For each operation with a command operator, the proxy copies the headers of the message.
        Unit::HeaderOperations => (128, "header operations"),
        Unit::Scripts => (16, "scripts"),
        Unit::ScriptBytes => (128 << 10, "bytes of scripts"),
        // The control plane fetches and stores the JWKS of each URL.
        Unit::JwksUrls => (8, "JWKS URLs"),
        Unit::ServerHosts => (1_000, "hosts in the servers of Istio's Gateways"),
        // The route table of a TLS server with a wildcard needs an entry for each covered host of another namespace, to
        // protect that host.
        Unit::TlsWildcards => (64, "wildcards in the TLS servers of Istio's Gateways"),
    }
}

/// Whether a tenant's resource has a [`usage`]. The cost of any other resource without routes is about its size, which
/// the limit `namespace-bytes-max` bounds.
pub(super) fn has_usage(stored: &StoredResource) -> bool {
    match &stored.resource.spec {
        Spec::Service(_) => stored.is_by_editor,
        Spec::RateLimit(limit) => !limit.by.is_empty(),
        Spec::DestinationRule(_)
        | Spec::BackendTlsPolicy(_)
        | Spec::ServiceEntry(_)
        | Spec::Gateway(_)
        | Spec::ProxySettings(_)
        | Spec::TrafficExtension(_)
        | Spec::RequestAuthentication(_) => true,
        _ => false,
    }
}

/// What a resource costs a proxy that gets everything. That is a proxy of the resource's own namespace.
pub(super) fn usage(mesh: &Mesh, stored: &StoredResource) -> Usage {
    let stored = stored.own();
    let mut usage = Usage { is_by_editor: stored.is_by_editor, ..Usage::default() };
    if stored.is_by_editor {
        usage.amounts.push((Unit::Clusters, declared_ports(&stored.resource.spec)));
    }
    match &stored.resource.spec {
        Spec::DestinationRule(rule) => {
            usage.hosts.push(stored.fqdn(&rule.host));
            usage.rules = host_rules(mesh, stored, rule);
        }
        Spec::BackendTlsPolicy(policy) => add_backend_tls(&mut usage, mesh, stored, policy),
        Spec::Service(_) => usage.hosts.push(stored.fqdn(&stored.id().name)),
        Spec::ServiceEntry(entry) => {
            usage.hosts.extend(entry.hosts.iter().map(|host| stored.fqdn(host)));
            let names: usize = entry.subject_alt_names.iter().map(String::len).sum();
            let of_cluster = entry.endpoints.len() * ENDPOINT_BYTES + names;
            usage.amounts.push((Unit::Bytes, of_cluster.saturating_mul(declared_ports(&stored.resource.spec))));
        }
        Spec::Gateway(gateway) => {
            let of_tls = gateway.servers.iter().filter(|server| server.tls().is_some()).flat_map(Server::host_names);
            usage.amounts.extend([
                (Unit::ServerHosts, gateway.servers.iter().map(|server| server.hosts.len()).sum()),
                (Unit::TlsWildcards, of_tls.filter(|host| host.starts_with('*')).count()),
            ]);
        }
        Spec::RateLimit(_) => usage.amounts.push((Unit::Bytes, BUCKETS_BYTES)),
        Spec::ProxySettings(settings) => usage.amounts.extend([
            (Unit::SettingsBytes, spec_bytes(stored)),
            (Unit::HeaderOperations, settings.header_operations()),
        ]),
        Spec::TrafficExtension(script) => {
            usage.amounts.extend([(Unit::Scripts, 1), (Unit::ScriptBytes, script.code().len())]);
        }
        Spec::RequestAuthentication(policy) => {
            usage.jwks_urls = policy.jwt_rules.iter().filter_map(JwtRule::jwks_url).collect();
        }
        _ => {}
    }
    usage
}

/// The ports of all hosts that a resource declares. A host without a port counts once.
pub(in crate::confine) fn declared_ports(spec: &Spec) -> usize {
    match spec {
        Spec::Service(service) => service.ports.len().max(1),
        Spec::ServiceEntry(entry) => entry.hosts.len() * entry.ports.len().max(1),
        _ => 0,
    }
}

/// `None` for a rule that adds next to nothing to a cluster. Such a rule often has a wildcard, and then need not be
/// measured again for each new host.
fn host_rules(mesh: &Mesh, stored: &StoredResource, rule: &DestinationRule) -> Option<HostRules> {
    let namespace = &stored.id().namespace;
    let secrets = rule.credentials().map(|tls| &tls.credential_name);
    let secrets = secrets.flat_map(|name| [name.clone(), format!("{name}-cacert")]);
    // The CA certificates of a Secret are inline in each cluster.
    let ca_bytes = secrets.filter_map(|name| Some(mesh.snapshot.secret(namespace, &name)?.ca_certificates()?.len()));
    let bytes = spec_bytes(stored) + ca_bytes.max().unwrap_or_default();
    let balancers = rule.policies().flat_map(|policy| {
        policy.port_level_settings.iter().map(|port| &port.load_balancer).chain([&policy.load_balancer]).flatten()
    });
    let tables = balancers.filter_map(|balancer| balancer.consistent_hash.as_ref());
    let hash_entries = tables.map(ConsistentHash::entries_max).max().unwrap_or_default() as usize;
    (!rule.subsets.is_empty() || hash_entries > 0 || bytes > SMALL_POLICY_BYTES).then(|| HostRules {
        ports: ports(mesh, &stored.fqdn(&rule.host), namespace),
        subsets: rule.subsets.len(),
        bytes,
        hash_entries,
    })
}

/// Each cluster of a policy's targets has a copy of its CA certificates.
fn add_backend_tls(usage: &mut Usage, mesh: &Mesh, stored: &StoredResource, policy: &BackendTlsPolicy) {
    let namespace = &stored.id().namespace;
    let named = policy.validation.ca_certificate_refs.iter().map(|reference| &reference.name);
    let objects = named.flat_map(|name| [Kind::ConfigMap, Kind::Secret].map(|kind| Id::new(kind, namespace, name)));
    let ca_bytes: usize = objects.filter_map(|id| Some(spec_bytes(mesh.snapshot.get(&id)?))).sum();
    let targets = policy.target_refs.iter().filter_map(|target| target.target(namespace).id());
    let mut clusters = 0_usize;
    for host in targets.flat_map(|id| Resolver::of(mesh).hosts(&id)) {
        let rules = mesh.destination_rules.of(&host.name, namespace, namespace);
        let subsets: usize = rules.iter().filter_map(|one| Some(one.spec::<DestinationRule>()?.subsets.len())).sum();
        clusters = clusters.saturating_add(host.ports.len() * (subsets + 1));
        usage.hosts.push(host.name.clone());
    }
    usage.amounts.push((Unit::Bytes, clusters.saturating_mul(ca_bytes + spec_bytes(stored))));
}

fn spec_bytes(stored: &StoredResource) -> usize {
    stored.resource.spec.to_value().to_string().len()
}

/// What the resources of one namespace have used.
#[derive(Default)]
pub(super) struct Account<'a> {
    used: HashMap<Unit, usize>,
    /// What the destination rules for each host or wildcard add up to.
    rules: HashMap<&'a str, HostRules>,
    jwks_urls: BTreeSet<&'a str>,
}

impl<'a> Account<'a> {
    /// Adds the usage of one resource, unless that exceeds a limit.
    pub(super) fn charge(&mut self, usage: &'a Usage) -> Result<(), Excess> {
        let new_urls = usage.jwks_urls.iter().filter(|url| !self.jwks_urls.contains(url.as_str()));
        let mut amounts = [&usage.amounts[..], &[(Unit::JwksUrls, new_urls.count())]].concat();
        let merged = usage.hosts.first().zip(usage.rules).map(|(host, rules)| {
            let earlier = self.rules.get(host.as_str()).copied().unwrap_or_default();
            let merged = earlier.merged(rules);
            let totals = merged.amounts().into_iter().zip(earlier.amounts());
            amounts.extend(totals.map(|((unit, now), (_, before))| (unit, now.saturating_sub(before))));
            (host.as_str(), merged)
        });
        amounts.retain(|(_, amount)| *amount > 0);
        for (unit, amount) in &amounts {
            let (max, name) = limit(*unit, usage.is_by_editor);
            if amount.saturating_add(self.used.get(unit).copied().unwrap_or_default()) > max {
                let message =
                    format!("this is not served, because its namespace would exceed its quota of {max} {name}");
                return Err(Excess { message, is_dropped: false, hosts: usage.hosts.clone() });
            }
        }
        for (unit, amount) in amounts {
            *self.used.entry(unit).or_default() += amount;
        }
        self.rules.extend(merged);
        self.jwks_urls.extend(usage.jwks_urls.iter().map(String::as_str));
        Ok(())
    }
}

impl HostRules {
    /// A cluster may get any part of any rule for its host, but has only one hash table.
    fn merged(self, other: Self) -> Self {
        Self {
            ports: self.ports.max(other.ports),
            subsets: self.subsets + other.subsets,
            bytes: self.bytes + other.bytes,
            hash_entries: self.hash_entries.max(other.hash_entries),
        }
    }

    fn amounts(self) -> [(Unit, usize); 3] {
        let clusters = self.ports.saturating_mul(self.subsets + 1);
        [
            (Unit::Clusters, self.ports.saturating_mul(self.subsets)),
            (Unit::HashEntries, clusters.saturating_mul(self.hash_entries)),
            (Unit::Bytes, clusters.saturating_mul(self.bytes)),
        ]
    }
}
