//! This host's own address, and the filter for addresses that outgoing connections must not reach.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::Arc,
};

use types::{AddressLimits, effective_address, special_address_kind};

/// The addresses that an outgoing connection may go to. It keeps an attacker-controlled name from reaching local
/// services or a cloud's metadata service (server-side request forgery).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AddressFilter {
    /// All addresses.
    Any,
    /// Unicast addresses, and loopback addresses.
    RoutableOrLoopback,
    /// Routable unicast addresses: see [`special_address_kind`].
    Routable,
    /// Routable unicast addresses, except those of this host.
    RoutableRemote,
    /// As `RoutableRemote`, except the addresses of private networks.
    Public,
    /// As `RoutableRemote`, except the addresses that these limits refuse.
    Limited(Arc<AddressLimits>),
}

impl AddressFilter {
    /// Whether a connection may go to `address`.
    pub fn allows(&self, address: SocketAddr) -> bool {
        let ip = effective_address(address.ip());
        let is_routable = special_address_kind(ip).is_none();
        match self {
            Self::Any => true,
            Self::RoutableOrLoopback => is_routable || address.ip().to_canonical().is_loopback(),
            Self::Routable => is_routable,
            Self::Public => !is_private(ip) && Self::RoutableRemote.allows(address),
            Self::Limited(limits) => {
                let is_refused =
                    (limits.is_public_only && is_private(ip)) || limits.refused.iter().any(|range| range.contains(&ip));
                let is_exempt = limits.allowed.iter().any(|range| range.contains(&ip));
                (is_exempt || !is_refused) && Self::RoutableRemote.allows(address)
            }
            // An address belongs to this host if the route to it has the same address as its source.
            Self::RoutableRemote => {
                is_routable && !source_address(SocketAddr::new(ip, address.port())).is_ok_and(|own| own == ip)
            }
        }
    }

    pub(crate) fn is_public_only(&self) -> bool {
        *self == Self::Public || matches!(self, Self::Limited(limits) if limits.is_public_only)
    }
}

/// Whether an address cannot be reached from the internet. Source: IANA's registries of special-purpose addresses.
fn is_private(ip: IpAddr) -> bool {
    match ip {
        // "This network", the shared address space of RFC 6598, benchmarking, and the reserved range, which clusters
        // use, too.
        IpAddr::V4(ip) => {
            ip.is_private() || matches!(ip.octets(), [0 | 240.., ..] | [100, 64..128, ..] | [198, 18..20, ..])
        }
        IpAddr::V6(ip) => !(0x2000..0x4000).contains(&ip.segments()[0]),
    }
}

/// This host's source address on the route to `other`. Sends nothing.
///
/// # Errors
/// There is no route.
pub fn source_address(other: SocketAddr) -> io::Result<IpAddr> {
    let any = if other.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    // Connecting a UDP socket only chooses the route.
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(other)?;
    Ok(socket.local_addr()?.ip())
}

/// Whether this host has the address. Sends nothing.
pub fn is_local_address(ip: IpAddr) -> bool {
    // With `ip_nonlocal_bind` any address can be bound, but only a local one is the source of a route.
    UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect((ip, 1))).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_on_this_host_is_reached_by_loopback() {
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        assert_eq!(source_address((loopback, 15012).into()).expect("a route"), loopback);
    }

    #[test]
    fn a_public_address_is_in_no_private_network() {
        let is_public = |ip: &str| AddressFilter::Public.allows(SocketAddr::new(ip.parse().expect("an address"), 80));
        for ip in
            "10.8.0.2 172.16.0.1 100.64.0.1 240.0.0.1 127.0.0.1 ::ffff:192.168.0.1 fd00::1 64:ff9b::a08:2".split(' ')
        {
            assert!(!is_public(ip), "{ip}");
        }
        assert!(["8.8.8.8", "100.128.0.1", "2606:4700::1111", "64:ff9b::808:808"].into_iter().all(is_public));
    }

    #[test]
    fn limits_refuse_an_address_in_every_form() {
        let refused = ["10.96.0.0/16", "fd00:96::/64"].map(str::to_owned);
        let allowed = ["10.96.0.7", "127.0.0.1"].map(str::to_owned);
        for is_public_only in [false, true] {
            let limits = AddressLimits::parse(is_public_only, &refused, &allowed).expect("ranges");
            let filter = AddressFilter::Limited(Arc::new(limits));
            let passes = |ip: &str| filter.allows(SocketAddr::new(ip.parse().expect("an address"), 80));
            for ip in "10.96.0.1 ::ffff:10.96.0.1 64:ff9b::a60:1 fd00:96::1 127.0.0.1 64:ff9b::a9fe:a9fe".split(' ') {
                assert!(!passes(ip), "{ip}");
            }
            assert!(passes("10.96.0.7") && passes("8.8.8.8"));
            assert_eq!(passes("10.97.0.1"), !is_public_only);
        }
    }

    #[test]
    fn a_url_cannot_reach_this_host_or_a_clouds_metadata() {
        let cases = [
            ("127.0.0.1", true),
            ("127.9.9.9", true),
            ("192.0.0.192", true),
            ("fd20:ce::254", true),
            ("0.0.0.0", true),
            ("::1", true),
            ("::ffff:127.0.0.1", true),
            ("169.254.169.254", true),
            ("fe80::1", true),
            ("fd00:ec2::23", true),
            ("fd00:ec2::254", true),
            ("8.8.8.8", false),
            ("10.0.0.7", false),
        ];
        for (address, expected) in cases {
            let address = SocketAddr::new(address.parse().expect("an address"), 80);
            assert_eq!(!AddressFilter::RoutableRemote.allows(address), expected, "{address}");
        }
    }
}
