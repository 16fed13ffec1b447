//! UDP sockets that serve several local addresses, and so have to know the destination of each datagram.

use std::{
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, SocketAddr},
    os::fd::AsRawFd,
};

use nix::{
    libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo},
    sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, SockaddrIn6, SockaddrStorage, recvmsg, sendmsg,
        setsockopt,
        sockopt::{Ipv4OrigDstAddr, Ipv6OrigDstAddr},
    },
};
use tokio::net::UdpSocket;

/// Opens a non-blocking socket for [`receive`] and [`send_from`]. `[::]` serves both address families.
///
/// # Errors
/// The port is in use or needs privileges, or the host lacks the address.
pub fn listen(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = net::bind_udp(address)?;
    socket.set_nonblocking(true)?;
    setsockopt(&socket, Ipv4OrigDstAddr, &true)?;
    if socket.local_addr()?.is_ipv6() {
        setsockopt(&socket, Ipv6OrigDstAddr, &true)?;
    }
    Ok(socket)
}

/// Sends a datagram from the address that the client has called. The kernel might choose another address of the host,
/// and the client would then drop the datagram (traefik/traefik#7430).
///
/// # Errors
/// The send buffer is full, the datagram is too large, or the client is unreachable.
pub fn send_from(socket: &UdpSocket, source: IpAddr, client: SocketAddr, datagram: &[u8]) -> io::Result<usize> {
    let client = SockaddrStorage::from(client);
    let send = |control: ControlMessage<'_>| {
        sendmsg(socket.as_raw_fd(), &[IoSlice::new(datagram)], &[control], MsgFlags::empty(), Some(&client))
    };
    let result = match source {
        IpAddr::V4(ip) => {
            let address = in_addr { s_addr: u32::from_ne_bytes(ip.octets()) };
            let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: address, ipi_addr: address };
            send(ControlMessage::Ipv4PacketInfo(&info))
        }
        IpAddr::V6(ip) => {
            let info = in6_pktinfo { ipi6_ifindex: 0, ipi6_addr: in6_addr { s6_addr: ip.octets() } };
            send(ControlMessage::Ipv6PacketInfo(&info))
        }
    };
    Ok(result?)
}

/// The length of the next datagram, its source and its original destination.
///
/// # Errors
/// No datagram is waiting, or the socket cannot be read.
pub fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<Option<(usize, SocketAddr, SocketAddr)>> {
    let mut control = nix::cmsg_space!(SockaddrStorage);
    let mut parts = [IoSliceMut::new(buffer)];
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    let server = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4OrigDstAddr(address) => Some(SockaddrIn::from(address).into()),
        ControlMessageOwned::Ipv6OrigDstAddr(address) => Some(SockaddrIn6::from(address).into()),
        _ => None,
    });
    let client = message.address.as_ref().and_then(socket_address);
    Ok(client.zip(server).map(|(client, server)| (message.bytes, client, server)))
}

/// Converts an IPv4 or IPv6 address.
pub fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    match address.as_sockaddr_in() {
        Some(address) => Some((*address).into()),
        None => Some((*address.as_sockaddr_in6()?).into()),
    }
}
