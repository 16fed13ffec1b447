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
    net::SocketAddr,
    sync::{
        Arc, LazyLock, Weak,
        atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use telemetry::InternedPeer;
use tokio::sync::{Mutex as AsyncMutex, Notify};

use super::{
    ConnectFailure, Permit,
    connector::{CertificateExpiry, Connector, HttpVersion, PoolKey},
    http1_client::Client,
    http2_client,
};
use crate::overload::UpstreamPermit;

/// A pool is allocated on its first use, because a large gateway has many endpoints that a worker never calls.
pub(crate) type LazyPool = LazyLock<Box<Pool>>;

/// Idle and shared connections.
#[derive(Default)]
pub(crate) struct Pool {
    state: Mutex<PoolState>,
    open: AtomicU32,
    /// Notified when a connection returns or closes, or a stream closes.
    pub(super) freed: Arc<Notify>,
}

/// Identifies the downstream connection of an exclusive stream: any stream of a sidecar's HTTP/2 client, and an upload
/// at a gateway or an inbound port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct DownstreamId(usize);

impl DownstreamId {
    /// An ID is never reused, because an attempt to connect may outlive its downstream connection.
    pub(crate) fn unique() -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        Self(NEXT.fetch_add(1, Relaxed))
    }
}

/// Held by the one attempt to open an HTTP/2 connection, with the last failure. Requests that wait for it share its
/// result.
pub(super) type ConnectLock = AsyncMutex<Option<FailedAttempt>>;

/// An attempt to connect that has failed.
pub(super) struct FailedAttempt {
    pub(super) ended: Instant,
    pub(super) failure: Arc<ConnectFailure>,
}

#[derive(Default)]
struct PoolState {
    #[expect(clippy::vec_box, reason = "a pooled connection takes the box as it is")]
    idle: Vec<Box<Http1Connection>>,
    h2: Vec<Arc<Http2Connection>>,
    /// The locks by which requests share an attempt to connect. Downstream connections with exclusive streams need an
    /// upstream connection each, so each has its own lock. Calls that name the instance have a separate lock too,
    /// because a wrong name fails only their handshake.
    connect_locks: HashMap<(Option<DownstreamId>, bool), Weak<ConnectLock>>,
}

/// What the handshake of a new connection has established, for either version of HTTP.
pub(super) struct ConnectionFacts {
    pub(super) labels: InternedPeer,
    pub(super) address: SocketAddr,
    pub(super) has_metadata: bool,
    pub(super) key: PoolKey,
    pub(super) certificates: Option<CertificateExpiry>,
}

/// An HTTP/1.1 connection.
pub(crate) struct Http1Connection {
    pub(crate) client: Client,
    pub(crate) labels: InternedPeer,
    /// The address at the time of connecting. The endpoint's address may have changed since.
    pub(crate) address: SocketAddr,
    /// Whether the connection has begun with the peer metadata, so that its requests need none.
    pub(super) has_metadata: bool,
    key: PoolKey,
    certificates: Option<CertificateExpiry>,
    served: u32,
    opened: Instant,
    since: Instant,
    pub(super) open: OpenConnectionGuard,
}

/// An HTTP/2 connection, shared by its streams.
pub(crate) struct Http2Connection {
    pub(super) client: http2_client::Client,
    pub(crate) labels: InternedPeer,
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
    pub(super) fn new(client: Client, facts: ConnectionFacts, open: OpenConnectionGuard) -> Box<Self> {
        let ConnectionFacts { labels, address, has_metadata, key, certificates } = facts;
        let (opened, since) = (Instant::now(), Instant::now());
        Box::new(Self { client, labels, address, has_metadata, key, certificates, served: 0, opened, since, open })
    }

