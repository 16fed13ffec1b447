//! Keeps a proxy within its memory and its open files, whatever its clients do.
//!
//! Owns: the size of the budgets, and what each part of a connection counts in them. `net::ConnectionTable` decides
//!       what is shed.
//!
//! - Reservations estimate who holds what. They are the early limit, because a few kilobytes on the wire can take
//!   megabytes before any measurement would notice. The budget for them is only half of the memory.
//! - `pressure` measures what the process really holds, so the limit also holds for code that reserves nothing.
//! - Only a gateway changes socket options to save resources. A sidecar must not change what its application sees of a
//!   connection.

mod permits;
mod pressure;

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use agent::{Limits, ProblemSource, Problems, Role};
use bytes::Bytes;
use codecs::with_guard;
use http_body::Frame;
use message::RequestHead;
use net::{Account, Awaits, ConnectionTable, Namespace, Reservation, Resource, Transfer, Usage};
use socket2::SockRef;
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::Notify,
};

pub(crate) use self::{
    permits::{Permit, Permits},
    pressure::measure_memory,
};

/// What a proxy needs without any client.
const BASE_BYTES: usize = 32 << 20;
/// A client connection with its TLS state. HTTP/2 takes as much again.
pub(crate) const CONNECTION_BYTES: usize = 24 << 10;
/// A request with its task and its upstream connection, without its head and its bodies.
const REQUEST_BYTES: usize = 24 << 10;
/// A head exists as it has arrived, as the filters have seen it, and as it is sent. Buffers also grow by doubling.
const HEAD_COPIES: usize = 5;
/// While a chunk of an upload waits for its receiver, the buffers before and after it fill up, too.
const CHUNK_COPIES: usize = 3;
/// What `h2` spends on each frame that waits to be sent.
pub(crate) const FRAME_BYTES: usize = 512;
/// What a `HeaderMap` spends on each field.
pub(crate) const FIELD_BYTES: usize = 128;
/// A request's own reservation covers one chunk or one response head of this size.
pub(crate) const COVERED_BYTES: usize = 4 << 10;
/// One direction of a relay under backpressure holds the rest of one read, and as much in the buffer of TLS or HTTP/2.
pub(crate) const RELAY_BUFFER_BYTES: usize = 128 << 10;
/// What the kernel may queue for a peer that does not read. The default is megabytes, which count against the cgroup.
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// How long the proxy reports a problem after it has shed load, or after a script has failed.
pub(crate) const PROBLEM_TIME: Duration = Duration::from_mins(5);

/// What all clients together may hold.
pub(crate) fn budget(limits: &Limits, role: Role) -> Usage {
    let memory = limits.memory();
    let bytes = (memory.saturating_sub(BASE_BYTES) / 2).max(memory / 4);
    // The last seventh is for idle upstream connections. A sidecar multiplexes many requests on few sockets, so only
    // memory bounds them.
    let sockets = if role == Role::Gateway { Limits::sockets_per_side() / 7 * 6 } else { usize::MAX };
    Usage { bytes, requests: sockets.min(bytes / REQUEST_BYTES) }
}

/// The size of a request's target and headers.
pub(crate) fn head_bytes(head: &RequestHead) -> usize {
    head.uri.path_and_query().map_or(0, |target| target.as_str().len()) + head.headers.http1_bytes_max()
}

fn request_bytes(head_bytes: usize) -> usize {
    REQUEST_BYTES + HEAD_COPIES * head_bytes
}

/// Counts a client's request until it is dropped.
pub(crate) struct RequestReservation {
    reservation: Reservation,
    /// Whether the budget has admitted the request. A refused request still holds memory until it has its local reply.
    pub(crate) is_admitted: bool,
}

impl RequestReservation {
    pub(crate) fn new(account: &Account, head: &RequestHead) -> Self {
        let is_admitted = account.admits_request();
        let usage = Usage { bytes: request_bytes(head_bytes(head)), requests: is_admitted.into() };
        Self { reservation: account.reserve(usage), is_admitted }
    }

    /// The account of the request.
    pub(crate) fn account(&self) -> &Account {
        self.reservation.account()
    }

    /// Charges the request to the namespace of its route, and returns whether its share admits the request.
    pub(crate) fn route_to(&mut self, namespace: &Namespace) -> bool {
        self.reservation.route_to(namespace)
    }

    /// Grows to cover a head as it is sent, which a route may have made much larger than the head that has arrived.
    pub(crate) fn cover_head(&mut self, head_bytes: usize) {
        let bytes = request_bytes(head_bytes);
        // The few headers that every request gets are not worth an update of the account.
        if bytes > self.reservation.bytes() + COVERED_BYTES {
            self.reservation.resize(bytes);
        }
    }
}

