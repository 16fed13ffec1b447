//! The dynamic forward proxy: passthrough to external hosts, resolved by the name in the request.
//!
//! - Each host has a cluster of its own, with the settings of the xDS cluster that its requests were routed to.
//! - The first request for a host waits for DNS. When the response's TTL has expired, the next request looks the
//!   host up again, and the others use the known addresses meanwhile.
//! - Neither a captured application nor another host reaches this host's loopback that way.
//!   The addresses are checked, not the name.
//! - The ports of a pod that have no cluster of their own get one here, too.
//! - The number of hosts is bounded. A new one evicts one that is rarely used.

use std::{
    collections::HashSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use agent::Config;
use dns::{DnsResponse, Resolver, is_on_loopback};
use filters::{Service, Workload};
use parking_lot::Mutex;
use proto::mesh::Outcome;
use quick_cache::sync::Cache;
use types::names::TLS_MODE_KEY;
use xds::{ClusterConfig, EndpointConfig, Locality, LookupFamily, Transport};

use super::{Cluster, ClusterBuilder};

/// The port of a host without one.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
/// The minimum and maximum TTL of a cached response.
const TTL_RANGE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(5));
/// Hosts that telemetry distinguishes. More have the name of the xDS cluster.
const HOST_LABELS_MAX: usize = 100;

/// Why a request cannot go to the host that it names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HostFailure {
    /// The host is neither in the service registry nor in DNS.
    #[error(
        "no service {0:?} in the mesh, and DNS has no address for it: add a Service or ServiceEntry, or check the name"
    )]
    Unknown(String),
    #[error("no service {0:?} in the mesh, and its address cannot be looked up: {1}")]
    Lookup(String, String),
    #[error("the request is for this proxy's own address {0}: name the service in the URL or the Host header")]
    Loop(SocketAddr),
    #[error(
        "{0:?} is on the loopback of the proxy's host, which is closed to this workload: declare it in a ServiceEntry"
    )]
    Loopback(String),
    #[error("the control plane does not respond, and the proxy has no configuration for {0:?}: is a server up?")]
    NotLoaded(String),
}

impl HostFailure {
    /// The outcome of the request or connection.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::Unknown(_) | Self::Lookup(..) => Outcome::DnsFailed,
            Self::Loop(_) | Self::NotLoaded(_) => Outcome::NoRoute,
            Self::Loopback(_) => Outcome::Denied,
        }
    }
}

/// The DNS cache of the dynamic forward proxy, with a cluster for each host.
pub(crate) struct DynamicForwardProxy {
    resolver: Resolver,
    builder: ClusterBuilder,
    /// Whether clients on loopback may reach this host's loopback addresses. Never true for a captured application.
    pub(crate) allows_loopback: bool,
    /// The ports of 127.0.0.1 that are allowed in any case.
    loopback_ports: Vec<u16>,
    /// The resolved hosts, by cluster, authority, and whether the request may reach loopback.
    known: Cache<(Arc<str>, String, bool), CachedHost>,
    /// The hosts that telemetry names.
    named: Mutex<HashSet<String>>,
}

#[derive(Clone)]
struct CachedHost {
    cluster: Arc<Cluster>,
    /// The configuration of the xDS cluster.
    config: Arc<ClusterConfig>,
    /// When the addresses are looked up again.
    expires_at: Instant,
}

impl DynamicForwardProxy {
    pub(crate) fn new(resolver: Resolver, builder: ClusterBuilder, config: &Config) -> Self {
        let known = Cache::new(config.limits.dns_cache_hosts_max);
        let allows_loopback = config.passes_through_to_loopback();
        let loopback_ports = config.capture.iter().flat_map(|capture| capture.host_loopback_ports.clone()).collect();
        Self { resolver, builder, allows_loopback, loopback_ports, known, named: Mutex::default() }
    }

    /// The cluster of the host that `authority` names. `own` is the address where the proxy received the request.
    /// A connection also tries `fallback_ip`.
    pub(crate) async fn cluster(
        &self,
        config: &Arc<ClusterConfig>,
        family: LookupFamily,
        authority: &str,
        fallback_ip: Option<IpAddr>,
        own: SocketAddr,
    ) -> Result<Arc<Cluster>, HostFailure> {
        let allows_loopback = self.allows_loopback && is_on_loopback(own.ip());
        let key = (config.name.clone(), authority.to_owned(), allows_loopback);
        let now = Instant::now();
        let mut old = None;
        if let Some(known) = self.known.get(&key) {
            let has_same_fallback = known.cluster.endpoints.iter().all(|one| one.second_ip == fallback_ip);
            if now < known.expires_at && has_same_fallback && Arc::ptr_eq(&known.config, config) {
                return Ok(known.cluster);
            }
            // Other requests use the stale addresses while this one looks them up.
            old = Some(known.cluster.clone());
            self.known.insert(key.clone(), CachedHost { expires_at: now + TTL_RANGE.0, ..known });
        }
        let default_port = if let Transport::Origination(_) = config.transport { HTTPS_PORT } else { HTTP_PORT };
        let (host, port) = host_and_port(authority, default_port);
        let (addresses, ttl) = match (self.addresses(host, family).await, &old) {
            (Ok(found), _) => found,
            (Err(_), Some(old)) => return Ok(old.clone()),
            (Err(failure), None) => return Err(failure),
        };
        let mut endpoints: Vec<_> = addresses
            .into_iter()
            .map(|ip| EndpointConfig { second_ip: fallback_ip, ..endpoint(SocketAddr::new(ip, port)) })
            .collect();
        for of_pod in endpoints.iter_mut().filter(|_| config.is_for_any_port()) {
            // The label marks the pod as a proxy of the mesh, so connections to it are reauthenticated, and outlive a
            // certificate.
            of_pod.transport_labels.insert(TLS_MODE_KEY.to_owned(), "istio".to_owned());
        }
        if endpoints.iter().any(|endpoint| reaches_own_listener(endpoint.address, own)) {
            return Err(HostFailure::Loop(own));
        }
        let is_allowed = |ip: IpAddr| ip == Ipv4Addr::LOCALHOST && self.loopback_ports.contains(&port);
        let mut addresses = endpoints.iter().map(|endpoint| endpoint.address.ip());
        if !allows_loopback && addresses.any(|ip| is_on_loopback(ip) && !is_allowed(ip)) {
            return Err(HostFailure::Loopback(host.to_owned()));
        }
        let named = ClusterConfig {
            service: self.service(config, host),
            transport: config.transport_to(host),
            ..ClusterConfig::clone(config)
        };
        let cluster = self.builder.cluster(&Arc::new(named), &Arc::new(endpoints), old.as_ref());
        let expires_at = now + ttl.clamp(TTL_RANGE.0, TTL_RANGE.1);
        self.known.insert(key, CachedHost { cluster: cluster.clone(), config: config.clone(), expires_at });
        Ok(cluster)
    }

