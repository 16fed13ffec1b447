//! Finds a TCP socket of this host by its 4-tuple, with `sock_diag(7)`.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink::SOCK_DIAG, recv, send, socket_with,
};

/// Constants of `linux/sock_diag.h`, `linux/netlink.h` and `linux/tcp_states.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const TCP_LISTEN: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The offsets of `idiag_state`, `idiag_retrans`, `idiag_uid` and `idiag_inode` in a response.
const STATE_OFFSET: usize = 17;
const RETRANS_OFFSET: usize = 19;
const UID_OFFSET: usize = 80;
const INODE_OFFSET: usize = 84;
/// The loopback interface has this index in every network namespace.
const LOOPBACK_INTERFACE: u32 = 1;

/// What the kernel knows of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalSocket {
    /// Its owner.
    pub uid: u32,
    /// As `/proc/PID/fd` shows it. 0 once its process has closed it.
    pub inode: u32,
    /// Consecutive probes or retransmissions that the peer has not acknowledged.
    pub retransmits: u8,
}

/// The socket that is connected from `local` to `peer`. `None` if it is closed. The kernel responds immediately.
///
/// # Errors
/// The kernel does not find it, or has no `tcp_diag`.
pub fn find(local: SocketAddr, peer: SocketAddr) -> io::Result<Option<LocalSocket>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(SOCK_DIAG))?;
    send(&kernel, &request(local, peer), SendFlags::empty())?;
    let mut response = [0; INODE_OFFSET + 4];
    recv(&kernel, &mut response, RecvFlags::empty())?;
    let number = |at: usize| u32::from_ne_bytes([response[at], response[at + 1], response[at + 2], response[at + 3]]);
    if response[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        // `nlmsgerr` begins with the negated error number. A socket that was reset is not found, as on a kernel without tcp_diag.
        return Err(io::Error::from_raw_os_error(number(16).cast_signed().saturating_neg()));
    }
    // A closed socket has no inode, and the kernel may report UID 0 for it. Without the socket, it finds a listener on its port.
    let is_known = response[STATE_OFFSET] != TCP_LISTEN && (number(INODE_OFFSET) != 0 || number(UID_OFFSET) != 0);
    Ok(is_known.then(|| LocalSocket {
        uid: number(UID_OFFSET),
        inode: number(INODE_OFFSET),
        retransmits: response[RETRANS_OFFSET],
    }))
}

fn request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let padded = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let sequence_and_port_id = [0; 8];
    let all_states = [0xff; 4];
    let no_cookie = [0xff; 8];
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_port_id,
        &[family.as_raw().to_le_bytes()[0], IPPROTO_TCP, 0, 0],
        &all_states,
        &local.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &padded(local.ip()),
        &padded(peer.ip()),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &no_cookie,
    ]
    .concat()
}
