//! Relays the UDP datagrams of an application, as a NAT does. They are not encrypted.
//!
//! In:   datagrams that the kernel redirects by TPROXY.
//! Out:  DNS queries to the proxy; all others to where the egress policy allows; and the responses to the application.
//!
//! - A flow has a socket of its own on the host. Only its server can send to that, from any port, as TFTP needs: RFC
//!   4787 calls this address-dependent filtering.
//! - A port that the policy no longer allows is closed within a second.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr, UdpSocket as StdUdpSocket},
    os::fd::AsRawFd,
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt,
    sockopt::{Ipv4OrigDstAddr, Ipv4RecvErr, Ipv6OrigDstAddr, Ipv6RecvErr, RcvBufForce},
};
use proxy::{
    Egress, Unreachable,
    udp::{receive, socket_address},
};
use socket2::{Domain, Socket, Type};
use tokio::{
    io::Interest,
    net::UdpSocket,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinSet,
    time::{Instant, interval},
};
use tokio_util::sync::CancellationToken;

use super::{
    packets::{DATAGRAM_BYTES_MAX, PacketWriter},
    published::{IDLE_TIMEOUT, PublishedPort},
    rules::PROXY_PORT,
};

/// Beyond this, a new flow evicts the least recently used one. A scan-resistant cache would instead evict new flows,
/// which still wait for their response, and keep those of closed sockets.
const FLOWS_MAX: usize = 1_024;
/// DNS queries that wait for their response. More are dropped.
const QUERIES_MAX: usize = 1_024;
/// Bytes of one flow that wait to be sent. More are dropped.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Bytes that wait to be sent in all flows of an address family, and the size of the socket's receive buffer.
const TOTAL_BYTES_MAX: usize = 16 << 20;
/// What a queued datagram costs besides its payload.
const OVERHEAD_BYTES: usize = 128;
/// Maximum number of server ports that one flow tracks.
const PORTS_MAX: usize = 64;
const POLICY_INTERVAL: Duration = Duration::from_millis(500);
const DNS_PORT: u16 = 53;

/// Opens the socket that gets the datagrams of one address family, in the current network namespace.
pub(super) fn open(loopback: IpAddr) -> io::Result<Socket> {
    let address = SocketAddr::new(loopback, PROXY_PORT);
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), None)?;
    socket.set_ip_transparent_v4(true)?;
    if loopback.is_ipv4() {
        setsockopt(&socket, Ipv4OrigDstAddr, &true)?;
    } else {
        setsockopt(&socket, Ipv6OrigDstAddr, &true)?;
    }
    // The application is not slowed down by a link, so a burst arrives all at the same time. Without root,
    // `net.core.rmem_max` caps the size.
    if setsockopt(&socket, RcvBufForce, &TOTAL_BYTES_MAX).is_err() {
        socket.set_recv_buffer_size(TOTAL_BYTES_MAX)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Relays the datagrams that arrive at such a socket. After `replaced`, it only relays the responses of its flows.
///
/// # Errors
/// The socket cannot be read.
pub(super) async fn serve(
    socket: StdUdpSocket,
    packets: Arc<PacketWriter>,
    egress: Egress,
    published: Arc<[Arc<PublishedPort>]>,
    replaced: CancellationToken,
) -> io::Result<()> {
    let socket = UdpSocket::from_std(socket)?;
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut queues = HashMap::<_, FlowQueue>::new();
    let total = Arc::new(Semaphore::new(TOTAL_BYTES_MAX));
    let mut flows = JoinSet::new();
    let mut queries = JoinSet::new();
    loop {
        let next = socket.async_io(Interest::READABLE, || receive(&socket, &mut buffer));
        let Some(received) = replaced.run_until_cancelled(next).await else { return std::future::pending().await };
        while let Some(ended) = flows.try_join_next().or_else(|| queries.try_join_next()) {
            ended?;
        }
        let Some((length, client, server)) = received? else { continue };
        if published.iter().any(|port| port.respond(client, server, &buffer[..length])) {
            continue;
        }
        let datagram = buffer[..length].to_vec();
        let flow = || Flow { client, server: server.ip(), packets: packets.clone(), egress: egress.clone() };
        if server.port() == DNS_PORT {
            if queries.len() < QUERIES_MAX {
                queries.spawn(flow().resolve(datagram));
            }
            continue;
        }
        if let Some(queue) = queues.get_mut(&(client, server.ip())).filter(|queue| !queue.sender.is_closed()) {
            queue.push(server.port(), datagram, &total);
            continue;
        }
        if queues.len() >= FLOWS_MAX
            && let Some((&evicted, _)) =
                queues.iter().min_by_key(|(_, queue)| (!queue.sender.is_closed(), queue.last_sent))
        {
            queues.remove(&evicted);
        }
        let (sender, datagrams) = mpsc::unbounded_channel();
        let mut queue =
            FlowQueue { sender, last_sent: Instant::now(), budget: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)) };
        queue.push(server.port(), datagram, &total);
        flows.spawn(flow().run(datagrams));
        queues.insert((client, server.ip()), queue);
    }
}

