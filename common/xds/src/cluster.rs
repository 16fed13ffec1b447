//! Parses xDS clusters and their endpoints.

mod balancing;
mod dns;
mod hash_policy;
mod health_check;
mod limits;
mod options;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    mem,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use filters::{
    Service, Workload,
    protobuf::{
        ErrorContext, XdsError, metadata_strings, number, optional_duration, reject_unread_fields, socket_address,
        struct_strings, unpack,
    },
};
use prost::Name;
use proto::{
    envoy::{
        config::{
            cluster::v3::{
                Cluster, UpstreamConnectionOptions,
                cluster::{ClusterDiscoveryType, CustomClusterType, DiscoveryType},
            },
            core::v3::{Address, BindConfig, HealthStatus, Metadata},
            endpoint::v3::{ClusterLoadAssignment, LbEndpoint, lb_endpoint::HostIdentifier},
        },
        extensions::clusters::dynamic_forward_proxy::v3::{
            ClusterConfig as ForwardProxy, cluster_config::ClusterImplementationSpecifier,
        },
    },
    google::protobuf::{UInt32Value, Value, value::Kind},
};
use types::names::{
    ANY_PORT, CLUSTER_DNS_KEY, ClusterName, DISCOVERY_METADATA, H2_UPGRADE_KEY, INBOUND_SOURCE, INSTANCE_ADDRESSES_KEY,
    INSTANCE_NAMES_KEY, PEER_KEY, SNI_KEY, TLS_MODE_KEY,
};

use self::{
    limits::{outlier, thresholds},
    options::{HttpOptions, TcpOptions, address_limits},
};
use super::{
    ProxyProtocol,
    tls_context::{self, Transport},
};

pub use self::{
    balancing::{Algorithm, ConsistentHash, LoadBalancerConfig},
    dns::{Dns, DnsRefresh, DnsType, HostPort, LookupFamily},
    hash_policy::{hash_of_ip, xxhash},
    health_check::{CheckMethod, HealthCheckConfig, HttpCheck},
    limits::{OutlierDetection, RetryBudget, Thresholds},
    options::{Protocol, TcpTimeouts},
};
pub(crate) use hash_policy::cookie;

/// Envoy's default connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest values that Linux accepts for TCP keepalive.
const KEEPALIVE_PROBES_MAX: u32 = 127;
const KEEPALIVE_SECONDS_MAX: u32 = 32_767;

/// One xDS cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterConfig {
    /// The name by which routes refer to it.
    pub name: Arc<str>,
    /// Its service discovery type.
    pub discovery: Discovery,
    /// The limits for the addresses of its endpoints, if a tenant has chosen them.
    pub address_limits: Option<Arc<types::AddressLimits>>,
    /// Its load balancing policy.
    pub balancing: LoadBalancerConfig,
    /// The connect timeout, which includes the TLS handshake.
    pub connect_timeout: Duration,
    /// The TCP keepalive settings. `None` for the proxy's default.
    pub keepalive: Option<Keepalive>,
    /// The HTTP protocol options.
    pub http: HttpOptions,
    /// Whether it uses HTTP/2 only by an `h2UpgradePolicy`, for a port that is declared as HTTP/1.1.
    pub is_h2_upgrade: bool,
    /// The options for TCP proxying.
    pub tcp: TcpOptions,
    /// Transport socket matches: the first that matches an endpoint's metadata selects its transport socket.
    pub transport_matches: Box<[TransportMatch]>,
    /// The transport for endpoints without a transport socket match.
    pub transport: Transport,
    /// The version of the PROXY protocol for the endpoints that use `transport`.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// Its circuit breakers.
    pub thresholds: Thresholds,
    /// The settings of outlier detection, if it is enabled.
    pub outlier: Option<Box<OutlierDetection>>,
    /// The active health check, if there is one.
    pub health_check: Option<Arc<HealthCheckConfig>>,
    /// The service that it belongs to.
    pub service: Arc<Service>,
    /// The hosts of all its services. A port of the proxy's own workload may have several.
    pub hosts: Box<[String]>,
    /// The name of the Service's port, for SRV records. It may be empty.
    pub port_name: String,
    /// Whether the Service is headless: its name resolves to the addresses of its instances.
    pub is_headless: bool,
    /// Whether the DNS server of Kubernetes has the records of the Service.
    pub is_in_cluster_dns: bool,
    /// The instances of the Service whose names resolve also while they are no endpoints.
    pub instance_names: Box<[String]>,
    /// The last address of each of the `instance_names` that has listened on this port.
    pub instance_addresses: BTreeMap<String, Ipv4Addr>,
}

