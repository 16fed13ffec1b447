//! Accepts connections and does their TLS handshakes.
//!
//! Owns: the listening socket, the current handshakes, and the limits on both.
//!
//! - A slow or silent peer, or one that does not speak TLS, does not delay other connections.
//! - A connection counts as unauthenticated until its client has presented a certificate, if the listener requests one.
//!   Those connections have a [`ConnectionTable`] of their own, so they never starve an authenticated client.
//! - Errors of `accept` never stop the listener.
//! - Threads that share a socket are balanced: see [`crate::balance`].
//! - Dropping the listener closes the socket and aborts its handshakes. Accepted connections stay open.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use futures_util::Stream as AsyncStream;
use parking_lot::Mutex;
use rustls::ServerConfig;
use tasks::Backoff;
use tls::PeerInfo;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Sleep, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};
use types::RateLimiter;

use crate::{
    accept::{ACCEPT_RETRY, pause_after},
    balance::{AcceptThread, CountedConnection},
    connection_table::{ClientKey, ConnectionTable, Evicted, Slot},
    listen::canonical,
    stream::{Connection, Stream},
};

/// The transport security of a listener.
#[derive(Clone)]
pub enum Security {
    /// Plaintext.
    Plain,
    /// TLS inside the mesh, with a [`tls::server_config`]. Client certificates carry SPIFFE IDs.
    Mesh(Arc<ServerConfig>),
    /// TLS outside the mesh, with a [`tls::web::server_config`]. SPIFFE IDs in client certificates are ignored.
    Tls(Arc<ServerConfig>),
}

types::limits! {
    /// Limits of one listener.
    #[derive(Clone, Copy, Debug)]
    pub struct Limits {
        /// Open connections of a port. At the limit, an idle connection is evicted, or one of a host or identity with
        /// far more connections than others.
        pub connections_max: usize = 10_000,
        /// Connections of a port that have not presented a client certificate yet, including TLS handshakes. At the
        /// limit, an old one of an address with many is evicted.
        pub unauthenticated_connections_max: usize = 1_000,
        /// Timeout for a TLS handshake.
        pub handshake_timeout: Duration = Duration::from_secs(5),
    }
}

/// The open connections of a listener. All threads that accept from its socket share them.
#[derive(Clone, Debug)]
pub(crate) struct PortConnections {
    unauthenticated: Arc<ConnectionTable>,
    authenticated: Arc<ConnectionTable>,
}

impl PortConnections {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            unauthenticated: ConnectionTable::new(
                "unauthenticated-connections-max",
                limits.unauthenticated_connections_max,
            ),
            authenticated: ConnectionTable::new("connections-max", limits.connections_max),
        }
    }
}

/// An endless stream of connections after their handshake, for tonic's `serve_with_incoming_shutdown`.
pub struct Incoming {
    listener: TcpListener,
    security: Security,
    handshake_timeout: Duration,
    connections: PortConnections,
    /// Set if other threads accept from the same socket.
    thread: Option<AcceptThread>,
    handshakes: JoinSet<Option<Connection>>,
    backoff: Backoff,
    /// Set after `accept` has failed.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Incoming {
    /// Binds `addr`.
    pub async fn bind(addr: SocketAddr, security: Security, limits: Limits) -> io::Result<Self> {
        Ok(Self::new(TcpListener::bind(addr).await?, security, limits))
    }

    /// Uses a socket that is already listening.
    pub fn new(listener: TcpListener, security: Security, limits: Limits) -> Self {
        Self {
            listener,
            security,
            handshake_timeout: limits.handshake_timeout,
            connections: PortConnections::new(&limits),
            thread: None,
            handshakes: JoinSet::new(),
            backoff: ACCEPT_RETRY,
            pause: None,
        }
    }

    /// Shares the listener's limits with other threads that accept from the same socket, and balances connections with
    /// them.
    pub(crate) fn balanced(self, thread: AcceptThread, connections: PortConnections) -> Self {
        Self { thread: Some(thread), connections, ..self }
    }

