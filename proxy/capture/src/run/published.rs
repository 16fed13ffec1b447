//! The UDP ports of an application that `--udp-port` opens on its host. Their datagrams are neither encrypted nor authenticated.
//!
//! - The application sees each client's own address. A client on the host's loopback has the host's address, as with TCP.
//! - A response to a recent client leaves from the same port, whatever the egress policy says.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Instant,
};

use quick_cache::sync::Cache;
use tokio::net::UdpSocket;

use super::{
    datagrams::{DATAGRAM_BYTES_MAX, IDLE_TIMEOUT},
    packets::PacketWriter,
};

/// Beyond this, a new client evicts a rarely seen one. Responses to that are then ordinary outbound datagrams.
const CLIENTS_MAX: usize = 16 << 10;

/// One port.
#[derive(Debug)]
pub(super) struct PublishedPort {
    socket: UdpSocket,
    /// The address of the port in the application's network namespace.
    application: SocketAddr,
    /// By the address that the application sees: the real one, and the time of its last datagram.
    clients: Cache<SocketAddr, (SocketAddr, Instant)>,
}

impl PublishedPort {
    /// Opens `port` on all IPv4 addresses of the host. `app_address`: the application's address.
    pub(super) async fn open(app_address: Ipv4Addr, port: u16) -> io::Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        Ok(Self { socket, application: (app_address, port).into(), clients: Cache::new(CLIENTS_MAX) })
    }

    /// Passes the datagrams of clients to the application.
    ///
    /// # Errors
    /// The socket cannot be read.
    pub(super) async fn serve(self: Arc<Self>, packets: Arc<PacketWriter>) -> io::Result<()> {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let (length, client) = self.socket.recv_from(&mut buffer).await?;
            let visible =
                if client.ip().is_loopback() { (self.application.ip(), client.port()).into() } else { client };
            self.clients.insert(visible, (client, Instant::now()));
            packets.udp(visible, self.application, &buffer[..length]);
        }
    }

    /// Sends a datagram of the application if it is a response from this port. Returns whether it is.
    pub(super) fn respond(&self, source: SocketAddr, destination: SocketAddr, datagram: &[u8]) -> bool {
        let client = (source.port() == self.application.port()).then(|| self.clients.get(&destination)).flatten();
        let Some((client, _)) = client.filter(|(_, last)| last.elapsed() < IDLE_TIMEOUT) else { return false };
        let _dropped = self.socket.try_send_to(datagram, client);
        true
    }
}