/// A transport socket match: its criteria, and its transport socket.
type TransportMatch = (Box<[(String, String)]>, Transport);

/// A service discovery type.
#[derive(Clone, Debug, PartialEq)]
pub enum Discovery {
    /// By EDS, under this name.
    Eds(Arc<str>),
    /// From the cluster itself.
    Static(Arc<Vec<EndpointConfig>>),
    /// By DNS.
    Dns(Arc<Dns>),
    /// The host that each request names. Envoy's dynamic forward proxy.
    DynamicForwardProxy(LookupFamily),
}

/// TCP keepalive. Absent values keep the system's defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Keepalive {
    /// Unacknowledged probes after which the connection is closed.
    pub probes: Option<u32>,
    /// Time without traffic before the first probe.
    pub idle: Option<Duration>,
    /// Time between probes.
    pub interval: Option<Duration>,
}

/// One endpoint. `A` is the type of its address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct EndpointConfig<A = SocketAddr> {
    /// Where the proxy connects.
    pub address: A,
    /// The other address of a dual-stack pod, by which an application may call it too.
    pub second_ip: Option<IpAddr>,
    /// The load balancing weight, at least 1.
    pub weight: u32,
    /// Its locality in the load assignment.
    pub locality: Locality,
    /// Its health status from EDS.
    pub healthy: bool,
    /// Its transport socket match metadata.
    pub transport_labels: BTreeMap<String, String>,
    /// The workload behind it.
    pub workload: Arc<Workload>,
    /// The port of the workload itself, if its sidecar listens on another.
    pub app_port: Option<u16>,
    /// Whether the address is self-reported by the workload, and unverified.
    pub is_address_unverified: bool,
    /// Whether it is a gateway, or a sidecar whose port has no mutual TLS.
    pub is_plaintext_proxy: bool,
    /// Whether its workload is stopping: the health status is `DRAINING`.
    pub is_terminating: bool,
    /// The SNI that selects it behind an east-west gateway, whose address it shares with other instances.
    pub sni: Option<String>,
    /// `INSTANCE.CLUSTER`, if it is an instance of a headless Service that spans clusters.
    pub hostname: Option<String>,
}

/// The identity of an endpoint within its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EndpointId {
    /// Where the proxy connects.
    pub address: SocketAddr,
    /// The hash of its [SNI](EndpointConfig::sni).
    pub instance: Option<u64>,
}

impl EndpointId {
    /// Its key for consistent hashing. That of an instance is the same through every gateway.
    pub fn hash_key(self) -> String {
        self.instance.map_or_else(|| self.address.to_string(), |instance| instance.to_string())
    }
}

impl From<SocketAddr> for EndpointId {
    fn from(address: SocketAddr) -> Self {
        Self { address, instance: None }
    }
}

/// The locality of an endpoint in its load assignment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Locality {
    /// 0 is the highest.
    pub priority: u32,
    /// The locality's index in the load assignment.
    pub index: usize,
    /// For locality weighted load balancing; 0 if none is given.
    pub weight: u32,
}

impl ClusterConfig {
    /// The key of the address limits in a cluster's `typed_filter_metadata`.
    pub const ADDRESS_LIMITS: &str = "meshstore.address_limits";

