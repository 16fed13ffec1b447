//! Accepts connections and does their TLS handshakes.
//!
//! Owns: the listening socket, the current handshakes, and the limits on both.
//!
//! - A slow or silent peer, or one that does not speak TLS, does not delay other connections.
//! - A full port still accepts connections: see [`Admission`].
//! - Errors of `accept` never end the listener.
//! - Threads that share a socket are balanced: see [`AcceptBalance`].
//! - Dropping the listener closes the socket and aborts its handshakes. Accepted connections stay open.

mod admission;
mod balance;

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::Stream as AsyncStream;
use rustls::ServerConfig;
use tls::PeerInfo;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Sleep, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

pub use self::admission::{OpenRequest, OpenRequests};
pub(crate) use self::{
    admission::{Admission, Place},
    balance::{AcceptBalance, AcceptThread, CountedConnection},
};
use crate::stream::{Connection, Counted, Stream};

/// First and longest pause after `accept` has failed for lack of resources.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The transport security of a listener.
#[derive(Clone)]
pub enum Security {
    /// Plain text.
    Plain,
    /// TLS inside the mesh, with a [`tls::server_config`]. Client certificates prove SPIFFE IDs.
    Mesh(Arc<ServerConfig>),
    /// TLS outside the mesh, with a [`tls::web::server_config`]. SPIFFE IDs in client certificates are ignored.
    Web(Arc<ServerConfig>),
}

types::limits! {
    /// Limits of one listener.
    #[derive(Clone, Copy, Debug)]
    pub struct Limits {
        /// Open connections of a port. For one more, the host or identity with most of them loses one, if possible an idle one.
        pub connections_max: usize = 10_000,
        /// Connections of a port that have not shown a certificate it asks for, and TLS handshakes. For one more, the address
        /// with most of them loses its oldest.
        pub strangers_max: usize = 1_000,
        /// Time for a TLS handshake.
        pub handshake_timeout: Duration = Duration::from_secs(5),
    }
}

/// An endless stream of connections after their handshake, for tonic's `serve_with_incoming_shutdown`.
pub struct Incoming {
    listener: TcpListener,
    security: Security,
    limits: Limits,
    admission: Admission,
    /// Set if other threads accept from the same socket.
    thread: Option<AcceptThread>,
    handshakes: JoinSet<Option<Connection>>,
    pause: Pause,
}

impl Incoming {
    /// Binds `addr`.
    pub async fn bind(addr: SocketAddr, security: Security, limits: Limits) -> io::Result<Self> {
        Ok(Self::new(TcpListener::bind(addr).await?, security, limits))
    }

    /// Uses a socket that is already listening.
    pub fn new(listener: TcpListener, security: Security, limits: Limits) -> Self {
        let admission = Admission::new(&limits);
        let (handshakes, pause) = (JoinSet::new(), Pause::default());
        Self { listener, security, limits, admission, thread: None, handshakes, pause }
    }

    /// Shares the port's limits with other threads that accept from the same socket, and balances connections with them.
    pub(crate) fn balanced(self, thread: AcceptThread, admission: Admission) -> Self {
        Self { thread: Some(thread), admission, ..self }
    }

    /// The listening address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Waits for this thread's turn, then for a connection.
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Accepted> {
        loop {
            ready!(self.pause.poll(cx));
            if let Some(thread) = &self.thread {
                ready!(thread.poll(cx));
            }
            match ready!(self.listener.poll_accept(cx)) {
                Ok((socket, addr)) => {
                    self.pause.reset();
                    let place = self.admission.enter(addr.ip());
                    let counted = Counted { place, _thread: self.thread.as_ref().map(AcceptThread::count) };
                    return Poll::Ready(Accepted { socket, addr, counted });
                }
                Err(error) if is_of_one_connection(&error) => debug!(%error, "connection lost before it was accepted"),
                Err(error) => self.pause.begin(&error),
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
            match &this.security {
                Security::Plain => return Poll::Ready(Some(Ok(accepted.plain()))),
                Security::Mesh(config) => {
                    this.handshakes.spawn(accepted.handshake(config.clone(), this.limits.handshake_timeout, true));
                }
                Security::Web(config) => {
                    this.handshakes.spawn(accepted.handshake(config.clone(), this.limits.handshake_timeout, false));
                }
            }
        }
    }
}

/// Whether an error concerns one connection only, and not the listener or the machine.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

struct Accepted {
    socket: TcpStream,
    addr: SocketAddr,
    counted: Counted,
}

impl Accepted {
    fn plain(self) -> Connection {
        let Self { socket, addr, mut counted } = self.prepared();
        counted.place.admit(None);
        Connection { stream: Stream::Plain(socket), peer: PeerInfo::without_certificate(addr), counted }
    }

    async fn handshake(self, config: Arc<ServerConfig>, deadline: Duration, in_mesh: bool) -> Option<Connection> {
        let Self { socket, addr, mut counted } = self.prepared();
        let handshake = timeout(deadline, TlsAcceptor::from(config).accept(socket));
        let tls = match counted.place.end().run_until_cancelled(handshake).await {
            Some(Ok(Ok(tls))) => tls,
            Some(Ok(Err(error))) => {
                debug!(peer = %addr, %error, "TLS handshake failed");
                return None;
            }
            Some(Err(_)) => {
                debug!(peer = %addr, "TLS handshake timed out");
                return None;
            }
            None => {
                debug!(peer = %addr, "too many strangers, connection closed during its TLS handshake");
                return None;
            }
        };
        let chain = tls.get_ref().1.peer_certificates().unwrap_or_default();
        let peer = if in_mesh { PeerInfo::in_mesh(addr, chain) } else { PeerInfo::outside_mesh(addr, chain) };
        let identity = peer.spiffe_id.as_ref().map(|id| id.to_string().into()).or_else(|| peer.common_name.clone());
        if identity.is_some() || !in_mesh {
            counted.place.admit(identity);
        }
        Some(Connection { stream: Stream::Tls(Box::new(tls)), peer, counted })
    }

    fn prepared(self) -> Self {
        if let Err(error) = self.socket.set_nodelay(true) {
            debug!(peer = %self.addr, %error, "cannot set TCP_NODELAY");
        }
        self
    }
}

/// The pause after `accept` has failed. It doubles with each consecutive failure.
#[derive(Default)]
struct Pause {
    now: Option<Pin<Box<Sleep>>>,
    last: Option<Duration>,
}

impl Pause {
    fn begin(&mut self, error: &io::Error) {
        let pause = self.last.map_or(PAUSE_MIN, |last| (last * 2).min(PAUSE_MAX));
        warn!(%error, pause_ms = pause.as_millis(), "cannot accept connections, pausing");
        self.last = Some(pause);
        self.now = Some(Box::pin(sleep(pause)));
    }

    fn reset(&mut self) {
        self.last = None;
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(sleep) = &mut self.now {
            ready!(sleep.as_mut().poll(cx));
            self.now = None;
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests;
