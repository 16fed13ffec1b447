//! One type for everything that a route makes a proxy call through a cluster.

use crate::Source;

/// Something that a proxy calls: a backend, a mirror or an authorization service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Destination {
    /// The field that names the destination.
    pub source: Source,
    /// An FQDN, with aliases resolved. The service registry need not have it.
    pub host: String,
    /// The port of the service. It is 0 if it is the port that the client has called, and that port is not known.
    pub port: u16,
    /// Which endpoints of the host are meant.
    pub endpoints: Endpoints,
}

/// The endpoints of a destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Endpoints {
    /// All that the service registry has for the host.
    #[default]
    All,
    /// The subset with this name, from a `DestinationRule`.
    Subset(String),
    /// The workloads of one version of a `Rollout`.
    Version(String),
    /// The addresses that DNS has for a host outside the service registry.
    Dns {
        /// Whether the proxy originates TLS.
        has_tls: bool,
    },
    /// The address that the client has called. The destination has no host and no port.
    Passthrough,
}

impl Destination {
    /// All endpoints of a host in the service registry.
    pub fn new(source: Source, host: &str, port: u16) -> Self {
        Self { source, host: host.to_owned(), port, endpoints: Endpoints::All }
    }

    /// The address that the client has called.
    pub fn passthrough() -> Self {
        Self { endpoints: Endpoints::Passthrough, ..Self::default() }
    }

    /// The name of its subset in a `DestinationRule`.
    pub fn subset(&self) -> Option<&str> {
        if let Endpoints::Subset(name) = &self.endpoints { Some(name) } else { None }
    }
}
