//! The virtual IPs that sidecars give to the names of the mesh.
//!
//! An address is derived from its name alone. So applications can pass it on or store it, and the control plane can
//! tell whose it is.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use sha1::{Digest, Sha1};

use crate::pod::VIRTUAL_IPV6_PREFIX;

/// The first address. The range 240.0.0.0/4 is reserved, so few networks use it.
const FIRST: u32 = 0xf000_0001;
/// The number of addresses in that range that are not special.
pub const COUNT: u32 = 0x0fff_fffe;
/// Separates an instance from its host in an [`instance_key`]. No DNS name has it.
pub const SEPARATOR: char = '/';

/// The address of a host's FQDN, or of an [`instance_key`].
pub fn of(key: &str) -> Ipv4Addr {
    let hash = Sha1::digest(key);
    Ipv4Addr::from(FIRST + u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) % COUNT)
}

/// The key of one instance of a host.
pub fn instance_key(instance: &str, host: &str) -> String {
    format!("{instance}{SEPARATOR}{host}")
}

/// The virtual IP after this one, for a name whose own is taken.
pub fn next(address: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from(FIRST + (u32::from(address).saturating_sub(FIRST) + 1) % COUNT)
}

/// Whether an address is in the range of virtual IPs.
pub fn contains(address: Ipv4Addr) -> bool {
    (FIRST..FIRST + COUNT).contains(&address.into())
}

/// The form that a virtual IP has in a pod without IPv4.
pub fn to_ipv6(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(VIRTUAL_IPV6_PREFIX.to_bits() | u128::from(address.to_bits()))
}

/// Undoes [`to_ipv6`]. Every other address stays as it is.
pub fn canonical(address: IpAddr) -> IpAddr {
    let IpAddr::V6(ipv6) = address else { return address };
    let suffix = u32::try_from(ipv6.to_bits() ^ VIRTUAL_IPV6_PREFIX.to_bits()).ok().map(Ipv4Addr::from_bits);
    suffix.filter(|suffix| contains(*suffix)).map_or(address, IpAddr::V4)
}

/// The first octets of all virtual IPs.
pub const FIRST_OCTETS: std::ops::RangeInclusive<u8> = 240..=255;

#[cfg(test)]
mod tests {
    use super::*;

    /// Applications keep addresses across an upgrade of their sidecar.
    #[test]
    fn the_address_of_a_name_never_changes() {
        assert_eq!(of(&instance_key("db-0", "db.default.svc.cluster.local")), Ipv4Addr::new(244, 165, 201, 33));
    }

    #[test]
    fn the_range_omits_the_broadcast_address() {
        assert_eq!(next(Ipv4Addr::new(255, 255, 255, 254)), Ipv4Addr::new(240, 0, 0, 1));
        assert!(contains(Ipv4Addr::new(255, 255, 255, 254)) && !contains(Ipv4Addr::BROADCAST));
    }

    #[test]
    fn only_a_virtual_ip_is_mapped_back_from_ipv6() {
        assert_eq!(canonical(to_ipv6(of("db")).into()), of("db"));
        for other in ["2001:2::7f00:1", "2001:2::1:f000:1", "fd00::f000:1", "10.0.0.1"] {
            assert_eq!(canonical(other.parse().unwrap()).to_string(), other);
        }
    }
}
