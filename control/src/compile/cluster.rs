//! Clusters. Each port of a host has one, and one more for each subset.

use proto::{
    envoy::{
        config::{
            cluster::v3::{
                CircuitBreakers, Cluster, OutlierDetection, UpstreamConnectionOptions, circuit_breakers,
                cluster::{
                    ClusterDiscoveryType, CommonLbConfig, CustomClusterType, DiscoveryType, DnsLookupFamily,
                    EdsClusterConfig, LbPolicy, RefreshRate, TransportSocketMatch,
                },
            },
            core::v3::{
                Http1ProtocolOptions, Http2ProtocolOptions, HttpProtocolOptions as CommonOptions, Metadata,
                TcpKeepalive,
            },
        },
        extensions::{
            clusters::dynamic_forward_proxy::v3::{
                ClusterConfig as PassthroughConfig, cluster_config::ClusterImplementationSpecifier,
            },
            common::dynamic_forward_proxy::v3::DnsCacheConfig,
            upstreams::http::v3::{
                HttpProtocolOptions,
                http_protocol_options::{
                    ExplicitHttpConfig, UpstreamProtocolOptions, UseDownstreamHttpConfig,
                    explicit_http_config::ProtocolConfig,
                },
            },
        },
        r#type::v3::Percent,
    },
    google::protobuf::{Any, Struct, Value},
};
use types::TrustDomain;

use super::{
    endpoint,
    names::{self, outbound_cluster, server_name},
    tls::{self, Accept},
    wire::{any, boolean, duration, fields, from_ads, list, metadata, number, structure, text},
};
use crate::{
    kinds::{
        destination_rule::{self as rule, ClientTlsMode, ConnectionPool, H2Upgrade, Policy, SimpleLb, Subset},
        peer_authentication::Policies,
    },
    mesh::{Host, Port, Protocol, Resolution},
    model::GoDuration,
};

/// The timeout for new connections. Source: Istio's `connectTimeout`.
pub(super) const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
/// The interval between DNS queries. Source: Istio's `dnsRefreshRate`.
const DNS_REFRESH: std::time::Duration = std::time::Duration::from_mins(1);
/// The first interval after a failed DNS query. It grows up to the usual interval. With Istio's default, which is the
/// usual interval at once, one lost packet makes a host unavailable for a minute.
const DNS_FAILURE_REFRESH: std::time::Duration = std::time::Duration::from_secs(1);
const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

/// The cluster of a port of `host`, for a subset or for all workloads.
pub(super) fn outbound(
    host: &Host,
    port: &Port,
    subset: Option<&Subset>,
    policy: &Policy,
    peer_authentications: &Policies,
    trust_domain: &TrustDomain,
) -> Cluster {
    let subset_name = subset.map_or("", |subset| &subset.name);
    let name = outbound_cluster(port.number, subset_name, &host.name);
    let protocol = upgraded(port.protocol, &policy.pool);
    let mut cluster = Cluster {
        connect_timeout: Some(connect_timeout(&policy.pool)),
        lb_policy: lb_policy(policy.load_balancer.simple).into(),
        common_lb_config: Some(panic_at(policy.outliers.as_ref().map_or(0, |outliers| outliers.min_health_percent))),
        circuit_breakers: Some(limits(&policy.pool)),
        outlier_detection: policy.outliers.as_ref().map(outliers),
        typed_extension_protocol_options: http_options(protocol, &policy.pool),
        upstream_connection_options: keepalive(&policy.pool),
        metadata: Some(service_metadata(&[host], subset_name)),
        name,
        ..Default::default()
    };
    set_discovery(&mut cluster, host, port, subset, peer_authentications);
    set_tls(&mut cluster, host, port, subset_name, policy, protocol, trust_domain);
    cluster
}

/// The cluster of a port of the proxy's own workload. `hosts` are the hosts that the port serves.
pub(super) fn inbound(
    name: String,
    app: std::net::SocketAddr,
    protocol: Protocol,
    hosts: &[&Host],
    pool: &ConnectionPool,
) -> Cluster {
    let assignment = super::listener::loopback_assignment(&name, app);
    Cluster {
        cluster_discovery_type: Some(ClusterDiscoveryType::Type(DiscoveryType::Static.into())),
        load_assignment: Some(assignment),
        connect_timeout: Some(connect_timeout(pool)),
        upstream_connection_options: keepalive(pool),
        circuit_breakers: Some(limits(pool)),
        typed_extension_protocol_options: http_options(protocol, pool),
        metadata: Some(service_metadata(hosts, "")),
        name,
        ..Default::default()
    }
}

