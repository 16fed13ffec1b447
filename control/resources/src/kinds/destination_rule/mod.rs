//! Istio's `DestinationRule`.

mod load_balancer;
mod locality;
mod validate;

use std::collections::BTreeMap;

use super::{ConfigKind, Names, check::Check, peer_authentication::MatchLabels, virtual_service::PortSelector};
use crate::document::{
    GoDuration, Unsupported,
    field::{choice, message},
};

pub use load_balancer::{ConsistentHash, LoadBalancer, SimpleLb, Warmup};
pub use locality::{Distance, LOCALITY_LABELS, Locality, LocalityLbSetting};
pub(crate) use validate::check_pool;

message! {
    /// How clients connect to a host, and the subsets of its workloads.
    DestinationRule {
        host: String,
        traffic_policy: Option<TrafficPolicy>,
        subsets: Vec<Subset>,
        export_to: Vec<String>,
        /// The callers of the rule's namespace that follow it, instead of the rules without a selector.
        workload_selector: Option<MatchLabels>,
    }
}

message! {
    Subset {
        name: String,
        labels: BTreeMap<String, String>,
        traffic_policy: Option<TrafficPolicy>,
    }
}

message! {
    TrafficPolicy {
        load_balancer: Option<Box<LoadBalancer>>,
        connection_pool: Option<Box<ConnectionPool>>,
        outlier_detection: Option<OutlierDetection>,
        tls: Option<Box<ClientTls>>,
        /// Each one replaces the whole policy for its port.
        port_level_settings: Vec<PortPolicy>,
        tunnel: Option<Box<Tunnel>>,
        proxy_protocol: Option<ProxyProtocol>,
        /// Replaces `maxRetries`.
        retry_budget: Option<RetryBudget>,
    }
}

message! {
    /// The host is an HTTP proxy. TCP connections that are routed to it go through it, to the target.
    Tunnel {
        protocol: TunnelProtocol,
        target_host: String,
        target_port: u32,
    }
}

choice! {
    TunnelProtocol { Connect = "CONNECT", }
}

message! {
    /// Limits the retries that are under way to a share of the requests.
    RetryBudget {
        /// By default 20.
        percent: Option<f64>,
        /// So many are always allowed. By default 3.
        min_retry_concurrency: u32,
        /// The requests that began within this time count, instead of those that are under way.
        budget_interval: Option<GoDuration>,
    }
}

message! {
    PortPolicy {
        port: Option<PortSelector>,
        load_balancer: Option<Box<LoadBalancer>>,
        connection_pool: Option<Box<ConnectionPool>>,
        outlier_detection: Option<OutlierDetection>,
        tls: Option<Box<ClientTls>>,
    }
}

message! {
    ConnectionPool {
        tcp: Option<TcpPool>,
        http: Option<HttpPool>,
    }
}

message! {
    TcpPool {
        max_connections: u32,
        connect_timeout: Option<GoDuration>,
        tcp_keepalive: Option<TcpKeepalive>,
        max_connection_duration: Option<GoDuration>,
        /// Also for HTTP, unless that has its own. 0 means none.
        idle_timeout: Option<GoDuration>,
    }
}

message! {
    TcpKeepalive {
        probes: u32,
        time: Option<GoDuration>,
        interval: Option<GoDuration>,
    }
}

message! {
    HttpPool {
        http1_max_pending_requests: u32,
        http2_max_requests: u32,
        max_requests_per_connection: u32,
        max_retries: u32,
        idle_timeout: Option<GoDuration>,
        h2_upgrade_policy: H2Upgrade,
        /// Requests keep their version of HTTP. It has precedence over `h2UpgradePolicy`.
        use_client_protocol: bool,
        /// Of one HTTP/2 connection.
        max_concurrent_streams: u32,
        http2_keep_alive: Option<Http2KeepAlive>,
    }
}

message! {
    /// HTTP/2 pings. A connection ends if one gets no answer in time.
    Http2KeepAlive {
        interval: Option<GoDuration>,
        timeout: Option<GoDuration>,
    }
}

choice! {
    H2Upgrade { Default = "DEFAULT", DoNotUpgrade = "DO_NOT_UPGRADE", Upgrade = "UPGRADE", }
}

