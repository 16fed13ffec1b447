//! Accepts connections.
//!
//! Owns: the listening sockets of every worker, and the configuration that new connections get.
//! In:   the configured listeners, from `xds`.
//! Out:  connections, to `http` and `tcp`.
//!
//! - A port that cannot be opened is tried again, less and less often. The failure is logged once and reported.
//! - A listener with unchanged configuration is not touched. A listener with the same address keeps its sockets.
//! - The listener of a program that the proxy's caller runs stays open until the program has ended. Its connections are not
//!   awaited.
//! - New configuration applies to new connections. Old connections finish their current requests and are then closed,
//!   so that a stricter policy applies to everybody after one request.

mod accept;
mod current_secret;
mod detect;
mod open_connections;
mod tls_acceptor;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::open_connections::OpenConnections;
use self::tls_acceptor::tls_acceptor;
use crate::{
    config::{DownstreamTls, ListenerConfig},
    telemetry::Part,
    worker::{Shared, Worker, Workers},
};

/// Connections that the kernel queues for one worker.
const BACKLOG: u32 = 1_024;
/// First and longest wait before the next attempt to open a port.
const BIND_RETRY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// One version of a listener's configuration, ready for use.
pub(crate) struct Generation {
    pub(crate) config: Arc<ListenerConfig>,
    /// Cancelled when the next version replaces this one.
    pub(crate) drain: CancellationToken,
    tls: HashMap<DownstreamTls, TlsAcceptor>,
}

impl Generation {
    fn new(config: Arc<ListenerConfig>, shared: &Arc<Shared>) -> Self {
        let contexts = config.tls_contexts().map(|context| (context.clone(), tls_acceptor(context, shared)));
        Self { tls: contexts.collect(), drain: CancellationToken::new(), config }
    }
}

/// A listener with open sockets.
struct OpenListener {
    address: SocketAddr,
    current: Arc<ArcSwap<Generation>>,
    stop: CancellationToken,
    /// It stays open when the proxy stops accepting.
    is_lasting: bool,
}

/// A listener whose port cannot be opened.
struct FailedListener {
    address: SocketAddr,
    reason: String,
    wait: Duration,
    next: Instant,
}

/// All listeners.
pub(crate) struct Listeners {
    shared: Arc<Shared>,
    lasting: Option<SocketAddr>,
    open: HashMap<Arc<str>, OpenListener>,
    failed: HashMap<Arc<str>, FailedListener>,
}

impl Listeners {
    /// `lasting`: the listener that stays open until the program has ended.
    pub(crate) fn new(shared: Arc<Shared>, lasting: Option<SocketAddr>) -> Self {
        Self { shared, lasting, open: HashMap::new(), failed: HashMap::new() }
    }

    /// Opens, updates and closes sockets until they match the configured listeners. If a port could not be opened,
    /// returns when to call it again.
    pub(crate) fn apply(&mut self, workers: &Workers, configured: &[Arc<ListenerConfig>]) -> Option<Instant> {
        let gone = |name: &Arc<str>, address: SocketAddr| {
            !configured.iter().any(|config| config.name == *name && config.address == address)
        };
        self.failed.retain(|name, failed| !gone(name, failed.address));
        self.open.retain(|name, listener| {
            let gone = gone(name, listener.address);
            if gone {
                tracing::info!(listener = %name, address = %listener.address, "listener closed");
                listener.close();
            }
            !gone
        });
        let now = Instant::now();
        for config in configured {
            match self.open.get(&config.name) {
                Some(listener) if Arc::ptr_eq(&listener.current.load().config, config) => {}
                Some(listener) => {
                    let old = listener.current.swap(Arc::new(Generation::new(config.clone(), &self.shared)));
                    old.drain.cancel();
                }
                None if self.failed.get(&config.name).is_some_and(|failed| now < failed.next) => {}
                None => match self.open(workers, config) {
                    Ok(listener) => {
                        tracing::info!(listener = %config.name, address = %config.address, "listening");
                        self.failed.remove(&config.name);
                        self.open.insert(config.name.clone(), listener);
                    }
                    Err(error) => self.note_failure(config, tls::listen_error(&error), now),
                },
            }
        }
        let mut problems: Vec<_> = self
            .failed
            .values()
            .map(|failed| format!("cannot listen on {}: {}", failed.address, failed.reason))
            .collect();
        problems.sort();
        self.shared.telemetry.problems.set(Part::Listeners, problems);
        self.failed.values().map(|failed| failed.next).min()
    }

