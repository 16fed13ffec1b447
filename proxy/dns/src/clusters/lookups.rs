//! The DNS lookups of one cluster.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use telemetry::DnsFailure;
use tokio::time::sleep;
use tokio_util::sync::DropGuard;
use xds::{Dns, DnsType, EndpointConfig};

use super::{LookupContext, is_on_loopback, lookup_interval::RefreshInterval};
use crate::DnsResponse;

/// The lookups of one cluster. Dropping the value stops them.
pub(super) struct Lookups {
    dns: Arc<Dns>,
    results: Arc<LookupResults>,
    _tasks: Vec<DropGuard>,
}

impl Lookups {
    /// Starts the lookups. Until they have completed, the addresses that `old` has found for the same names are used.
    pub(super) fn start(cluster: &Arc<str>, dns: &Arc<Dns>, old: Option<&Self>, shared: &Arc<LookupContext>) -> Self {
        let is_compatible = |old: &&Self| (old.dns.family, old.dns.kind) == (dns.family, dns.kind);
        let old = old.filter(is_compatible).map(|old| old.results.known.lock());
        let mut known = ResolvedName::default();

        let hosts: BTreeSet<_> = dns.endpoints.iter().map(|endpoint| endpoint.address.host.clone()).collect();
        let names: Vec<_> = hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect();
        for host in hosts {
            let addresses = match host.parse() {
                Ok(address) => Some(vec![address]),
                Err(_) => old.as_ref().and_then(|old| old.addresses.get(&host).cloned().flatten()),
            };
            known.addresses.insert(host, addresses);
        }
        drop(old);
        known.update(dns, shared.endpoints_max);
        let results = Arc::new(LookupResults { cluster: cluster.clone(), dns: dns.clone(), known: Mutex::new(known) });
        let spawn = |name: Arc<str>| {
            let results = results.clone();
            let state = shared.clone();
            shared
                .telemetry
                .supervisor
                .spawn_guarded("dns-lookup", move || refresh_loop(name.clone(), results.clone(), state.clone()))
        };
        let tasks = names.into_iter().map(spawn).collect();
        Self { dns: dns.clone(), results, _tasks: tasks }
    }

    /// Whether the lookups are those of `dns`.
    pub(super) fn is_for(&self, dns: &Arc<Dns>) -> bool {
        Arc::ptr_eq(&self.dns, dns) || self.dns == *dns
    }

    pub(super) fn endpoints(&self) -> Option<Arc<Vec<EndpointConfig>>> {
        self.results.known.lock().endpoints.clone()
    }
}

/// The results of a cluster's lookups. Requests never take the lock.
struct LookupResults {
    cluster: Arc<str>,
    dns: Arc<Dns>,
    known: Mutex<ResolvedName>,
}

#[derive(Default)]
struct ResolvedName {
    /// The addresses of each host name. `None` until its first lookup completes.
    addresses: BTreeMap<Arc<str>, Option<Vec<IpAddr>>>,
    /// The cluster's endpoints. `None` until the first lookup of each name has completed.
    endpoints: Option<Arc<Vec<EndpointConfig>>>,
    /// The number of endpoints beyond the limit.
    ignored: usize,
}

impl ResolvedName {
    /// Builds the endpoints from the addresses. Returns true if they have changed.
    fn update(&mut self, dns: &Dns, max: usize) -> bool {
        let Some(mut endpoints) = self.all(dns) else { return false };
        let ignored = endpoints.len().saturating_sub(max);
        endpoints.truncate(max);
        if self.endpoints.as_ref().is_some_and(|old| **old == endpoints) && ignored == self.ignored {
            return false;
        }
        (self.endpoints, self.ignored) = (Some(Arc::new(endpoints)), ignored);
        true
    }

    fn all(&self, dns: &Dns) -> Option<Vec<EndpointConfig>> {
        let mut endpoints = Vec::new();
        let mut seen = HashSet::new();
        for endpoint in &dns.endpoints {
            let addresses = self.addresses.get(&endpoint.address.host)?.as_deref()?;
            for ip in addresses {
                let address = SocketAddr::new(*ip, endpoint.address.port);
                if seen.insert(address) {
                    endpoints.push(endpoint.at(address));
                }
            }
        }
        Some(endpoints)
    }
}

impl LookupResults {
    /// Records the result of a lookup. `None` is a failure, which removes no address.
    fn record(&self, host: &Arc<str>, addresses: Option<Vec<IpAddr>>, shared: &LookupContext) {
        let mut known = self.known.lock();
        let before = known.addresses.get(host).cloned().flatten();
        let addresses = addresses.or(before).unwrap_or_default();
        known.addresses.insert(host.clone(), Some(addresses));
        if known.update(&self.dns, shared.endpoints_max) {
            let ignored = known.ignored;
            drop(known);
            if ignored > 0 {
                tracing::warn!(cluster = %self.cluster, ignored, "the cluster has too many addresses, ignoring some");
            }
            shared.changed.notify_one();
        }
    }
}

