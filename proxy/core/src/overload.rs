//! Keeps a gateway within its memory and its open files, whatever its clients do.
//!
//! Owns: the size of the budgets, and what each part of a connection counts in them. `net::ConnectionTable` decides what is shed.
//!
//! - Memory is counted where it is taken, not measured. A few kilobytes on the wire can take megabytes before any measurement
//!   would notice, and the allocator returns freed memory late.
//! - The counts are estimates, so the budget is only half of the memory.
//! - A sidecar has no budget, and counts nothing.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use agent::{Limits, ProblemSource, Problems};
use bytes::Bytes;
use message::RequestHead;
use net::{Account, ConnectionTable, Reservation, Resource, Usage};
use socket2::SockRef;
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::Notify,
};

/// What a gateway needs without any client.
const BASE_BYTES: usize = 32 << 20;
/// A client connection with its TLS state. HTTP/2 takes as much again.
pub(crate) const CONNECTION_BYTES: usize = 24 << 10;
/// A request with its task and its upstream connection, without its head and its bodies.
const REQUEST_BYTES: usize = 24 << 10;
/// A head exists as it has arrived, as the filters have seen it, and as it is sent. Buffers also grow by doubling.
const HEAD_COPIES: usize = 5;
/// While a chunk of a body waits for its receiver, the buffers before and after it fill up, too.
const CHUNK_COPIES: usize = 3;
/// What `h2` spends on each frame that waits to be sent.
const FRAME_BYTES: usize = 512;
/// A request's own reservation covers a chunk of this size for an HTTP/1 client, whose connection queues no further responses.
pub(crate) const COVERED_CHUNK_BYTES: usize = 4 << 10;
/// What the kernel may queue for a peer that does not read. The default is megabytes, which count against the cgroup.
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// How long the proxy reports a problem after it has shed load.
const PROBLEM_TIME: Duration = Duration::from_mins(5);

/// What all clients together may hold. `None` for a sidecar.
pub(crate) fn budget(limits: &Limits) -> Option<Usage> {
    let memory = limits.gateway_memory_bytes;
    let bytes = (memory.saturating_sub(BASE_BYTES) / 2).max(memory / 4);
    // The last seventh is for idle upstream connections.
    let requests = (Limits::sockets_per_side() / 7 * 6).min(bytes / REQUEST_BYTES);
    (memory > 0).then_some(Usage { bytes, requests })
}

/// Counts a request until the reservation is dropped.
pub(crate) fn reserve_request(account: &Account, head: &RequestHead) -> Option<Reservation> {
    account.has_budget().then(|| {
        let target = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
        let bytes = REQUEST_BYTES + HEAD_COPIES * (target + head.headers.http1_bytes_max());
        account.reserve(Usage { bytes, requests: 1 })
    })
}

/// Detects an HPACK bomb (CVE-2016-6581): requests that name one large entry of the dynamic table many times.
///
/// The budget would bound their memory. But a few megabytes a second would keep all workers busy with copying headers.
#[derive(Default)]
pub(crate) struct HeaderExpansion {
    /// The header bytes of a connection's requests that HPACK's tables do not explain.
    unexplained_bytes: u64,
}

impl HeaderExpansion {
    /// Twice the dynamic table, which leaves room for the static table.
    const INDEXED_BYTES_MAX: usize = 8 << 10;

    /// Counts a request. `read_bytes` has all bytes of its connection, which Huffman coding expands to less than twice their size.
    pub(crate) fn is_bomb(&mut self, head: &RequestHead, read_bytes: impl FnOnce() -> u64) -> bool {
        self.unexplained_bytes += head.headers.http1_bytes_max().saturating_sub(Self::INDEXED_BYTES_MAX) as u64;
        self.unexplained_bytes > 0 && self.unexplained_bytes / 2 > read_bytes()
    }
}

/// Counts a TCP connection, which has an upstream connection as a request does.
pub(crate) fn reserve_relay(account: &Account) -> Reservation {
    account.reserve(Usage { bytes: REQUEST_BYTES, requests: 1 })
}

/// Counts a chunk of a body until its last byte is sent. `h2` may keep a chunk long after its request has ended.
pub(crate) fn reserve_chunk(account: &Account, chunk: &mut Bytes) {
    struct Reserved {
        chunk: Bytes,
        _reservation: Reservation,
    }
    impl AsRef<[u8]> for Reserved {
        fn as_ref(&self) -> &[u8] {
            &self.chunk
        }
    }
    if account.has_budget() {
        let reservation = account.reserve(Usage::bytes(FRAME_BYTES + CHUNK_COPIES * chunk.len()));
        *chunk = Bytes::from_owner(Reserved { chunk: std::mem::take(chunk), _reservation: reservation });
    }
}

/// Bounds the socket's unsent bytes. Bytes in flight stay unbounded, so a long path loses no throughput.
pub(crate) fn limit_unsent(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}

/// Opens an upstream connection that is reset when it is dropped, until its endpoint has responded once.
///
/// Clients can abandon thousands of requests a second. A graceful close would keep the port of each in `TIME_WAIT` for a minute. With
/// half of all ports taken, each `connect` blocks a worker for milliseconds.
pub(crate) async fn connect_resetting(address: std::net::SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    socket.connect(address).await
}

/// Counts the pooled connections of a gateway to all its endpoints. The budget of requests bounds those that are in use.
pub(crate) struct UpstreamBudget {
    open: AtomicUsize,
    max: usize,
    /// Notified when the idle connections have to be closed.
    pub(crate) exceeded: Notify,
}

/// One connection in an [`UpstreamBudget`], until it is dropped.
pub(crate) struct UpstreamPermit(Arc<UpstreamBudget>);

impl UpstreamBudget {
    /// `None` for a sidecar.
    pub(crate) fn new(limits: &Limits) -> Option<Arc<Self>> {
        let max = budget(limits)?.requests / 6 * 7;
        Some(Arc::new(Self { open: AtomicUsize::new(0), max, exceeded: Notify::new() }))
    }

    pub(crate) fn acquire(self: &Arc<Self>) -> UpstreamPermit {
        if self.open.fetch_add(1, Relaxed) >= self.max {
            self.exceeded.notify_one();
        }
        UpstreamPermit(self.clone())
    }
}

impl Drop for UpstreamPermit {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// Reports a problem for each resource that has recently made the gateway shed load. It never returns.
pub(crate) async fn report(connections: Arc<ConnectionTable>, problems: Problems) {
    let mut last_shed = Resource::ALL.map(|resource| (resource, 0, Instant::now()));
    loop {
        tasks::next_tick(Duration::from_secs(1)).await;
        for (resource, count, time) in &mut last_shed {
            if std::mem::replace(count, connections.load(*resource).shed) != *count {
                *time = Instant::now();
            }
        }
        let recent = last_shed.iter().filter(|(_, count, time)| *count > 0 && time.elapsed() < PROBLEM_TIME);
        let advice = "add replicas, or raise its limits of memory and open files";
        let message =
            |name| format!("it is overloaded, and has shed connections to stay within its budget of {name}: {advice}");
        problems.set(ProblemSource::Overload, recent.map(|(resource, ..)| message(resource.name())));
    }
}