    /// Counts a finished request, and returns whether the connection can take another one.
    pub(super) fn finish_request(&mut self, connector: &Connector, is_pinned: bool) -> bool {
        self.served += 1;
        self.since = Instant::now();
        // The pool checks the certificates in its sweep and before each reuse. Nothing sweeps a pinned connection.
        let certificates = self.certificates.as_ref().filter(|_| is_pinned);
        // Bytes left over from an incomplete exchange would be read as the response to the next request.
        !connector.should_drain(self.served, self.opened, certificates) && self.client.is_complete()
    }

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
        // Nothing else wakes the waiting requests when a connection starts draining, or when another pool frees a
        // permit.
        self.freed.notify_waiters();
    }

    /// An open connection that can take another request.
    pub(super) fn reuse(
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

    /// Whether the pool has no open connection, not even one in use.
    pub(super) fn is_empty(&self) -> bool {
        self.open.load(Relaxed) == 0
    }

    /// Whether an HTTP/2 connection for this key has room for the data of more streams. One that a certificate or a
    /// GOAWAY has draining does not count, because its streams may last for hours.
    pub(super) fn has_h2(&self, key: PoolKey, connector: &Connector) -> bool {
        self.state.lock().h2.iter().any(|one| one.key == key && one.is_usable(connector) && one.client.has_window())
    }

    /// Adds a new HTTP/2 connection, and returns its first stream.
    pub(super) fn add_h2(
        &self,
        client: http2_client::Client,
        facts: ConnectionFacts,
        downstream_id: Option<DownstreamId>,
    ) -> Stream {
        let ConnectionFacts { labels, address, has_metadata, key, certificates } = facts;
        let connection = Arc::new(Http2Connection {
            client,
            labels,
            address,
            has_metadata,
            key,
            certificates,
            served: AtomicU32::new(0),
            exclusive_streams: AtomicU32::new(0),
            downstream_id: AtomicUsize::new(0),
            opened: Instant::now(),
            last_end: AtomicU64::new(0),
            freed: self.freed.clone(),
        });
        let stream = connection.begin(downstream_id);
        self.state.lock().h2.push(connection);
        self.freed.notify_one();
        stream
    }

    /// Keeps an HTTP/1.1 connection for the next request, if the pool has room.
    pub(super) fn put_idle(&self, connection: Box<Http1Connection>, connector: &Connector) {
        let mut state = self.state.lock();
        if state.idle.len() < connector.settings.idle_max && connection.client.is_shareable() {
            state.idle.push(connection);
        }
    }

    /// Closes a connection without requests. Returns whether its permit is free immediately. The permit of an HTTP/2
    /// connection is free only after its task has exited.
    pub(super) fn evict_idle(&self) -> bool {
        let mut state = self.state.lock();
        if state.idle.pop().is_some() {
            return true;
        }
        if let Some(unused) = state.h2.iter().rposition(|one| one.client.streams.load(Relaxed) == 0) {
            state.h2.remove(unused);
        }
        false
    }

    pub(super) fn connect_lock(&self, downstream_id: Option<DownstreamId>, key: PoolKey) -> Arc<ConnectLock> {
        let key = (downstream_id, key.names_instance);
        let locks = &mut self.state.lock().connect_locks;
        locks.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let lock = Arc::default();
            locks.insert(key, Arc::downgrade(&lock));
            lock
        })
    }
}

/// Guard of an open connection, which the pool and the circuit breaker count.
pub(super) struct OpenConnectionGuard {
    /// Weak, because idle connections are stored in these pools: a strong reference would be a cycle.
    pools: Weak<[LazyPool]>,
    pub(super) worker: usize,
    _permit: Permit,
    _budget: UpstreamPermit,
}

impl OpenConnectionGuard {
    pub(super) fn new(pools: &Arc<[LazyPool]>, connector: &Connector, worker: usize, permit: Permit) -> Self {
        pools[worker].open.fetch_add(1, Relaxed);
        let budget = connector.upstream_budget.acquire();
        Self { pools: Arc::downgrade(pools), worker, _permit: permit, _budget: budget }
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