    /// Parses a CDS resource.
    pub fn compile(mut wire: Cluster) -> Result<Self, XdsError> {
        let name: Arc<str> = mem::take(&mut wire.name).into();
        let discovery = discovery(&name, &mut wire)?;
        let mut records = metadata_strings(wire.metadata.as_ref(), DISCOVERY_METADATA);
        let services = services(wire.metadata.as_ref());
        let config = Self {
            hosts: services.iter().map(|service| service.host.clone()).collect(),
            port_name: records.remove("port_name").unwrap_or_default(),
            is_headless: records.contains_key("headless"),
            is_in_cluster_dns: records.contains_key(CLUSTER_DNS_KEY),
            instance_names: list(&records, INSTANCE_NAMES_KEY).map(Into::into).collect(),
            instance_addresses: list(&records, INSTANCE_ADDRESSES_KEY)
                .filter_map(|entry| entry.split_once('='))
                .filter_map(|(name, address)| Some((name.to_owned(), address.parse().ok()?)))
                .collect(),
            balancing: LoadBalancerConfig::compile(&mut wire)?,
            connect_timeout: optional_duration("connect_timeout", wire.connect_timeout.take())?
                .unwrap_or(CONNECT_TIMEOUT),
            keepalive: keepalive(wire.upstream_connection_options.take())?,
            http: HttpOptions::compile(&mut wire, &discovery)?,
            discovery,
            is_h2_upgrade: records.contains_key(H2_UPGRADE_KEY),
            address_limits: address_limits(wire.metadata.as_ref())?,
            tcp: TcpOptions::compile(wire.metadata.as_ref())?,
            health_check: HealthCheckConfig::compile(&mut wire).within(|| "health_checks".to_owned())?.map(Arc::new),
            transport_matches: transport_matches(&mut wire)?,
            proxy_protocol: ProxyProtocol::take(&mut wire.transport_socket)?,
            transport: wire.transport_socket.take().map_or(Ok(Transport::Plain), tls_context::upstream)?,
            thresholds: thresholds(wire.circuit_breakers.take())?,
            outlier: wire.outlier_detection.take().map(outlier).transpose()?.map(Box::new),
            service: Arc::new(services.into_iter().next().unwrap_or_default()),
            name,
        };
        wire.metadata = None;
        wire.alt_stat_name.clear();
        if config.is_inbound()
            && let Some(bind) = &mut wire.upstream_bind_config
        {
            // This source address needs no binding: the proxy connects to its workload from it anyway, or from an
            // address that is not even on loopback.
            bind.source_address.take_if(|source| source.address.parse() == Ok(INBOUND_SOURCE));
            wire.upstream_bind_config.take_if(|rest| *rest == BindConfig::default());
        }
        reject_unread_fields(&wire)?;
        Ok(config)
    }

    /// Whether it is an inbound cluster.
    pub fn is_inbound(&self) -> bool {
        matches!(ClusterName::parse(&self.name), Some(ClusterName::Inbound(_)))
    }

    /// Whether it covers all ports of one pod, the proxy's own or another. It has no endpoints.
    pub fn is_for_any_port(&self) -> bool {
        matches!(
            ClusterName::parse(&self.name),
            Some(ClusterName::Inbound(ANY_PORT) | ClusterName::Outbound { port: ANY_PORT, .. })
        )
    }

    /// The port of the proxy's own workload, if this is its cluster and no service uses it.
    pub fn unselected_port(&self) -> Option<u16> {
        let ClusterName::Inbound(port) = ClusterName::parse(&self.name)? else { return None };
        self.service.host.is_empty().then_some(port)
    }

    /// The secret with the certificate that the proxy presents to the endpoints, and those with the roots of other
    /// clusters.
    pub fn secret_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let certificate = if let Transport::Origination(tls) = &self.transport { tls.secret.as_ref() } else { None };
        let transports = self.transport_matches.iter().map(|(_, transport)| transport).chain([&self.transport]);
        transports.filter_map(Transport::federated_bundle).chain(certificate)
    }

    /// The transport to the host that a request names.
    pub fn transport_to(&self, host: &str) -> Transport {
        let Transport::Origination(mut tls) = self.transport.clone() else { return self.transport.clone() };
        let host = host.trim_matches(['[', ']']);
        if self.http.auto_sni {
            tls.sni = Some(host.to_owned());
        }
        if self.http.auto_san_validation {
            tls.names = vec![host.to_owned()];
        }
        Transport::Origination(tls)
    }

    /// The DNS lookup family, if this is a dynamic forward proxy cluster.
    pub fn dynamic_forward_proxy_family(&self) -> Option<LookupFamily> {
        match self.discovery {
            Discovery::DynamicForwardProxy(family) => Some(family),
            Discovery::Eds(_) | Discovery::Static(_) | Discovery::Dns(_) => None,
        }
    }

    /// The transport of an endpoint with these labels.
    pub fn transport_of(&self, labels: &BTreeMap<String, String>) -> &Transport {
        let has = |wanted: &[(String, String)]| wanted.iter().all(|(key, value)| labels.get(key) == Some(value));
        let found = self.transport_matches.iter().find(|(wanted, _)| has(wanted));
        found.map_or(&self.transport, |(_, transport)| transport)
    }
}