/// The server's port, the datagram, and its bytes in the flow's budget and in the total one.
type QueuedDatagram = (u16, Vec<u8>, (OwnedSemaphorePermit, OwnedSemaphorePermit));

/// The datagrams of one flow that wait to be sent.
struct FlowQueue {
    sender: mpsc::UnboundedSender<QueuedDatagram>,
    last_sent: Instant,
    /// The flow's budget for queued datagrams, with one permit for each byte.
    budget: Arc<Semaphore>,
}

impl FlowQueue {
    /// Drops the datagram if the flow's budget or the `total` one is exhausted.
    fn push(&mut self, port: u16, datagram: Vec<u8>, total: &Arc<Semaphore>) {
        self.last_sent = Instant::now();
        let bytes = u32::try_from(datagram.len() + OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let charge = |budget: &Arc<Semaphore>| budget.clone().try_acquire_many_owned(bytes).ok();
        if let Some(permits) = charge(&self.budget).zip(charge(total)) {
            let _ended = self.sender.send((port, datagram, permits));
        }
    }
}

/// The datagrams between one socket of the application and one server.
struct Flow {
    client: SocketAddr,
    server: IpAddr,
    packets: Arc<PacketWriter>,
    egress: Egress,
}

/// A port of the server, and where the proxy sends its datagrams.
#[derive(Clone, Copy)]
struct PortMapping {
    port: u16,
    target: SocketAddr,
}

impl Flow {
    async fn resolve(self, query: Vec<u8>) {
        let server = SocketAddr::new(self.server, DNS_PORT);
        if let Some(response) = self.egress.resolve(&query, server).await {
            self.packets.udp(server, self.client, &response);
        }
    }

    async fn run(self, datagrams: mpsc::UnboundedReceiver<QueuedDatagram>) {
        if let Err(error) = self.relay(datagrams).await {
            tracing::debug!(server = %self.server, %error, "datagrams not forwarded");
        }
    }

    async fn relay(&self, mut datagrams: mpsc::UnboundedReceiver<QueuedDatagram>) -> io::Result<()> {
        let mut mappings = Vec::new();
        let (port, first, target) = loop {
            // A flow without an allowed port does not wait for one.
            let Ok((port, datagram, _permits)) = datagrams.try_recv() else { return Ok(()) };
            if let Some(target) = self.target(port, &mut mappings).await {
                break (port, datagram, target);
            }
        };
        let socket = open_upstream(target)?;
        self.send(&socket, PortMapping { port, target }, &first).await;
        let mut checks = interval(POLICY_INTERVAL);
        let mut last_used = Instant::now();
        loop {
            tokio::select! {
                datagram = datagrams.recv() => {
                    let Some((port, datagram, _permits)) = datagram else { return Ok(()) };
                    if let Some(target) = self.target(port, &mut mappings).await {
                        self.send(&socket, PortMapping { port, target }, &datagram).await;
                        last_used = Instant::now();
                    }
                }
                readable = socket.readable() => {
                    readable?;
                    // An idle flow holds no buffer.
                    let mut response = Vec::with_capacity(DATAGRAM_BYTES_MAX);
                    // A receive error is ignored here, because it is also in the socket's error queue.
                    let source = socket.try_recv_buf_from(&mut response).ok();
                    if let Some(port) = source.and_then(|(_, source)| server_port(&mappings, source)) {
                        self.packets.udp((self.server, port).into(), self.client, &response);
                        last_used = Instant::now();
                    }
                }
                queued = socket.async_io(Interest::ERROR, || queued_error(&socket)) => {
                    if let Some((target, error)) = queued? && let Some(port) = server_port(&mappings, target) {
                        self.report(port, &error);
                    }
                }
                _ = checks.tick() => {
                    mappings = self.still_allowed(mappings).await;
                    if mappings.is_empty() || last_used.elapsed() > IDLE_TIMEOUT {
                        return Ok(());
                    }
                }
            }
        }
    }

