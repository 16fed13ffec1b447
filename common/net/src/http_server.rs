//! Serves HTTP/1.1 and HTTP/2 on a listener, with one thread per core.
//!
//! Owns: the threads. Each has its own runtime and accepts connections from the shared socket.
//!
//! - A connection stays on the thread that accepted it. No work moves between cores.
//! - The thread with the fewest connections accepts the next.
//! - A connection is closed when its client's certificate expires, so that a long-lived stream never outlives its
//!   authentication. The client connects again with its renewed certificate. After a revocation, the connection is
//!   closed immediately.
//! - On a mesh listener, a flood of HTTP/2 control frames closes its connection.

mod flood_protection;
mod http2_frames;
mod preface_timeout;
mod request_body;

use std::{
    convert::Infallible, future::poll_fn, io, net::TcpListener, pin::Pin, sync::Arc, task::Context, thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::StreamExt;
use http::{Request, Response};
use hyper::service::Service;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use tls::{Credentials, RevocationWatch};
use tokio::{
    io::AsyncWrite,
    pin, runtime, select,
    sync::oneshot,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::debug;

pub(crate) use self::request_body::Budget;
pub use self::request_body::{BodyKind, ConnectionBudget, RequestBody, RequestLimits};
use self::{flood_protection::FloodProtection, preface_timeout::PrefaceTimeout};
use crate::{
    balance::{AcceptThread, ConnectionBalancer},
    cork::Cork,
    incoming::{Incoming, Limits, PortConnections, Security},
    revocable::expiry,
    stream::Connection,
    write::BULK_BYTES,
};

/// HTTP/2 flow control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// HTTP/2 flow control window of a stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Timeout for the first bytes of a connection, and for the headers of an HTTP/1.1 request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// HTTP/2 flow control window of a connection without a certificate, and of its streams.
const UNAUTHENTICATED_WINDOW_BYTES: u32 = 64 << 10;
/// Control frames a second on a mesh listener, after a burst of five seconds' worth. That includes the headers of
/// requests, but each message of a response allows for more.
const CONTROL_FRAMES_MAX: u32 = 1_000;
/// How long the open requests may take after the client's certificate has expired.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// HTTP/2 limits and keepalive of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Http2Config {
    /// Maximum number of concurrent streams on one connection.
    pub streams_max: u32,
    /// Interval of keepalive pings on an idle connection. `None`: no pings.
    pub keepalive_interval: Option<Duration>,
    /// A connection is closed if a ping is not acknowledged for this long.
    pub keepalive_timeout: Duration,
}

impl Default for Http2Config {
    fn default() -> Self {
        Self {
            streams_max: 10_000,
            keepalive_interval: Some(Duration::from_secs(30)),
            keepalive_timeout: Duration::from_secs(20),
        }
    }
}

/// Chooses the service for each connection of an [`HttpServer`].
pub trait Router: Clone + Send + 'static {
    /// The body of responses.
    type Body: http_body::Body<Data = Bytes, Error = tonic::Status> + Send + 'static;
    /// Handles the requests of one connection.
    type Service: Service<
            Request<hyper::body::Incoming>,
            Response = Response<Self::Body>,
            Error = Infallible,
            Future: Send + 'static,
        > + Send
        + 'static;

    /// The router of one worker thread. Is called once on that thread, in its runtime.
    #[must_use]
    fn start_thread(self) -> Self;

    /// `is_federated`: the client belongs to another trust domain. `budget`: for [`RequestBody::wrap`].
    fn service(
        &self,
        connection: &Connection,
        is_federated: bool,
        budget: Option<Arc<ConnectionBudget>>,
    ) -> Self::Service;
}

/// The settings of an HTTP listener.
#[derive(Clone)]
pub struct HttpServer {
    /// Plaintext or TLS.
    pub security: Security,
    /// The credentials of a mesh listener. They report which clients' certificates are revoked.
    pub credentials: Option<Credentials>,
    /// The HTTP/2 settings of authenticated connections.
    pub http2: Http2Config,
    /// The limits of connections.
    pub limits: Limits,
    /// The limits of unfinished requests. `None` if the clients are trusted.
    pub request_limits: Option<RequestLimits>,
}