fn discovery(name: &Arc<str>, wire: &mut Cluster) -> Result<Discovery, XdsError> {
    let kind = match wire.cluster_discovery_type.take() {
        // Envoy's default type is STATIC.
        None => DiscoveryType::Static,
        Some(ClusterDiscoveryType::Type(kind)) => {
            DiscoveryType::try_from(kind).map_err(|_| XdsError::Unsupported(format!("Cluster.type {kind}")))?
        }
        Some(ClusterDiscoveryType::ClusterType(custom)) => return dynamic_forward_proxy(custom),
    };
    match kind {
        DiscoveryType::Eds => {
            let eds = wire.eds_cluster_config.take().unwrap_or_default();
            let is_own_name = eds.service_name.is_empty() || *eds.service_name == **name;
            let service = if is_own_name { name.clone() } else { eds.service_name.into() };
            Ok(Discovery::Eds(service))
        }
        DiscoveryType::Static => {
            Ok(Discovery::Static(Arc::new(endpoints(wire.load_assignment.take().unwrap_or_default())?)))
        }
        DiscoveryType::StrictDns => Ok(Discovery::Dns(Arc::new(Dns::compile(DnsType::Strict, wire)?))),
        DiscoveryType::LogicalDns => Ok(Discovery::Dns(Arc::new(Dns::compile(DnsType::Logical, wire)?))),
        DiscoveryType::OriginalDst => Err(XdsError::Unsupported(format!("Cluster.type {}", kind.as_str_name()))),
    }
}

/// Parses the cluster type of a dynamic forward proxy.
fn dynamic_forward_proxy(custom: CustomClusterType) -> Result<Discovery, XdsError> {
    let config = custom.typed_config.ok_or(XdsError::Missing("cluster_type.typed_config"))?;
    if config.type_url != ForwardProxy::type_url() {
        return Err(XdsError::Unsupported(format!("Cluster.cluster_type {:?}", custom.name)));
    }
    let mut config: ForwardProxy = unpack(&config)?;
    let Some(ClusterImplementationSpecifier::DnsCacheConfig(mut cache)) =
        config.cluster_implementation_specifier.take()
    else {
        return Err(XdsError::Unsupported("a dynamic forward proxy without dns_cache_config".to_owned()));
    };
    (config.allow_coalesced_connections, config.allow_insecure_cluster_options) = (false, false);
    reject_unread_fields(&config)?;
    let family = dns::family(mem::take(&mut cache.dns_lookup_family))?;
    // The DNS cache settings are ignored, because the proxy resolves a host again when the record's TTL expires.
    cache.name.clear();
    (cache.dns_refresh_rate, cache.dns_min_refresh_rate, cache.host_ttl, cache.max_hosts) = (None, None, None, None);
    reject_unread_fields(&cache)?;
    Ok(Discovery::DynamicForwardProxy(family))
}

