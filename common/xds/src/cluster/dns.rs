//! Parses the DNS settings of clusters. The proxy does the lookups.

use std::{sync::Arc, time::Duration};

use filters::protobuf::{XdsError, host_port, optional_duration, reject_unread_fields};
use proto::envoy::config::cluster::v3::{
    Cluster,
    cluster::{DnsLookupFamily, RefreshRate},
};

use super::{EndpointConfig, endpoints_at};

/// The default interval between lookups. Source: Envoy's `dns_refresh_rate`.
const RATE: Duration = Duration::from_secs(5);
/// The shortest interval. Source: Envoy.
const RATE_MIN: Duration = Duration::from_millis(1);
/// The default of the maximum backoff after failures, as a multiple of the first. Source: Envoy's `RefreshRate`.
const FAILURE_FACTOR: u32 = 10;
/// Longest DNS name, bytes.
const NAME_BYTES_MAX: usize = 253;

/// The DNS settings of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dns {
    /// How the addresses of a name are used.
    pub kind: DnsType,
    /// The address families to look up.
    pub family: LookupFamily,
    /// The DNS refresh settings.
    pub refresh: DnsRefresh,
    /// The names and addresses of the load assignment.
    pub endpoints: Vec<EndpointConfig<HostPort>>,
}

/// How the addresses of a name are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsType {
    /// Each address is an endpoint. Envoy's `STRICT_DNS`.
    Strict,
    /// New connections go to the first address; open connections stay. Envoy's `LOGICAL_DNS`.
    Logical,
}

/// The address families to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupFamily {
    /// IPv4 only.
    V4,
    /// IPv6 only.
    V6,
    /// IPv6 only if there is no IPv4 address.
    V4Preferred,
    /// IPv4 only if there is no IPv6 address.
    V6Preferred,
    /// Both IPv4 and IPv6.
    All,
}

/// The DNS refresh settings of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DnsRefresh {
    /// Time between two lookups.
    pub rate: Duration,
    /// The response's TTL replaces `rate`.
    pub respect_ttl: bool,
    /// The largest random time that is added to each interval.
    pub jitter: Duration,
    /// Initial and maximum backoff after a failure. `None`: `rate`.
    pub failure: Option<(Duration, Duration)>,
}

/// An IP address or a name, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// An IP address or a DNS name.
    pub host: Arc<str>,
    /// The TCP port.
    pub port: u16,
}

impl Dns {
    /// Parses the DNS fields of a cluster.
    pub(super) fn compile(kind: DnsType, wire: &mut Cluster) -> Result<Self, XdsError> {
        let endpoints = endpoints_at(wire.load_assignment.take().unwrap_or_default(), |address| {
            let (host, port) = host_port(address)?;
            if host.is_empty() || host.len() > NAME_BYTES_MAX {
                return Err(XdsError::invalid("address", format!("{host:?} is neither an IP address nor a DNS name")));
            }
            Ok(HostPort { host: host.into(), port })
        })?;
        if kind == DnsType::Logical && endpoints.len() != 1 {
            return Err(XdsError::invalid("load_assignment", "LOGICAL_DNS needs exactly one endpoint"));
        }
        let family = family(std::mem::take(&mut wire.dns_lookup_family))?;
        Ok(Self { kind, family, refresh: DnsRefresh::compile(wire)?, endpoints })
    }
}

/// Parses `dns_lookup_family`.
pub(super) fn family(wire: i32) -> Result<LookupFamily, XdsError> {
    match DnsLookupFamily::try_from(wire) {
        Ok(DnsLookupFamily::Auto) => Ok(LookupFamily::V6Preferred),
        Ok(DnsLookupFamily::V4Only) => Ok(LookupFamily::V4),
        Ok(DnsLookupFamily::V6Only) => Ok(LookupFamily::V6),
        Ok(DnsLookupFamily::V4Preferred) => Ok(LookupFamily::V4Preferred),
        Ok(DnsLookupFamily::All) => Ok(LookupFamily::All),
        Err(error) => Err(XdsError::invalid("dns_lookup_family", error)),
    }
}