impl HttpServer {
    /// A listener with the default limits, for trusted clients.
    pub fn new(security: Security) -> Self {
        Self {
            security,
            credentials: None,
            http2: Http2Config::default(),
            limits: Limits::default(),
            request_limits: None,
        }
    }

    /// Serves on all cores until `stop`, then drains the open connections.
    ///
    /// # Errors
    /// If a thread cannot be started or panics, or the listener fails.
    pub async fn serve(self, router: impl Router, listener: TcpListener, stop: CancellationToken) -> io::Result<()> {
        let count = thread::available_parallelism().map_or(1, usize::from);
        let balance = ConnectionBalancer::default();
        let connections = PortConnections::new(&self.limits);
        let budget = self.request_limits.map(Budget::new);
        let mut workers = JoinSet::new();
        for number in 0..count {
            let worker = Worker {
                server: self.clone(),
                budget: budget.clone(),
                thread: Some((balance.join(), connections.clone())),
                stop: stop.clone(),
            };
            let router = router.clone();
            let listener = listener.try_clone()?;
            let (ended, outcome) = oneshot::channel();
            let work = move || {
                // The receiver has been dropped if the process is exiting.
                drop(ended.send(worker.run(router, listener)));
            };
            thread::Builder::new().name(format!("serve-{number}")).spawn(work)?;
            workers.spawn(outcome);
        }
        while let Some(outcome) = workers.join_next().await {
            outcome?.map_err(|_| io::Error::other("a worker thread panicked"))??;
        }
        Ok(())
    }

    /// Serves on the current runtime only, until `stop`.
    ///
    /// # Errors
    /// If the listener fails.
    pub async fn serve_on_this_thread(
        self,
        router: impl Router,
        listener: TcpListener,
        stop: CancellationToken,
    ) -> io::Result<()> {
        let budget = self.request_limits.map(Budget::new);
        Worker { server: self, budget, thread: None, stop }.accept(router, listener).await
    }
}

struct Worker {
    server: HttpServer,
    /// The memory budget for requests that have not arrived completely. `None` if the clients are trusted.
    budget: Option<Budget>,
    /// What the threads share that accept from the same socket.
    thread: Option<(AcceptThread, PortConnections)>,
    stop: CancellationToken,
}

impl Worker {
    fn run(self, router: impl Router, listener: TcpListener) -> io::Result<()> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { self.accept(router.start_thread(), listener).await })
    }

    async fn accept<R: Router>(self, router: R, listener: TcpListener) -> io::Result<()> {
        let HttpServer { security, credentials, http2, limits, .. } = self.server;
        listener.set_nonblocking(true)?;
        let incoming = Incoming::new(tokio::net::TcpListener::from_std(listener)?, security, limits);
        let mut incoming = match self.thread {
            Some((thread, connections)) => incoming.balanced(thread, connections),
            None => incoming,
        };
        let for_authenticated = protocols(http2);
        let for_unauthenticated = self.budget.as_ref().map(unauthenticated_protocols);
        let connections = TaskTracker::new();
        while let Some(Some(accepted)) = self.stop.run_until_cancelled(incoming.next()).await {
            let connection = accepted?;
            let is_authenticated = connection.is_authenticated();
            let budget = self.budget.as_ref().map(|budget| budget.connection(is_authenticated));
            let protocols = if is_authenticated {
                &for_authenticated
            } else {
                for_unauthenticated.as_ref().unwrap_or(&for_authenticated)
            };
            let age_max =
                self.budget.as_ref().filter(|_| !is_authenticated).map(Budget::unauthenticated_connection_age_max);
            let peer = connection.peer();
            let authenticated = credentials.as_ref().zip(peer.spiffe_id.as_ref());
            let is_federated = authenticated.is_some_and(|(own, id)| *id.trust_domain() != own.trust_domain());
            let closed = budget.as_ref().map_or_default(|budget| budget.closed.clone());
            let service = router.service(&connection, is_federated, budget.clone());
            let revocation = authenticated.map(|(own, id)| {
                own.watch_revocation_of(id.trust_domain(), peer.serial.unwrap_or_default(), peer.root)
            });
            let control_frames_max = credentials.is_some().then_some(CONTROL_FRAMES_MAX);
            let lifetime =
                ConnectionExpiry { age_max, control_frames_max, budget, revocation, closed, stop: self.stop.clone() };
            connections.spawn(serve_connection::<R>(connection, service, protocols.clone(), lifetime));
        }
        // From now on, the kernel refuses new connections.
        drop(incoming);
        connections.close();
        connections.wait().await;
        Ok(())
    }
}

