//! One endpoint: its address, its connection settings, and its state.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Instant,
};

use filters::{PeerLabels, Service, Workload};
use telemetry::{InternedPeer, PeerLabelsId, Telemetry};
use tls::SessionCache;
use tokio::sync::Notify;
use tokio_rustls::rustls::ClientConfig;
use xds::{EndpointId, Transport};

use super::{connector::Connector, outlier::OutlierState, pool::LazyPool};

/// One endpoint of a cluster.
#[derive(derive_more::Debug)]
#[debug("Endpoint {{ address: {address:?}, .. }}")]
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    /// See [`EndpointId::instance`].
    instance: Option<u64>,
    /// Names the endpoint in the cookie or header of a session, without showing its address. The key is the same in
    /// every proxy.
    pub(crate) session_key: u64,
    pub(crate) connector: Arc<Connector>,
    pub(crate) service: Arc<Service>,
    pub(crate) workload: Arc<Workload>,
    /// Requests and connections from this proxy that it serves now.
    pub(crate) active: AtomicU32,
    pub(crate) health: OutlierState,
    /// Notified to close the endpoint's connections when it stops answering health checks. It is set only with health
    /// checks, so that other connections need not poll it.
    pub(super) gone_silent: OnceLock<Arc<Notify>>,
    /// Whether it has chosen HTTP/1.1 when it was offered HTTP/2, as an Envoy does for multiplexed HTTP/1.1.
    pub(super) declines_http2: AtomicBool,
    /// The endpoint's connection pools, one for each worker.
    pub(crate) pools: Arc<[LazyPool]>,
    pub(super) tls_sessions: SessionCache<ClientConfig>,
    pub(crate) telemetry: Arc<Telemetry>,
    last_labels: parking_lot::Mutex<Option<InternedPeer>>,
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
            gone_silent: OnceLock::new(),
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
    pub(crate) fn labels(&self, principal: Option<String>) -> InternedPeer {
        let labels = self.intern_labels(principal.is_some(), principal.unwrap_or_default());
        *self.last_labels.lock() = Some(labels.clone());
        labels
    }

    /// The endpoint's labels before a response: those of its last connection, or without an identity.
    pub(crate) fn expected_labels(&self) -> PeerLabelsId {
        let mutual_tls = matches!(self.connector.settings.transport, Transport::Tls(_));
        self.last_labels.lock().get_or_insert_with(|| self.intern_labels(mutual_tls, String::new())).id
    }

    fn intern_labels(&self, mutual_tls: bool, principal: String) -> InternedPeer {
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