    /// The listening address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Waits until this thread may accept, then for a connection.
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Accepted> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            if let Some(thread) = &self.thread {
                ready!(thread.poll(cx));
            }
            match ready!(self.listener.poll_accept(cx)) {
                Ok((socket, addr)) => {
                    self.backoff.reset();
                    if let Err(error) = socket.set_nodelay(true) {
                        debug!(peer = %addr, %error, "cannot set TCP_NODELAY");
                    }
                    let counted = self.thread.as_ref().map(AcceptThread::count);
                    return Poll::Ready(Accepted { socket, addr: canonical(addr), counted });
                }
                Err(error) => self.pause = pause_after(&error, &mut self.backoff).map(|pause| Box::pin(sleep(pause))),
            }
        }
    }
}

impl AsyncStream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            match this.handshakes.poll_join_next(cx) {
                Poll::Ready(Some(Ok(Some(connection)))) => return Poll::Ready(Some(Ok(connection))),
                Poll::Ready(Some(_failed)) => continue,
                Poll::Ready(None) | Poll::Pending => {}
            }
            let accepted = ready!(this.poll_accept(cx));
            let (config, in_mesh) = match &this.security {
                Security::Plain => match accepted.plain(&this.connections) {
                    Some(connection) => return Poll::Ready(Some(Ok(connection))),
                    None => continue,
                },
                Security::Mesh(config) => (config, true),
                Security::Tls(config) => (config, false),
            };
            // The slot is taken here, so that a flood cannot queue more handshakes than the limit.
            if let Some(slot) = this.connections.unauthenticated.admit(accepted.addr.ip()) {
                let authenticated = this.connections.authenticated.clone();
                this.handshakes.spawn(accepted.handshake(
                    config.clone(),
                    this.handshake_timeout,
                    in_mesh,
                    slot,
                    authenticated,
                ));
            }
        }
    }
}

struct Accepted {
    socket: TcpStream,
    addr: SocketAddr,
    counted: Option<CountedConnection>,
}

impl Accepted {
    /// Admits a plaintext connection. `None` if the connection limit is reached.
    fn plain(self, connections: &PortConnections) -> Option<Connection> {
        let slot = connections.authenticated.admit(self.addr.ip())?;
        let peer = PeerInfo::without_certificate(self.addr);
        Some(Connection::new(Stream::Left(self.socket), peer, true, slot, self.counted))
    }

    /// `slot`: among the unauthenticated connections. `None` if the handshake fails or the connection limit is reached.
    async fn handshake(
        self,
        config: Arc<ServerConfig>,
        deadline: Duration,
        in_mesh: bool,
        mut slot: (Slot, Evicted),
        authenticated: Arc<ConnectionTable>,
    ) -> Option<Connection> {
        let Self { socket, addr, counted } = self;
        let handshake = tokio::select! {
            biased;
            _ = &mut slot.1 => Err(io::Error::other("too many unauthenticated connections")),
            done = timeout(deadline, TlsAcceptor::from(config).accept(socket)) => done.unwrap_or_else(|elapsed| Err(elapsed.into())),
        };
        let tls = handshake.inspect_err(|error| log_failed_handshake(addr, error)).ok()?;
        let chain = tls.get_ref().1.peer_certificates().unwrap_or_default();
        let peer = if in_mesh { PeerInfo::in_mesh(addr, chain) } else { PeerInfo::outside_mesh(addr, chain) };
        let identity = peer.spiffe_id.as_ref().map(|id| id.to_string().into()).or_else(|| peer.common_name.clone());
        let is_authenticated = identity.is_some() || !in_mesh;
        if is_authenticated {
            slot = authenticated.admit(identity.map_or_else(|| addr.ip().into(), ClientKey::Identity))?;
        }
        Some(Connection::new(Stream::Right(Box::new(tls)), peer, is_authenticated, slot, counted))
    }
}

/// Warns of an X.509 version 1 certificate, because etcd accepts one, and the client sees only a closed connection.
fn log_failed_handshake(peer: SocketAddr, error: &io::Error) {
    // Any client can cause the warning, so a process logs it at most once a minute.
    static WARNINGS: LazyLock<Mutex<RateLimiter<()>>> =
        LazyLock::new(|| Mutex::new(RateLimiter::new(1, Duration::from_mins(1), 1)));
    debug!(%peer, %error, "TLS handshake failed");
    // rustls has no variant for this error of its certificate parser.
    if error.to_string().contains("UnsupportedCertVersion") && WARNINGS.lock().take(&(), 1, Instant::now()).is_ok() {
        warn!(%peer, "rejected a client certificate that is not X.509 version 3: issue it with an extension, such as extendedKeyUsage");
    }
}

#[cfg(test)]
mod tests;
