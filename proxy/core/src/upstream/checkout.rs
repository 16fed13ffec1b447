//! Gives a request a connection from the pool of its endpoint, or opens one, and returns it afterwards.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Instant,
};

use codecs::BufferedSocket;
use telemetry::{PeerLabelsId, peer_metadata};
use tokio::{sync::OwnedMutexGuard, time::timeout};
use xds::TcpTimeouts;

use super::{
    BreakerResource, ClientAddresses, Cluster, ConnectFailure, DownstreamContext, Endpoint, Permit, PinnedConnections,
    SendFailure,
    connector::HttpVersion,
    endpoint::InFlightGuard,
    http1_client::Client,
    http2_client,
    pool::{Checkout, ConnectionFacts, DownstreamId, FailedAttempt, Http1Connection, OpenConnectionGuard},
};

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
            let first = pool.is_empty()
                || (version == HttpVersion::H2 && !connector.limits_reuse() && !pool.has_h2(key, connector));
            // Exclusive connections leave half of the limit to requests that cannot share one.
            let may_share = downstream_id.is_some() && connect_lock.is_some();
            let limit = if may_share { thresholds.connections / 2 } else { thresholds.connections };
            let permit = match breakers.acquire(BreakerResource::Connections, limit) {
                Some(permit) => Some(permit),
                // Beyond half of the limit, clients share connections after all, and also share the attempt to open
                // one.
                None if may_share => {
                    downstream_id = None;
                    connect_lock = Some(pool.connect_lock(None, key).lock_owned().await);
                    continue;
                }
                None if first => Some(breakers.acquire_unchecked(BreakerResource::Connections)),
                None => None,
            };
            if let Some(permit) = permit {
                let open = OpenConnectionGuard::new(&self.pools, &self.connector, worker, permit);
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
        let open = OpenConnectionGuard::new(&self.pools, &self.connector, worker, permit.ok_or(SendFailure::Overflow)?);
        let in_flight = self.track_in_flight();
        let connected =
            cluster.open_stream(self, client).await.map_err(|failure| SendFailure::Connect(failure.into()))?;
        let labels = self.labels(connected.peer.map(|peer| peer.to_string())).id;
        let pooled = PooledConnection {
            held: None,
            worker,
            in_flight,
            _request: request,
            owner: None,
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
        let facts = ConnectionFacts {
            labels: self.labels(connected.peer.map(|peer| peer.to_string())),
            address: self.address,
            has_metadata: peer_metadata::is_negotiated(connected.io.alpn_protocol()),
            key: self.connector.pool_key(client),
            certificates: connected.certificates,
        };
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
            drive(open, self.address, connection);
            return Ok(Checkout::H2(self.pools[worker].add_h2(client, facts, downstream_id)));
        }
        let takes_half_close = settings.takes_half_close || connected.io.negotiated_half_close();
        let client = Client::new(connected.io, settings.head_bytes_max, resets_on_close, takes_half_close);
        Ok(Checkout::H1(Http1Connection::new(client, facts, open)))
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

/// A connection in use by one request, until its response has been read.
pub(crate) struct PooledConnection {
    held: Option<Checkout>,
    worker: usize,
    in_flight: InFlightGuard,
    _request: Permit,
    /// The client that has authenticated on the connection. Such a connection never returns to the pool.
    owner: Option<Weak<PinnedConnections>>,
    /// Counts a connection that has become a tunnel.
    tunnel: Option<Box<(OpenConnectionGuard, TcpTimeouts)>>,
}

impl PooledConnection {
    pub(crate) fn new(
        held: Checkout,
        worker: usize,
        in_flight: InFlightGuard,
        request: Permit,
        owner: Option<Weak<PinnedConnections>>,
    ) -> Self {
        Self { held: Some(held), worker, in_flight, _request: request, owner, tunnel: None }
    }

    /// The timeouts of a tunnel. The cluster's TCP settings apply to CONNECT, not to an upgraded request.
    pub(crate) fn timeouts(&self) -> TcpTimeouts {
        self.tunnel.as_deref().map_or_default(|(_, timeouts)| *timeouts)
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
        let pool = &endpoint.pools[self.worker];
        if connection.finish_request(connector, self.owner.is_some()) {
            connection.client.release_buffers();
            match self.owner.as_ref().map(Weak::upgrade) {
                Some(Some(owner)) => owner.put(endpoint.clone(), connection),
                Some(None) => {}
                None => pool.put_idle(connection, connector),
            }
        }
        // A waiting request is woken even if the connection was not kept, because it can then open a new one.
        pool.freed.notify_one();
    }
}