/// The cluster that sends a request to the address that its host names. Envoy looks the host up in an HTTP filter, see
/// `http_filters.rs`.
pub(super) fn passthrough() -> Cluster {
    let name = text(names::PASSTHROUGH);
    let service = structure(fields([("host", name.clone()), ("name", name)]));
    let options = HttpProtocolOptions {
        upstream_protocol_options: Some(UpstreamProtocolOptions::UseDownstreamProtocolConfig(
            UseDownstreamHttpConfig {
                http_protocol_options: Some(Http1ProtocolOptions::default()),
                http2_protocol_options: Some(Http2ProtocolOptions::default()),
                ..Default::default()
            },
        )),
        ..Default::default()
    };
    Cluster {
        name: names::PASSTHROUGH.to_owned(),
        connect_timeout: Some(duration(CONNECT_TIMEOUT)),
        lb_policy: LbPolicy::ClusterProvided.into(),
        cluster_discovery_type: Some(by_request()),
        circuit_breakers: Some(limits(&ConnectionPool::default())),
        typed_extension_protocol_options: [(HTTP_OPTIONS.to_owned(), any(&options))].into(),
        metadata: Some(metadata([("istio", fields([("services", list(vec![service]))]))])),
        ..Default::default()
    }
}

/// The type of a cluster whose endpoints are the hosts that requests name.
fn by_request() -> ClusterDiscoveryType {
    let config = PassthroughConfig {
        // Envoy demands it for a cluster without TLS.
        allow_insecure_cluster_options: true,
        cluster_implementation_specifier: Some(ClusterImplementationSpecifier::DnsCacheConfig(dns_cache())),
        ..Default::default()
    };
    ClusterDiscoveryType::ClusterType(CustomClusterType {
        name: "envoy.clusters.dynamic_forward_proxy".to_owned(),
        typed_config: Some(any(&config)),
    })
}

/// The DNS settings of the passthrough cluster. In Envoy, the cluster and the HTTP filter share one cache by its name.
pub(super) fn dns_cache() -> DnsCacheConfig {
    DnsCacheConfig {
        name: names::PASSTHROUGH.to_owned(),
        dns_lookup_family: DnsLookupFamily::V4Preferred.into(),
        dns_refresh_rate: Some(duration(DNS_REFRESH)),
        ..Default::default()
    }
}

/// Sets how the cluster finds its endpoints.
fn set_discovery(
    cluster: &mut Cluster,
    host: &Host,
    port: &Port,
    subset: Option<&Subset>,
    peer_authentications: &Policies,
) {
    if host.resolution == Resolution::Requested {
        cluster.cluster_discovery_type = Some(by_request());
        (cluster.lb_policy, cluster.lb_config, cluster.common_lb_config) =
            (LbPolicy::ClusterProvided.into(), None, None);
        return;
    }
    if host.resolution == Resolution::Static {
        cluster.cluster_discovery_type = Some(ClusterDiscoveryType::Type(DiscoveryType::Eds.into()));
        let service_name = cluster.name.clone();
        cluster.eds_cluster_config = Some(EdsClusterConfig { eds_config: Some(from_ads()), service_name });
        return;
    }
    let labels = subset.map(|subset| subset.labels.clone()).unwrap_or_default();
    let mut assignment = endpoint::assignment(&cluster.name, host, port, &labels, peer_authentications);
    if host.endpoints().is_empty() {
        assignment.endpoints = super::listener::single_endpoint(host.alias_of().unwrap_or(&host.name), target(port));
    }
    // Envoy refuses a logical DNS cluster without an endpoint, but accepts a strict one.
    let logical = host.resolution == Resolution::DnsRoundRobin && !assignment.endpoints.is_empty();
    let kind = if logical { DiscoveryType::LogicalDns } else { DiscoveryType::StrictDns };
    cluster.cluster_discovery_type = Some(ClusterDiscoveryType::Type(kind.into()));
    cluster.load_assignment = Some(assignment);
    cluster.dns_lookup_family = DnsLookupFamily::V4Preferred.into();
    #[expect(deprecated, reason = "its replacement is a cluster extension, which proxies older than Envoy 1.33 lack")]
    {
        cluster.dns_refresh_rate = Some(duration(DNS_REFRESH));
        cluster.dns_failure_refresh_rate = Some(RefreshRate {
            base_interval: Some(duration(DNS_FAILURE_REFRESH)),
            max_interval: Some(duration(DNS_REFRESH)),
        });
        cluster.respect_dns_ttl = true;
    }
}