    /// Logs a new failure, and waits longer after each further one.
    fn note_failure(&mut self, config: &ListenerConfig, reason: String, now: Instant) {
        let address = config.address;
        let before = self.failed.get(&config.name);
        if before.is_none_or(|before| before.reason != reason) {
            tracing::error!(listener = %config.name, %address, reason, "cannot listen, will try again");
        }
        let wait = before.map_or(BIND_RETRY.0, |before| (before.wait * 2).min(BIND_RETRY.1));
        self.failed.insert(config.name.clone(), FailedListener { address, reason, wait, next: now + wait });
    }

    fn open(&self, workers: &Workers, config: &Arc<ListenerConfig>) -> io::Result<OpenListener> {
        let is_lasting = self.lasting == Some(config.address);
        let captured = self.shared.captured.as_ref().filter(|_| is_lasting);
        // All workers listen before the proxy reports that it is ready.
        let sockets = match captured {
            Some(network) => network.listeners(workers)?,
            None => listen(workers, config.address)?,
        };
        let listener = OpenListener {
            address: config.address,
            current: Arc::new(ArcSwap::from_pointee(Generation::new(config.clone(), &self.shared))),
            stop: CancellationToken::new(),
            is_lasting,
        };
        for (index, worker, socket) in sockets {
            let accept = accept::Accept {
                shared: self.shared.clone(),
                worker: index,
                current: listener.current.clone(),
                connections: if is_lasting { TaskTracker::new() } else { worker.connections.clone() },
                network: captured.cloned(),
            };
            let stop = listener.stop.clone();
            worker.runtime.spawn(accept.run(socket, stop));
        }
        Ok(listener)
    }

    /// Stops accepting. Connections finish their current requests.
    pub(crate) fn close(&mut self) {
        self.open.drain().filter(|(_, listener)| !listener.is_lasting).for_each(|(_, listener)| listener.close());
    }

    /// The addresses of all open listeners.
    pub(crate) fn addresses(&self) -> BTreeSet<SocketAddr> {
        self.open.values().map(|listener| listener.address).collect()
    }

    /// Names and addresses, for the log.
    pub(crate) fn names(&self) -> Vec<(String, SocketAddr)> {
        let mut names: Vec<_> = self.open.iter().map(|(name, listener)| (name.to_string(), listener.address)).collect();
        names.sort();
        names
    }
}

impl OpenListener {
    fn close(&self) {
        self.stop.cancel();
        self.current.load().drain.cancel();
    }
}

impl Drop for Listeners {
    fn drop(&mut self) {
        self.close();
    }
}

/// A socket for each worker.
fn listen(workers: &Workers, address: SocketAddr) -> io::Result<Vec<(usize, &Worker, TcpListener)>> {
    // Workers share the port, so the kernel would also let another process of the same user share it. Binding it alone first
    // detects that conflict.
    drop(std::net::TcpListener::bind(address)?);
    let one = |(index, worker): (usize, &'_ Worker)| {
        let _entered = worker.runtime.enter();
        Ok((index, reuse_port(address)?.listen(BACKLOG)?))
    };
    let sockets: Vec<_> = workers.all.iter().enumerate().map(one).collect::<io::Result<_>>()?;
    Ok(sockets.into_iter().map(|(index, socket)| (index, &workers.all[index], socket)).collect())
}

/// Binds a port that the workers share.
fn reuse_port(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    Ok(socket)
}
