//! The connection pool of one worker for one endpoint.
//!
//! - Besides the pool's worker, only the occasional eviction of idle connections locks the pool, so requests do not
//!   wait for the lock.
//! - A connection returns to the pool only after its request was sent and its response was read completely.
//! - A connection gets no more requests well before a certificate of its handshake expires. Those in flight continue.
//! - Requests that wait for an HTTP/2 connection share one attempt to open it, and its failure.
//! - An HTTP/2 connection carries the exclusive streams of one downstream connection at a time. Otherwise one client's
//!   unread upload could use up the server's flow control window for the whole connection, and stall the other clients.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use codecs::BufferedSocket;
use parking_lot::Mutex;
use telemetry::{PeerLabelsId, peer_metadata};
use tokio::{
    sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard},
    time::timeout,
};
use xds::TcpTimeouts;

use super::{
    BreakerResource, ClientAddresses, Cluster, ConnectFailure, DownstreamContext, Endpoint, Permit, PinnedConnections,
    SendFailure,
    connect::CertificateExpiry,
    endpoint::{Connector, InFlightGuard, LazyPool, PoolKey},
    http1_client::Client,
    http2_client,
};
use crate::overload::UpstreamPermit;

/// Idle and shared connections.
#[derive(Default)]
pub(crate) struct Pool {
    state: Mutex<PoolState>,
    open: AtomicU32,
    /// Notified when a connection returns or closes, or a stream closes.
    freed: Arc<Notify>,
}

/// Identifies the downstream connection of an exclusive stream: any stream of a sidecar's HTTP/2 client, and an upload
/// at a gateway or an inbound port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DownstreamId(usize);

impl DownstreamId {
    /// Each downstream connection has its own `PinnedConnections`, which its requests keep alive.
    pub(crate) fn of(connection: &Arc<PinnedConnections>) -> Self {
        Self(Arc::as_ptr(connection).addr())
    }
}

/// Held by the one attempt to open an HTTP/2 connection, with the last failure. Requests that wait for it share its
/// result.
type ConnectLock = AsyncMutex<Option<FailedAttempt>>;

/// An attempt to connect that has failed.
struct FailedAttempt {
    ended: Instant,
    failure: Arc<ConnectFailure>,
}

#[derive(Default)]
struct PoolState {
    #[expect(clippy::vec_box, reason = "a pooled connection takes the box as it is")]
    idle: Vec<Box<Http1Connection>>,
    h2: Vec<Arc<Http2Connection>>,
    /// Downstream connections with exclusive streams need an upstream connection each, and connect in parallel. So do
    /// calls that name the instance, which may fail for that.
    connect_locks: HashMap<(Option<DownstreamId>, bool), Weak<ConnectLock>>,
}

/// An HTTP/1.1 connection.
pub(crate) struct Http1Connection {
    pub(crate) client: Client,
    pub(crate) labels: PeerLabelsId,
    /// The address at the time of connecting. The endpoint's address may have changed since.
    pub(crate) address: SocketAddr,
    /// Whether the connection has begun with the peer metadata, so that its requests need none.
    pub(super) has_metadata: bool,
    /// The client that has authenticated on it. It never returns to the pool.
    pub(super) owner: Option<Weak<PinnedConnections>>,
    key: PoolKey,
    certificates: Option<CertificateExpiry>,
    served: u32,
    opened: Instant,
    since: Instant,
    open: OpenConnectionGuard,
}

/// An HTTP/2 connection, shared by its streams.
pub(crate) struct Http2Connection {
    pub(super) client: http2_client::Client,
    pub(crate) labels: PeerLabelsId,
    pub(crate) address: SocketAddr,
    /// Whether the connection has begun with the peer metadata, so that its requests need none.
    pub(super) has_metadata: bool,
    key: PoolKey,
    certificates: Option<CertificateExpiry>,
    served: AtomicU32,
    /// The exclusive streams, and the [`DownstreamId`] of their client if there are any.
    exclusive_streams: AtomicU32,
    downstream_id: AtomicUsize,
    opened: Instant,
    /// When the last request finished: milliseconds after `opened`.
    last_end: AtomicU64,
    /// The `freed` signal of its pool.
    freed: Arc<Notify>,
}