fn target(port: &Port) -> u16 {
    match port.target {
        crate::mesh::Target::Number(number) => number,
        crate::mesh::Target::Name(_) => port.number,
    }
}

/// Sets mutual TLS for endpoints that support it, unless the destination rule sets a mode.
fn set_tls(
    cluster: &mut Cluster,
    host: &Host,
    port: &Port,
    subset: &str,
    policy: &Policy,
    protocol: Protocol,
    trust_domain: &TrustDomain,
) {
    let names = policy.tls.as_ref().map(|tls| tls.subject_alt_names.clone()).unwrap_or_default();
    let identities = if names.is_empty() { endpoint::identities(host, trust_domain) } else { names };
    let identities: Vec<_> = identities.into_iter().map(|uri| resolve_alias(uri, trust_domain)).collect();
    // Without endpoints, their service accounts are not known yet. Accept any account of the service's namespace.
    let accept = if identities.is_empty() {
        Accept::Prefix(format!("spiffe://{trust_domain}/ns/{}/sa/", host.namespace()))
    } else {
        Accept::OneOf(identities)
    };
    let sni = policy.tls.as_ref().map(|tls| tls.sni.clone()).filter(|sni| !sni.is_empty());
    let sni = sni.unwrap_or_else(|| server_name(port, subset, &host.name));
    match policy.tls.as_ref().map(|tls| tls.mode) {
        Some(ClientTlsMode::Disable) => {}
        Some(ClientTlsMode::Simple | ClientTlsMode::Mutual) => {
            cluster.transport_socket = policy.tls.as_ref().map(|settings| tls::web(settings, &host.name, protocol));
        }
        Some(ClientTlsMode::IstioMutual) => cluster.transport_socket = Some(tls::upstream(&accept, sni, protocol)),
        None => {
            cluster.transport_socket_matches = vec![
                TransportSocketMatch {
                    name: "tlsMode-istio".to_owned(),
                    r#match: Some(fields([("tlsMode", text("istio"))])),
                    transport_socket: Some(tls::upstream(&accept, sni, protocol)),
                },
                TransportSocketMatch {
                    name: "tlsMode-disabled".to_owned(),
                    r#match: Some(Struct::default()),
                    transport_socket: Some(tls::plain()),
                },
            ];
        }
    }
}

/// A SPIFFE ID as configuration names it, in which `cluster.local` means our own trust domain, as in Istio.
fn resolve_alias(uri: String, own: &TrustDomain) -> String {
    uri.strip_prefix("spiffe://cluster.local/").map(|path| format!("spiffe://{own}/{path}")).unwrap_or(uri)
}

fn upgraded(protocol: Protocol, pool: &ConnectionPool) -> Protocol {
    let upgrade = pool.http.as_ref().map(|http| http.h2_upgrade_policy);
    match (protocol, upgrade) {
        (Protocol::Http | Protocol::Unknown, Some(H2Upgrade::Upgrade)) => Protocol::Http2,
        _ => protocol,
    }
}

fn connect_timeout(pool: &ConnectionPool) -> proto::google::protobuf::Duration {
    let own = pool.tcp.as_ref().and_then(|tcp| tcp.connect_timeout);
    duration(own.map_or(CONNECT_TIMEOUT, |span| span.0))
}

/// The default is least request as in Istio, not round robin as in Envoy.
fn lb_policy(simple: SimpleLb) -> LbPolicy {
    match simple {
        SimpleLb::Unspecified | SimpleLb::LeastConn | SimpleLb::LeastRequest => LbPolicy::LeastRequest,
        SimpleLb::Random => LbPolicy::Random,
        SimpleLb::RoundRobin => LbPolicy::RoundRobin,
    }
}

/// If fewer endpoints than this percentage are healthy, Envoy uses all of them.
fn panic_at(percent: u32) -> CommonLbConfig {
    CommonLbConfig { healthy_panic_threshold: Some(Percent { value: percent.into() }), ..Default::default() }
}

