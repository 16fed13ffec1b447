//! One endpoint: its address, its connection settings, and its state.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use agent::{OriginalAddresses, WorkloadNetwork};
use codecs::http2::{WindowBudget, Windows};
use net::AddressFilter;
use telemetry::{PeerLabelsId, Telemetry};
use tls::{Credentials, SessionCache};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, pki_types::ServerName},
};
use xds::{EndpointId, Keepalive, PeerLabels, Protocol, ProxyProtocol, Service, Transport, Workload};

use super::{
    ClientAddresses, connect::CertificateExpiry, outlier::OutlierState, pool::Pool,
    tls_origination::TlsOriginationError,
};
use crate::overload::UpstreamBudget;

/// Opens connections to an endpoint. Endpoints of a cluster share it.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) settings: ConnectionSettings,
    /// `Err`: why no connection can be made, such as a missing file.
    pub(crate) tls: Result<Option<(TlsConnector, ServerName<'static>)>, Arc<TlsOriginationError>>,
    /// Closes connections to endpoints whose certificates are revoked.
    pub(crate) credentials: Credentials,
    /// The network namespace of the endpoints. Only the workload's own ports may be in another one.
    pub(crate) network: WorkloadNetwork,
    pub(crate) window_budget: WindowBudget,
    pub(crate) upstream_budget: Arc<UpstreamBudget>,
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

/// A pool is allocated on its first use, because a large gateway has many endpoints that a worker never calls.
pub(crate) type LazyPool = LazyLock<Box<Pool>>;

/// One endpoint of a cluster.
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    /// See [`EndpointId::instance`].
    instance: Option<u64>,
    /// Names it in the cookie or header of a session, without showing its address. It is the same in every proxy.
    pub(crate) session_key: u64,
    pub(crate) connector: Arc<Connector>,
    pub(crate) service: Arc<Service>,
    pub(crate) workload: Arc<Workload>,
    /// Requests and connections from this proxy that it serves now.
    pub(crate) active: AtomicU32,
    pub(crate) health: OutlierState,
    /// Whether it has chosen HTTP/1.1 when it was offered HTTP/2, as an Envoy does for multiplexed HTTP/1.1.
    pub(super) declines_http2: AtomicBool,
    /// One for each worker.
    pub(crate) pools: Arc<[LazyPool]>,
    pub(super) tls_sessions: SessionCache<ClientConfig>,
    pub(crate) telemetry: Arc<Telemetry>,
    last_labels: parking_lot::Mutex<Option<PeerLabelsId>>,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Endpoint {
    pub(crate) fn new(
        EndpointId { address, instance }: EndpointId,
        connector: Arc<Connector>,
        service: Arc<Service>,
        workload: Arc<Workload>,
        telemetry: Arc<Telemetry>,
        epoch: Instant,
    ) -> Self {
        let pools = (0..telemetry.workers()).map(|_| LazyPool::default()).collect();
        Self {
            address,
            instance,
            session_key: instance.unwrap_or_else(|| xds::xxhash(0, address.to_string().as_bytes())),
            connector,
            service,
            workload,
            active: AtomicU32::new(0),
            health: OutlierState::new(epoch),
            declines_http2: AtomicBool::new(false),
            pools,
            tls_sessions: SessionCache::default(),
            telemetry,
            last_labels: parking_lot::Mutex::default(),
        }
    }

    pub(crate) fn id(&self) -> EndpointId {
        EndpointId { address: self.address, instance: self.instance }
    }

    /// Whether it is a sidecar that may accept multiplexed HTTP/1.1.
    pub(super) fn may_multiplex(&self) -> bool {
        self.connector.settings.is_proxy && !self.declines_http2.load(Relaxed)
    }

    /// The same endpoint at a new address. Its open connections stay in use.
    pub(crate) fn with_address(&self, address: SocketAddr, epoch: Instant) -> Self {
        let new = Self::new(
            address.into(),
            self.connector.clone(),
            self.service.clone(),
            self.workload.clone(),
            self.telemetry.clone(),
            epoch,
        );
        Self { pools: self.pools.clone(), ..new }
    }

    /// The endpoint, as telemetry labels it.
    pub(crate) fn labels(&self, principal: Option<String>) -> PeerLabelsId {
        let labels = self.intern_labels(principal.is_some(), principal.unwrap_or_default());
        *self.last_labels.lock() = Some(labels);
        labels
    }

    /// The endpoint's labels before a response: those of its last connection, or without an identity.
    pub(crate) fn expected_labels(&self) -> PeerLabelsId {
        let mutual_tls = matches!(self.connector.settings.transport, Transport::Tls(_));
        *self.last_labels.lock().get_or_insert_with(|| self.intern_labels(mutual_tls, String::new()))
    }

    fn intern_labels(&self, mutual_tls: bool, principal: String) -> PeerLabelsId {
        let workload = Workload::clone(&self.workload);
        let service = Service::clone(&self.service);
        self.telemetry.peer_labels(PeerLabels { workload, service, principal, mutual_tls })
    }

    /// Counts one more request or connection, until the guard is dropped.
    pub(crate) fn track_in_flight(self: &Arc<Self>) -> InFlightGuard {
        self.active.fetch_add(1, Relaxed);
        InFlightGuard(self.clone())
    }
}

/// Guard of one request or connection that an endpoint serves.
pub(crate) struct InFlightGuard(pub(crate) Arc<Endpoint>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Relaxed);
    }
}