impl Http1Connection {
    pub(super) fn is_usable(&self, connector: &Connector) -> bool {
        !connector.should_drain(self.served, self.opened, self.certificates.as_ref()) && self.client.is_reusable()
    }
}

impl Http2Connection {
    fn is_usable(&self, connector: &Connector) -> bool {
        !connector.should_drain(self.served.load(Relaxed), self.opened, self.certificates.as_ref())
            && self.client.is_reusable()
    }

    /// Counts a new stream.
    fn begin(self: &Arc<Self>, downstream_id: Option<DownstreamId>) -> Stream {
        self.client.streams.fetch_add(1, Relaxed);
        self.served.fetch_add(1, Relaxed);
        if let Some(DownstreamId(number)) = downstream_id {
            self.exclusive_streams.fetch_add(1, Relaxed);
            self.downstream_id.store(number, Relaxed);
        }
        Stream { connection: self.clone(), is_exclusive: downstream_id.is_some() }
    }

    fn downstream_id(&self) -> Option<DownstreamId> {
        (self.exclusive_streams.load(Relaxed) > 0).then(|| DownstreamId(self.downstream_id.load(Relaxed)))
    }

    fn is_idle(&self, now: Instant, limit: Duration) -> bool {
        let since = self.opened + Duration::from_millis(self.last_end.load(Relaxed));
        self.client.streams.load(Relaxed) == 0 && now.saturating_duration_since(since) >= limit
    }
}

/// A connection that a request may use.
pub(crate) enum Checkout {
    H1(Box<Http1Connection>),
    H2(Stream),
}

/// Guard of one stream of a shared connection.
pub(crate) struct Stream {
    pub(crate) connection: Arc<Http2Connection>,
    is_exclusive: bool,
}

impl Drop for Stream {
    fn drop(&mut self) {
        let now = u64::try_from(self.connection.opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.connection.last_end.store(now, Relaxed);
        self.connection.client.streams.fetch_sub(1, Relaxed);
        self.connection.exclusive_streams.fetch_sub(self.is_exclusive.into(), Relaxed);
        self.connection.freed.notify_one();
    }
}

/// The HTTP version that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpVersion {
    H1,
    H2,
    Negotiated,
}

impl Pool {
    /// Closes connections that have been idle for too long, and those that the endpoint has closed.
    pub(crate) fn sweep(&self, now: Instant, connector: &Connector) {
        let mut state = self.state.lock();
        let idle = connector.settings.idle_timeout;
        let expired = |connection: &Http1Connection| now.saturating_duration_since(connection.since) >= idle;
        state.idle.retain_mut(|connection| {
            !expired(connection) && connection.is_usable(connector) && connection.client.is_idle()
        });
        state.connect_locks.retain(|_, lock| lock.strong_count() > 0);
        let mut unused = 0;
        state.h2.retain(|connection| {
            let is_wanted = connection.is_usable(connector) && !connection.is_idle(now, idle);
            let is_unused = is_wanted && connection.client.streams.load(Relaxed) == 0;
            unused += usize::from(is_unused);
            is_wanted && !(is_unused && unused > connector.settings.idle_max.max(1))
        });
        // Nothing else wakes them when a connection starts draining, or when another pool frees a permit.
        self.freed.notify_waiters();
    }

