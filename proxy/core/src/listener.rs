//! Accepts connections.
//!
//! Owns: the listening sockets of every worker, and the configuration that new connections get.
//! In:   the configured listeners, from `ads`.
//! Out:  connections, to `http` and `tcp`. Datagrams, to [`udp`].
//!
//! - A port that cannot be bound is retried with exponential backoff. The failure is logged once and reported.
//! - A listener with unchanged configuration is not touched. A listener with the same address keeps its sockets.
//! - The listener of an application that `meshstore run` starts stays open until the application has exited.
//! - Its inbound listeners open when it listens itself. While it is terminating, they stay open until it has closed its
//!   ports.
//! - New configuration also applies to open connections, immediately: see `accept::serve`. So do the new routes of an
//!   outbound listener.
//! - No policy reaches the connections of a removed listener, so they are closed within a second.

mod accept;
mod admission;
mod bypass;
mod captured;
mod connect;
mod current_secret;
mod detect;
mod proxy_protocol;
mod rejections;
mod tls_acceptor;
mod udp;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener as StdListener},
    sync::Arc,
    time::{Duration, Instant},
};

use agent::{Config, HotRestart, LocalUsers, ProblemSource, Role};
use arc_swap::ArcSwap;
use filters::Direction;
use futures_util::future::OptionFuture;
use tasks::Backoff;
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::{CancellationToken, DropGuard};
use xds::{CountedMap, DownstreamTls, ListenerConfig, SecretContent};

use self::{rejections::RejectionReporter, tls_acceptor::TlsServer};
use crate::{
    capture::ApplicationState,
    snapshot::BuiltSnapshot,
    tls_files,
    upstream::{SLOW_KEEPALIVE, keep_alive},
    worker::{ProxyShared, Workers},
};

/// The listen backlog of one worker.
const BACKLOG: i32 = 1_024;
/// With its address, the name under which the sockets of a listener are handed over.
const HOT_RESTART_PREFIX: &str = "listener ";
/// Initial and maximum backoff before the next attempt to bind a port.
const BIND_RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// How long the requests of a removed listener may take to finish.
const REMOVAL_GRACE: Duration = Duration::from_millis(500);

/// One version of a listener's configuration, ready for use.
#[derive(Clone)]
pub(crate) struct ListenerGeneration {
    pub(crate) config: Arc<ListenerConfig>,
    /// Cancelled when the next version replaces this one.
    replaced: CancellationToken,
    /// The server of each TLS context.
    tls: CountedMap<Arc<DownstreamTls>, Arc<TlsServer>>,
    secret_names: CountedMap<Arc<str>>,
    /// The TLS contexts with CAs and CRLs in files, and the content of those files when this generation was created.
    ca_files: Vec<(Arc<DownstreamTls>, Option<SecretContent>)>,
    /// The version of the listener's policies. It stays the same if only routes have changed, so that a route change
    /// does not verify every JWT again.
    policy_version: u64,
    /// The routing version of the snapshot when this generation was created.
    routing_version: u64,
}

impl ListenerGeneration {
    /// A TLS context that the `earlier` version has keeps its server, with its sessions and with the last valid content
    /// of its files. Only the server names that differ are visited.
    fn new(config: Arc<ListenerConfig>, earlier: Option<&Self>, shared: &Arc<ProxyShared>) -> Self {
        let mut tls = earlier.map_or_default(|earlier| earlier.tls.clone());
        let mut secret_names = earlier.map_or_default(|earlier| earlier.secret_names.clone());
        let mut contexts: Vec<_> = earlier.iter().flat_map(|old| &old.ca_files).map(|(key, _)| key.clone()).collect();
        let added = config.without_server_names_of(earlier.map(|earlier| &*earlier.config));
        for context in added.tls_contexts().cloned().map(Arc::new) {
            if tls.acquire(context.clone(), || Arc::new(TlsServer::new(&context, shared))) {
                contexts.push(context);
            }
        }
        for name in added.secret_names() {
            secret_names.acquire(name.clone(), || ());
        }
        if let Some(removed) = earlier.map(|earlier| earlier.config.without_server_names_of(Some(&config))) {
            for context in removed.tls_contexts() {
                tls.release(context);
            }
            for name in removed.secret_names() {
                secret_names.release(name);
            }
        }
        let with_content =
            |context: &Arc<DownstreamTls>| Some((context.clone(), tls.get(context)?.ca_files()?.last_content()));
        Self {
            ca_files: contexts.iter().filter_map(with_content).collect(),
            config,
            replaced: CancellationToken::new(),
            tls,
            secret_names,
            policy_version: earlier.map_or(0, |earlier| earlier.policy_version + 1),
            routing_version: shared.snapshot.load().routing_version,
        }
    }

