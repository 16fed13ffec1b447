//! The DNS resolver.
//!
//! - Only NXDOMAIN or an empty response means that a name has no address. Every other problem is a failure.
//! - Short names are expanded as the system does it, by `search` and `ndots` of resolv.conf.
//! - A change of resolv.conf takes effect within a second.
//! - Nothing is cached here. The caller decides how long it caches a response.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use hickory_resolver::{
    TokioResolver,
    config::{ConnectionConfig, NameServerConfig, ResolverConfig, ResolverOpts},
    net::{DnsError, NetError, runtime::TokioRuntimeProvider},
    proto::{
        ProtoError,
        rr::{Name, RecordType},
    },
    system_conf::{parse_resolv_conf, read_system_conf},
};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::timeout};
use xds::LookupFamily;

/// Timeout of a lookup, with all its attempts. Source: resolv.conf's defaults, two attempts of five seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent lookups of all clusters; more wait.
const LOOKUPS_MAX: usize = 32;
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// How often a resolver in use reads that file.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Looks up DNS names. Clones share one resolver.
#[derive(Clone)]
pub struct Resolver(Arc<Inner>);

struct Inner {
    current: Mutex<LoadedConfig>,
    /// Whether it follows resolv.conf.
    is_system: bool,
    /// The DNS servers at the start.
    initial_servers: Vec<SocketAddr>,
    slots: Semaphore,
    is_ipv6_only: bool,
}

struct LoadedConfig {
    stub: Arc<StubResolver>,
    /// The content of resolv.conf, and when it was read.
    text: Vec<u8>,
    read_at: Instant,
}

/// A resolver with one configuration.
struct StubResolver {
    dns: TokioResolver,
    search: Vec<Name>,
    /// A name with at least this many dots is tried unchanged first.
    ndots: usize,
    /// The DNS servers, in order.
    servers: Vec<SocketAddr>,
}

/// A DNS response.
#[derive(Debug, PartialEq, Eq)]
pub enum DnsResponse {
    /// The addresses in the order of the response, and their TTL.
    Addresses(Vec<IpAddr>, Duration),
    /// The name has no address.
    NoRecords,
}