    /// An open connection that can take another request.
    fn reuse(
        &self,
        version: HttpVersion,
        key: PoolKey,
        downstream_id: Option<DownstreamId>,
        connector: &Connector,
    ) -> Option<Checkout> {
        let shared = || self.share_h2(key, downstream_id, connector).map(Checkout::H2);
        let idle = || self.take_idle(key, connector).map(Checkout::H1);
        match version {
            HttpVersion::H1 => idle(),
            HttpVersion::H2 => shared(),
            HttpVersion::Negotiated => shared().or_else(idle),
        }
    }

    /// Takes the most recently used connection (LIFO). It is the least likely to be closed soon.
    fn take_idle(&self, key: PoolKey, connector: &Connector) -> Option<Box<Http1Connection>> {
        let idle = &mut self.state.lock().idle;
        loop {
            let position = idle.iter().rposition(|connection| connection.key == key)?;
            let connection = idle.remove(position);
            if connection.is_usable(connector) {
                return Some(connection);
            }
        }
    }

    fn share_h2(&self, key: PoolKey, downstream_id: Option<DownstreamId>, connector: &Connector) -> Option<Stream> {
        let all = &mut self.state.lock().h2;
        loop {
            let position = |is_allowed: &dyn Fn(&Http2Connection) -> bool| {
                all.iter().position(|one| {
                    one.key == key && is_allowed(one) && one.client.has_capacity(connector.settings.h2_streams_max)
                })
            };
            // The client's own connection comes first, so that it does not occupy all idle ones.
            let found = position(&|one| downstream_id.is_none() || one.downstream_id() == downstream_id)
                .or_else(|| position(&|one| one.downstream_id().is_none()))?;
            if all[found].is_usable(connector) {
                return Some(all[found].begin(downstream_id));
            }
            all.remove(found);
        }
    }

    /// Closes a connection without requests. Returns whether its permit is free immediately. That of HTTP/2 is when its
    /// task has exited.
    fn evict_idle(&self) -> bool {
        let mut state = self.state.lock();
        if state.idle.pop().is_some() {
            return true;
        }
        if let Some(unused) = state.h2.iter().rposition(|one| one.client.streams.load(Relaxed) == 0) {
            state.h2.remove(unused);
        }
        false
    }

    fn connect_lock(&self, downstream_id: Option<DownstreamId>, key: PoolKey) -> Arc<ConnectLock> {
        let key = (downstream_id, key.names_instance);
        let locks = &mut self.state.lock().connect_locks;
        locks.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let lock = Arc::default();
            locks.insert(key, Arc::downgrade(&lock));
            lock
        })
    }
}

impl Endpoint {
    /// Takes an idle connection, or shares one.
    pub(super) fn reuse(
        &self,
        worker: usize,
        version: HttpVersion,
        downstream: &DownstreamContext<'_>,
    ) -> Option<Checkout> {
        let key = self.connector.pool_key(downstream.addresses);
        self.pools[worker].reuse(version, key, downstream.downstream_id, &self.connector)
    }