    /// The next version, if anything has changed.
    fn successor(
        &self,
        config: &Arc<ListenerConfig>,
        built: &BuiltSnapshot,
        shared: &Arc<ProxyShared>,
    ) -> Option<Self> {
        let has_other_secrets = built.changed_access_secrets.iter().any(|name| self.secret_names.contains(name));
        if !Arc::ptr_eq(&self.config, config) || has_other_secrets || self.has_other_ca_files() {
            return Some(Self::new(config.clone(), Some(self), shared));
        }
        let routing_version = built.snapshot.routing_version;
        let has_new_routes = config.direction == Direction::Outbound && routing_version != self.routing_version;
        has_new_routes.then(|| Self { replaced: CancellationToken::new(), routing_version, ..self.clone() })
    }

    /// Whether the CAs or CRLs in files have changed since this generation was created.
    fn has_other_ca_files(&self) -> bool {
        // Each call starts the next check of the files, so none may be skipped.
        let changed = self.ca_files.iter().filter(|(context, before)| {
            match (self.tls.get(context).and_then(|server| server.ca_files()?.last_content()), before) {
                (Some(SecretContent::CaCertificates(now)), Some(SecretContent::CaCertificates(before))) => {
                    !Arc::ptr_eq(&now, before)
                }
                (now, before) => now.is_some() != before.is_some(),
            }
        });
        changed.count() > 0
    }
}

/// A listener with open sockets.
struct OpenListener {
    /// The name under which its sockets are handed over.
    sockets_name: String,
    address: SocketAddr,
    current: Arc<ArcSwap<ListenerGeneration>>,
    stop_accepting: CancellationToken,
    stop: CancellationToken,
    /// Whether the listener stays open when the proxy stops accepting on the others.
    outlives_drain: bool,
    /// Notifies its connections that they get no more configuration.
    _removed: DropGuard,
}

impl OpenListener {
    fn close(&self) {
        self.stop_accepting.cancel();
        self.stop.cancel();
    }
}

/// A listener whose port cannot be bound.
struct FailedListener {
    address: SocketAddr,
    reason: String,
    backoff: Backoff,
    next: Instant,
}

/// All listeners.
pub(crate) struct Listeners {
    shared: Arc<ProxyShared>,
    /// The state of the application's outbound connections. `None` if the proxy has no `outbound` listener.
    application: Option<Arc<ApplicationState>>,
    hot_restart: HotRestart,
    /// The listener of the workload's outgoing connections.
    outbound: Option<SocketAddr>,
    /// See [`Config::wildcard_address`].
    wildcard: IpAddr,
    has_application: bool,
    /// Cancelled when the application listens. The inbound listeners do not open before then.
    application_listening: Option<CancellationToken>,
    /// The local users that may connect. `None` for a gateway, whose listeners accept all users.
    users: Option<LocalUsers>,
    /// Serves the inbound connections that bypass mTLS and policies. `None` unless the node agent has started the
    /// proxy.
    bypass: Option<Arc<bypass::Bypass>>,
    udp_sessions: udp::SessionLimit,
    open: HashMap<Arc<str>, OpenListener>,
    failed: HashMap<Arc<str>, FailedListener>,
    /// After [`Self::close`], no listener opens. The connections of the closed ones still get new configuration.
    is_closed: bool,
}

impl Listeners {
    pub(crate) fn new(shared: Arc<ProxyShared>, application: Option<Arc<ApplicationState>>, config: &Config) -> Self {
        Self {
            shared,
            application,
            hot_restart: config.hot_restart.clone(),
            outbound: config.outbound_listener(),
            wildcard: config.wildcard_address(),
            has_application: config.application.is_some(),
            application_listening: config.application.as_ref().map(|application| application.listening.clone()),
            users: (config.role == Role::Sidecar).then(|| LocalUsers::named(config)),
            bypass: bypass::Bypass::new(config).map(Arc::new),
            udp_sessions: udp::SessionLimit::default(),
            open: HashMap::new(),
            failed: HashMap::new(),
            is_closed: false,
        }
    }

