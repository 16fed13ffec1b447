//! The sockets that carry a workload's outbound traffic.
//!
//! With `meshstore run --user` the proxy is root, but these sockets belong to the application's user. Otherwise the
//! application would pass a firewall rule that allows only root, such as the usual one for a cloud's metadata service.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::OnceLock,
};

use nix::unistd::{Uid, setfsuid};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

/// The user who owns the outbound sockets. One value is enough, because a process runs at most one application.
static OWNER: OnceLock<Uid> = OnceLock::new();

/// Makes the user `uid` the owner of all outbound sockets that are created from now on.
pub fn set_owner(uid: u32) {
    OWNER.get_or_init(|| Uid::from_raw(uid));
}

/// Opens a TCP connection.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    as_owner(if address.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 })?.connect(address).await
}

/// An unconnected UDP socket with the address family of `target`.
pub fn udp_for(target: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = as_owner(|| std::net::UdpSocket::bind((any, 0)))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// nftables' `skuid` and iptables' `--uid-owner` match the file system UID of the thread that has created the socket.
fn as_owner<T>(create: impl FnOnce() -> T) -> T {
    let Some(owner) = OWNER.get() else { return create() };
    let own = setfsuid(*owner);
    let socket = create();
    setfsuid(own);
    socket
}
