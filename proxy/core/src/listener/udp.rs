//! The UDP proxy of a gateway.
//!
//! Owns: the sessions of a UDP listener. A session is a pair of addresses, with one connected socket to an endpoint.
//! In:   the datagrams of clients and of endpoints.
//! Out:  the same datagrams. An endpoint sees the gateway's address, and a client sees the address that it has called.
//!
//! - A new session passes the network filters. It ends within a second after its route, endpoint or permission is gone.
//! - Source addresses can be forged, so sessions have a limit of their own. They take nothing from the budget of TCP.
//! - One worker serves all sessions of a listener. They end when the listener closes, also in a hot restart.
//! - A hash of the client's address chooses the cluster and the endpoint, so the next process chooses the same ones.
//!   Only after its endpoint has refused a datagram does a client get a random one.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use agent::{Limits, outbound_sockets, udp};
use arc_swap::ArcSwap;
use filters::{ConnectionInfo, PeerLabels};
use telemetry::ByteCounters;
use tokio::{
    io::Interest,
    net::UdpSocket,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::{AbortHandle, JoinSet, coop::consume_budget},
    time::sleep,
};
use xds::{ListenerConfig, TcpConfig, TerminalFilter, xxhash};

use super::{ListenerGeneration, admission::Admission, rejections::RejectionReporter};
use crate::{
    downstream::Downstream,
    tcp::{self, Failure, report::ConnectionReporter},
    upstream::{ConnectFailure, Endpoint},
    worker::ProxyShared,
};

const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The sessions of all listeners. Each takes an ephemeral port, and Linux has about 28,000 of those.
const SESSIONS_MAX: usize = 16_384;
/// An estimate for a session's task, queue and socket.
const SESSION_BYTES: usize = 8 << 10;
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// The datagrams that wait in one session. More are dropped.
const QUEUE_LENGTH_MAX: usize = 256;
/// The bytes that wait in all sessions of a listener. More are dropped.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// What a queued datagram costs besides its payload.
const OVERHEAD_BYTES: usize = 64;

/// A payload, and its part of [`QUEUED_BYTES_MAX`].
type Datagram = (Vec<u8>, OwnedSemaphorePermit);
/// The address of a client, and the address that it has called.
type Addresses = (SocketAddr, SocketAddr);

/// The most sessions of each UDP listener. Clones share the number.
#[derive(Clone, Default)]
pub(super) struct SessionLimit(Arc<AtomicUsize>);

impl SessionLimit {
    /// Gives the listeners equal shares of a sixteenth of the open files and of the memory. So a flood of one port
    /// evicts no session of another port.
    pub(super) fn divide(&self, limits: &Limits, listeners: usize) {
        let total = SESSIONS_MAX.min(Limits::sockets_per_side() / 7).min(limits.memory() / 16 / SESSION_BYTES);
        self.0.store(total / listeners.max(1), Relaxed);
    }
}