    /// Opens, updates and closes sockets until they match the configured listeners. If a port could not be bound,
    /// returns when to call it again.
    pub(crate) fn apply(&mut self, workers: &Workers, built: &BuiltSnapshot) -> Option<Instant> {
        let configured = &built.listeners;
        let is_removed = |name: &Arc<str>, address: SocketAddr| {
            !configured.iter().any(|config| config.name == *name && config.address == address)
        };
        self.failed.retain(|name, failed| !is_removed(name, failed.address));
        self.open.retain(|name, listener| {
            let removed = is_removed(name, listener.address);
            if removed {
                tracing::info!(listener = %name, address = %listener.address, "listener closed");
                listener.close();
                self.hot_restart.close(|name| name == listener.sockets_name);
            }
            !removed
        });
        self.udp_sessions.divide(&self.shared.limits, configured.iter().filter(|config| config.is_udp).count());
        self.application_listening.take_if(|listening| listening.is_cancelled());
        let now = Instant::now();
        for config in configured {
            if let Some(application) = self.application.as_ref().filter(|_| self.outbound == Some(config.address)) {
                application.configure(config);
            }
            match self.open.get(&config.name) {
                Some(listener) => {
                    let next = listener.current.load().successor(config, built, &self.shared);
                    if let Some(next) = next {
                        listener.current.swap(Arc::new(next)).replaced.cancel();
                    }
                }
                None if self.is_closed || self.hot_restart.replaced.is_cancelled() => {}
                None if self.is_deferred(config) => {}
                None if self.failed.get(&config.name).is_some_and(|failed| now < failed.next) => {}
                None => match self.open(workers, config) {
                    Ok(listener) => {
                        tracing::info!(listener = %config.name, address = %config.address, "listening");
                        self.failed.remove(&config.name);
                        self.open.insert(config.name.clone(), listener);
                    }
                    Err(error) => self.record_failure(config, net::listen_error(&error), now),
                },
            }
        }
        let mut problems: Vec<_> = self
            .failed
            .values()
            .map(|failed| format!("{} {}: {}", types::names::CANNOT_LISTEN, failed.address, failed.reason))
            .collect();
        problems.sort();
        self.shared.telemetry.problems.set(ProblemSource::Listeners, problems);
        self.failed.values().map(|failed| failed.next).min()
    }

    /// Whether a listener must wait until the application listens. One that is inherited in a hot restart does not
    /// wait, so that its port has no gap.
    fn is_deferred(&self, config: &ListenerConfig) -> bool {
        self.application_listening.is_some()
            && config.direction == Direction::Inbound
            && !self.hot_restart.contains(&hot_restart_name(config))
    }

    /// Waits until [`Self::apply`] would open the inbound listeners that it has deferred.
    pub(crate) async fn application_listens(&self) -> Option<()> {
        OptionFuture::from(self.application_listening.as_ref().map(CancellationToken::cancelled)).await
    }

    /// Waits until the CAs or CRLs in the files of a listener have changed. [`Self::apply`] then checks its open
    /// connections.
    pub(crate) async fn ca_files_changed(&self) {
        let all = self.open.values().map(|listener| listener.current.load_full());
        let watched: Vec<_> = all.filter(|one| !one.ca_files.is_empty()).collect();
        if watched.is_empty() {
            std::future::pending::<()>().await;
        }
        loop {
            // One round starts a check of the files, and the next round sees its result.
            tokio::time::sleep(tls_files::CHECK_INTERVAL / 2).await;
            if watched.iter().any(|one| one.has_other_ca_files()) {
                return;
            }
        }
    }

    /// Logs a new failure, and backs off after each further one.
    fn record_failure(&mut self, config: &ListenerConfig, reason: String, now: Instant) {
        let address = config.address;
        let before = self.failed.get(&config.name);
        if before.is_none_or(|before| before.reason != reason) {
            tracing::error!(listener = %config.name, %address, reason, "cannot listen, will try again");
        }
        let mut backoff = before.map_or(BIND_RETRY, |before| before.backoff.clone());
        let next = now + backoff.next_delay();
        self.failed.insert(config.name.clone(), FailedListener { address, reason, backoff, next });
    }