    /// The cluster for an inbound connection to `port`. The catch-all cluster for a pod's undeclared ports is replaced
    /// by a cluster for that port. Any other cluster is returned unchanged.
    pub(crate) fn inbound(&self, cluster: Arc<Cluster>, port: u16) -> Arc<Cluster> {
        let config = &cluster.config;
        // The check for endpoints comes first, so that requests to ordinary clusters skip the other checks.
        if !(cluster.endpoints.is_empty() && config.is_inbound() && config.is_for_any_port()) {
            return cluster;
        }
        let key = (config.name.clone(), port.to_string(), false);
        let old = self.known.get(&key).map(|known| known.cluster);
        if let Some(current) = old.as_ref().filter(|old| Arc::ptr_eq(&old.config, config)) {
            return current.clone();
        }
        let endpoints = Arc::new(vec![endpoint((Ipv4Addr::LOCALHOST, port).into())]);
        let of_port = self.builder.cluster(config, &endpoints, old.as_ref());
        self.known
            .insert(key, CachedHost { cluster: of_port.clone(), config: config.clone(), expires_at: Instant::now() });
        of_port
    }

    /// The service as telemetry names it: that of a pod, or else the host, as long as there are few.
    fn service(&self, config: &ClusterConfig, host: &str) -> Arc<Service> {
        if config.is_for_any_port() && !config.service.host.is_empty() {
            return config.service.clone();
        }
        let mut named = self.named.lock();
        let is_named = named.contains(host) || (named.len() < HOST_LABELS_MAX && named.insert(host.to_owned()));
        let host = if is_named { host } else { &config.name };
        Arc::new(Service { host: host.to_owned(), name: config.name.to_string(), namespace: String::new() })
    }

    async fn addresses(&self, host: &str, family: LookupFamily) -> Result<(Vec<IpAddr>, Duration), HostFailure> {
        if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
            return Ok((vec![ip], TTL_RANGE.1));
        }
        match self.resolver.lookup(host, family).await {
            Ok(DnsResponse::Addresses(addresses, ttl)) => Ok((addresses, ttl)),
            Ok(DnsResponse::NoRecords) => Err(HostFailure::Unknown(host.to_owned())),
            Err(error) => Err(HostFailure::Lookup(host.to_owned(), error.to_string())),
        }
    }

    /// Closes connections that have been idle for too long.
    pub(crate) fn sweep(&self, now: Instant) {
        self.known.iter().for_each(|(_, known)| known.cluster.sweep(now));
    }
}

/// Splits a normalized authority.
fn host_and_port(authority: &str, default_port: u16) -> (&str, u16) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().unwrap_or(default_port)),
        _ => (authority, default_port),
    }
}

/// Whether a connection to `address` would reach the listener at `own`. The unspecified address means this host.
pub(crate) fn reaches_own_listener(address: SocketAddr, own: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let own_ip = own.ip().to_canonical();
    address.port() == own.port() && (ip == own_ip || ip.is_unspecified())
}

fn endpoint(address: SocketAddr) -> EndpointConfig {
    EndpointConfig {
        address,
        weight: 1,
        locality: Locality::default(),
        healthy: true,
        transport_labels: std::collections::BTreeMap::new(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_has_a_host_and_a_port() {
        for (authority, expected) in [
            ("example.com", ("example.com", 80)),
            ("example.com:8080", ("example.com", 8080)),
            ("[::1]", ("[::1]", 80)),
            ("[::1]:81", ("[::1]", 81)),
        ] {
            assert_eq!(host_and_port(authority, HTTP_PORT), expected);
        }
    }

    #[test]
    fn the_own_address_is_known_in_every_form() {
        let own = "127.0.0.1:15001".parse().expect("an address");
        for (address, expected) in [
            ("127.0.0.1:15001", true),
            ("0.0.0.0:15001", true),
            ("[::ffff:127.0.0.1]:15001", true),
            ("127.0.0.1:15002", false),
            ("10.0.0.1:15001", false),
        ] {
            assert_eq!(reaches_own_listener(address.parse().expect("an address"), own), expected, "{address}");
        }
    }
}