fn keepalive(wire: Option<UpstreamConnectionOptions>) -> Result<Option<Keepalive>, XdsError> {
    let mut options = wire.unwrap_or_default();
    let keepalive = options.tcp_keepalive.take();
    reject_unread_fields(&options)?;
    let Some(wire) = keepalive else { return Ok(None) };
    let within = |field, value: Option<UInt32Value>, max| match number(value) {
        Some(value) if value > max => Err(XdsError::invalid(field, format!("is over {max}"))),
        value => Ok(value),
    };
    let probes = within("keepalive_probes", wire.keepalive_probes, KEEPALIVE_PROBES_MAX)?;
    let idle = within("keepalive_time", wire.keepalive_time, KEEPALIVE_SECONDS_MAX)?;
    let interval = within("keepalive_interval", wire.keepalive_interval, KEEPALIVE_SECONDS_MAX)?;
    let off = [probes, idle, interval].contains(&Some(0));
    let seconds = |value: Option<u32>| value.map(|value| Duration::from_secs(value.into()));
    Ok((!off).then(|| Keepalive { probes, idle: seconds(idle), interval: seconds(interval) }))
}

fn transport_matches(wire: &mut Cluster) -> Result<Box<[TransportMatch]>, XdsError> {
    let matches = mem::take(&mut wire.transport_socket_matches).into_iter();
    let compile = matches.map(|wire| {
        let labels = wire.r#match.as_ref().map_or_default(struct_strings);
        if labels.len() != wire.r#match.map_or(0, |labels| labels.fields.len()) {
            return Err(XdsError::Unsupported("a transport socket match with values other than strings".to_owned()));
        }
        let socket = wire.transport_socket.ok_or(XdsError::Missing("transport_socket"))?;
        let transport = tls_context::upstream(socket).within(|| format!("transport_socket_matches {:?}", wire.name))?;
        Ok((labels.into_iter().collect(), transport))
    });
    compile.collect()
}

/// The services of Istio's `istio` metadata.
fn services(metadata: Option<&Metadata>) -> Vec<Service> {
    let services = metadata.and_then(|metadata| metadata.filter_metadata.get("istio")?.fields.get("services"));
    let Some(Value { kind: Some(Kind::ListValue(list)) }) = services else { return Vec::new() };
    let service = |value: &Value| {
        let Some(Kind::StructValue(fields)) = &value.kind else { return None };
        let mut fields = struct_strings(fields);
        let mut take = |name| fields.remove(name).unwrap_or_default();
        Some(Service { host: take("host"), name: take("name"), namespace: take("namespace") })
    };
    list.values.iter().filter_map(service).collect()
}

/// Parses a load assignment whose endpoints are IP addresses.
pub fn endpoints(wire: ClusterLoadAssignment) -> Result<Vec<EndpointConfig>, XdsError> {
    endpoints_at(wire, socket_address)
}

/// Parses a load assignment. `parse_address` parses the address of an endpoint.
fn endpoints_at<A>(
    mut wire: ClusterLoadAssignment,
    parse_address: impl Fn(Option<Address>) -> Result<A, XdsError>,
) -> Result<Vec<EndpointConfig<A>>, XdsError> {
    let mut endpoints = Vec::with_capacity(wire.endpoints.iter().map(|locality| locality.lb_endpoints.len()).sum());
    for (index, locality) in mem::take(&mut wire.endpoints).into_iter().enumerate() {
        if locality.lb_config.is_some() {
            return Err(XdsError::Unsupported("LocalityLbEndpoints.lb_config".to_owned()));
        }
        let group = Locality {
            priority: locality.priority,
            index,
            weight: number(locality.load_balancing_weight).unwrap_or(0),
        };
        for endpoint in locality.lb_endpoints {
            endpoints.push(endpoint_config(endpoint, group, &parse_address)?);
        }
    }
    wire.cluster_name.clear();
    if let Some(mut policy) = wire.policy.take() {
        policy.overprovisioning_factor = None;
        reject_unread_fields(&policy)?;
    }
    reject_unread_fields(&wire)?;
    Ok(endpoints)
}

/// The items of a metadata field that separates them by commas.
fn list<'a>(fields: &'a BTreeMap<String, String>, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    fields.get(key).into_iter().flat_map(|items| items.split(','))
}

