//! The `Gateway` of the Gateway API, and the `ListenerSet` that adds listeners to it.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    GROUP, NO_DEFAULT_GATEWAYS, ObjectRef, check_hostname, check_required, items, names,
    protocol::ListenerProtocol,
    reference::reference,
    selector::Namespaces,
    termination::{FrontendValidation, GatewayTls, ListenerTls, ListenerTlsMode},
};
use crate::{
    document::{Unsupported, field::message},
    kinds::{ConfigKind, Kind, KindNames, check::ResourceCheck},
};

/// By this label a proxy names the Gateway of its namespace that it serves.
pub const GATEWAY_LABEL: &str = "gateway.networking.k8s.io/gateway-name";

/// The value of [`GATEWAY_LABEL`] for a Gateway: its name, shortened with a hash if a label cannot hold it.
pub fn gateway_label(name: &str) -> String {
    if name.len() <= 63 {
        return name.to_owned();
    }
    format!("{name:.46}-{:016x}", xds::xxhash(0, name.as_bytes()))
}

const NO_LISTENER_FILTERS: Unsupported = Unsupported::rejected(
    "ListenerSpec",
    &["filters"],
    "it is experimental: put the filters into the listener's routes",
);

message! {
    /// The Gateway API's gateway: declares the listeners that routes attach to.
    ///
    /// In Kubernetes it becomes a Deployment and a Service. Elsewhere, start a proxy in the same namespace, with the
    /// label `gateway.networking.k8s.io/gateway-name` set to the Gateway's name.
    KubernetesGateway {
        /// Required. `meshstore`, `istio`, or a `GatewayClass` that this mesh serves.
        gateway_class_name: String,
        /// Required. Up to 64 listeners.
        listeners: Vec<ListenerSpec>,
        /// The IP addresses to listen on; in Kubernetes, those of its load balancer. Default: `0.0.0.0`.
        addresses: Vec<GatewayAddress>,
        /// Settings for its Deployment and Service in Kubernetes.
        infrastructure: Option<Box<Infrastructure>>,
        /// Which `ListenerSet` resources may attach. Default: none.
        allowed_listeners: AllowedListeners,
        /// Client certificate validation, and the Gateway's own client certificate for backends.
        tls: Box<GatewayTls>,
    }
}

message! {
    /// Adds listeners to a Gateway that allows it in `allowedListeners`.
    ///
    /// In a conflict the Gateway's own listener wins, then that of the oldest set.
    ListenerSet {
        /// Required. The Gateway.
        parent_ref: GatewayRef,
        /// Required. Up to 64 listeners.
        listeners: Vec<ListenerSpec>,
    }
}

reference! {
    /// Refers to a Gateway.
    GatewayRef to KubernetesGateway, "`gateway.networking.k8s.io`", "Gateway" {}
}

message! {
    /// A port, protocol and hostname on which a Gateway accepts traffic.
    ListenerSpec {
        /// Required. Unique within the resource. Routes refer to it in `sectionName`.
        name: String,
        /// The host or SNI to match, which may start with `*.`. Not for `TCP` and `UDP`. Default: all hosts.
        hostname: Option<String>,
        /// Required. The port to listen on.
        port: u32,
        /// Required. `HTTP`, `HTTPS`, `TLS`, `TCP` or `UDP`. A listener with another protocol is not accepted.
        protocol: String,
        /// TLS settings. Required for `HTTPS` and `TLS`, and not allowed otherwise.
        tls: Option<ListenerTls>,
        /// Which routes may attach.
        allowed_routes: AllowedRoutes,
    }
}

message! {
    /// Which routes may attach to a listener.
    AllowedRoutes {
        /// The namespaces of the routes. Default: `Same`.
        namespaces: Namespaces,
        /// The kinds of routes. Default: all that fit the protocol.
        kinds: Vec<RouteKind>,
    }
}

message! {
    /// A kind of route.
    RouteKind {
        /// Its API group. Default: `gateway.networking.k8s.io`.
        group: Option<String>,
        /// Required. `HTTPRoute`, `GRPCRoute`, `TLSRoute`, `TCPRoute` or `UDPRoute`.
        kind: String,
    }
}

message! {
    /// Which listener sets may attach to a Gateway.
    AllowedListeners {
        /// The namespaces of the listener sets. Default: `None`.
        namespaces: Namespaces,
    }
}

