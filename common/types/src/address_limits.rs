//! The addresses that a proxy refuses to call. The control plane checks literal addresses, and the proxy checks
//! resolved ones.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{AddrParseError, IpNet};

use crate::parse_range;

/// Cloud metadata services, which serve instance credentials. The others are link-local.
const METADATA_SERVICES: [IpAddr; 8] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
];

/// The limits for a name that a tenant has chosen. `net::AddressFilter` enforces them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AddressLimits {
    /// Whether the addresses of private networks are refused.
    pub is_public_only: bool,
    /// More ranges that are refused.
    pub refused: Vec<IpNet>,
    /// The exceptions from the two other fields.
    pub allowed: Vec<IpNet>,
}

impl AddressLimits {
    /// Parses the fields of the wire message.
    ///
    /// # Errors
    /// An entry is neither an IP address nor a CIDR range.
    pub fn parse(is_public_only: bool, refused: &[String], allowed: &[String]) -> Result<Self, AddrParseError> {
        let ranges = |list: &[String]| list.iter().map(|text| parse_range(text)).collect::<Result<Vec<_>, _>>();
        Ok(Self { is_public_only, refused: ranges(refused)?, allowed: ranges(allowed)? })
    }
}

/// The address that a connection reaches. An IPv4-mapped or NAT64 address leads to its last 32 bits. Source: RFC 6052
/// and RFC 8215.
pub fn effective_address(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(address) = ip else { return ip };
    match address.segments() {
        [0x64, 0xff9b, .., high, low] => IpAddr::V4((u32::from(high) << 16 | u32::from(low)).into()),
        _ => ip.to_canonical(),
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
