//! Applications that share the host's network namespace with their proxy.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use nix::unistd::User;
use proxy::InboundUpstream;
use types::names::INBOUND_SOURCE;

/// The proxy connects to such an application from and to the first of `candidates` that is an IPv4 address of this
/// host, other than loopback.
pub fn host_upstream(candidates: impl IntoIterator<Item = IpAddr>, publishes_loopback: bool) -> InboundUpstream {
    let own = |ip| match ip {
        // Behind NAT, the address that others use is not the host's.
        IpAddr::V4(ip) if !ip.is_loopback() && !ip.is_unspecified() => UdpSocket::bind((ip, 0)).ok().map(|_| ip),
        _ => None,
    };
    // On a host without a network, this address still distinguishes a port on 127.0.0.1 from one on the wildcard
    // address.
    let address: Ipv4Addr = candidates.into_iter().find_map(own).unwrap_or(INBOUND_SOURCE);
    InboundUpstream {
        source: address,
        destination: address,
        listeners: None,
        ipv6: None,
        mark: None,
        encodes_caller: false,
        publishes_loopback,
        explicit_ports: Vec::new(),
    }
}

/// The UID of a user, given by name or number.
pub fn uid_of(user: &str) -> Option<u32> {
    user.parse().ok().or_else(|| Some(User::from_name(user).ok()??.uid.as_raw()))
}
