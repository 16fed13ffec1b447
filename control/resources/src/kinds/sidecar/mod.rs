//! Istio's `Sidecar`.

mod validate;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use super::{
    ConfigKind, Names, check::Check, destination_rule::ConnectionPool, service_entry::WorkloadSelector,
    virtual_service::Destination,
};
use crate::{
    document::{
        Unsupported,
        field::{choice, message},
    },
    host::{Protocol, covers},
};

message! {
    /// Which hosts some sidecars can reach, and how they forward to their workloads.
    Sidecar {
        /// Unset means all sidecars of the namespace, or of the mesh in the root namespace.
        workload_selector: Option<WorkloadSelector>,
        ingress: Vec<IngressListener>,
        /// Empty means all hosts that the namespace sees.
        egress: Vec<EgressListener>,
        /// For the connections from the sidecar to its workload.
        inbound_connection_pool: Option<ConnectionPool>,
        outbound_traffic_policy: Option<OutboundTrafficPolicy>,
    }
}

message! {
    /// Settings for a port of the workload.
    IngressListener {
        port: Option<SidecarPort>,
        bind: String,
        capture_mode: CaptureMode,
        /// Where the workload listens: `127.0.0.1:PORT`.
        default_endpoint: String,
        /// Replaces `inbound_connection_pool`.
        connection_pool: Option<ConnectionPool>,
    }
}

message! {
    EgressListener {
        /// Unset means all ports that have no listener of their own.
        port: Option<SidecarPort>,
        bind: String,
        capture_mode: CaptureMode,
        /// `NAMESPACE/HOST`. `~` before the namespace excludes the hosts.
        hosts: Vec<String>,
    }
}

message! {
    SidecarPort {
        number: u32,
        protocol: String,
        name: String,
    }
}

choice! {
    /// With `NONE`, the sidecar opens the port. Otherwise the traffic arrives at the listeners that the sidecar has anyway.
    CaptureMode { Default = "DEFAULT", Iptables = "IPTABLES", None = "NONE", }
}

message! {
    OutboundTrafficPolicy {
        mode: OutboundTrafficMode,
        /// Gets the traffic for unknown hosts.
        egress_proxy: Option<Destination>,
    }
}

choice! {
    /// What happens to requests for hosts that the mesh does not know. `ALLOW_ANY` sends them to the address that the host
    /// names, so `ALLOW_ANY_DYNAMIC_DNS` is the same. It is the mode if neither a `Sidecar` nor the settings of the mesh have an
    /// `outboundTrafficPolicy`.
    OutboundTrafficMode { RegistryOnly = "REGISTRY_ONLY", AllowAny = "ALLOW_ANY", DynamicDns = "ALLOW_ANY_DYNAMIC_DNS", }
}

impl ConfigKind for Sidecar {
    const NAMES: Names = Names::networking("Sidecar", "sidecars", &[]);

    const UNSUPPORTED: &'static [Unsupported] = &[
        Unsupported::refused(
            "IngressListener",
            &["tls"],
            "a sidecar shows only its certificate of the mesh: end other TLS at a Gateway",
        ),
        Unsupported::ignored("SidecarPort", &["targetPort"], "Istio ignores it, too"),
    ];

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        validate::sidecar(check, self);
    }
}

impl Sidecar {
    /// Whether its sidecars open a port for outgoing requests.
    pub fn has_http_egress(&self) -> bool {
        self.egress.iter().any(|egress| egress.is_http() && egress.own_address().is_some())
    }

    /// The labels that it selects by; `None` if it is for all workloads.
    pub fn labels(&self) -> Option<&BTreeMap<String, String>> {
        self.workload_selector.as_ref().map(|selector| &selector.labels).filter(|labels| !labels.is_empty())
    }
}

impl SidecarPort {
    fn number(&self) -> Option<u16> {
        u16::try_from(self.number).ok()
    }

    fn is_http_proxy(&self) -> bool {
        self.protocol.eq_ignore_ascii_case("HTTP_PROXY")
    }
}

impl IngressListener {
    /// Whether it is for one of these ports.
    pub fn is_for(&self, ports: [u16; 2]) -> bool {
        self.port.as_ref().and_then(SidecarPort::number).is_some_and(|port| ports.contains(&port))
    }

    /// The address that the sidecar opens for it, if any.
    pub fn own_address(&self) -> Option<SocketAddr> {
        let port = self.port.as_ref()?.number().filter(|_| self.capture_mode == CaptureMode::None)?;
        Some(SocketAddr::new(self.bind.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port))
    }

    /// `default_endpoint`, which is always on loopback.
    pub fn endpoint(&self) -> Option<SocketAddr> {
        let (host, port) = self.default_endpoint.rsplit_once(':')?;
        let ip: IpAddr = match host {
            "" | "127.0.0.1" | "0.0.0.0" => Ipv4Addr::LOCALHOST.into(),
            "[::1]" | "[::]" => Ipv6Addr::LOCALHOST.into(),
            _ => return None,
        };
        Some(SocketAddr::new(ip, port.parse().ok().filter(|port| *port != 0)?))
    }
}

impl EgressListener {
    /// The port of its hosts that it imports; `None` for all. The port of an HTTP proxy is not one of its hosts.
    pub fn only_port(&self) -> Option<u16> {
        self.port.as_ref().filter(|port| !port.is_http_proxy())?.number()
    }

    /// The address that the sidecar opens for it, if any. Connections to loopback are never captured, so they need one.
    pub fn own_address(&self) -> Option<SocketAddr> {
        let (port, bind) = (self.port.as_ref()?, self.bind.parse::<IpAddr>().ok());
        let opens =
            self.capture_mode == CaptureMode::None || port.is_http_proxy() || bind.is_some_and(|ip| ip.is_loopback());
        opens.then_some(SocketAddr::new(bind.unwrap_or(Ipv4Addr::LOCALHOST.into()), port.number()?))
    }

    /// Whether its port is for HTTP requests.
    pub fn is_http(&self) -> bool {
        let is_http =
            |port: &SidecarPort| port.is_http_proxy() || Protocol::parse(&port.protocol).is_some_and(Protocol::is_http);
        self.port.as_ref().is_some_and(is_http)
    }
}

impl EgressListener {
    /// Whether an entry of `hosts` includes the host, and none excludes it.
    pub fn imports(&self, owner: &str, host: &str, viewer: &str) -> bool {
        let is_owner = |namespace: &str| match namespace {
            "" | "*" => true,
            "." => owner == viewer,
            name => name == owner,
        };
        let entries = self.hosts.iter().filter_map(|entry| entry.split_once('/'));
        let namespaces = entries.filter(|(_, pattern)| covers(pattern, host)).map(|(namespace, _)| namespace);
        namespaces.clone().any(is_owner)
            && !namespaces.filter_map(|namespace| namespace.strip_prefix('~')).any(is_owner)
    }
}