impl DnsRefresh {
    #[expect(deprecated, reason = "control planes still send the deprecated fields")]
    fn compile(wire: &mut Cluster) -> Result<Self, XdsError> {
        let rate = optional_duration("dns_refresh_rate", wire.dns_refresh_rate.take())?.unwrap_or(RATE);
        if rate < RATE_MIN {
            return Err(XdsError::invalid("dns_refresh_rate", "is shorter than 1 ms"));
        }
        Ok(Self {
            rate,
            respect_ttl: std::mem::take(&mut wire.respect_dns_ttl),
            jitter: optional_duration("dns_jitter", wire.dns_jitter.take())?.unwrap_or_default(),
            failure: wire.dns_failure_refresh_rate.take().map(failure).transpose()?,
        })
    }
}

fn failure(mut wire: RefreshRate) -> Result<(Duration, Duration), XdsError> {
    let base = optional_duration("base_interval", wire.base_interval.take())?;
    let base = base.filter(|base| *base >= RATE_MIN).ok_or(XdsError::Missing("base_interval"))?;
    let max = optional_duration("max_interval", wire.max_interval.take())?;
    reject_unread_fields(&wire)?;
    let max = max.unwrap_or_else(|| base.saturating_mul(FAILURE_FACTOR));
    if max < base {
        return Err(XdsError::invalid("max_interval", "is shorter than base_interval"));
    }
    Ok((base, max))
}

#[cfg(test)]
mod tests {
    use proto::{
        envoy::config::{
            cluster::v3::{
                UpstreamConnectionOptions,
                cluster::{ClusterDiscoveryType, CustomClusterType, DiscoveryType},
            },
            core::v3::{
                Address, SocketAddress, TcpKeepalive, TypedExtensionConfig, address, socket_address::PortSpecifier,
            },
            endpoint::v3::{
                ClusterLoadAssignment, Endpoint, LbEndpoint, LocalityLbEndpoints, lb_endpoint::HostIdentifier,
            },
        },
        google::protobuf::{Duration as WireDuration, UInt32Value},
    };

    use super::*;
    use crate::{ClusterConfig, Discovery, Keepalive};

    fn endpoint(host: &str) -> LbEndpoint {
        let address = SocketAddress {
            address: host.to_owned(),
            port_specifier: Some(PortSpecifier::PortValue(80)),
            ..Default::default()
        };
        let address = Some(Address { address: Some(address::Address::SocketAddress(address)) });
        LbEndpoint {
            host_identifier: Some(HostIdentifier::Endpoint(Endpoint { address, ..Default::default() })),
            ..Default::default()
        }
    }

    fn cluster(kind: DiscoveryType, hosts: &[&str]) -> Cluster {
        let group = LocalityLbEndpoints {
            lb_endpoints: hosts.iter().map(|host| endpoint(host)).collect(),
            ..Default::default()
        };
        Cluster {
            name: "books".to_owned(),
            cluster_discovery_type: Some(ClusterDiscoveryType::Type(kind.into())),
            load_assignment: Some(ClusterLoadAssignment { endpoints: vec![group], ..Default::default() }),
            ..Default::default()
        }
    }

    fn dns(wire: Cluster) -> Result<Arc<Dns>, XdsError> {
        match ClusterConfig::compile(wire)?.discovery {
            Discovery::Dns(dns) => Ok(dns),
            other => Err(XdsError::invalid("type", format!("{other:?}"))),
        }
    }

    fn rejection(wire: Cluster) -> String {
        ClusterConfig::compile(wire).expect_err("rejected").to_string()
    }

    #[test]
    fn defaults_are_envoys() {
        let found = dns(cluster(DiscoveryType::StrictDns, &["a.example", "10.0.0.1"])).expect("valid");
        assert_eq!((found.kind, found.family), (DnsType::Strict, LookupFamily::V6Preferred));
        let refresh = DnsRefresh { rate: RATE, respect_ttl: false, jitter: Duration::ZERO, failure: None };
        assert_eq!(found.refresh, refresh);
        let hosts: Vec<_> = found.endpoints.iter().map(|one| (&*one.address.host, one.address.port)).collect();
        assert_eq!(hosts, [("a.example", 80), ("10.0.0.1", 80)]);
    }

