//! The `Gateway` of the Gateway API, and the `ListenerSet` that adds listeners to it.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    GROUP, NO_DEFAULT_GATEWAYS, ObjectRef, check_hostname, check_required, items, names,
    reference::reference,
    selector::Namespaces,
    termination::{GatewayTls, ListenerTls, ListenerTlsMode},
};
use crate::{
    document::{Unsupported, field::message},
    kinds::{ConfigKind, Kind, Names, check::Check},
};

/// By this label a proxy names the Gateway of its namespace that it serves.
pub const GATEWAY_LABEL: &str = "gateway.networking.k8s.io/gateway-name";

message! {
    /// The listeners of the proxies that name it by [`GATEWAY_LABEL`].
    KubernetesGateway {
        gateway_class_name: String,
        listeners: Vec<ListenerSpec>,
        /// The addresses to listen on; empty means all.
        addresses: Vec<GatewayAddress>,
        infrastructure: Option<Box<Infrastructure>>,
        allowed_listeners: AllowedListeners,
        tls: Box<GatewayTls>,
    }
}

message! {
    /// More listeners for a Gateway that allows them.
    ListenerSet {
        parent_ref: GatewayRef,
        listeners: Vec<ListenerSpec>,
    }
}

reference! {
    GatewayRef to KubernetesGateway {}
}

message! {
    ListenerSpec {
        name: String,
        /// Unset means all hosts.
        hostname: Option<String>,
        port: u32,
        protocol: String,
        tls: Option<ListenerTls>,
        allowed_routes: AllowedRoutes,
    }
}

message! {
    AllowedRoutes {
        /// By default, the listener's own.
        namespaces: Namespaces,
        /// Empty means all kinds that fit the protocol.
        kinds: Vec<RouteKind>,
    }
}

message! {
    RouteKind {
        group: Option<String>,
        kind: String,
    }
}

message! {
    AllowedListeners {
        /// By default, none.
        namespaces: Namespaces,
    }
}

message! {
    GatewayAddress {
        /// Unset means `IPAddress`.
        r#type: Option<String>,
        value: String,
    }
}

message! {
    /// Describes the pods that Kubernetes would start.
    Infrastructure {
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
        parameters_ref: Option<ObjectRef>,
    }
}

/// The protocols that listeners can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerProtocol {
    /// `HTTP`.
    Http,
    /// `HTTPS`.
    Https,
    /// `TLS`.
    Tls,
    /// `TCP`.
    Tcp,
}

impl ListenerProtocol {
    /// Whether clients begin with a TLS handshake.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::Tls)
    }
}

impl ConfigKind for KubernetesGateway {
    const NAMES: Names = names("Gateway", &["v1", "v1beta1"], "gateways", &["gtw"]);

    const UNSUPPORTED: &'static [Unsupported] =
        &[Unsupported::refused("KubernetesGateway", &["defaultScope"], NO_DEFAULT_GATEWAYS)];

    fn validate(&self, check: &mut Check) {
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
    /// The addresses to listen on. An empty text stands for all, as in the `bind` of Istio's servers.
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
    const NAMES: Names = names("ListenerSet", &["v1"], "listenersets", &["lset"]);

    fn validate(&self, check: &mut Check) {
        check_required(check, "spec.parentRef.name", &self.parent_ref.name);
        validate_listeners(check, &self.listeners);
    }
}

fn validate_listeners(check: &mut Check, listeners: &[ListenerSpec]) {
    let (mut names, mut places) = (BTreeSet::new(), BTreeMap::new());
    for (field, listener) in items(check, "spec.listeners", listeners, 1..=64) {
        listener.validate(check, &field);
        if !names.insert(&listener.name) {
            check.issue(format_args!("{field}.name"), format!("two listeners have the name {:?}", listener.name), "");
        }
        if let Some(other) = places.insert((listener.port, &listener.protocol, &listener.hostname), &listener.name) {
            check.issue(field, format!("listener {other:?} has the same port, protocol and hostname"), "keep one");
        }
    }
}

impl ListenerSpec {
    /// `None` if proxies do not serve it.
    pub fn protocol(&self) -> Option<ListenerProtocol> {
        match self.protocol.as_str() {
            "HTTP" => Some(ListenerProtocol::Http),
            "HTTPS" => Some(ListenerProtocol::Https),
            "TLS" => Some(ListenerProtocol::Tls),
            "TCP" => Some(ListenerProtocol::Tcp),
            _ => None,
        }
    }

    /// The pattern of its hosts.
    pub fn hostname(&self) -> &str {
        self.hostname.as_deref().unwrap_or("*")
    }

    /// The kinds of routes that it takes.
    pub fn route_kinds(&self) -> Vec<Kind> {
        let allowed = &self.allowed_routes.kinds;
        let names = |kind: &Kind| allowed.iter().any(|allowed| allowed.kind() == Some(*kind));
        let terminates = self.tls.as_ref().is_some_and(|tls| tls.mode == ListenerTlsMode::Terminate);
        let possible: &[Kind] = match self.protocol() {
            Some(ListenerProtocol::Http | ListenerProtocol::Https) => &[Kind::HttpRoute, Kind::GrpcRoute],
            // Before version 1.5 of the specification, only a `TCPRoute` could take what a listener has decrypted.
            Some(ListenerProtocol::Tls) if terminates => &[Kind::TlsRoute, Kind::TcpRoute],
            Some(ListenerProtocol::Tls) => &[Kind::TlsRoute],
            Some(ListenerProtocol::Tcp) => &[Kind::TcpRoute],
            None => &[],
        };
        possible.iter().copied().filter(|kind| allowed.is_empty() || names(kind)).collect()
    }

    fn validate(&self, check: &mut Check, field: &str) {
        check_required(check, format_args!("{field}.name"), &self.name);
        check_required(check, format_args!("{field}.protocol"), &self.protocol);
        check.port(format_args!("{field}.port"), self.port);
        self.allowed_routes.namespaces.validate(check, &format!("{field}.allowedRoutes.namespaces"));
        if let Some(hostname) = &self.hostname {
            check_hostname(check, format_args!("{field}.hostname"), hostname);
            if self.protocol() == Some(ListenerProtocol::Tcp) {
                check.issue(format_args!("{field}.hostname"), "a TCP connection has no hostname", "remove it");
            }
        }
        let Some(protocol) = self.protocol() else { return };
        let field = format!("{field}.tls");
        match (&self.tls, protocol.has_tls()) {
            (Some(tls), true) => tls.validate(check, &field, protocol),
            (None, true) => check.issue(field, "a listener for HTTPS or TLS needs tls", "add certificateRefs"),
            (Some(_), false) => check.issue(field, "only listeners for HTTPS and TLS have tls", "remove it"),
            (None, false) => {}
        }
    }
}

impl RouteKind {
    pub fn kind(&self) -> Option<Kind> {
        Kind::of_name(self.group.as_deref().unwrap_or(GROUP), &self.kind)
    }
}