/// Counts a request that the proxy sends for a client: to a mirror, to an authorizer, for an error page, or as the
/// call of a script. `bytes` is the size of its message.
pub(crate) fn reserve_copy(bytes: usize) -> Reservation {
    Account::current().reserve(Usage::bytes(request_bytes(bytes)))
}

/// Runs work that no client waits for, with the account of `task`. The work counts as a request of its own. `None`
/// if it is shed.
pub(crate) async fn run_in_background<T>(task: net::Task, work: impl Future<Output = T>) -> Option<T> {
    let _request = task.account().reserve(Usage { bytes: 0, requests: 1 });
    task.account().run(std::pin::pin!(work)).await
}

/// Counts memory that scripts hold for a request: a run that waits, metadata, recorded edits or a body.
///
/// It does not touch the account until it has bytes, because most runs hold none of these.
#[derive(Default)]
pub(crate) struct ScriptReservation(Option<Reservation>);

impl ScriptReservation {
    pub(crate) fn resize(&mut self, bytes: usize) {
        match &mut self.0 {
            Some(reservation) => reservation.resize(bytes),
            None => self.0 = (bytes > 0).then(|| Account::current().reserve(Usage::bytes(bytes))),
        }
    }
}

/// Counts a whole body until its last reader has dropped it.
pub(crate) fn reserve_body(body: Bytes) -> Bytes {
    let reservation = Account::current().reserve(Usage::bytes(body.len()));
    with_guard(body, reservation)
}

/// The size of a script's edits, which a request keeps for its rechecks.
pub(crate) fn edits_bytes(edits: &lua::Edits) -> usize {
    let names = edits.headers.iter().map(|(name, _)| name.as_str().len());
    let values = edits.headers.iter().flat_map(|(_, values)| values).map(Vec::len);
    let target = edits.path.iter().map(|path| path.as_str().len()).chain(edits.authority.iter().map(String::len));
    names.chain(values).chain(target).map(|bytes| bytes + size_of::<Vec<u8>>()).sum()
}

/// Detects an HPACK bomb (CVE-2016-6581): requests that name one large entry of the dynamic table many times.
///
/// The budget would bound their memory. But a few megabytes a second would keep all workers busy with copying headers.
/// Only a gateway checks this. At a sidecar, one request that repeats a header would close a connection that many
/// clients share.
#[derive(Default)]
pub(crate) struct HeaderExpansion {
    /// The header bytes of a connection's requests that HPACK's tables do not explain.
    unexplained_bytes: u64,
}

impl HeaderExpansion {
    /// Twice the dynamic table, which leaves room for the static table.
    const INDEXED_BYTES_MAX: usize = 8 << 10;

    /// Counts a request. `read_bytes` has all bytes of its connection, which Huffman coding expands to less than twice
    /// their size.
    pub(crate) fn is_bomb(&mut self, head: &RequestHead, read_bytes: impl FnOnce() -> u64) -> bool {
        self.unexplained_bytes += head.headers.http1_bytes_max().saturating_sub(Self::INDEXED_BYTES_MAX) as u64;
        self.unexplained_bytes > 0 && self.unexplained_bytes / 2 > read_bytes()
    }
}

/// Counts a TCP connection, which has an upstream connection as a request does.
pub(crate) fn reserve_relay(account: &Account) -> Reservation {
    account.reserve(Usage { bytes: REQUEST_BYTES, requests: 1 })
}

/// Follows the progress of a request's body, and counts its chunks.
pub(crate) struct Upload(Option<Transfer>);

impl Upload {
    /// `may_pause`: the body is a stream, whose silence is no stall.
    pub(crate) fn begin(account: &Account, may_pause: bool) -> Self {
        Self((!may_pause).then(|| account.begin_transfer(Awaits::Sender, 0)))
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.0.as_ref().is_some_and(Transfer::is_stalled)
    }

    /// Takes the next frame from the client. `None` if the body has ended or failed.
    pub(crate) fn received(&mut self, account: &Account, frame: Option<&mut Frame<Bytes>>, is_last: bool) {
        let chunk = frame.and_then(Frame::data_mut);
        match (&mut self.0, &chunk) {
            (Some(transfer), Some(chunk)) if !is_last => transfer.advance(chunk.len()),
            _ => self.0 = None,
        }
        if let Some(chunk) = chunk.filter(|chunk| !is_last || chunk.len() > COVERED_BYTES) {
            // The chunk is no transfer of its own, because a retry buffer may keep it after it was sent.
            let reservation = account.reserve(Usage::bytes(FRAME_BYTES + CHUNK_COPIES * chunk.len()));
            *chunk = with_guard(std::mem::take(chunk), reservation);
        }
    }
}

/// Counts a chunk of a response until its last byte is sent. `h2` may keep a chunk long after its request has ended.
pub(crate) fn reserve_response_chunk(account: &Account, chunk: &mut Bytes) {
    let transfer = account.begin_transfer(Awaits::Reader, FRAME_BYTES + chunk.len());
    *chunk = with_guard(std::mem::take(chunk), transfer);
}

