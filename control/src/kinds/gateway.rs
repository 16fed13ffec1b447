//! Istio's `Gateway`.

mod tls;

use std::collections::BTreeMap;

use super::{
    ConfigKind, Names,
    names::{NETWORKING, NETWORKING_VERSIONS},
};
use crate::{
    model::{
        Code,
        field::{choice, message},
    },
    validate::{Check, MeshIndex, References},
};

pub(crate) use self::tls::{ServerTls, TlsMode, TlsProtocol};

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
    #[expect(clippy::struct_field_names, reason = "the names are those of Istio")]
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
    pub(crate) fn is_tcp(self) -> bool {
        matches!(self, Self::Tcp | Self::Mongo)
    }
}

impl Server {
    pub(crate) fn protocol(&self) -> GatewayProtocol {
        self.port.as_ref().map(|port| port.protocol).unwrap_or_default()
    }

    /// The TLS settings of a server for HTTPS or TLS.
    pub(crate) fn tls(&self) -> Option<&ServerTls> {
        let is_tls = matches!(self.protocol(), GatewayProtocol::Https | GatewayProtocol::Tls);
        self.tls.as_ref().filter(|_| is_tls)
    }

    pub(crate) fn redirects_to_https(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.https_redirect)
    }

    /// Whether clients need a certificate.
    pub(crate) fn needs_client_certificate(&self) -> bool {
        self.tls().is_some_and(ServerTls::needs_client_certificate)
    }

    /// The hosts without the namespaces that may use them.
    pub(crate) fn host_names(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().map(|host| host.split_once('/').map_or(host.as_str(), |(_, host)| host))
    }
}

impl ConfigKind for Gateway {
    const NAMES: Names =
        Names { kind: "Gateway", group: NETWORKING, versions: NETWORKING_VERSIONS, plural: "gateways", short: &["gw"] };

    fn validate(&self, check: &mut Check) {
        check.labels("spec.selector", &self.selector);
        if self.servers.is_empty() {
            check.issue("spec.servers", "a Gateway needs at least one server", "");
        }
        for (index, server) in self.servers.iter().enumerate() {
            check_server(check, &format!("spec.servers[{index}]"), server);
        }
    }

    /// Finds ports that another server already uses for another protocol.
    fn check_references(mesh: &MeshIndex<'_>, references: &mut References) {
        let gateways = mesh.snapshot.oldest_first::<Self>();
        for (at, (stored, gateway)) in gateways.iter().enumerate() {
            let older = gateways[..at].iter().filter(|(_, other)| may_share_proxy(gateway, other));
            let older: Vec<_> =
                older.flat_map(|(other, spec)| spec.servers.iter().map(move |server| (*other, server))).collect();
            for (index, server) in gateway.servers.iter().enumerate() {
                let own = gateway.servers[..index].iter().map(|server| (*stored, server));
                for (other, earlier) in older.iter().copied().chain(own) {
                    let Some((field, message)) = conflict(server, earlier) else { continue };
                    let message = format!("{} already {message}", other.id());
                    references.coded(
                        Code::ConflictingGateways,
                        stored.id(),
                        format!("spec.servers[{index}].{field}"),
                        message,
                        "use another one",
                    );
                }
            }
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

/// Why two servers of one proxy cannot listen at the same time: the field, and what the earlier one does. HTTP servers
/// can share a port, since the host of a request tells them apart. So can TLS servers, by the server name that clients
/// ask for.
fn conflict(server: &Server, earlier: &Server) -> Option<(&'static str, String)> {
    let (one, other) = (server.port.as_ref()?, earlier.port.as_ref()?);
    let listens_at = |port: &Port| if port.target_port == 0 { port.number } else { port.target_port };
    let port = listens_at(one);
    if port != listens_at(other) || server.bind != earlier.bind {
        return None;
    }
    match (server.tls(), earlier.tls()) {
        (Some(tls), Some(others)) => {
            let is_same = tls == others && one.protocol == other.protocol;
            let host = server.host_names().find(|host| earlier.host_names().any(|other| other == *host));
            let host = host.filter(|_| !is_same)?;
            Some(("hosts", format!("has other TLS settings for host {host:?} of port {port}")))
        }
        (None, None) if !one.protocol.is_tcp() && !other.protocol.is_tcp() => None,
        _ => Some(("port", format!("listens on port {port}"))),
    }
}

/// Whether one proxy could have the labels of both selectors.
fn may_share_proxy(left: &Gateway, right: &Gateway) -> bool {
    left.selector.iter().all(|(key, value)| right.selector.get(key).is_none_or(|other| other == value))
}