/// A listener's handle of a session. Dropping it ends the session.
struct Session {
    queue: mpsc::Sender<Datagram>,
    counters: Arc<ByteCounters>,
    last_received: Instant,
    /// Whether the client has sent more after a response. A flood from random addresses does not do that.
    is_established: bool,
    /// Whether it has ended because its endpoint has refused a datagram.
    is_refused: Arc<AtomicBool>,
    task: AbortHandle,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// One UDP port.
pub(super) struct UdpListener {
    pub(super) shared: Arc<ProxyShared>,
    pub(super) worker: usize,
    pub(super) socket: UdpSocket,
    pub(super) current: Arc<ArcSwap<ListenerGeneration>>,
    pub(super) limit: SessionLimit,
    pub(super) rejections: RejectionReporter,
}

impl UdpListener {
    /// Passes each datagram to its session. Dropping the future ends all sessions.
    pub(super) async fn run(self: Arc<Self>) {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        let budget = Arc::new(Semaphore::new(QUEUED_BYTES_MAX));
        let mut sessions = HashMap::<Addresses, Session>::new();
        let mut tasks = JoinSet::new();
        loop {
            let received = self.socket.async_io(Interest::READABLE, || udp::receive(&self.socket, &mut buffer)).await;
            // A flood must not keep the worker from its other tasks.
            consume_budget().await;
            while tasks.try_join_next().is_some() {}
            let Ok(Some((length, client, local))) = received else { continue };
            let bytes = u32::try_from(length + OVERHEAD_BYTES).unwrap_or(u32::MAX);
            let Ok(permit) = budget.clone().try_acquire_many_owned(bytes) else { continue };
            let addresses = (client, local);
            let mut was_refused = false;
            if sessions.get(&addresses).is_none_or(|session| session.queue.is_closed()) {
                was_refused = sessions.remove(&addresses).is_some_and(|session| session.is_refused.load(Relaxed));
                evict(&mut sessions, self.limit.0.load(Relaxed));
            }
            let session = sessions.entry(addresses).or_insert_with(|| {
                let (queue, datagrams) = mpsc::channel(QUEUE_LENGTH_MAX);
                let counters = Arc::new(ByteCounters::default());
                let is_refused = Arc::<AtomicBool>::default();
                let hash = if was_refused { rand::random() } else { xxhash(0, client.to_string().as_bytes()) };
                let task =
                    tasks.spawn(self.clone().serve(addresses, hash, datagrams, counters.clone(), is_refused.clone()));
                Session { queue, counters, last_received: Instant::now(), is_established: false, is_refused, task }
            });
            session.last_received = Instant::now();
            session.is_established = session.counters.bytes().1 > 0;
            let _dropped = session.queue.try_send((buffer[..length].to_vec(), permit));
        }
    }

    /// Serves one session until it ends. `hash` chooses its endpoint.
    async fn serve(
        self: Arc<Self>,
        addresses: Addresses,
        hash: u64,
        datagrams: mpsc::Receiver<Datagram>,
        counters: Arc<ByteCounters>,
        is_refused: Arc<AtomicBool>,
    ) {
        let info = ConnectionInfo::plaintext(net::canonical(addresses.0), net::canonical(addresses.1));
        let client = Downstream::new(info, self.shared.telemetry.peer_labels(PeerLabels::client(None)));
        let mut admission = Admission::default();
        let mut config = self.config();
        let Some(route) = self.admit(&config, &client, &mut admission).await else { return };
        let cluster = route.cluster_of_hash(hash);
        let mut report = ConnectionReporter::begin(&self.shared, self.worker, &route, &client, cluster);
        report.counters = Arc::clone(&counters);
        let connected = self.connect(cluster, hash, &client.info).await;
        report.attempted_udp(connected.as_ref().map(|(endpoint, _)| &**endpoint));
        let Ok((endpoint, upstream)) = connected else { return };
        let _in_flight = endpoint.track_in_flight();
        let mut relay = pin!(self.relay(addresses, datagrams, &upstream, &counters));
        let mut idle_timeout = route.idle_timeout;
        while self.has_endpoint(cluster, &endpoint) {
            tokio::select! {
                () = &mut relay => return is_refused.store(true, Relaxed),
                () = counters.idle(idle_timeout.unwrap_or(self.shared.limits.udp_idle_timeout)) => return,
                () = sleep(RECHECK_INTERVAL) => {}
            }
            if !Arc::ptr_eq(&config, &self.config()) {
                config = self.config();
                let current = self.admit(&config, &client, &mut admission).await;
                let Some(current) = current.filter(|route| route.has_cluster(cluster)) else { return };
                idle_timeout = current.idle_timeout;
            }
        }
    }

    fn config(&self) -> Arc<ListenerConfig> {
        self.current.load().config.clone()
    }

    /// The route of a client that the network filters allow.
    async fn admit(
        &self,
        config: &ListenerConfig,
        client: &Downstream,
        admission: &mut Admission,
    ) -> Option<Arc<TcpConfig>> {
        let chain = config.only_chain()?;
        let TerminalFilter::Tcp(route) = &chain.terminal else { return None };
        if let Err(reason) = admission.check(&self.shared, self.worker, chain, &client.info).await {
            self.rejections.report(&self.shared, self.worker, config, client, reason);
            return None;
        }
        Some(route.clone())
    }

