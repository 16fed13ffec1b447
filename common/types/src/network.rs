//! Groups client addresses by prefix.

use std::net::{IpAddr, Ipv6Addr};

/// The prefix of all addresses of a host: its IPv4 address, or the /64 prefix of an IPv6 address, which a host usually has
/// for itself. A unique local address (`fc00::/7`) stands alone, because all pods of a node share such a /64.
pub fn host_prefix(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_unique_local() => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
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