message! {
    /// An address of a Gateway.
    GatewayAddress {
        /// `IPAddress`, or `Hostname`, which has no effect. With another type the Gateway is not accepted. Default:
        /// `IPAddress`.
        r#type: Option<String>,
        /// An IP address of the proxy's host.
        value: String,
    }
}

message! {
    /// Settings for what a Gateway in Kubernetes generates.
    Infrastructure {
        /// Labels for generated resources.
        labels: BTreeMap<String, String>,
        /// Annotations for generated resources.
        annotations: BTreeMap<String, String>,
        /// A `ConfigMap` in the Gateway's namespace. With another kind, or while it is missing, the Gateway is not
        /// accepted.
        parameters_ref: Option<ObjectRef>,
    }
}

impl ConfigKind for KubernetesGateway {
    const NAMES: KindNames = names("Gateway", &["v1", "v1beta1"], "gateways", &["gtw"]);

    const UNSUPPORTED: &'static [Unsupported] = &[
        Unsupported::rejected("KubernetesGateway", &["defaultScope"], NO_DEFAULT_GATEWAYS),
        Unsupported::rejected(
            "GatewayAddress",
            &["routability"],
            "it is experimental: ask for an internal load balancer by infrastructure.annotations",
        ),
        NO_LISTENER_FILTERS,
    ];

    fn validate(&self, check: &mut ResourceCheck) {
        check_required(check, "spec.gatewayClassName", &self.gateway_class_name);
        validate_listeners(check, &self.listeners);
        self.allowed_listeners.namespaces.validate(check, "spec.allowedListeners.namespaces");
        self.tls.validate(check);
        let start = format!("start a gateway proxy with the label {GATEWAY_LABEL}={}", check.id().name);
        for (field, address) in items(check, "spec.addresses", &self.addresses, 0..=16) {
            if let Some(ip) = address.ip() {
                check.ip(format_args!("{field}.value"), ip);
            } else if address.kind() == GatewayAddress::HOSTNAME {
                check.warn(field, "a hostname has no effect: it neither selects proxies nor gets a DNS record", &start);
            }
        }
        if self.infrastructure.is_some() {
            check.warn("spec.infrastructure", "this has no effect: the mesh does not start proxies", start);
        }
    }
}

impl KubernetesGateway {
    /// The addresses to listen on. An empty string means all, as in the `bind` of Istio's servers.
    pub fn binds(&self) -> BTreeSet<&str> {
        let binds: BTreeSet<_> = self.addresses.iter().filter_map(GatewayAddress::ip).collect();
        if binds.is_empty() { [""].into() } else { binds }
    }
}

impl GatewayAddress {
    /// The type of an IP address, which is the default.
    pub const IP: &str = "IPAddress";
    /// The type of a DNS name.
    pub const HOSTNAME: &str = "Hostname";

    /// Its type.
    pub fn kind(&self) -> &str {
        self.r#type.as_deref().unwrap_or(Self::IP)
    }

    /// Its value, if it is an IP address.
    pub fn ip(&self) -> Option<&str> {
        (self.kind() == Self::IP && !self.value.is_empty()).then_some(&self.value)
    }
}

impl ConfigKind for ListenerSet {
    const NAMES: KindNames = names("ListenerSet", &["v1"], "listenersets", &["lset"]);

    const UNSUPPORTED: &'static [Unsupported] = &[NO_LISTENER_FILTERS];

    fn validate(&self, check: &mut ResourceCheck) {
        check_required(check, "spec.parentRef.name", &self.parent_ref.name);
        validate_listeners(check, &self.listeners);
    }
}

fn validate_listeners(check: &mut ResourceCheck, listeners: &[ListenerSpec]) {
    let mut names = BTreeSet::new();
    let mut endpoints = BTreeMap::new();
    for (field, listener) in items(check, "spec.listeners", listeners, 1..=64) {
        listener.validate(check, &field);
        if !names.insert(&listener.name) {
            check.error(format_args!("{field}.name"), format!("two listeners have the name {:?}", listener.name), "");
        }
        if let Some(other) = endpoints.insert((listener.port, &listener.protocol, &listener.hostname), &listener.name) {
            check.error(field, format!("listener {other:?} has the same port, protocol and hostname"), "keep one");
        }
    }
}