/// Why a lookup failed. Another lookup may succeed.
#[derive(Debug, thiserror::Error)]
pub enum LookupFailure {
    /// The name is malformed.
    #[error("it is not a valid DNS name: {0}")]
    Name(#[from] ProtoError),
    /// A server has failed, or cannot be reached.
    #[error("{}", dns_error(.0))]
    Dns(#[from] NetError),
    /// All attempts together have taken too long.
    #[error("no response within {} s", LOOKUP_TIMEOUT.as_secs())]
    Timeout,
}

type Lookup = Result<DnsResponse, LookupFailure>;

impl Resolver {
    /// Uses `server`, or the servers of the system's resolv.conf. With `is_ipv6_only`, a lookup that prefers IPv4
    /// prefers IPv6.
    ///
    /// # Errors
    /// The resolver cannot be created.
    pub fn new(server: Option<SocketAddr>, is_ipv6_only: bool) -> Result<Self, NetError> {
        let (config, options) = match server {
            Some(server) => (only(server), ResolverOpts::default()),
            None => read_system_conf().unwrap_or_else(|error| {
                // The C library also falls back to 127.0.0.1.
                tracing::warn!(%error, "cannot read resolv.conf, using the DNS server at 127.0.0.1");
                (only(SocketAddr::from((Ipv4Addr::LOCALHOST, 53))), ResolverOpts::default())
            }),
        };
        let stub = Arc::new(StubResolver::new(config, options)?);
        Ok(Self(Arc::new(Inner {
            initial_servers: stub.servers.clone(),
            current: Mutex::new(LoadedConfig { stub, text: Vec::new(), read_at: Instant::now() }),
            is_system: server.is_none(),
            is_ipv6_only,
            slots: Semaphore::new(LOOKUPS_MAX),
        })))
    }

    /// The resolver of the latest valid resolv.conf.
    fn stub(&self) -> Arc<StubResolver> {
        let mut current = self.0.current.lock();
        if self.0.is_system && current.read_at.elapsed() >= RELOAD_INTERVAL {
            current.read_at = Instant::now();
            if let Ok(text) = fs::read(RESOLV_CONF)
                && text != current.text
                && let Ok((config, options)) = parse_resolv_conf(&text)
                && !config.name_servers().is_empty()
                && let Ok(stub) = StubResolver::new(config, options)
            {
                current.stub = Arc::new(stub);
                current.text = text;
            }
        }
        current.stub.clone()
    }

    /// The DNS servers that are queried, in order.
    pub fn servers(&self) -> Vec<SocketAddr> {
        self.stub().servers.clone()
    }

    /// The search domains of resolv.conf, in lower case and without the trailing dot.
    pub fn search_domains(&self) -> Vec<String> {
        let text = |domain: &Name| domain.to_ascii().trim_end_matches('.').to_ascii_lowercase();
        self.stub().search.iter().map(text).collect()
    }

    /// Whether it was one of the servers when the proxy started. An application's copy of resolv.conf may still name
    /// it.
    pub fn was_server(&self, address: SocketAddr) -> bool {
        self.0.initial_servers.contains(&address)
    }

    /// Whether a name has this address now.
    pub async fn resolves_to(&self, host: &str, address: IpAddr) -> bool {
        let found = self.lookup(host, if address.is_ipv4() { LookupFamily::V4 } else { LookupFamily::V6 }).await;
        matches!(found, Ok(DnsResponse::Addresses(addresses, _)) if addresses.contains(&address))
    }

    /// Looks up the addresses of a name. The timeout starts when the lookup does.
    ///
    /// # Errors
    /// It is not known whether the name has addresses.
    pub async fn lookup(&self, host: &str, family: LookupFamily) -> Lookup {
        let family = match family {
            LookupFamily::V4Preferred if self.0.is_ipv6_only => LookupFamily::V6Preferred,
            other => other,
        };
        let _slot = self.0.slots.acquire().await;
        timeout(LOOKUP_TIMEOUT, self.stub().search(host, family)).await.map_err(|_| LookupFailure::Timeout)?
    }
}

impl StubResolver {
    fn new(config: ResolverConfig, mut options: ResolverOpts) -> Result<Self, NetError> {
        options.cache_size = 0;
        // Without a search list, the domain of the hostname is the only search domain.
        let search = if config.search().is_empty() {
            config.domain().into_iter().cloned().collect()
        } else {
            config.search().to_vec()
        };
        let ndots = options.ndots;
        let servers = config.name_servers().iter().filter_map(address).collect();
        let provider = TokioRuntimeProvider::default();
        let dns = TokioResolver::builder_with_config(config, provider).with_options(options).build()?;
        Ok(Self { dns, search, ndots, servers })
    }

    async fn search(&self, host: &str, family: LookupFamily) -> Lookup {
        for name in candidates(host, &self.search, self.ndots)? {
            match self.family(&name, family).await? {
                DnsResponse::NoRecords => {}
                found @ DnsResponse::Addresses(..) => return Ok(found),
            }
        }
        Ok(DnsResponse::NoRecords)
    }

    async fn family(&self, name: &Name, family: LookupFamily) -> Lookup {
        let v4 = || self.query(name, RecordType::A);
        let v6 = || self.query(name, RecordType::AAAA);
        match family {
            LookupFamily::V4 => v4().await,
            LookupFamily::V6 => v6().await,
            LookupFamily::All => {
                let (v4, v6) = tokio::join!(v4(), v6());
                merge(v4, v6)
            }
            LookupFamily::V4Preferred => match v4().await {
                Ok(found @ DnsResponse::Addresses(..)) => Ok(found),
                other => merge(other, v6().await),
            },
            LookupFamily::V6Preferred => match v6().await {
                Ok(found @ DnsResponse::Addresses(..)) => Ok(found),
                other => merge(other, v4().await),
            },
        }
    }

    async fn query(&self, name: &Name, kind: RecordType) -> Lookup {
        let lookup = match self.dns.lookup(name.clone(), kind).await {
            Ok(lookup) => lookup,
            Err(NetError::Dns(DnsError::NoRecordsFound(_))) => return Ok(DnsResponse::NoRecords),
            Err(error) => return Err(error.into()),
        };
        let addresses: Vec<_> = lookup.answers().iter().filter_map(|record| record.data.ip_addr()).collect();
        let ttl = lookup.answers().iter().map(|record| record.ttl).min().unwrap_or(0);
        let ttl = Duration::from_secs(ttl.into());
        Ok(if addresses.is_empty() { DnsResponse::NoRecords } else { DnsResponse::Addresses(addresses, ttl) })
    }
}

fn address(server: &NameServerConfig) -> Option<SocketAddr> {
    server.connections.first().map(|connection| SocketAddr::new(server.ip, connection.port))
}

fn only(server: SocketAddr) -> ResolverConfig {
    let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
        connection.port = server.port();
        connection
    });
    ResolverConfig::from_parts(None, Vec::new(), vec![NameServerConfig::new(server.ip(), true, connections.into())])
}