    /// Opens a connection for a request that could not [`reuse`](Self::reuse) one, or waits until one is free.
    pub(crate) async fn checkout(
        self: &Arc<Self>,
        worker: usize,
        version: HttpVersion,
        cluster: &Cluster,
        downstream: &DownstreamContext<'_>,
    ) -> Result<Checkout, SendFailure> {
        let (breakers, thresholds) = (&cluster.breakers, &cluster.config.thresholds);
        let DownstreamContext { addresses: client, mut downstream_id, .. } = *downstream;
        let pool = &self.pools[worker];
        let connector = &*self.connector;
        let key = connector.pool_key(client);
        // Only a request that has to wait for a connection counts as pending, as for Envoy's `max_pending_requests`.
        let Some(_pending) = breakers.acquire(BreakerResource::Pending, thresholds.pending) else {
            // Sharing another client's connection is better than failing.
            return pool.reuse(version, key, None, connector).ok_or(SendFailure::Overflow);
        };
        let arrived = Instant::now();
        // One HTTP/2 connection serves many requests, so a burst must not open one each: they queue behind one attempt.
        // HTTP/1.1 requests need a connection each, and connect in parallel.
        let mut connect_lock = match version {
            HttpVersion::H1 => None,
            HttpVersion::H2 | HttpVersion::Negotiated => Some(pool.connect_lock(downstream_id, key).lock_owned().await),
        };
        loop {
            if version == HttpVersion::Negotiated && self.declines_http2.load(Relaxed) {
                connect_lock = None;
            }
            // A connection may have been opened or returned while this request waited.
            if let Some(open) = pool.reuse(version, key, downstream_id, connector) {
                return Ok(open);
            }
            // An attempt that failed while this request waited is its failure too. Otherwise the last of N waiters
            // would fail only after N connect timeouts. An older failure says nothing about the endpoint now.
            if let Some(Some(failed)) = connect_lock.as_deref()
                && failed.ended > arrived
            {
                return Err(SendFailure::Connect(failed.failure.clone()));
            }
            // As in Envoy, each worker may always open one connection, even beyond the circuit breaker's limit.
            // Otherwise the idle connections of other workers, which this one cannot use, could starve it.
            // An HTTP/2 connection that a certificate or a GOAWAY has draining does not count: its streams may last for
            // hours. Nor does one whose grown windows allow only a few streams.
            let counts =
                |one: &Arc<Http2Connection>| one.key == key && one.is_usable(connector) && one.client.has_window();
            let has_h2 = || pool.state.lock().h2.iter().any(counts);
            let first =
                pool.open.load(Relaxed) == 0 || (version == HttpVersion::H2 && !connector.limits_reuse() && !has_h2());
            // Exclusive connections leave half of the limit to requests that cannot share one.
            let may_share = downstream_id.is_some() && connect_lock.is_some();
            let limit = if may_share { thresholds.connections / 2 } else { thresholds.connections };
            let permit = match breakers.acquire(BreakerResource::Connections, limit) {
                Some(permit) => Some(permit),
                // Beyond that, clients share connections after all, and one attempt to open them.
                None if may_share => {
                    downstream_id = None;
                    connect_lock = Some(pool.connect_lock(None, key).lock_owned().await);
                    continue;
                }
                None if first => Some(breakers.acquire_unchecked(BreakerResource::Connections)),
                None => None,
            };
            if let Some(permit) = permit {
                let open = OpenConnectionGuard::new(self, worker, permit);
                let opening = Box::pin(self.clone().open(version, open, client, downstream_id));
                let opened = match connect_lock {
                    None => opening.await.map_err(Arc::new),
                    Some(connect_lock) => open_shared(opening, connect_lock).await,
                };
                return opened.map_err(SendFailure::Connect);
            }
            // The circuit breaker allows no further connection. An idle one that this request cannot use is evicted for
            // it, or else one will be returned or closed.
            if !pool.evict_idle() {
                pool.freed.notified().await;
            }
        }
    }

    /// Opens a connection that is never reused.
    pub(crate) async fn tunnel(
        self: &Arc<Self>,
        worker: usize,
        cluster: &Cluster,
        request: Permit,
        client: Option<ClientAddresses>,
    ) -> Result<(BufferedSocket, PooledConnection, PeerLabelsId), SendFailure> {
        let permit = cluster.breakers.acquire(BreakerResource::Connections, cluster.config.thresholds.connections);
        let open = OpenConnectionGuard::new(self, worker, permit.ok_or(SendFailure::Overflow)?);
        let in_flight = self.track_in_flight();
        let connected =
            cluster.open_stream(self, client).await.map_err(|failure| SendFailure::Connect(failure.into()))?;
        let labels = self.labels(connected.peer.map(|peer| peer.to_string()));
        let pooled = PooledConnection {
            held: None,
            worker,
            in_flight,
            _request: request,
            tunnel: Some(Box::new((open, cluster.config.tcp.timeouts))),
        };
        Ok((BufferedSocket::new(connected.io), pooled, labels))
    }