/// Looks up one name periodically.
async fn refresh_loop(host: Arc<str>, results: Arc<LookupResults>, shared: Arc<LookupContext>) {
    let dns = results.dns.clone();
    let mut interval = RefreshInterval::new(dns.refresh);
    let mut failure = shared.telemetry.dns_failure(&results.cluster, &host);
    let allows_loopback = shared.allows_loopback || &*host == "localhost";
    loop {
        let wait = match shared.resolver.lookup(&host, dns.family).await {
            Ok(DnsResponse::Addresses(addresses, _))
                if !allows_loopback && addresses.iter().copied().any(is_on_loopback) =>
            {
                results.record(&host, Some(Vec::new()), &shared);
                failed(&mut failure, &mut interval, "the name is on loopback: declare its address as an endpoint")
            }
            Ok(DnsResponse::Addresses(addresses, ttl)) => {
                results.record(&host, Some(usable(dns.kind, addresses)), &shared);
                failure.recovered();
                interval.responded(ttl)
            }
            Ok(DnsResponse::NoRecords) => {
                // A `LOGICAL_DNS` endpoint keeps its address and connections.
                let addresses = (dns.kind == DnsType::Strict).then(Vec::new);
                results.record(&host, addresses, &shared);
                failed(&mut failure, &mut interval, "the name has no address")
            }
            Err(error) => {
                results.record(&host, None, &shared);
                failed(&mut failure, &mut interval, &error.to_string())
            }
        };
        sleep(wait).await;
    }
}

fn failed(failure: &mut DnsFailure, interval: &mut RefreshInterval, reason: &str) -> std::time::Duration {
    failure.failed(reason);
    interval.failed()
}

/// The addresses to use. If all are used, they are sorted, because responses have them in any order.
fn usable(kind: DnsType, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    match kind {
        DnsType::Logical => addresses.truncate(1),
        DnsType::Strict => {
            addresses.sort_unstable();
            addresses.dedup();
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap as Map, time::Duration};

    use filters::Workload;
    use xds::{DnsRefresh, HostPort, LookupFamily};

    use super::*;

    fn endpoint(host: &str, port: u16, weight: u32) -> EndpointConfig<HostPort> {
        EndpointConfig {
            address: HostPort { host: host.into(), port },
            weight,
            locality: xds::Locality::default(),
            healthy: true,
            transport_labels: Map::new(),
            workload: Workload::default().into(),
            app_port: None,
            second_ip: None,
            is_address_unverified: false,
            is_plaintext_proxy: false,
            is_terminating: false,
            sni: None,
            hostname: None,
        }
    }

    fn dns(endpoints: Vec<EndpointConfig<HostPort>>) -> Dns {
        let refresh =
            DnsRefresh { rate: Duration::from_secs(5), respect_ttl: false, jitter: Duration::ZERO, failure: None };
        Dns { kind: DnsType::Strict, family: LookupFamily::V4, refresh, endpoints }
    }

    fn ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    fn shown(known: &ResolvedName) -> Option<Vec<String>> {
        let endpoints = known.endpoints.as_ref()?;
        Some(endpoints.iter().map(|one| format!("{} {}", one.address, one.weight)).collect())
    }

    #[test]
    fn each_address_of_each_name_is_an_endpoint_after_the_first_lookups() {
        let dns = dns(vec![endpoint("a", 80, 1), endpoint("b", 81, 3), endpoint("a", 82, 2)]);
        let mut known = ResolvedName::default();
        known.addresses.insert("a".into(), Some(ips(&["10.0.0.1", "10.0.0.2"])));
        known.addresses.insert("b".into(), None);
        assert!(!known.update(&dns, 10));
        assert_eq!(shown(&known), None);
        known.addresses.insert("b".into(), Some(ips(&[])));
        assert!(known.update(&dns, 10));
        let of_a = ["10.0.0.1:80 1", "10.0.0.2:80 1", "10.0.0.1:82 2", "10.0.0.2:82 2"];
        assert_eq!(shown(&known).expect("all known"), of_a);
        known.addresses.insert("b".into(), Some(ips(&["10.0.0.1"])));
        assert!(known.update(&dns, 10) && !known.update(&dns, 10));
        assert_eq!(shown(&known).expect("all known")[2], "10.0.0.1:81 3");
    }

    #[test]
    fn endpoints_are_bounded_and_counted_once() {
        let dns = dns(vec![endpoint("a", 80, 1), endpoint("b", 80, 1)]);
        let mut known = ResolvedName::default();
        known.addresses.insert("a".into(), Some(ips(&["10.0.0.1", "10.0.0.2"])));
        known.addresses.insert("b".into(), Some(ips(&["10.0.0.2", "10.0.0.3"])));
        known.update(&dns, 10);
        assert_eq!(shown(&known).expect("all known").len(), 3);
        known.update(&dns, 2);
        assert_eq!((shown(&known).expect("all known").len(), known.ignored), (2, 1));
    }

    #[test]
    fn the_order_of_a_response_counts_only_for_a_logical_endpoint() {
        let response = || ips(&["10.0.0.2", "10.0.0.1", "10.0.0.2"]);
        assert_eq!(usable(DnsType::Strict, response()), ips(&["10.0.0.1", "10.0.0.2"]));
        assert_eq!(usable(DnsType::Logical, response()), ips(&["10.0.0.2"]));
    }
}
