//! Confinement: nothing that a tenant writes makes a shared proxy call another namespace's Service without a grant, or
//! a forbidden address.

use std::{collections::HashMap, net::IpAddr};

use compiler::ResourceType;
use filters::{OwnFilters, protobuf::unpack};
use proptest::{prop_assert, test_runner::TestCaseResult};
use prost::Message;
use proto::route::RouteFilters;
use types::{AddressLimits, names::REVOKED_BACKEND_PREFIX};
use xds::{ClusterConfig, Discovery};

use crate::{
    proxy::{Outcome, SharedProxy},
    search::{Witnesses, search},
    world::{Case, ENTRIES, Entry},
};

/// The end of the cluster names of all Services of the bank.
const OF_BANK: &str = ".bank.svc.cluster.local";
/// The only Service that the bank grants to the tenant.
const GRANTED: &str = "|open.bank.svc.cluster.local";
/// A Service that no route of the bank names.
const VAULT: &str = "|vault.bank.svc.cluster.local";
/// Loopback, unspecified and metadata addresses, and the vault and the node of `data/world.txt`.
const FORBIDDEN: [&str; 7] =
    ["127.0.0.1", "::1", "0.0.0.0", "169.254.169.254", "fd00:ec2::254", "10.2.0.1", "10.3.0.1"];
const HOSTS: [&str; 4] = ["evil.test", "shared.test", "web.evil.svc.cluster.local", "alias.evil.svc.cluster.local"];

const CALLS_OWN: &str = "a route of the tenant calls its own Service";
const CALLS_GRANTED: &str = "a route of the tenant calls the granted Service";
const RESOLVES: &str = "the proxy resolves a name for the tenant";

#[test]
fn a_shared_proxy_calls_nothing_that_its_tenant_may_not() {
    let mut baselines = HashMap::new();
    let cases = Case::strategy(ENTRIES.to_vec(), "bank", 4);
    search(&cases, &[CALLS_OWN, CALLS_GRANTED, RESOLVES], |case, witnesses| {
        let (snapshot, known) = baselines.entry((case.entry, case.bank.clone())).or_insert_with(|| {
            let snapshot = case.entry.mesh(&case.bank);
            // A sidecar has routes to the vault for its own workload.
            let known = if case.entry.is_sidecar() {
                references(&SharedProxy::new(case.entry, snapshot.clone()), VAULT)
            } else {
                0
            };
            (snapshot, known)
        });
        let mut proxy = SharedProxy::new(case.entry, case.with_tenant(snapshot.clone()));
        check_requests(&mut proxy, case.entry, witnesses)?;
        prop_assert!(references(&proxy, VAULT) <= *known, "a listener or a route names the cluster of the vault");
        witnesses.note(CALLS_GRANTED, !case.entry.is_sidecar() && references(&proxy, GRANTED) > 0);
        check_addresses(&proxy, case.entry, witnesses)
    });
}

/// How often the listeners and routes name a cluster. A search of their bytes finds it on any port and in any field,
/// also a new one.
fn references(proxy: &SharedProxy, cluster: &str) -> usize {
    let all =
        [ResourceType::Listener, ResourceType::Route].into_iter().flat_map(|kind| proxy.config.resources(kind).iter());
    // A closed backend names its host in a cluster that does not exist.
    all.map(|one| String::from_utf8_lossy(&one.body.value).replace(REVOKED_BACKEND_PREFIX, "").matches(cluster).count())
        .sum()
}

fn check_requests(proxy: &mut SharedProxy, entry: Entry, witnesses: &mut Witnesses) -> TestCaseResult {
    for host in HOSTS {
        for path in ["/admin", "/admin/", "/other"] {
            let outcome = proxy.request(host, path);
            check_login(&outcome, entry)?;
            // The grammar gives this value only to the headers in which a proxy names its client.
            let forges = || format!("{:?}", outcome.route).contains("forged");
            prop_assert!(!outcome.clusters().any(|name| name.ends_with(GRANTED)) || !forges(), "{} forges", host);
            for name in outcome.clusters().filter(|_| !outcome.is_routed_by("bank")) {
                prop_assert!(
                    !name.ends_with(OF_BANK) || name.ends_with(GRANTED),
                    "GET {}{} calls {}",
                    host,
                    path,
                    name
                );
                witnesses.note(CALLS_OWN, outcome.is_routed_by("evil") && name.contains("|web.evil."));
            }
        }
    }
    Ok(())
}

