//! The addresses of an application's network namespace. They are those of the host, so that the application can listen where it would
//! without the mesh, and advertise an address that others can reach.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};

/// The address of an application whose host has none.
const FALLBACK: Ipv4Addr = Ipv4Addr::new(169, 254, 99, 1);
const FALLBACK_INTERFACE: &str = "eth0";
/// A caller without an IPv4 address, such as a probe. It belongs to no interface, so the application does not take it for its own.
pub(super) const CALLER: Ipv4Addr = Ipv4Addr::new(169, 254, 99, 2);
/// The same two for IPv6.
pub(super) const OWN_V6: Ipv6Addr = Ipv6Addr::new(0xfd6d, 0x6573, 0x6873, 0, 0, 0, 0, 1);
pub(super) const CALLER_V6: Ipv6Addr = Ipv6Addr::new(0xfd6d, 0x6573, 0x6873, 0, 0, 0, 0, 2);
/// A connection to the application may have to try each address.
const ADDRESSES_MAX: usize = 16;

/// The IPv4 addresses of the host, other than loopback. There is at least one. The first is the first of `preferred` that the host
/// has.
pub(super) fn of_host(preferred: &[IpAddr]) -> Vec<Ipv4Addr> {
    let interfaces = getifaddrs().into_iter().flatten();
    let all = interfaces.filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()));
    let mut addresses: Vec<_> = all.filter(|address| !address.is_loopback()).collect();
    let rank = |address: &Ipv4Addr| preferred.iter().position(|one| one == address).unwrap_or(usize::MAX);
    addresses.sort_by_key(|address| (rank(address), *address));
    addresses.dedup();
    addresses.truncate(ADDRESSES_MAX);
    if addresses.is_empty() { vec![FALLBACK] } else { addresses }
}

/// The name of the host's interface that has this address.
pub(super) fn interface_of(address: Ipv4Addr) -> String {
    let has_address = |interface: &InterfaceAddress| {
        interface.address.is_some_and(|found| found.as_sockaddr_in().is_some_and(|found| found.ip() == address))
    };
    let label = getifaddrs().into_iter().flatten().find(has_address).map(|interface| interface.interface_name);
    // An alias has a label such as `eth0:1`.
    label.as_deref().and_then(|label| label.split(':').next()).unwrap_or(FALLBACK_INTERFACE).to_owned()
}

/// The host's IPv6 addresses of global scope. With one, it reaches at least its own networks, also without a default route.
pub(super) fn ipv6_of_host() -> Vec<Ipv6Addr> {
    let interfaces = getifaddrs().into_iter().flatten();
    let all = interfaces.filter_map(|interface| Some(interface.address?.as_sockaddr_in6()?.ip()));
    let is_global = |address: &Ipv6Addr| !address.is_loopback() && !address.is_unicast_link_local();
    let distinct: BTreeSet<_> = all.filter(|address| is_global(address) && *address != OWN_V6).collect();
    distinct.into_iter().take(ADDRESSES_MAX).collect()
}

/// An `/etc/hosts` in which the hostname has the address `own`. `None` unless the name is an alias of loopback, such as Debian's
/// 127.0.1.1. Many servers listen on the address of that name by default, and announce it.
pub(super) fn hosts_file(hosts: &str, hostname: &str, own: Ipv4Addr) -> Option<String> {
    let mut lines: Vec<_> = hosts.split_inclusive('\n').map(str::to_owned).collect();
    let alias = lines.iter().enumerate().find_map(|(at, line)| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address: Ipv4Addr = words.next()?.parse().ok()?;
        words.any(|name| name == hostname).then_some((at, address))
    });
    let (at, address) = alias.filter(|(_, address)| address.is_loopback() && *address != Ipv4Addr::LOCALHOST)?;
    lines[at] = lines[at].replacen(&address.to_string(), &own.to_string(), 1);
    Some(lines.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_alias_of_loopback_is_replaced() {
        let hosts = "127.0.0.1 localhost here # vm\n127.0.1.1 vm.example vm\n10.0.0.1 real\n";
        let own = Ipv4Addr::new(10, 0, 0, 7);
        assert_eq!(hosts_file(hosts, "vm", own), Some(hosts.replace("127.0.1.1", "10.0.0.7")));
        assert_eq!(hosts_file(hosts, "here", own), None);
        assert_eq!(hosts_file(hosts, "real", own), None);
    }
}