fn protocols(http2: Http2Config) -> auto::Builder<TokioExecutor> {
    let mut protocols = auto::Builder::new(TokioExecutor::new());
    protocols.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    protocols
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(http2.streams_max)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .keep_alive_interval(http2.keepalive_interval)
        .keep_alive_timeout(http2.keepalive_timeout);
    protocols
}

/// HTTP/2 limits of a connection that has presented no certificate to a listener that requests one.
fn unauthenticated_protocols(budget: &Budget) -> auto::Builder<TokioExecutor> {
    let mut protocols =
        protocols(Http2Config { streams_max: budget.unauthenticated_streams_max(), ..Http2Config::default() });
    protocols
        .http2()
        .initial_connection_window_size(UNAUTHENTICATED_WINDOW_BYTES)
        .initial_stream_window_size(UNAUTHENTICATED_WINDOW_BYTES);
    protocols
}

/// When a connection is closed.
struct ConnectionExpiry {
    /// Its max connection duration; `None`: until the client's certificate expires.
    age_max: Option<Duration>,
    /// The connection is closed if its client sends more HTTP/2 control frames a second than this.
    control_frames_max: Option<u32>,
    /// Reads ahead in the streams of the connection, which `h2` would close if it had to buffer their messages.
    budget: Option<Arc<ConnectionBudget>>,
    /// Signals that the client's certificate is revoked.
    revocation: Option<RevocationWatch>,
    /// Cancelled when the client holds memory that other callers need.
    closed: CancellationToken,
    /// The server shuts down gracefully: open requests are drained.
    stop: CancellationToken,
}

/// Serves one connection.
async fn serve_connection<R: Router>(
    mut connection: Connection,
    service: R::Service,
    protocols: auto::Builder<TokioExecutor>,
    ConnectionExpiry { age_max, control_frames_max, budget, revocation, closed, stop }: ConnectionExpiry,
) {
    let peer = connection.peer().clone();
    let evicted = connection.evicted.take().expect("a connection is served once");
    let expired = async {
        match age_max {
            Some(time) => sleep(time).await,
            None => expiry(peer.not_after).await,
        }
    };
    let revoked = async {
        match revocation {
            Some(revocation) => revocation.revoked().await,
            None => std::future::pending().await,
        }
    };
    let io = FloodProtection::new(connection, control_frames_max, budget);
    // No budget counts this buffer, so a client that does not read must not make it grow.
    let cork = Cork::with_limit(PrefaceTimeout::new(io, HEADER_TIMEOUT), BULK_BYTES);
    let served = protocols.serve_connection_with_upgrades(TokioIo::new(cork.clone()), service);
    pin!(served);
    let ended = select! {
        ended = corked(&cork, served.as_mut()) => ended,
        _ = evicted => return debug!(peer = %peer.addr, "connection evicted"),
        () = closed.cancelled() => return debug!(peer = %peer.addr, "connection closed, other callers need its memory"),
        () = revoked => return debug!(peer = %peer.addr, "connection closed, the client's certificate is revoked"),
        () = expired => {
            served.as_mut().graceful_shutdown();
            let finished = timeout(DRAIN_TIMEOUT, corked(&cork, served)).await;
            return debug!(peer = %peer.addr, finished = finished.is_ok(), "connection closed, it reached its maximum age");
        }
        () = stop.cancelled() => {
            served.as_mut().graceful_shutdown();
            corked(&cork, served).await
        }
    };
    if let Err(error) = ended {
        debug!(peer = %peer.addr, %error, "connection failed");
    }
}

/// Runs a connection. With HTTP/2, the frames of each poll are written together.
///
/// HTTP/1.1 needs real flushes, because hyper starts its idle timeout or an upgrade once a response is flushed.
async fn corked<F: Future>(
    cork: &Cork<PrefaceTimeout<impl AsyncWrite + Unpin>>,
    mut connection: Pin<&mut F>,
) -> F::Output {
    let mut poll = |cx: &mut Context<'_>| connection.as_mut().poll(cx);
    poll_fn(|cx| if cork.with_stream(|stream| stream.is_http2()) { cork.batch(cx, &mut poll) } else { poll(cx) }).await
}