    async fn connect(
        &self,
        cluster: &Arc<str>,
        hash: u64,
        client: &ConnectionInfo,
    ) -> Result<(Arc<Endpoint>, UdpSocket), Failure> {
        let cluster = tcp::without_loop(tcp::cluster(&self.shared, cluster)?, client)?;
        let chosen = cluster.balancer.of_hash(hash, Instant::now());
        let endpoint = chosen.filter(|endpoint| is_allowed(endpoint)).ok_or(Failure::NoHealthyUpstream)?;
        let socket = outbound_sockets::udp_for(endpoint.address).map_err(ConnectFailure::Io)?;
        socket.connect(endpoint.address).await.map_err(ConnectFailure::Io)?;
        Ok((endpoint.clone(), socket))
    }

    fn has_endpoint(&self, cluster: &Arc<str>, endpoint: &Arc<Endpoint>) -> bool {
        let Ok(cluster) = tcp::cluster(&self.shared, cluster) else { return false };
        let current = cluster.balancer.of_session(endpoint.session_key, Instant::now());
        current.is_some_and(|current| Arc::ptr_eq(current, endpoint) || is_allowed(current))
    }

    /// Relays in both directions until the endpoint refuses a datagram. The client then gets a new session.
    async fn relay(
        &self,
        (client, local): Addresses,
        mut datagrams: mpsc::Receiver<Datagram>,
        upstream: &UdpSocket,
        counters: &ByteCounters,
    ) {
        loop {
            let result = tokio::select! {
                datagram = datagrams.recv() => {
                    let Some((payload, _permit)) = datagram else { return };
                    counters.count_received(&payload);
                    upstream.send(&payload).await
                }
                _ = upstream.readable() => {
                    // An idle session holds no buffer.
                    let mut response = Vec::<u8>::with_capacity(DATAGRAM_BYTES_MAX);
                    upstream.try_recv_buf(&mut response).and_then(|_| {
                        counters.count_sent(&response);
                        udp::send_from(&self.socket, local.ip(), client, &response)
                    })
                }
            };
            if result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
                return;
            }
            consume_budget().await;
        }
    }
}

/// Whether the address limits of a tenant's host allow the endpoint.
fn is_allowed(endpoint: &Endpoint) -> bool {
    endpoint.connector.settings.address_filter.allows(endpoint.address)
}

/// Frees an eighth of a full table, so that one sort serves many new sessions. Sessions that have ended go first, and
/// established ones go last. Within each group, the least recently used go first.
fn evict(sessions: &mut HashMap<Addresses, Session>, limit: usize) {
    if sessions.len() < limit {
        return;
    }
    let rank = |one: &Session| (!one.queue.is_closed(), one.is_established, one.last_received);
    let mut ranked: Vec<_> = sessions.iter().map(|(addresses, session)| (rank(session), *addresses)).collect();
    ranked.sort_unstable();
    ranked.truncate(sessions.len() - limit * 7 / 8);
    for (_, addresses) in ranked {
        sessions.remove(&addresses);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_flood_stays_within_the_limit_and_spares_an_established_session() {
        let addresses = |port: u16| (SocketAddr::from(([10, 0, 0, 1], port)), SocketAddr::from(([10, 0, 0, 2], 53)));
        let (queue, _datagrams) = mpsc::channel(1);
        let mut tasks = JoinSet::new();
        let mut sessions = HashMap::new();
        for port in 0..100 {
            evict(&mut sessions, 16);
            let session = Session {
                queue: queue.clone(),
                counters: Arc::default(),
                last_received: Instant::now(),
                is_established: port == 0,
                is_refused: Arc::default(),
                task: tasks.spawn(async {}),
            };
            sessions.insert(addresses(port), session);
            assert!(sessions.len() <= 16);
        }
        assert_eq!([0, 1, 98].map(|port| sessions.contains_key(&addresses(port))), [true, false, true]);
    }
}