    async fn open(
        self: Arc<Self>,
        version: HttpVersion,
        open: OpenConnectionGuard,
        client: Option<ClientAddresses>,
        downstream_id: Option<DownstreamId>,
    ) -> Result<Checkout, ConnectFailure> {
        let worker = open.worker;
        let settings = &self.connector.settings;
        let connected = self.connect(Some(version), client).await?;
        let address = self.address;
        let key = self.connector.pool_key(client);
        let labels = self.labels(connected.peer.map(|peer| peer.to_string()));
        let has_metadata = peer_metadata::is_negotiated(connected.io.alpn_protocol());
        let h2 = version == HttpVersion::H2 || (version == HttpVersion::Negotiated && connected.io.negotiated_h2());
        if version == HttpVersion::Negotiated {
            self.declines_http2.store(!h2, Relaxed);
        }
        let resets_on_close = self.connector.upstream_budget.is_gateway;
        if h2 {
            if resets_on_close {
                connected.io.socket().set_linger(None)?;
            }
            let handshake = http2_client::Client::handshake(connected.io, &self.connector);
            let handshake = timeout(settings.connect_timeout, handshake).await.map_err(|_| ConnectFailure::Timeout)?;
            let (client, connection) = handshake.map_err(ConnectFailure::Http)?;
            drive(open, address, connection);
            let connection = Arc::new(Http2Connection {
                client,
                labels,
                address,
                has_metadata,
                key,
                certificates: connected.certificates,
                served: AtomicU32::new(0),
                exclusive_streams: AtomicU32::new(0),
                downstream_id: AtomicUsize::new(0),
                opened: Instant::now(),
                last_end: AtomicU64::new(0),
                freed: self.pools[worker].freed.clone(),
            });
            let stream = connection.begin(downstream_id);
            self.pools[worker].state.lock().h2.push(connection);
            self.pools[worker].freed.notify_one();
            return Ok(Checkout::H2(stream));
        }
        let client = Client::new(connected.io, settings.head_bytes_max, resets_on_close);
        Ok(Checkout::H1(Box::new(Http1Connection {
            client,
            labels,
            address,
            has_metadata,
            owner: None,
            key,
            certificates: connected.certificates,
            served: 0,
            opened: Instant::now(),
            since: Instant::now(),
            open,
        })))
    }
}

/// Runs an attempt that other requests wait for. It is a task of the worker, so that it continues if its own request is
/// cancelled: otherwise each waiter would start over with a whole connect timeout. Envoy's pools do the same.
async fn open_shared(
    opening: impl Future<Output = Result<Checkout, ConnectFailure>> + Send + 'static,
    mut connect_lock: OwnedMutexGuard<Option<FailedAttempt>>,
) -> Result<Checkout, Arc<ConnectFailure>> {
    let attempt = tokio::spawn(async move {
        let opened = opening.await.map_err(Arc::new);
        if let Err(failure) = &opened {
            *connect_lock = Some(FailedAttempt { ended: Instant::now(), failure: failure.clone() });
        }
        opened
    });
    attempt.await.unwrap_or_else(|panic| Err(Arc::new(io::Error::other(panic).into())))
}

/// Runs a connection on the worker's runtime until it closes.
fn drive(
    open: OpenConnectionGuard,
    endpoint: SocketAddr,
    connection: impl Future<Output = Result<(), h2::Error>> + Send + 'static,
) {
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%endpoint, %error, "upstream connection closed");
        }
        drop(open);
    });
}

/// Guard of an open connection, which the pool and the circuit breaker count.
struct OpenConnectionGuard {
    /// Weak, because idle connections are stored in these pools: a strong reference would be a cycle.
    pools: Weak<[LazyPool]>,
    worker: usize,
    _permit: Permit,
    _budget: UpstreamPermit,
}