/// Counts what an endpoint sends ahead of a client that does not read: a flow control window, or a read buffer of about
/// that size.
///
/// The buffer grows by doubling. A window that has grown counts in a budget of its own.
pub(crate) fn reserve_backlog(account: &Account, limits: &Limits) -> Reservation {
    account.reserve(Usage::bytes(RELAY_BUFFER_BYTES.max(2 * limits.h2_window_bytes as usize)))
}

/// Counts a response head or trailers of this size until `h2` has encoded them, which may be long after its request has
/// ended.
///
/// `h2` does not report that moment. So the value of one header owns the reservation. A head without any header is too
/// small to count.
pub(crate) fn reserve_queued_head(headers: &mut http::HeaderMap, bytes: usize) {
    let Some(value) = headers.values_mut().min_by_key(|value| value.len()) else { return };
    let transfer = Account::current().begin_transfer(Awaits::Reader, FRAME_BYTES + bytes);
    if let Ok(guarded) =
        http::HeaderValue::from_maybe_shared(with_guard(Bytes::copy_from_slice(value.as_bytes()), transfer))
    {
        *value = guarded;
        // A sensitive value stays out of HPACK's dynamic table, which would keep the value, and with it the
        // reservation.
        value.set_sensitive(true);
    }
}

/// Bounds the socket's unsent bytes. Bytes in flight stay unbounded, so a long path loses no throughput.
pub(crate) fn limit_unsent(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}

/// Opens an upstream connection that is reset when it is dropped, until its endpoint has responded once.
///
/// Clients can abandon thousands of requests a second. A graceful close would keep the port of each in `TIME_WAIT` for
/// a minute. With half of all ports taken, each `connect` blocks a worker for milliseconds.
pub(crate) async fn connect_resetting(address: std::net::SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    socket.connect(address).await
}

/// Counts the pooled connections of a proxy to all its endpoints. The budget of requests bounds those that are in use.
pub(crate) struct UpstreamBudget {
    open: AtomicUsize,
    max: usize,
    /// Whether the connections use [`connect_resetting`] and [`limit_unsent`].
    pub(crate) is_gateway: bool,
    /// Notified when the idle connections have to be closed.
    pub(crate) exceeded: Notify,
}

/// One connection in an [`UpstreamBudget`], until it is dropped.
pub(crate) struct UpstreamPermit(Arc<UpstreamBudget>);

impl UpstreamBudget {
    pub(crate) fn new(limits: &Limits, role: Role) -> Arc<Self> {
        let max = budget(limits, role).requests / 6 * 7;
        Arc::new(Self { open: AtomicUsize::new(0), max, is_gateway: role == Role::Gateway, exceeded: Notify::new() })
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

/// Drives the clock of the table, and reports a problem for each resource that has recently made the proxy shed load.
/// It never returns.
pub(crate) async fn supervise(connections: Arc<ConnectionTable>, problems: Problems) {
    let mut last_shed = BTreeMap::<(&str, Namespace), (u64, Instant)>::new();
    loop {
        tasks::next_tick(Duration::from_secs(1)).await;
        connections.tick();
        let totals = Resource::ALL.map(|resource| ((resource.name(), None), connections.load(resource).shed));
        let by_namespace = connections.shed_by_namespace().into_iter();
        let by_namespace = by_namespace.map(|((namespace, resource), count)| ((resource, Some(namespace)), count));
        for (key, count) in totals.into_iter().chain(by_namespace).filter(|(_, count)| *count > 0) {
            if last_shed.get(&key).is_none_or(|(known, _)| *known != count) {
                last_shed.insert(key, (count, Instant::now()));
            }
        }
        let mut recent = BTreeMap::<_, Vec<_>>::new();
        for ((resource, namespace), _) in last_shed.iter().filter(|(_, (_, time))| time.elapsed() < PROBLEM_TIME) {
            recent.entry(*resource).or_default().extend(namespace.as_deref());
        }
        problems
            .set(ProblemSource::Overload, recent.iter().map(|(resource, namespaces)| problem(resource, namespaces)));
    }
}

/// `namespaces` have held more than their share of `resource`.
fn problem(resource: &str, namespaces: &[&str]) -> String {
    const NAMES_MAX: usize = 5;
    let whose = match namespaces {
        [] => String::new(),
        [namespace] => format!(" of the namespace {namespace}"),
        _ if namespaces.len() <= NAMES_MAX => format!(" of the namespaces {}", namespaces.join(", ")),
        _ => format!(" of {} namespaces", namespaces.len()),
    };
    format!(
        "it is overloaded, and has shed load{whose} to stay within its budget of {resource}: add replicas, or raise its \
         limits of memory and open files"
    )
}