/// Limits that are not set get the largest value, because Envoy's defaults are low.
fn limits(pool: &ConnectionPool) -> CircuitBreakers {
    let or_none = |limit: u32| number(if limit == 0 { u32::MAX } else { limit });
    let http = pool.http.clone().unwrap_or_default();
    let thresholds = circuit_breakers::Thresholds {
        max_connections: or_none(pool.tcp.as_ref().map_or(0, |tcp| tcp.max_connections)),
        max_pending_requests: or_none(http.http1_max_pending_requests),
        max_requests: or_none(http.http2_max_requests),
        max_retries: or_none(http.max_retries),
        track_remaining: true,
        ..Default::default()
    };
    CircuitBreakers { thresholds: vec![thresholds], ..Default::default() }
}

fn outliers(outliers: &rule::OutlierDetection) -> OutlierDetection {
    let old = Some(outliers.consecutive_errors).filter(|errors| *errors != 0);
    let errors = outliers.consecutive_5xx_errors.or(old);
    let gateway = outliers.consecutive_gateway_errors;
    let span = |span: Option<GoDuration>| span.map(|span| duration(span.0));
    let percent = outliers.max_ejection_percent;
    OutlierDetection {
        consecutive_5xx: errors.and_then(number),
        enforcing_consecutive_5xx: number(if errors == Some(0) { 0 } else { 100 }),
        consecutive_gateway_failure: gateway.and_then(number),
        enforcing_consecutive_gateway_failure: number(if gateway.unwrap_or(0) == 0 { 0 } else { 100 }),
        enforcing_success_rate: number(0),
        interval: span(outliers.interval),
        base_ejection_time: span(outliers.base_ejection_time),
        max_ejection_percent: (percent != 0).then_some(percent).and_then(number),
        // The usual 10 % of a few endpoints would be none.
        always_eject_one_host: boolean(true),
        ..Default::default()
    }
}

fn http_options(protocol: Protocol, pool: &ConnectionPool) -> std::collections::HashMap<String, Any> {
    if !protocol.is_http() {
        return std::collections::HashMap::new();
    }
    let http = pool.http.clone().unwrap_or_default();
    let requests = http.max_requests_per_connection;
    let common = CommonOptions {
        idle_timeout: http.idle_timeout.map(|span| duration(span.0)),
        max_requests_per_connection: (requests != 0).then_some(requests).and_then(number),
        ..Default::default()
    };
    let explicit = if protocol.is_http2() {
        ProtocolConfig::Http2ProtocolOptions(Http2ProtocolOptions::default())
    } else {
        ProtocolConfig::HttpProtocolOptions(Http1ProtocolOptions::default())
    };
    let options = HttpProtocolOptions {
        common_http_protocol_options: (common != CommonOptions::default()).then_some(common),
        upstream_protocol_options: Some(UpstreamProtocolOptions::ExplicitHttpConfig(ExplicitHttpConfig {
            protocol_config: Some(explicit),
        })),
        ..Default::default()
    };
    [(HTTP_OPTIONS.to_owned(), any(&options))].into()
}

fn keepalive(pool: &ConnectionPool) -> Option<UpstreamConnectionOptions> {
    let keepalive = pool.tcp.as_ref()?.tcp_keepalive.as_ref()?;
    let seconds =
        |span: Option<GoDuration>| span.and_then(|span| u32::try_from(span.0.as_secs()).ok()).and_then(number);
    let tcp_keepalive = TcpKeepalive {
        keepalive_probes: (keepalive.probes != 0).then_some(keepalive.probes).and_then(number),
        keepalive_time: seconds(keepalive.time),
        keepalive_interval: seconds(keepalive.interval),
    };
    Some(UpstreamConnectionOptions { tcp_keepalive: Some(tcp_keepalive), ..Default::default() })
}

/// The services of a cluster, in the form that Istio's telemetry reads.
pub(super) fn service_metadata(hosts: &[&Host], subset: &str) -> Metadata {
    let service = |host: &&Host| -> Value {
        let (name, namespace) = if host.is_service() {
            (host.stored.id().name.as_str(), host.namespace())
        } else {
            (host.name.as_str(), host.namespace())
        };
        structure(fields([("host", text(&host.name)), ("name", text(name)), ("namespace", text(namespace))]))
    };
    let mut entries = vec![("services", list(hosts.iter().map(service).collect()))];
    if !subset.is_empty() {
        entries.push(("subset", text(subset)));
    }
    metadata([("istio", fields(entries))])
}