    #[test]
    #[expect(deprecated, reason = "control planes still send the deprecated fields")]
    fn refresh_rates_are_parsed_and_checked() {
        let seconds = |seconds| Some(WireDuration { seconds, nanos: 0 });
        let failing = |base, max| Cluster {
            dns_failure_refresh_rate: Some(RefreshRate { base_interval: base, max_interval: max }),
            ..cluster(DiscoveryType::LogicalDns, &["a.example"])
        };
        let limits = |wire| dns(wire).expect("valid").refresh.failure;
        assert_eq!(limits(failing(seconds(2), None)), Some((Duration::from_secs(2), Duration::from_secs(20))));
        assert_eq!(limits(failing(seconds(2), seconds(3))), Some((Duration::from_secs(2), Duration::from_secs(3))));
        assert!(rejection(failing(seconds(2), seconds(1))).contains("max_interval"));
        assert!(rejection(failing(None, None)).contains("base_interval"));
        let nanos = Some(WireDuration { seconds: 0, nanos: 1 });
        let often = Cluster { dns_refresh_rate: nanos, ..cluster(DiscoveryType::StrictDns, &["a.example"]) };
        assert!(rejection(often).contains("dns_refresh_rate"));
    }

    #[test]
    fn unsupported_settings_are_rejected_by_name() {
        let named = |wire, named| {
            let reason = rejection(wire);
            assert!(reason.contains(named), "{reason:?} does not name {named:?}");
        };
        for (kind, hosts, what) in [
            (DiscoveryType::LogicalDns, &["a.example", "b.example"][..], "exactly one endpoint"),
            (DiscoveryType::LogicalDns, &[], "exactly one endpoint"),
            (DiscoveryType::StrictDns, &[""], "DNS name"),
            (DiscoveryType::Static, &["a.example"], "not an IP address"),
            (DiscoveryType::OriginalDst, &[], "ORIGINAL_DST"),
        ] {
            named(cluster(kind, hosts), what);
        }
        let mut strict = cluster(DiscoveryType::StrictDns, &["a.example"]);
        strict.typed_dns_resolver_config = Some(TypedExtensionConfig::default());
        named(strict.clone(), "typed_dns_resolver_config");
        let custom = ClusterDiscoveryType::ClusterType(CustomClusterType::default());
        strict.cluster_discovery_type = Some(custom);
        named(strict, "cluster_type");
    }

    #[test]
    fn a_keepalive_is_parsed_and_limited_to_what_linux_accepts() {
        let with = |probes, time, interval| {
            let number = |value: Option<u32>| value.map(|value| UInt32Value { value });
            let tcp_keepalive = Some(TcpKeepalive {
                keepalive_probes: number(probes),
                keepalive_time: number(time),
                keepalive_interval: number(interval),
            });
            let options = UpstreamConnectionOptions { tcp_keepalive, ..Default::default() };
            Cluster { upstream_connection_options: Some(options), ..cluster(DiscoveryType::Static, &[]) }
        };
        let read = |wire| ClusterConfig::compile(wire).expect("valid").keepalive;
        let seconds = Duration::from_secs;
        let full = Keepalive { probes: Some(3), idle: Some(seconds(60)), interval: Some(seconds(5)) };
        assert_eq!(read(with(Some(3), Some(60), Some(5))), Some(full));
        assert_eq!(read(with(None, None, None)), Some(Keepalive { probes: None, idle: None, interval: None }));
        assert_eq!(read(with(None, Some(0), None)), None);
        assert_eq!(read(cluster(DiscoveryType::Static, &[])), None);
        assert!(rejection(with(Some(128), None, None)).contains("keepalive_probes"));
        assert!(rejection(with(None, Some(32_768), None)).contains("keepalive_time"));
        assert!(rejection(with(None, None, Some(32_768))).contains("keepalive_interval"));
    }
}
