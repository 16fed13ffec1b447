//! Istio's `DestinationRule`.

mod policy;
mod rules;
mod validate;

use std::collections::BTreeMap;

use super::{
    ConfigKind, Names, NotSupported,
    names::{NETWORKING, NETWORKING_VERSIONS},
    virtual_service::PortSelector,
};
use crate::{
    model::{
        GoDuration,
        field::{choice, message},
    },
    validate::Check,
};

pub(crate) use policy::{Merged, Policy};
pub(crate) use rules::DestinationRules;
pub(crate) use validate::check_pool;

message! {
    /// How clients connect to a host, and the subsets of its workloads.
    DestinationRule {
        host: String,
        traffic_policy: Option<TrafficPolicy>,
        subsets: Vec<Subset>,
        export_to: Vec<String>,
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
        load_balancer: Option<LoadBalancer>,
        connection_pool: Option<ConnectionPool>,
        outlier_detection: Option<OutlierDetection>,
        tls: Option<Box<ClientTls>>,
        /// Each one replaces the whole policy for its port.
        port_level_settings: Vec<PortPolicy>,
    }
}

message! {
    PortPolicy {
        port: Option<PortSelector>,
        load_balancer: Option<LoadBalancer>,
        connection_pool: Option<ConnectionPool>,
        outlier_detection: Option<OutlierDetection>,
        tls: Option<Box<ClientTls>>,
    }
}

message! {
    LoadBalancer {
        simple: SimpleLb,
    }
}

choice! {
    SimpleLb {
        Unspecified = "UNSPECIFIED",
        LeastConn = "LEAST_CONN",
        LeastRequest = "LEAST_REQUEST",
        Random = "RANDOM",
        RoundRobin = "ROUND_ROBIN",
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
        /// Accepts every certificate.
        insecure_skip_verify: bool,
    }
}

choice! {
    /// `IstioMutual` is the TLS of the mesh. The others are for servers outside of it.
    ClientTlsMode { Disable = "DISABLE", IstioMutual = "ISTIO_MUTUAL", Simple = "SIMPLE", Mutual = "MUTUAL", }
}

impl ConfigKind for DestinationRule {
    const NAMES: Names = Names {
        kind: "DestinationRule",
        group: NETWORKING,
        versions: NETWORKING_VERSIONS,
        plural: "destinationrules",
        short: &["dr"],
    };

    const NOT_SUPPORTED: &'static [NotSupported] = &[
        ("DestinationRule", &["workloadSelector"]),
        ("TrafficPolicy", &["tunnel", "proxyProtocol", "retryBudget"]),
        (
            "LoadBalancer",
            &["consistentHash", "localityLbSetting", "zoneAwareLbSetting", "warmup", "warmupDurationSecs"],
        ),
        ("SimpleLb", &["PASSTHROUGH"]),
        ("TcpPool", &["maxConnectionDuration", "idleTimeout"]),
        ("HttpPool", &["useClientProtocol", "maxConcurrentStreams", "http2KeepAlive"]),
        (
            "OutlierDetection",
            &["splitExternalLocalOriginErrors", "consecutiveLocalOriginFailures", "outlierDetectionHttpErrorCodes"],
        ),
        ("ClientTls", &["caCrl", "credentialName"]),
    ];

    fn validate(&self, check: &mut Check) {
        validate::destination_rule(check, self);
    }
}