    async fn send(&self, socket: &UdpSocket, to: PortMapping, datagram: &[u8]) {
        // A failed send is repeated once, because its error may belong to an earlier datagram.
        if socket.send_to(datagram, to.target).await.is_err()
            && let Err(error) = socket.send_to(datagram, to.target).await
        {
            self.report(to.port, &error);
        }
    }

    /// Relays the ICMP error of the flow's own socket to the application.
    fn report(&self, port: u16, error: &io::Error) {
        if let Some(what) = Unreachable::of(error) {
            self.packets.udp_unreachable(self.client, (self.server, port).into(), what);
        }
    }

    /// Where the datagrams for a port go. A new port uses the same endpoint as the others.
    async fn target(&self, port: u16, mappings: &mut Vec<PortMapping>) -> Option<SocketAddr> {
        if let Some(known) = mappings.iter().find(|known| known.port == port) {
            return Some(known.target);
        }
        let preferred = mappings.last().map(|other| SocketAddr::new(other.target.ip(), port));
        let target = self.egress.datagram_target(self.client, (self.server, port).into(), preferred).await;
        let Some(target) = target else {
            tracing::debug!(server = %self.server, port, "datagram not forwarded: no route allows plaintext to this server");
            return None;
        };
        if mappings.len() == PORTS_MAX {
            mappings.remove(0);
        }
        mappings.push(PortMapping { port, target });
        Some(target)
    }

    async fn still_allowed(&self, mappings: Vec<PortMapping>) -> Vec<PortMapping> {
        let mut allowed = Vec::new();
        for one in mappings {
            let server = (self.server, one.port).into();
            allowed.extend(self.egress.still_allows_datagrams(self.client, server, one.target).await.then_some(one));
        }
        allowed
    }
}

/// The server's port as the application knows it. `None` if `address` is not the server's.
fn server_port(mappings: &[PortMapping], address: SocketAddr) -> Option<u16> {
    let exact = mappings.iter().find(|one| one.target == address).map(|one| one.port);
    // Any user of the server's host could bind a Service's port, if its target port is another one.
    let is_unmapped = || mappings.iter().all(|one| one.port != address.port());
    exact.or_else(|| {
        (mappings.iter().any(|one| one.target.ip() == address.ip()) && is_unmapped()).then_some(address.port())
    })
}

/// A socket on the host for the address family of `target`. It gets ICMP errors, although it is not connected.
fn open_upstream(target: SocketAddr) -> io::Result<UdpSocket> {
    let socket = proxy::outbound_sockets::udp_for(target)?;
    if target.is_ipv4() {
        setsockopt(&socket, Ipv4RecvErr, &true)?;
    } else {
        setsockopt(&socket, Ipv6RecvErr, &true)?;
    }
    Ok(socket)
}

/// The next entry of the socket's error queue: the destination of a datagram, and why it has not arrived.
fn queued_error(socket: &UdpSocket) -> io::Result<Option<(SocketAddr, io::Error)>> {
    let mut control = nix::cmsg_space!(nix::libc::sock_extended_err, SockaddrStorage);
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut [], Some(&mut control), MsgFlags::MSG_ERRQUEUE)?;
    let error = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
            Some(io::Error::from_raw_os_error(error.ee_errno.cast_signed()))
        }
        _ => None,
    });
    Ok(message.address.as_ref().and_then(socket_address).zip(error))
}