fn endpoint_config<A>(
    wire: LbEndpoint,
    locality: Locality,
    parse_address: impl Fn(Option<Address>) -> Result<A, XdsError>,
) -> Result<EndpointConfig<A>, XdsError> {
    let Some(HostIdentifier::Endpoint(endpoint)) = wire.host_identifier else {
        return Err(XdsError::Missing("endpoint"));
    };
    let health =
        HealthStatus::try_from(wire.health_status).map_err(|error| XdsError::invalid("health_status", error))?;
    let metadata = wire.metadata.as_ref();
    let mut discovery = metadata_strings(metadata, DISCOVERY_METADATA);
    Ok(EndpointConfig {
        address: parse_address(endpoint.address)?,
        second_ip: discovery.get(types::pod::SECOND_ADDRESS_LABEL).and_then(|ip| ip.parse().ok()),
        weight: number(wire.load_balancing_weight).unwrap_or(1).max(1),
        locality,
        healthy: matches!(health, HealthStatus::Unknown | HealthStatus::Healthy | HealthStatus::Degraded),
        transport_labels: metadata_strings(metadata, "envoy.transport_socket_match"),
        workload: parse_workload(metadata_strings(metadata, "istio").remove("workload").as_deref()).into(),
        app_port: discovery.get("app_port").and_then(|port| port.parse().ok()),
        is_address_unverified: discovery.contains_key(types::names::UNVERIFIED_ADDRESS_LABEL),
        is_plaintext_proxy: discovery.contains_key(types::names::PLAINTEXT_PROXY_KEY),
        is_terminating: health == HealthStatus::Draining,
        sni: discovery.remove(SNI_KEY),
        hostname: discovery.remove(types::names::HOSTNAME_KEY),
    })
}

impl EndpointConfig {
    /// Its identity within its cluster.
    pub fn id(&self) -> EndpointId {
        EndpointId { address: self.address, instance: self.sni.as_ref().map(|name| xxhash(0, name.as_bytes())) }
    }

    /// Whether a sidecar of the mesh accepts mutual TLS there.
    pub fn is_proxy(&self) -> bool {
        self.transport_labels.contains_key(TLS_MODE_KEY)
    }

    /// Whether a proxyless gRPC server accepts it in place of a sidecar.
    pub fn is_proxyless(&self) -> bool {
        self.transport_labels.contains_key(crate::proxyless::PROXYLESS_LABEL)
    }

    /// Whether it is an east-west gateway of another cluster.
    pub fn is_remote_gateway(&self) -> bool {
        self.transport_labels.contains_key(PEER_KEY)
    }

    /// The port on which the workload itself listens.
    pub fn workload_port(&self) -> u16 {
        self.app_port.unwrap_or(self.address.port())
    }

    /// Its DNS name below its host: the [`Self::hostname`], else the workload's name, else as in Kubernetes its address
    /// with dashes.
    pub fn instance_name(&self) -> Cow<'_, str> {
        if let Some(hostname) = &self.hostname {
            return hostname.into();
        }
        match self.workload.name.as_str() {
            "" => self.address.ip().to_string().replace(['.', ':'], "-").into(),
            name if name.contains('.') => name.replace('.', "-").into(),
            name => name.into(),
        }
    }
}

impl<A> EndpointConfig<A> {
    /// The same endpoint with another address.
    pub fn at(&self, address: SocketAddr) -> EndpointConfig {
        EndpointConfig {
            address,
            weight: self.weight,
            locality: self.locality,
            healthy: self.healthy,
            transport_labels: self.transport_labels.clone(),
            workload: self.workload.clone(),
            app_port: self.app_port,
            second_ip: self.second_ip,
            is_address_unverified: self.is_address_unverified,
            is_plaintext_proxy: self.is_plaintext_proxy,
            is_terminating: self.is_terminating,
            sni: self.sni.clone(),
            hostname: self.hostname.clone(),
        }
    }
}

/// Parses Istio's `NAME;NAMESPACE;APP;VERSION;CLUSTER`, and the names that follow it for a pod.
fn parse_workload(text: Option<&str>) -> Workload {
    let mut parts = text.unwrap_or_default().split(';').map(str::to_owned);
    let mut next = || parts.next().unwrap_or_default();
    let names = text.and_then(types::pod::WorkloadNames::of_endpoint).map(Arc::new);
    Workload { name: next(), namespace: next(), app: next(), version: next(), names }
}