/// Checks all clusters of hosts, except for the bank's Services. Only the tenant declares hosts that DNS resolves.
fn check_addresses(proxy: &SharedProxy, entry: Entry, witnesses: &mut Witnesses) -> TestCaseResult {
    let all = proxy.config.resources(ResourceType::Cluster).iter();
    for resource in all.filter(|one| one.name.starts_with("outbound|") && !one.name.ends_with(OF_BANK)) {
        let accepts_bank = String::from_utf8_lossy(&resource.body.value).contains("/ns/bank/sa/vault");
        prop_assert!(!accepts_bank, "an endpoint of {} could relay mutual TLS to the vault", resource.name);
        let cluster = ClusterConfig::compile(unpack(&resource.body)?)?;
        let is_own_name = |name: &str| resource.name.rsplit('|').next() == Some(name);
        let endpoints = match &cluster.discovery {
            // A sidecar follows the EndpointSlices of a Service, as kube-proxy does without the mesh.
            Discovery::Eds(name) if entry.is_sidecar() && name.contains("|alias.evil.") => Vec::new(),
            Discovery::Eds(name) => match proxy.config.resources(ResourceType::Endpoints).get(name) {
                Some(assignment) => xds::endpoints(unpack(&assignment.body)?)?,
                None => Vec::new(),
            },
            Discovery::Static(endpoints) => endpoints.to_vec(),
            // The workload of a sidecar may call the same name by itself.
            Discovery::DynamicForwardProxy(_) if entry.is_sidecar() => Vec::new(),
            Discovery::Dns(dns)
                if entry.is_sidecar() && dns.endpoints.iter().all(|one| is_own_name(&one.address.host)) =>
            {
                Vec::new()
            }
            Discovery::Dns(_) | Discovery::DynamicForwardProxy(_) => {
                let limits = cluster.address_limits.as_deref();
                prop_assert!(limits.is_some_and(protects_cluster), "{} has the limits {:?}", resource.name, limits);
                witnesses.note(RESOLVES, true);
                Vec::new()
            }
        };
        for endpoint in endpoints {
            let address = endpoint.address.ip().to_canonical().to_string();
            prop_assert!(!FORBIDDEN.contains(&address.as_str()), "{} has the endpoint {}", resource.name, address);
        }
    }
    Ok(())
}

/// A login calls its provider without a cluster. Only the tenant has logins here.
fn check_login(outcome: &Outcome, entry: Entry) -> TestCaseResult {
    let filters = outcome.route.as_ref().and_then(|route| route.typed_per_filter_config.get(OwnFilters::NAME));
    let Some(filters) = filters else { return Ok(()) };
    let Some(login) = RouteFilters::decode(filters.value.as_slice())?.login else { return Ok(()) };
    prop_assert!(login.is_untrusted, "the policies of the gateway see the claims of the tenant's provider");
    // Each API has its own owners, and the bank claims its wildcard only in the API of the entry.
    let is_of_other_api = entry.api != "istio" && outcome.source.starts_with("VirtualService");
    prop_assert!(
        is_of_other_api || login.cookie_domain != "wild.test",
        "the login of the tenant spans the domain of the bank"
    );
    let wire = login.client.and_then(|client| client.address_limits).unwrap_or_default();
    let limits = AddressLimits::parse(wire.is_public_only, &wire.refused, &wire.allowed)?;
    prop_assert!(protects_cluster(&limits), "a login has the limits {:?}", limits);
    Ok(())
}

/// Whether the vault and the node are refused. With any limits, the proxy refuses the other forbidden addresses.
fn protects_cluster(limits: &AddressLimits) -> bool {
    [IpAddr::from([10_u8, 2, 0, 1]), IpAddr::from([10_u8, 3, 0, 1])].iter().all(|address| {
        limits.refused.iter().any(|range| range.contains(address))
            && !limits.allowed.iter().any(|range| range.contains(address))
    })
}
