//! Keeps other users of this host from sending requests with the workload's identity.
//!
//! - The kernel knows the user of each local socket. `sock_diag(7)` finds it by the connection's addresses.
//! - A connection whose user cannot be found is rejected.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use agent::{Config, OutboundUser};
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
/// The offsets of `idiag_state`, `idiag_uid` and `idiag_inode` in a response.
const STATE_AT: usize = 17;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;
/// The loopback interface has this index in every network namespace.
const LOOPBACK_INTERFACE: u32 = 1;

/// Why a local client is not accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum UserRejected {
    #[error("the user with UID {0} may not use this workload's identity: name it by --outbound-user")]
    Other(u32),
    #[error("the client has closed its socket, so its user is unknown")]
    Closed,
    #[error("cannot look up the client's user, --outbound-user '*' accepts all: {0}")]
    Lookup(#[from] io::Error),
}

/// The users whose connections a listener accepts.
#[derive(Clone, Debug)]
pub(super) struct LocalUsers(Vec<OutboundUser>);

impl LocalUsers {
    /// The users that the settings name.
    pub(super) fn named(config: &Config) -> Self {
        Self(config.outbound_users.clone())
    }

    /// Also root and the proxy's own user, who can read the workload's key anyway.
    pub(super) fn with_owners(mut self) -> Self {
        self.0.extend([0, rustix::process::geteuid().as_raw()].map(OutboundUser::Uid));
        self
    }

    /// Checks the connection from `client` to the listener at `own`. The kernel responds at once.
    pub(super) fn check(&self, client: SocketAddr, own: SocketAddr) -> Result<(), UserRejected> {
        if self.0.contains(&OutboundUser::Any) {
            return Ok(());
        }
        let uid = uid_of(client, own)?.ok_or(UserRejected::Closed)?;
        if self.0.contains(&OutboundUser::Uid(uid)) { Ok(()) } else { Err(UserRejected::Other(uid)) }
    }
}

/// The user of the socket that is connected from `client` to `server`. `None` if it is closed.
fn uid_of(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(SOCK_DIAG))?;
    send(&kernel, &request(client, server), SendFlags::empty())?;
    let mut response = [0; INODE_AT + 4];
    recv(&kernel, &mut response, RecvFlags::empty())?;
    let number = |at: usize| u32::from_ne_bytes([response[at], response[at + 1], response[at + 2], response[at + 3]]);
    if response[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        // `nlmsgerr` begins with the negated error number. A socket that was reset is not found, as on a kernel without tcp_diag.
        return Err(io::Error::from_raw_os_error(number(16).cast_signed().saturating_neg()));
    }
    // A closed socket has no inode, and the kernel may report UID 0 for it. Without the socket, it finds a listener on its port.
    let is_known = response[STATE_AT] != TCP_LISTEN && (number(INODE_AT) != 0 || number(UID_AT) != 0);
    Ok(is_known.then(|| number(UID_AT)))
}

fn request(client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let family = if client.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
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
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &padded(client.ip()),
        &padded(server.ip()),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &no_cookie,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_socket_of_a_named_user_is_accepted() {
        let own = rustix::process::geteuid().as_raw();
        // A host may have no IPv6.
        for listener in ["127.0.0.1:0", "[::1]:0"].map(TcpListener::bind).into_iter().flatten() {
            let server = listener.local_addr().expect("bound");
            let stream = TcpStream::connect(server).expect("connected");
            let client = stream.local_addr().expect("bound");
            let check = |user| LocalUsers(vec![user]).check(client, server);
            check(OutboundUser::Uid(own)).expect("the own user");
            assert!(matches!(check(OutboundUser::Uid(own + 1)), Err(UserRejected::Other(uid)) if uid == own));
            drop(stream);
            assert!(check(OutboundUser::Uid(0)).is_err(), "a closed socket is not root's");
            assert!(matches!(uid_of(server, SocketAddr::new(server.ip(), 1)), Ok(None)), "a listener is no client");
            check(OutboundUser::Any).expect("any user");
        }
    }
}