impl ListenerSpec {
    /// The listener's protocol. `None` if proxies do not support it.
    pub fn protocol(&self) -> Option<ListenerProtocol> {
        match self.protocol.as_str() {
            "HTTP" => Some(ListenerProtocol::Http),
            "HTTPS" => Some(ListenerProtocol::Https),
            "TLS" => Some(ListenerProtocol::Tls),
            "TCP" => Some(ListenerProtocol::Tcp),
            "UDP" => Some(ListenerProtocol::Udp),
            _ => None,
        }
    }

    /// Whether its port is a UDP port. Another listener may have the TCP port with the same number.
    pub fn is_udp(&self) -> bool {
        self.protocol() == Some(ListenerProtocol::Udp)
    }

    /// The pattern of its hosts.
    pub fn hostname(&self) -> &str {
        self.hostname.as_deref().unwrap_or("*")
    }

    /// The kinds of routes that it accepts.
    pub fn route_kinds(&self) -> Vec<Kind> {
        let allowed = &self.allowed_routes.kinds;
        let names = |kind: &Kind| allowed.iter().any(|allowed| allowed.kind() == Some(*kind));
        let terminates = self.tls.as_ref().is_some_and(|tls| tls.mode == ListenerTlsMode::Terminate);
        let possible: &[Kind] = match self.protocol() {
            Some(ListenerProtocol::Http | ListenerProtocol::Https) => &[Kind::HttpRoute, Kind::GrpcRoute],
            // Before version 1.5 of the specification, only a `TCPRoute` could attach to a listener that terminates
            // TLS.
            Some(ListenerProtocol::Tls) if terminates => &[Kind::TlsRoute, Kind::TcpRoute],
            Some(ListenerProtocol::Tls) => &[Kind::TlsRoute],
            Some(ListenerProtocol::Tcp) => &[Kind::TcpRoute],
            Some(ListenerProtocol::Udp) => &[Kind::UdpRoute],
            None => &[],
        };
        possible.iter().copied().filter(|kind| allowed.is_empty() || names(kind)).collect()
    }

    fn validate(&self, check: &mut ResourceCheck, field: &str) {
        check_required(check, format_args!("{field}.name"), &self.name);
        if !self.name.is_empty() && !types::is_dns_subdomain(&self.name) {
            let message = format!("{:?} is not a valid name: use a-z, 0-9, '-' and '.'", self.name);
            check.error(format_args!("{field}.name"), message, "");
        }
        check_required(check, format_args!("{field}.protocol"), &self.protocol);
        check.port(format_args!("{field}.port"), self.port);
        self.allowed_routes.namespaces.validate(check, &format!("{field}.allowedRoutes.namespaces"));
        if let Some(hostname) = &self.hostname {
            check_hostname(check, format_args!("{field}.hostname"), hostname);
            if self.protocol() == Some(ListenerProtocol::Tcp) {
                check.error(format_args!("{field}.hostname"), "a TCP connection has no hostname", "remove it");
            } else if self.is_udp() {
                check.error(format_args!("{field}.hostname"), "a UDP datagram has no hostname", "remove it");
            }
        }
        let Some(protocol) = self.protocol() else { return };
        let field = format!("{field}.tls");
        match (&self.tls, protocol.has_tls()) {
            (Some(tls), true) => tls.validate(check, &field, protocol),
            (None, true) => check.error(field, "a listener for HTTPS or TLS needs tls", "add certificateRefs"),
            (Some(_), false) => check.error(field, "only listeners for HTTPS and TLS have tls", "remove it"),
            (None, false) => {}
        }
    }
}

impl RouteKind {
    pub fn kind(&self) -> Option<Kind> {
        Kind::of_name(self.group.as_deref().unwrap_or(GROUP), &self.kind)
    }
}

impl GatewayTls {
    pub fn validation(&self, listener: &ListenerSpec) -> Option<&FrontendValidation> {
        let own = self.frontend.per_port.iter().find(|own| own.port == listener.port);
        let validation = own.map_or(&self.frontend.default, |own| &own.tls).validation.as_ref();
        validation.filter(|_| listener.protocol() == Some(ListenerProtocol::Https))
    }
}