impl OpenConnectionGuard {
    fn new(endpoint: &Endpoint, worker: usize, permit: Permit) -> Self {
        endpoint.pools[worker].open.fetch_add(1, Relaxed);
        let budget = endpoint.connector.upstream_budget.acquire();
        Self { pools: Arc::downgrade(&endpoint.pools), worker, _permit: permit, _budget: budget }
    }
}

impl Drop for OpenConnectionGuard {
    fn drop(&mut self) {
        if let Some(pools) = self.pools.upgrade() {
            let pool = &pools[self.worker];
            pool.open.fetch_sub(1, Relaxed);
            pool.freed.notify_one();
        }
    }
}

/// A connection in use by one request, until its response has been read.
pub(crate) struct PooledConnection {
    held: Option<Checkout>,
    worker: usize,
    in_flight: InFlightGuard,
    _request: Permit,
    /// Counts a connection that has become a tunnel.
    tunnel: Option<Box<(OpenConnectionGuard, TcpTimeouts)>>,
}

impl PooledConnection {
    pub(crate) fn new(held: Checkout, worker: usize, in_flight: InFlightGuard, request: Permit) -> Self {
        Self { held: Some(held), worker, in_flight, _request: request, tunnel: None }
    }

    /// The timeouts of a tunnel. The cluster's TCP settings apply to CONNECT, not to an upgraded request.
    pub(crate) fn timeouts(&self) -> TcpTimeouts {
        self.tunnel.as_deref().map(|(_, timeouts)| *timeouts).unwrap_or_default()
    }

    /// The connection, if it is HTTP/1.1.
    pub(crate) fn h1(&mut self) -> Option<&mut Client> {
        match &mut self.held {
            Some(Checkout::H1(connection)) => Some(&mut connection.client),
            _ => None,
        }
    }

    /// The bytes that are left of a response over HTTP/1.1, if that is known.
    pub(crate) fn bytes_left(&self) -> Option<u64> {
        match &self.held {
            Some(Checkout::H1(connection)) => connection.client.left(),
            _ => None,
        }
    }

    /// Takes the byte stream out of a connection that has switched to another protocol.
    pub(crate) fn take_socket(&mut self) -> Option<BufferedSocket> {
        let Some(Checkout::H1(connection)) = self.held.take_if(|held| matches!(held, Checkout::H1(_))) else {
            return None;
        };
        let Http1Connection { client, open, .. } = *connection;
        self.tunnel = Some(Box::new((open, TcpTimeouts::default())));
        Some(client.into_socket())
    }

    /// Returns the connection to the pool, after the response was read completely.
    pub(crate) fn finish(&mut self) {
        if let Some(Checkout::H2(stream)) = &self.held {
            return stream.connection.client.finish();
        }
        let Some(Checkout::H1(mut connection)) = self.held.take_if(|held| matches!(held, Checkout::H1(_))) else {
            return;
        };
        let endpoint = &self.in_flight.0;
        let connector = &endpoint.connector;
        connection.served += 1;
        connection.since = Instant::now();
        // The pool checks the certificates in its sweep and before each reuse. Nothing sweeps a pinned connection.
        let certificates = connection.certificates.as_ref().filter(|_| connection.owner.is_some());
        let draining = connector.should_drain(connection.served, connection.opened, certificates);
        let pool = &endpoint.pools[self.worker];
        // Bytes left over from an incomplete exchange would be read as the response to the next request.
        if !draining && connection.client.is_complete() {
            connection.client.release_buffers();
            match connection.owner.as_ref().map(Weak::upgrade) {
                Some(Some(owner)) => owner.put(endpoint.clone(), connection),
                Some(None) => {}
                None => {
                    let mut state = pool.state.lock();
                    if state.idle.len() < connector.settings.idle_max && connection.client.is_shareable() {
                        state.idle.push(connection);
                    }
                }
            }
        }
        // Also if the connection was not kept: a waiting request can then open a new one.
        pool.freed.notify_one();
    }
}
