//! Groups IP addresses by prefix, and converts them to and from the hosts of URLs.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::{AddrParseError, IpNet};

/// Parses a CIDR range, or an IP address as the range that has only this address.
pub fn parse_range(text: &str) -> Result<IpNet, AddrParseError> {
    text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse())
}

/// The prefix of all addresses of a host: its IPv4 address, or the /64 prefix of an IPv6 address, which a host usually
/// has for itself. A unique local address (`fc00::/7`) stands alone, because all pods of a node share such a /64.
pub fn host_prefix(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_unique_local() => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// An address as the host of a URL, which is how routes and on-demand xDS name it. An IPv6 address gets brackets.
pub fn host_of_ip(address: IpAddr) -> String {
    if address.is_ipv4() { address.to_string() } else { format!("[{address}]") }
}

/// Parses an address with or without brackets. `None` for a DNS name.
pub fn ip_of_host(host: &str) -> Option<IpAddr> {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host).parse().ok()
}

/// The range around a pod's address or a cluster IP that sidecars load by on-demand xDS, such as `10.244.*` or
/// `fd00:244::/56`. In both families, it spans the usual pod networks of 256 nodes.
pub fn on_demand_range(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            format!("{first}.{second}.*")
        }
        IpAddr::V6(address) => format!("{}/56", Ipv6Addr::from_bits(address.to_bits() >> 72 << 72)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_network_is_one_host() {
        let same = |one: &str, other: &str| {
            let [one, other] = [one, other].map(|text| host_prefix(text.parse().expect("an address")));
            one == other
        };
        assert!(same("2001:db8::1", "2001:db8::ffff:0:0:2"));
        assert!(!same("2001:db8::1", "2001:db8:0:1::1"));
        assert!(!same("fd00:244:1::2", "fd00:244:1::3"));
        assert!(!same("10.0.0.1", "10.0.0.2"));
        assert!(same("10.0.0.1", "::ffff:10.0.0.1"));
    }
}
