//! Istio's `Gateway`.

mod tls;

use std::collections::BTreeMap;

use super::{ConfigKind, Kind, Names, check::Check, resource::Id};
use crate::document::field::{choice, message};

pub use tls::{ServerTls, TlsMode, TlsProtocol};

message! {
    /// The ports and hosts of the gateway proxies that have the labels of `selector`.
    Gateway {
        /// A proxy must have all of these labels. An empty selector selects every gateway.
        selector: BTreeMap<String, String>,
        servers: Vec<Server>,
    }
}

message! {
    Server {
        port: Option<Port>,
        /// The address to listen on; empty means all addresses.
        bind: String,
        /// `HOST`, or `NAMESPACE/HOST`: only a `VirtualService` of that namespace may use the host.
        hosts: Vec<String>,
        name: String,
        /// Needed for HTTPS and TLS.
        tls: Option<ServerTls>,
        default_endpoint: String,
    }
}

message! {
    Port {
        number: u32,
        protocol: GatewayProtocol,
        name: String,
        /// Where the proxy listens. By default at the `targetPort` that a Service of the proxy has for `number`, else at `number`.
        target_port: u32,
    }
}

choice! {
    /// `Unset` stands for a missing protocol, which is refused.
    GatewayProtocol {
        Unset = "",
        Http = "HTTP",
        Http2 = "HTTP2",
        Grpc = "GRPC",
        Tcp = "TCP",
        Https = "HTTPS",
        Tls = "TLS",
        GrpcWeb = "GRPC-WEB",
        Mongo = "MONGO",
    }
}

impl GatewayProtocol {
    /// Whether connections are forwarded without being read.
    pub fn is_tcp(self) -> bool {
        matches!(self, Self::Tcp | Self::Mongo)
    }
}

impl Server {
    /// The protocol of its port.
    pub fn protocol(&self) -> GatewayProtocol {
        self.port.as_ref().map(|port| port.protocol).unwrap_or_default()
    }

    /// The TLS settings of a server for HTTPS or TLS.
    pub fn tls(&self) -> Option<&ServerTls> {
        let is_tls = matches!(self.protocol(), GatewayProtocol::Https | GatewayProtocol::Tls);
        self.tls.as_ref().filter(|_| is_tls)
    }

    /// Whether it answers plain HTTP with a redirect to HTTPS.
    pub fn redirects_to_https(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.https_redirect)
    }

    /// Whether clients need a certificate.
    pub fn needs_client_certificate(&self) -> bool {
        self.tls().is_some_and(ServerTls::needs_client_certificate)
    }

    /// The hosts without the namespaces that may use them.
    pub fn host_names(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().map(|host| host.split_once('/').map_or(host.as_str(), |(_, host)| host))
    }
}

impl ConfigKind for Gateway {
    const NAMES: Names = Names::networking("Gateway", "gateways", &["gw"]);

    fn validate(&self, check: &mut Check) {
        check.labels("spec.selector", &self.selector);
        if self.servers.is_empty() {
            check.issue("spec.servers", "a Gateway needs at least one server", "");
        }
        for (index, server) in self.servers.iter().enumerate() {
            check_server(check, &format!("spec.servers[{index}]"), server);
        }
    }
}

fn check_server(check: &mut Check, field: &str, server: &Server) {
    match &server.port {
        None => check.issue(field, "a server needs a port", ""),
        Some(port) => {
            check.port(format_args!("{field}.port.number"), port.number);
            if port.target_port != 0 {
                check.port(format_args!("{field}.port.targetPort"), port.target_port);
            }
            if port.protocol == GatewayProtocol::Unset {
                let message = "the port needs a protocol";
                check.issue(format_args!("{field}.port.protocol"), message, "use HTTP, HTTPS, HTTP2, GRPC, TCP or TLS");
            }
        }
    }
    check_tls(check, field, server);
    if !server.default_endpoint.is_empty() {
        let message = "as in Istio, this has no effect at a gateway";
        check.warn(format_args!("{field}.defaultEndpoint"), message, "route the port by a VirtualService");
    }
    if !server.bind.is_empty() {
        check.ip(format_args!("{field}.bind"), &server.bind);
    }
    if server.hosts.is_empty() {
        check.issue(format_args!("{field}.hosts"), "a server needs at least one host", "use \"*\" for every host");
    }
    for (index, host) in server.hosts.iter().enumerate() {
        let field = format!("{field}.hosts[{index}]");
        let (namespace, host) = host.split_once('/').unwrap_or(("*", host));
        if !matches!(namespace, "*" | ".") && types::Namespace::parse(namespace).is_err() {
            let message = format!("{namespace:?} is not a valid namespace");
            check.issue(&field, message, "use NAMESPACE/HOST, \"*/HOST\" or \"./HOST\"");
        }
        check.host(field, host);
    }
}

fn check_tls(check: &mut Check, field: &str, server: &Server) {
    let field = format!("{field}.tls");
    let is_tls = matches!(server.protocol(), GatewayProtocol::Https | GatewayProtocol::Tls);
    let Some(tls) = &server.tls else {
        if is_tls {
            check.issue(field, "a server for HTTPS or TLS needs tls", "add mode and credentialName");
        }
        return;
    };
    if is_tls {
        tls.validate(check, &field);
    } else if *tls != (ServerTls { https_redirect: tls.https_redirect, ..ServerTls::default() })
        || server.protocol().is_tcp()
    {
        let message = "a server without TLS can only have httpsRedirect, and only for HTTP";
        check.issue(field, message, "use protocol HTTPS or TLS, or remove tls");
    }
}

/// The `Gateway` that `name` means in a virtual service of `namespace`: `NAME`, `NAMESPACE/NAME` or, in older files,
/// `NAME.NAMESPACE.svc.cluster.local`.
pub fn gateway_id(name: &str, namespace: &str) -> Id {
    let (namespace, name) = match (name.split_once('/'), types::names::service_of_host(name)) {
        (Some((".", own)), _) => (namespace, own),
        (Some((other, name)), _) | (None, Some((name, other))) => (other, name),
        (None, None) => (namespace, name),
    };
    Id { kind: Kind::Gateway, namespace: namespace.to_owned(), name: name.to_owned() }
}
