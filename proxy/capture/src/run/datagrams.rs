//! Relays the UDP datagrams of an application, as a NAT does. They are not encrypted.
//!
//! In:   datagrams that the kernel redirects by TPROXY.
//! Out:  DNS queries to the proxy; all others to where the egress policy allows; and the responses to the application.
//!
//! - A flow has a socket of its own on the host, which only its server can send to.
//! - A flow that the policy no longer allows ends within a second.

use std::{
    io::{self, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket as StdUdpSocket},
    os::fd::AsRawFd,
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrIn, SockaddrIn6, SockaddrStorage, recvmsg, setsockopt,
    sockopt::{Ipv4OrigDstAddr, Ipv6OrigDstAddr},
};
use proxy::{Egress, Unreachable};
use quick_cache::unsync::Cache;
use socket2::{Domain, Socket, Type};
use tokio::{
    io::Interest,
    net::UdpSocket,
    sync::mpsc,
    task::JoinSet,
    time::{Instant, interval},
};

use super::{packets::PacketWriter, published::PublishedPort, rules::PROXY_PORT};

/// Beyond this, a new flow evicts one that is rarely used.
const FLOWS_MAX: usize = 1_024;
/// DNS queries that wait for their response. More are dropped.
const QUERIES_MAX: usize = 1_024;
/// Datagrams of one flow that wait to be sent. More are dropped.
const QUEUE_MAX: usize = 256;
/// Source: RFC 4787, section 4.3.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
const POLICY_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const DATAGRAM_BYTES_MAX: usize = 65_535;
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
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Relays the datagrams that arrive at such a socket.
///
/// # Errors
/// The socket cannot be read.
pub(super) async fn serve(
    socket: StdUdpSocket,
    packets: Arc<PacketWriter>,
    egress: Egress,
    published: Arc<[Arc<PublishedPort>]>,
) -> io::Result<()> {
    let socket = UdpSocket::from_std(socket)?;
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut queues = Cache::<_, mpsc::Sender<Vec<u8>>>::new(FLOWS_MAX);
    let mut flows = JoinSet::new();
    let mut queries = JoinSet::new();
    loop {
        let received = socket.async_io(Interest::READABLE, || receive(&socket, &mut buffer)).await?;
        while let Some(ended) = flows.try_join_next().or_else(|| queries.try_join_next()) {
            ended?;
        }
        let Some((length, client, server)) = received else { continue };
        if published.iter().any(|port| port.respond(client, server, &buffer[..length])) {
            continue;
        }
        let datagram = buffer[..length].to_vec();
        let flow = || Flow { client, server, packets: packets.clone(), egress: egress.clone() };
        if server.port() == DNS_PORT {
            if queries.len() < QUERIES_MAX {
                queries.spawn(flow().resolve(datagram));
            }
            continue;
        }
        let queue = queues.get(&(client, server)).filter(|queue| !queue.is_closed()).cloned();
        let queue = queue.unwrap_or_else(|| {
            let (queue, datagrams) = mpsc::channel(QUEUE_MAX);
            flows.spawn(flow().run(datagrams));
            queues.insert((client, server), queue.clone());
            queue
        });
        let _dropped = queue.try_send(datagram);
    }
}

/// The length of the next datagram, its source and its original destination.
fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<Option<(usize, SocketAddr, SocketAddr)>> {
    let mut control = nix::cmsg_space!(SockaddrStorage);
    let mut parts = [IoSliceMut::new(buffer)];
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    let server = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4OrigDstAddr(address) => Some(SockaddrIn::from(address).into()),
        ControlMessageOwned::Ipv6OrigDstAddr(address) => Some(SockaddrIn6::from(address).into()),
        _ => None,
    });
    let client = message.address.and_then(|address| match address.as_sockaddr_in() {
        Some(address) => Some((*address).into()),
        None => Some((*address.as_sockaddr_in6()?).into()),
    });
    Ok(client.zip(server).map(|(client, server)| (message.bytes, client, server)))
}

/// The datagrams between one socket of the application and one server.
struct Flow {
    client: SocketAddr,
    server: SocketAddr,
    packets: Arc<PacketWriter>,
    egress: Egress,
}

impl Flow {
    async fn resolve(self, query: Vec<u8>) {
        if let Some(response) = self.egress.resolve(&query, self.server).await {
            self.packets.udp(self.server, self.client, &response);
        }
    }

    async fn run(self, datagrams: mpsc::Receiver<Vec<u8>>) {
        if let Err(error) = self.relay(datagrams).await {
            tracing::debug!(server = %self.server, %error, "datagrams not forwarded");
            self.report(&error);
        }
    }

    /// Relays the ICMP error of the flow's own socket to the application.
    fn report(&self, error: &io::Error) {
        if let Some(what) = Unreachable::of(error) {
            self.packets.udp_unreachable(self.client, self.server, what);
        }
    }

    async fn relay(&self, mut datagrams: mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
        let target = self.target(None).await?;
        let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(target).await?;
        let mut checks = interval(POLICY_INTERVAL);
        let mut last_used = Instant::now();
        loop {
            // An error is that of an earlier datagram, which the server has refused.
            tokio::select! {
                datagram = datagrams.recv() => {
                    let Some(datagram) = datagram else { return Ok(()) };
                    if let Err(error) = socket.send(&datagram).await {
                        self.report(&error);
                        let _lost = socket.send(&datagram).await;
                    }
                }
                readable = socket.readable() => {
                    readable?;
                    // An idle flow holds no buffer.
                    let mut response = Vec::with_capacity(DATAGRAM_BYTES_MAX);
                    match socket.try_recv_buf(&mut response) {
                        Ok(_) => self.packets.udp(self.server, self.client, &response),
                        Err(error) => self.report(&error),
                    }
                }
                error = pending_error(&socket) => self.report(&error),
                _ = checks.tick() => {
                    if last_used.elapsed() > IDLE_TIMEOUT || self.target(Some(target)).await? != target {
                        return Ok(());
                    }
                    continue;
                }
            }
            last_used = Instant::now();
        }
    }

    async fn target(&self, current: Option<SocketAddr>) -> io::Result<SocketAddr> {
        let target = self.egress.datagram_target(self.client, self.server, current).await;
        target
            .ok_or_else(|| io::Error::new(io::ErrorKind::PermissionDenied, "no route allows plaintext to this server"))
    }
}

/// Waits until the socket has got an ICMP error.
async fn pending_error(socket: &UdpSocket) -> io::Error {
    let take = || socket.take_error()?.ok_or_else(|| io::ErrorKind::WouldBlock.into());
    socket.async_io(Interest::ERROR, take).await.unwrap_or_else(|error| error)
}