message! {
    OutlierDetection {
        consecutive_5xx_errors: Option<u32>,
        /// The older name of `consecutive_5xx_errors`.
        consecutive_errors: u32,
        consecutive_gateway_errors: Option<u32>,
        interval: Option<GoDuration>,
        base_ejection_time: Option<GoDuration>,
        max_ejection_percent: u32,
        min_health_percent: u32,
        /// Failed connections, resets and timeouts count apart from responses, for `consecutiveLocalOriginFailures`.
        split_external_local_origin_errors: bool,
        consecutive_local_origin_failures: Option<u32>,
        /// The statuses that count for `consecutive5xxErrors`, instead of 500 to 599.
        #[serde(rename = "outlierDetectionHttpErrorCodes")]
        error_statuses: Vec<u32>,
    }
}

message! {
    ClientTls {
        mode: ClientTlsMode,
        /// The SPIFFE IDs that endpoints may have. If empty, they follow from the endpoints' service accounts. With `SIMPLE`
        /// and `MUTUAL`: the DNS names that they may have; if empty, the host.
        subject_alt_names: Vec<String>,
        sni: String,
        /// A PEM file of the proxy's host. Without it, the authorities count that the host trusts.
        ca_certificates: String,
        /// The client's certificate for `MUTUAL`, a PEM file of the proxy's host.
        client_certificate: String,
        private_key: String,
        /// Revocation lists for `caCertificates`, a PEM file of the proxy's host.
        ca_crl: String,
        /// A `Secret` in the caller's namespace, instead of the files.
        credential_name: String,
        /// Accepts every certificate.
        insecure_skip_verify: bool,
    }
}

choice! {
    /// `IstioMutual` is the TLS of the mesh. The others are for servers outside of it.
    ClientTlsMode { Disable = "DISABLE", IstioMutual = "ISTIO_MUTUAL", Simple = "SIMPLE", Mutual = "MUTUAL", }
}

message! {
    /// Each connection to a server without a sidecar begins with the address of its client.
    ProxyProtocol {
        version: ProxyProtocolVersion,
    }
}

choice! {
    ProxyProtocolVersion { V1 = "V1", V2 = "V2", }
}

impl ConfigKind for DestinationRule {
    const NAMES: Names = Names::networking("DestinationRule", "destinationrules", &["dr"]);

    const UNSUPPORTED: &'static [Unsupported] = &[
        Unsupported::refused(
            "LoadBalancer",
            &["zoneAwareLbSetting"],
            "a proxy does not know the zones of the other callers: use localityLbSetting",
        ),
        Unsupported::refused(
            "TunnelProtocol",
            &["POST"],
            "ordinary HTTP proxies and the gateways of the mesh cannot end such a tunnel: use CONNECT",
        ),
    ];

    fn validate(&self, check: &mut Check) {
        validate::destination_rule(check, self);
    }
}

impl DestinationRule {
    /// The labels of the callers that the rule is for. `None` if it is for all.
    pub fn selector(&self) -> Option<&BTreeMap<String, String>> {
        self.workload_selector.as_ref().map(|selector| &selector.match_labels)
    }

    /// The policies of the host and of its subsets.
    pub fn policies(&self) -> impl Iterator<Item = &TrafficPolicy> {
        self.traffic_policy.iter().chain(self.subsets.iter().flat_map(|subset| &subset.traffic_policy))
    }

    /// The locality settings at all levels.
    pub fn localities(&self) -> impl Iterator<Item = &LocalityLbSetting> {
        let of_ports = self.policies().flat_map(|policy| &policy.port_level_settings).map(|port| &port.load_balancer);
        let all = self.policies().map(|policy| &policy.load_balancer).chain(of_ports);
        all.flatten().flat_map(|balancer| &balancer.locality_lb_setting)
    }

    /// The TLS settings that name a secret, at all levels.
    pub fn credentials(&self) -> impl Iterator<Item = &ClientTls> {
        let of_ports = self.policies().flat_map(|policy| &policy.port_level_settings).map(|port| &port.tls);
        let all = self.policies().map(|policy| &policy.tls).chain(of_ports);
        all.filter_map(Option::as_deref).filter(|tls| !tls.credential_name.is_empty())
    }

    /// The secrets whose certificates callers show.
    pub fn client_certificates(&self) -> impl Iterator<Item = &str> {
        self.credentials().filter(|tls| tls.mode == ClientTlsMode::Mutual).map(|tls| &*tls.credential_name)
    }
}
