//! This host's own address, and the filter for addresses that outgoing connections must not reach.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

/// Cloud metadata services, which serve instance credentials. The others are link-local.
const METADATA_SERVICES: [IpAddr; 5] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
];

/// The addresses that an outgoing connection may go to. It keeps an attacker-controlled name from reaching local services
/// or a cloud's metadata service (server-side request forgery).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressFilter {
    /// All.
    Any,
    /// Unicast addresses, and loopback addresses.
    RoutableOrLoopback,
    /// Routable unicast addresses: see [`special_address_kind`].
    Routable,
    /// Routable unicast addresses, except those of this host.
    RoutableRemote,
    /// As `RoutableRemote`, except the addresses of private networks.
    Public,
}

impl AddressFilter {
    /// Whether a connection may go to `address`.
    pub fn allows(self, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        let is_routable = special_address_kind(ip).is_none();
        match self {
            Self::Any => true,
            Self::RoutableOrLoopback => is_routable || ip.is_loopback(),
            Self::Routable => is_routable,
            Self::Public => !is_private(ip) && Self::RoutableRemote.allows(address),
            // The route to one of this host's own addresses has it as its source address.
            Self::RoutableRemote => {
                is_routable && !source_address(SocketAddr::new(ip, address.port())).is_ok_and(|own| own == ip)
            }
        }
    }
}

/// Whether an address cannot be reached from the internet. Source: IANA's registries of special-purpose addresses.
fn is_private(ip: IpAddr) -> bool {
    match ip {
        // "This network", the shared address space of RFC 6598, benchmarking, and the reserved range, which clusters use, too.
        IpAddr::V4(ip) => {
            ip.is_private() || matches!(ip.octets(), [0 | 240.., ..] | [100, 64..128, ..] | [198, 18..20, ..])
        }
        IpAddr::V6(ip) => match ip.segments() {
            // NAT64 leads to the IPv4 address in the last 32 bits.
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] => {
                let embedded = IpAddr::V4((u32::from(high) << 16 | u32::from(low)).into());
                is_private(embedded) || special_address_kind(embedded).is_some()
            }
            [first, ..] => !(0x2000..0x4000).contains(&first),
        },
    }
}

/// The kind of an address that is not a routable unicast address.
pub fn special_address_kind(ip: IpAddr) -> Option<&'static str> {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let kinds = [
        (ip.is_loopback(), "a loopback address"),
        (ip.is_unspecified(), "the unspecified address"),
        (ip.is_multicast() || ip == IpAddr::V4(Ipv4Addr::BROADCAST), "a multicast or broadcast address"),
        (is_link_local, "a link-local address"),
        (METADATA_SERVICES.contains(&ip), "a cloud metadata service"),
    ];
    kinds.into_iter().find_map(|(is_kind, name)| is_kind.then_some(name))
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
