//! How the connections to the endpoints of a cluster are opened, and for how long they are reused.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use agent::{OriginalAddresses, WorkloadNetwork};
use codecs::http2::{WindowBudget, Windows};
use net::AddressFilter;
use tls::Credentials;
use xds::{Keepalive, Protocol, ProxyProtocol, Transport};

use super::{ClientAddresses, tls_origination::TlsClient};
use crate::{overload::UpstreamBudget, reauthentication::ROTATION_INTERVAL, tls_files::TlsFiles};

/// Opens connections to an endpoint. Endpoints of a cluster share it.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) settings: ConnectionSettings,
    pub(super) tls: ConnectorTls,
    /// Closes connections to endpoints whose certificates are revoked.
    pub(crate) credentials: Credentials,
    /// The network namespace of the endpoints. Only the workload's own ports may be in another one.
    pub(crate) network: WorkloadNetwork,
    pub(crate) window_budget: WindowBudget,
    pub(crate) upstream_budget: Arc<UpstreamBudget>,
}

/// How a [`Connector`] secures its connections.
#[derive(Clone)]
pub(super) enum ConnectorTls {
    Plain,
    Mesh(TlsClient),
    Origination(Arc<TlsFiles<TlsClient>>),
}

/// The settings that a [`Connector`] is built from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionSettings {
    pub(crate) transport: Transport,
    pub(crate) address_filter: AddressFilter,
    /// The endpoint's address of the other family, which is tried second. An application without a proxy may listen on
    /// only one.
    pub(crate) fallback_ip: Option<IpAddr>,
    /// Whether the endpoint is a sidecar of the mesh, and not an application with mutual TLS of its own.
    pub(crate) is_proxy: bool,
    /// Whether the endpoint gets a client's half-close without having negotiated that. A proxy of the mesh would cancel
    /// the request, and TLS 1.2 has no half-close.
    pub(crate) takes_half_close: bool,
    pub(crate) protocol: Protocol,
    pub(crate) connect_timeout: Duration,
    pub(crate) keepalive: Option<Keepalive>,
    pub(crate) idle_timeout: Duration,
    pub(crate) idle_max: usize,
    pub(crate) proxy_protocol: Option<ProxyProtocol>,
    pub(crate) requests_per_connection: Option<u32>,
    /// An older connection gets no more requests.
    pub(crate) max_connection_duration: Option<Duration>,
    /// The interval between pings, and their timeout.
    pub(crate) h2_keepalive: Option<(Duration, Duration)>,
    pub(crate) h2_streams_max: u32,
    pub(crate) h2_windows: Windows,
    pub(crate) head_bytes_max: usize,
}

/// What depends on the client that a connection was opened for. Only clients with an equal key share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PoolKey {
    original: Option<OriginalAddresses>,
    pub(super) names_instance: bool,
}

impl Connector {
    /// The addresses of a connection for this client, if they depend on the client.
    pub(super) fn original_addresses(&self, client: Option<ClientAddresses>) -> Option<OriginalAddresses> {
        let ClientAddresses { source, destination, is_in_mesh, .. } = client?;
        self.network.original_addresses(source.ip(), destination.ip(), is_in_mesh)
    }

    /// Which connections a client may share.
    pub(super) fn pool_key(&self, client: Option<ClientAddresses>) -> PoolKey {
        PoolKey {
            original: self.original_addresses(client),
            names_instance: client.is_some_and(|one| one.names_instance),
        }
    }

    /// Whether the cluster's settings drain connections, which can be as often as clients send requests.
    pub(super) fn limits_reuse(&self) -> bool {
        let settings = &self.settings;
        settings.proxy_protocol.is_some()
            || settings.requests_per_connection.is_some()
            || settings.max_connection_duration.is_some()
    }

    /// Whether a connection has reached its maximum number of requests or its max connection duration, or has expiring
    /// or rotated certificates.
    pub(super) fn should_drain(&self, served: u32, opened: Instant, certificates: Option<&CertificateExpiry>) -> bool {
        let settings = &self.settings;
        // With the PROXY protocol, a connection belongs to the client of its first request.
        settings.proxy_protocol.is_some()
            || settings.requests_per_connection.is_some_and(|max| served >= max)
            || settings.max_connection_duration.is_some_and(|max| opened.elapsed() >= max)
            || certificates.is_some_and(|expiry| expiry.should_drain(&self.credentials))
    }
}

/// How long the certificates of a mutual TLS connection allow new requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct CertificateExpiry {
    /// When the certificate that the proxy has presented expires.
    own_not_after: SystemTime,
    /// When the connection stops taking requests: after half of the validity that was left at the handshake. The last
    /// request has the other half.
    drain_at: SystemTime,
    peer_root: tls::RootId,
    handshake: SystemTime,
}

impl CertificateExpiry {
    pub(super) fn new(own_not_after: SystemTime, peer_not_after: SystemTime, peer_root: tls::RootId) -> Self {
        let now = SystemTime::now();
        let left = own_not_after.min(peer_not_after).duration_since(now).unwrap_or_default();
        Self { own_not_after, drain_at: now + left / 2, peer_root, handshake: now }
    }

    /// Whether the connection should be replaced. That is also so after a renewal, since the new one would last longer,
    /// and while the peer's CA is superseded, since its removal closes the connection.
    pub(super) fn should_drain(&self, credentials: &Credentials) -> bool {
        let now = SystemTime::now();
        now >= self.drain_at
            || credentials.not_after() != Some(self.own_not_after)
            || (now >= self.handshake + ROTATION_INTERVAL && credentials.is_superseded(self.peer_root))
    }
}

/// The HTTP version that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpVersion {
    H1,
    H2,
    Negotiated,
}
