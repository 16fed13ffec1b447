//! The UDP ports of an application that `--udp-port` opens on its host. Their datagrams are neither encrypted nor
//! authenticated.
//!
//! - The application sees each client's own address. A client on the host's loopback has the host's address, as with
//!   TCP.
//! - A datagram arrives at its original destination address, so a socket that is bound to another one does not get it.
//! - A response to a recent client leaves from the original destination address and port, whatever the egress policy
//!   says.

use std::{
    io,
    io::{IoSlice, IoSliceMut},
    net::{Ipv4Addr, SocketAddr},
    os::fd::AsRawFd,
    sync::Arc,
    time::{Duration, Instant},
};

use nix::{
    libc::{in_addr, in_pktinfo},
    sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt,
        sockopt::Ipv4PacketInfo,
    },
};
use proxy::HotRestart;
use quick_cache::sync::Cache;
use tokio::{io::Interest, net::UdpSocket};
use tokio_util::sync::CancellationToken;

use super::packets::{DATAGRAM_BYTES_MAX, PacketWriter};

/// Beyond this, a new client evicts a rarely seen one. Responses to that are then ordinary outbound datagrams.
const CLIENTS_MAX: usize = 16 << 10;

/// How long the mapping of a UDP flow lasts without a datagram. Source: RFC 4787, section 4.3.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_mins(5);

/// One UDP port that is published on the host.
#[derive(Debug)]
pub(super) struct PublishedPort {
    socket: UdpSocket,
    /// The application's own address, with the port. It stands in for the host's loopback.
    application: SocketAddr,
    /// The recent clients, by the address that the application sees.
    clients: Cache<SocketAddr, Client>,
}

/// A client, as of its last datagram.
#[derive(Clone, Copy, Debug)]
struct Client {
    address: SockaddrIn,
    /// The original destination: an address of the host.
    local: Ipv4Addr,
    seen: Instant,
}

impl PublishedPort {
    /// Opens `port` on all IPv4 addresses of the host, or else on `app_address`, the application's own.
    pub(super) fn open(hot_restart: &HotRestart, app_address: Ipv4Addr, port: u16) -> io::Result<Self> {
        let bind = || match std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)) {
            // Another process has the port on a specific address, as systemd-resolved does on 127.0.0.53.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                let socket = std::net::UdpSocket::bind((app_address, port))?;
                tracing::warn!("UDP port {port} is in use on another address, so it is open only on {app_address}");
                Ok(socket)
            }
            bound => bound,
        };
        let socket = hot_restart.open(&format!("UDP port {port}"), bind)?;
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        setsockopt(&socket, Ipv4PacketInfo, &true)?;
        Ok(Self { socket, application: (app_address, port).into(), clients: Cache::new(CLIENTS_MAX) })
    }

    /// Passes the datagrams of clients to the application. After `replaced`, it reads no more.
    ///
    /// # Errors
    /// The socket cannot be read.
    pub(super) async fn serve(
        self: Arc<Self>,
        packets: Arc<PacketWriter>,
        replaced: CancellationToken,
    ) -> io::Result<()> {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let next = self.socket.async_io(Interest::READABLE, || self.receive(&mut buffer));
            let Some(received) = replaced.run_until_cancelled(next).await else { return std::future::pending().await };
            let Some((length, client)) = received? else { continue };
            let mut visible = SocketAddr::from(client.address);
            if visible.ip().is_loopback() {
                visible.set_ip(self.application.ip());
            }
            self.clients.insert(visible, client);
            let mut destination = SocketAddr::from((client.local, self.application.port()));
            if destination.ip().is_loopback() {
                destination = self.application;
            }
            packets.udp(visible, destination, &buffer[..length]);
        }
    }

    /// The length of the next datagram, and its sender.
    fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<(usize, Client)>> {
        let mut control = nix::cmsg_space!(in_pktinfo);
        let mut parts = [IoSliceMut::new(buffer)];
        let message =
            recvmsg::<SockaddrIn>(self.socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
        let local = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes())),
            _ => None,
        });
        let client = message.address.zip(local).map(|(address, local)| Client { address, local, seen: Instant::now() });
        Ok(client.map(|client| (message.bytes, client)))
    }

    /// Sends a datagram of the application if it is a response from this port. Returns whether it is.
    pub(super) fn respond(&self, source: SocketAddr, destination: SocketAddr, datagram: &[u8]) -> bool {
        let client = (source.port() == self.application.port()).then(|| self.clients.get(&destination)).flatten();
        let Some(client) = client.filter(|client| client.seen.elapsed() < IDLE_TIMEOUT) else { return false };
        let local = in_addr { s_addr: u32::from_ne_bytes(client.local.octets()) };
        let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: local, ipi_addr: local };
        let control = [ControlMessage::Ipv4PacketInfo(&info)];
        let parts = [IoSlice::new(datagram)];
        let _dropped = sendmsg(self.socket.as_raw_fd(), &parts, &control, MsgFlags::empty(), Some(&client.address));
        true
    }
}