/// Merges the responses for IPv4 and IPv6. If one lookup failed, the addresses of the other are used; without any, the
/// result is the failure, because the failed lookup may have had the only address.
fn merge(first: Lookup, second: Lookup) -> Lookup {
    match (first, second) {
        (Ok(DnsResponse::Addresses(mut first, one)), Ok(DnsResponse::Addresses(second, other))) => {
            first.extend(second);
            Ok(DnsResponse::Addresses(first, one.min(other)))
        }
        (Ok(found @ DnsResponse::Addresses(..)), _) | (_, Ok(found @ DnsResponse::Addresses(..))) => Ok(found),
        (Err(error), _) | (_, Err(error)) => Err(error),
        (Ok(DnsResponse::NoRecords), Ok(DnsResponse::NoRecords)) => Ok(DnsResponse::NoRecords),
    }
}

fn dns_error(error: &NetError) -> String {
    match error {
        NetError::NoConnections => "no DNS server responds".to_owned(),
        other => other.to_string(),
    }
}

/// The FQDNs to look up, in order.
fn candidates(host: &str, search: &[Name], ndots: usize) -> Result<Vec<Name>, ProtoError> {
    let name = Name::from_utf8(host)?;
    if name.is_fqdn() {
        return Ok(vec![name]);
    }
    let dots = usize::from(name.num_labels()).saturating_sub(1);
    // Expanded names that are too long are skipped.
    let expanded = search.iter().filter_map(|domain| name.clone().append_domain(domain).ok());
    let mut absolute = name.clone();
    absolute.set_fqdn(true);
    let mut names: Vec<Name> = expanded.collect();
    names.insert(if dots >= ndots { 0 } else { names.len() }, absolute);
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_expanded_by_the_search_list() {
        let search = ["corp.example", "example"].map(|domain| Name::from_utf8(domain).expect("a name"));
        for (host, ndots, expected) in [
            ("db", 1, vec!["db.corp.example.", "db.example.", "db."]),
            ("db.prod", 1, vec!["db.prod.", "db.prod.corp.example.", "db.prod.example."]),
            ("db.prod", 5, vec!["db.prod.corp.example.", "db.prod.example.", "db.prod."]),
            ("db.prod.", 5, vec!["db.prod."]),
        ] {
            let names = candidates(host, &search, ndots).expect("a name");
            assert_eq!(names.iter().map(Name::to_ascii).collect::<Vec<_>>(), expected, "{host}");
        }
        assert!(candidates(&"x".repeat(64), &search, 1).is_err());
    }

    #[test]
    fn a_name_without_address_needs_two_responses() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let second = Duration::from_secs(1);
        let v4 = || Ok(DnsResponse::Addresses(vec![ip("10.0.0.1")], 2 * second));
        let v6 = || Ok(DnsResponse::Addresses(vec![ip("::1")], second));
        let nothing = || Ok(DnsResponse::NoRecords);
        let failed = || Err(LookupFailure::Timeout);
        let response = |lookup: Lookup| lookup.ok();
        assert_eq!(response(merge(v4(), v6())), Some(DnsResponse::Addresses(vec![ip("10.0.0.1"), ip("::1")], second)));
        assert_eq!(response(merge(v4(), failed())), response(v4()));
        assert_eq!(response(merge(nothing(), v6())), response(v6()));
        assert_eq!(response(merge(nothing(), nothing())), Some(DnsResponse::NoRecords));
        assert_eq!(response(merge(nothing(), failed())), None);
        assert_eq!(response(merge(failed(), nothing())), None);
    }
}
