//! One type for everything that a route or a listener makes a proxy call.

use crate::Source;

/// Something that a proxy calls: a backend, a mirror, an authorization service or an OIDC provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Destination {
    /// The field that names the destination.
    pub source: Source,
    /// An FQDN, with aliases resolved. The service registry need not have it.
    pub host: String,
    /// The port of the service. 0 stands for the port that the client has called, where the compiler does not know that
    /// port.
    pub port: u16,
    /// Which endpoints of the host are meant.
    pub endpoints: Endpoints,
}

/// The endpoints of a destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Endpoints {
    /// All endpoints that the service registry has for the host.
    #[default]
    All,
    /// The subset with this name, from a `DestinationRule`.
    Subset(String),
    /// The workloads of one version of a `Rollout`.
    Version(String),
    /// All endpoints that the service registry has for a UDP port of the host. They get datagrams in plaintext.
    Udp,
    /// The addresses that DNS has for the host. The proxy does not present its identity.
    Dns {
        /// Whether the proxy originates TLS.
        has_tls: bool,
        /// The addresses to which the proxy may connect. `None` if the proxy may connect to any address. Confinement
        /// sets the limits.
        limits: Option<AddressLimits>,
    },
    /// The address that the client has called. The destination has no host and no port.
    Passthrough,
    /// The cluster with this name, which only this proxy has, such as that of its own workload. The destination has no
    /// host and no port.
    Cluster(String),
}

/// The addresses to which a proxy connects for a name that a tenant has chosen. The proxy checks each resolved address.
///
/// Loopback, unspecified, link-local, multicast and metadata addresses are always refused, and so are the proxy's own
/// addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AddressLimits {
    /// Whether the addresses of private networks are refused.
    pub is_public_only: bool,
    /// More addresses and CIDR ranges that are refused: the nodes, pods and Services of the cluster.
    pub refused: Vec<String>,
    /// The exceptions from the two other fields: the addresses of the Service that the tenant may call.
    pub allowed: Vec<String>,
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

    /// The cluster with this name, which belongs to no host.
    pub fn cluster(name: impl Into<String>) -> Self {
        Self { endpoints: Endpoints::Cluster(name.into()), ..Self::default() }
    }

    /// Whether its cluster is one of those that the host has in the service registry, and that proxies share.
    pub fn is_in_registry(&self) -> bool {
        matches!(self.endpoints, Endpoints::All | Endpoints::Subset(_) | Endpoints::Version(_))
    }

    /// The name of the destination's subset in a `DestinationRule`, if the destination is a subset.
    pub fn subset(&self) -> Option<&str> {
        if let Endpoints::Subset(name) = &self.endpoints { Some(name) } else { None }
    }
}
