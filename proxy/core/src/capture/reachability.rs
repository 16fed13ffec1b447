//! Probes the sidecars of a destination before the application's `connect` returns. A crashed workload stays an endpoint until its lease
//! expires, and clients such as libpq and nginx fail over only if `connect` fails.
//!
//! - A probe is a TCP handshake and a half-close. It sends no byte, so the sidecar neither reports it nor passes it to its workload.
//! - The sidecar responds with [`PORT_CLOSED`] if its workload does not listen on that port, as a follower of `ZooKeeper` does not on
//!   its quorum port. Any other outcome counts as open, since Envoy and load balancers close or reset such a connection.
//! - For a second after such a probe, a handshake is enough. It takes the round trip that `connect` would take without the mesh.
//! - The response is not authenticated, but neither is the reset of a closed port.

use std::{
    cmp::Reverse,
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::select_ok;
use quick_cache::sync::Cache;
use rand::seq::SliceRandom;
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    sync::Semaphore,
    time::{sleep, timeout},
};

use xds::ListenerConfig;

use crate::{
    upstream::{ConnectFailure, Endpoint},
    worker::ProxyShared,
};

/// The response to a probe of a port on which the workload does not listen.
const PORT_CLOSED: [u8; 22] = *b"meshstore: port closed";
/// A sidecar that takes longer to respond to a probe counts as reachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The most endpoints that are probed. Beyond that, a sample of this size decides.
const ENDPOINTS_MAX: usize = 32;
/// Each probe starts this long after the one before, as in RFC 8305. So a healthy service gets only one.
const PROBE_DELAY: Duration = Duration::from_millis(10);
/// Probes of all pending TCP handshakes. Beyond that, `connect` succeeds.
const PROBES_MAX: usize = 4_096;
/// How long the response to a probe is cached.
const PROBE_TTL: Duration = Duration::from_secs(1);
/// How long a handshake is cached. A client that connects in this time to a host that has just died waits for its read timeout.
const HANDSHAKE_TTL: Duration = Duration::from_millis(20);
/// The others wait this much longer for an endpoint that was just reached, so that a long round trip does not multiply the handshakes.
const HEAD_START: Duration = Duration::from_millis(100);
const ADDRESSES_MAX: usize = 1_024;

/// What is known about the reachability of other sidecars.
pub(super) struct ReachableSidecars {
    reached: Cache<SocketAddr, Reached>,
    probes: Semaphore,
}

/// The last successes of the probes of one address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Reached {
    handshake: Instant,
    response: Instant,
}

impl ReachableSidecars {
    pub(super) fn new() -> Self {
        Self { reached: Cache::new(ADDRESSES_MAX), probes: Semaphore::new(PROBES_MAX) }
    }

    /// Probes the endpoints until one is reachable, if all are proxies with mTLS. The most recently reached one is first.
    ///
    /// # Errors
    /// None is reachable: the address that has failed last, and why.
    pub(super) async fn check(&self, mut endpoints: Vec<&Arc<Endpoint>>) -> Result<(), (SocketAddr, ConnectFailure)> {
        let recent = |one: &Endpoint| {
            let reached = self.reached.get(&one.address).filter(|reached| reached.response.elapsed() < PROBE_TTL);
            reached.filter(|_| !one.health.is_unreachable(Instant::now()))
        };
        let is_cached = |one: &Endpoint| recent(one).is_some_and(|reached| reached.handshake.elapsed() < HANDSHAKE_TTL);
        if endpoints.is_empty() || endpoints.iter().any(|one| !one.connector.settings.is_proxy || is_cached(one)) {
            return Ok(());
        }
        // Subsets overlap.
        endpoints.sort_by_key(|one| one.address);
        endpoints.dedup_by_key(|one| one.address);
        endpoints.shuffle(&mut rand::rng());
        endpoints.sort_by_cached_key(|one| Reverse(self.reached.get(&one.address)));
        endpoints.truncate(ENDPOINTS_MAX);
        let Ok(_permits) = self.probes.try_acquire_many(endpoints.len().try_into().unwrap_or(u32::MAX)) else {
            return Ok(());
        };
        let head_start = if recent(endpoints[0]).is_some() { HEAD_START } else { Duration::ZERO };
        let delay = |at: u32| head_start * at.min(1) + PROBE_DELAY * at;
        let probes = (0..).zip(endpoints).map(|(at, one)| Box::pin(probe(one, delay(at), recent(one))));
        let ((address, reached), _slower) = select_ok(probes).await?;
        self.reached.insert(address, reached);
        Ok(())
    }
}

/// After a `recent` response, it does not wait for another.
async fn probe(
    endpoint: &Endpoint,
    delay: Duration,
    recent: Option<Reached>,
) -> Result<(SocketAddr, Reached), (SocketAddr, ConnectFailure)> {
    if !delay.is_zero() {
        sleep(delay).await;
    }
    let address = endpoint.address;
    let connect = async {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Before `connect`, so that a cancelled probe ends with a reset, too.
        SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
        socket.connect(address).await
    };
    let stream = match timeout(endpoint.connector.settings.connect_timeout, connect).await {
        Ok(connected) => connected.map_err(|error| (address, ConnectFailure::Io(error)))?,
        Err(_) => return Err((address, ConnectFailure::Timeout)),
    };
    if recent.is_none() && matches!(timeout(RESPONSE_TIMEOUT, read_response(stream)).await, Ok(Ok(PORT_CLOSED))) {
        return Err((address, ConnectFailure::Io(io::ErrorKind::ConnectionRefused.into())));
    }
    let now = Instant::now();
    Ok((address, Reached { handshake: now, response: recent.map_or(now, |recent| recent.response) }))
}

async fn read_response(mut stream: TcpStream) -> io::Result<[u8; PORT_CLOSED.len()]> {
    stream.shutdown().await?;
    let mut response = [0; PORT_CLOSED.len()];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

/// Responds to a probe of this inbound listener.
pub(crate) async fn respond_to_probe(
    shared: &ProxyShared,
    listener: &ListenerConfig,
    mut stream: TcpStream,
) -> io::Result<()> {
    let cluster = listener.workload_cluster().and_then(|name| shared.snapshot.load().clusters.get(name).cloned());
    let workload = cluster.and_then(|cluster| cluster.balancer.endpoints().next().cloned());
    match workload {
        Some(workload) if workload.connector.network.is_closed(workload.address).await => {
            stream.write_all(&PORT_CLOSED).await
        }
        _ => Ok(()),
    }
}