    fn open(&self, workers: &Workers, config: &Arc<ListenerConfig>) -> io::Result<OpenListener> {
        let is_outbound = self.outbound == Some(config.address);
        let outlives_drain = is_outbound && self.has_application;
        let state = self.application.as_ref().filter(|_| is_outbound);
        let captured = state.filter(|state| state.is_captured());
        let mut bound = config.address;
        if bound.ip() == Ipv4Addr::UNSPECIFIED {
            bound.set_ip(self.wildcard);
        }
        let removed = CancellationToken::new();
        let listener = OpenListener {
            sockets_name: hot_restart_name(config),
            address: config.address,
            current: Arc::new(ArcSwap::from_pointee(ListenerGeneration::new(config.clone(), None, &self.shared))),
            stop_accepting: self.hot_restart.replaced.child_token(),
            stop: CancellationToken::new(),
            outlives_drain,
            _removed: removed.clone().drop_guard(),
        };
        let loops = self.shared.telemetry.supervisor.group(listener.stop_accepting.clone());
        if config.is_udp {
            let socket = self.hot_restart.open(&listener.sockets_name, || agent::udp::listen(bound))?;
            let worker = usize::from(bound.port()) % workers.all.len();
            let _entered = workers.all[worker].runtime.enter();
            let udp = udp::UdpListener {
                shared: self.shared.clone(),
                worker,
                socket: UdpSocket::from_std(socket)?,
                current: listener.current.clone(),
                limit: self.udp_sessions.clone(),
                rejections: RejectionReporter::default(),
            };
            loops.spawn("udp", Arc::new(udp).run());
            return Ok(listener);
        }
        let sockets = match captured {
            Some(captured) => captured.listeners()?,
            None => self.hot_restart.open_all(&hot_restart_name(config), || listen(bound, workers.all.len()))?,
        };
        // All workers listen before the proxy reports that it is ready.
        let sockets = workers.all.iter().enumerate().cycle().zip(sockets).map(|((index, worker), socket)| {
            let _entered = worker.runtime.enter();
            Ok((index, worker, TcpListener::from_std(socket)?))
        });
        let sockets: Vec<_> = sockets.collect::<io::Result<_>>()?;
        // The callees enforce the policies on a sidecar's outbound connections.
        let is_egress = self.users.is_some() && config.direction == Direction::Outbound;
        let removal_grace = if is_egress { types::DRAIN_TIME_DEFAULT } else { REMOVAL_GRACE };
        let bypass = self.bypass.clone().filter(|_| config.direction == Direction::Inbound);
        if let Some(bypass) = bypass.clone() {
            loops.spawn(
                "plaintext-connections",
                bypass.supervise(listener.current.clone(), self.shared.telemetry.problems.clone()),
            );
        }
        for (index, worker, socket) in sockets {
            let accept = accept::AcceptLoop {
                shared: self.shared.clone(),
                worker: index,
                current: listener.current.clone(),
                connections: if outlives_drain {
                    workers.application_connections.clone()
                } else {
                    worker.connections.clone()
                },
                stop_accepting: listener.stop_accepting.clone(),
                closed: listener.stop.clone(),
                terminating: (!outlives_drain).then(|| self.shared.terminating.clone()),
                removed: removed.clone(),
                removal_grace,
                has_application: self.has_application,
                application: state.cloned(),
                users: self.users_of(config, captured),
                bypass: bypass.clone(),
                rejections: RejectionReporter::default(),
            };
            let _entered = worker.runtime.enter();
            loops.spawn_graceful("accept", accept.run(socket));
        }
        Ok(listener)
    }

    /// The users that may connect to a listener. `None` if it does not use the workload's identity, or if it is meant
    /// for all.
    fn users_of(&self, config: &ListenerConfig, captured: Option<&Arc<ApplicationState>>) -> Option<LocalUsers> {
        let is_local = config.direction == Direction::Outbound && config.address.ip().to_canonical().is_loopback();
        let named = self.users.clone().filter(|_| is_local)?;
        match captured {
            Some(captured) if captured.has_network_namespace() => None,
            Some(_) => Some(named),
            None => Some(named.with_root_and_own_user()),
        }
    }

    /// Stops accepting. Connections finish their current requests.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.failed.clear();
        for listener in self.open.values().filter(|listener| !listener.outlives_drain) {
            listener.close();
        }
        self.close_unused();
    }

    /// Closes sockets that no open listener uses, such as those of a parent process with an older configuration.
    pub(crate) fn close_unused(&self) {
        let open = self.open.values().filter(|listener| !listener.stop.is_cancelled());
        let used: BTreeSet<_> = open.map(|listener| listener.sockets_name.as_str()).collect();
        self.hot_restart.close(|name| name.starts_with(HOT_RESTART_PREFIX) && !used.contains(name));
    }

    /// The addresses of all open listeners.
    pub(crate) fn addresses(&self) -> BTreeSet<SocketAddr> {
        self.open.values().filter(|listener| !listener.stop.is_cancelled()).map(|listener| listener.address).collect()
    }

    /// Names and addresses, for the log.
    pub(crate) fn names(&self) -> Vec<(String, SocketAddr)> {
        let mut names: Vec<_> = self.open.iter().map(|(name, listener)| (name.to_string(), listener.address)).collect();
        names.sort();
        names
    }
}

impl Drop for Listeners {
    fn drop(&mut self) {
        self.close();
    }
}

fn hot_restart_name(config: &ListenerConfig) -> String {
    format!("{HOT_RESTART_PREFIX}{}{}", config.address, if config.is_udp { "/udp" } else { "" })
}

/// `count` sockets that share a port, one for each worker. They are non-blocking.
///
/// # Errors
/// The port is in use, or needs privileges.
pub fn listen(address: SocketAddr, count: usize) -> io::Result<Vec<StdListener>> {
    // The kernel would also let another process of the same user share the port. Binding it alone first detects that
    // conflict.
    drop(net::bind(address, false)?);
    let one = |_| {
        let socket = net::bind(address, true)?;
        socket.set_nonblocking(true)?;
        // Accepted connections inherit the keepalive settings of the listening socket.
        keep_alive(&socket, &SLOW_KEEPALIVE)?;
        socket.listen(BACKLOG)?;
        Ok(socket.into())
    };
    (0..count).map(one).collect()
}
