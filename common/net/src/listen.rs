//! Opens listening sockets for one address family, or for both.
//!
//! - `[::]` accepts IPv6 and IPv4, whatever the sysctl `net.ipv6.bindv6only` says. On a kernel without IPv6, it accepts
//!   IPv4.
//! - `0.0.0.0` accepts only IPv4, because the host's firewall may have no rules for IPv6.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
};

use socket2::{Domain, Socket, Type};

/// Linux's error number for an address family that the kernel lacks.
const EAFNOSUPPORT: i32 = 97;

/// Opens a blocking socket on which `backlog` connections can wait.
///
/// # Errors
/// The port is in use or needs privileges, or the host lacks the address.
pub fn listen(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let socket = bind(address, false)?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Binds a blocking TCP socket that does not listen yet. `shares_port` sets `SO_REUSEPORT`.
///
/// # Errors
/// As for [`listen`].
pub fn bind(address: SocketAddr, shares_port: bool) -> io::Result<Socket> {
    let (socket, address) = open(address, Type::STREAM)?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shares_port)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Binds a blocking UDP socket.
///
/// # Errors
/// As for [`listen`].
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let (socket, address) = open(address, Type::DGRAM)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// An unbound socket, and the address to bind it to.
fn open(address: SocketAddr, kind: Type) -> io::Result<(Socket, SocketAddr)> {
    let is_dual_stack = address.ip() == Ipv6Addr::UNSPECIFIED;
    let socket = match Socket::new(Domain::for_address(address), kind, None) {
        Err(error) if is_dual_stack && error.raw_os_error() == Some(EAFNOSUPPORT) => {
            return open((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind);
        }
        socket => socket?,
    };
    if is_dual_stack {
        socket.set_only_v6(false)?;
    }
    Ok((socket, address))
}

/// Turns `[::ffff:a.b.c.d]:port` into `a.b.c.d:port`. A socket on `[::]` reports both ends of an IPv4 connection in the
/// former form.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn the_ipv6_wildcard_accepts_an_ipv4_client() {
        let listener = listen((Ipv6Addr::UNSPECIFIED, 0).into(), 1).unwrap();
        let client = TcpStream::connect((Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port())).unwrap();
        let (_stream, peer) = listener.accept().unwrap();
        assert_eq!(canonical(peer), client.local_addr().unwrap());
    }

    #[test]
    fn the_ipv4_wildcard_does_not_open_ipv6() {
        assert!(listen((Ipv4Addr::UNSPECIFIED, 0).into(), 1).unwrap().local_addr().unwrap().is_ipv4());
    }
}
