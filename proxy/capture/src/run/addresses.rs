//! The addresses of an application's network namespace. They are those of the host, so that the application can listen where it would
//! without the mesh, and advertise an address that others can reach.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use nix::{ifaddrs::getifaddrs, sys::socket::SockaddrIn6};
use serde::{Deserialize, Serialize};

/// The address of an application whose host has none.
const FALLBACK: Ipv4Addr = Ipv4Addr::new(169, 254, 99, 1);
const FALLBACK_INTERFACE: &str = "eth0";
/// A caller without an IPv4 address, such as a probe. It belongs to no interface, so the application does not take it for its own.
pub(super) const CALLER: Ipv4Addr = Ipv4Addr::new(169, 254, 99, 2);
/// The addresses of the application and of such a caller in IPv6.
pub(super) const OWN_V6: Ipv6Addr = Ipv6Addr::new(0xfd6d, 0x6573, 0x6873, 0, 0, 0, 0, 1);
pub(super) const CALLER_V6: Ipv6Addr = Ipv6Addr::new(0xfd6d, 0x6573, 0x6873, 0, 0, 0, 0, 2);
/// A connection to the application may have to try each address.
const ADDRESSES_MAX: usize = 16;

/// The addresses of the host at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostAddresses {
    /// Other than loopback, each with the name of its interface. There is at least one. The first is the application's own.
    pub(super) ipv4: Vec<(Ipv4Addr, String)>,
    /// The addresses of global scope. With one, the host reaches at least its own networks, also without a default
    /// route.
    pub(super) ipv6: Vec<Ipv6Addr>,
}

impl HostAddresses {
    /// The application's own address is the first of `preferred` that the host has.
    pub(super) fn read(preferred: &[IpAddr]) -> io::Result<Self> {
        let mut ipv4 = Vec::new();
        let mut ipv6 = BTreeSet::new();
        for interface in getifaddrs()? {
            let Some(address) = interface.address else { continue };
            // An alias has a label such as `eth0:1`.
            let name = interface.interface_name.split(':').next().unwrap_or(FALLBACK_INTERFACE);
            ipv4.extend(address.as_sockaddr_in().map(|address| (address.ip(), name.to_owned())));
            ipv6.extend(address.as_sockaddr_in6().map(SockaddrIn6::ip));
        }
        ipv4.retain(|(address, _)| !address.is_loopback());
        ipv4.sort_by_key(|(address, _)| {
            (preferred.iter().position(|one| one == address).unwrap_or(usize::MAX), *address)
        });
        ipv4.dedup_by_key(|(address, _)| *address);
        ipv4.truncate(ADDRESSES_MAX);
        if ipv4.is_empty() {
            ipv4.push((FALLBACK, FALLBACK_INTERFACE.to_owned()));
        }
        ipv6.retain(|address| !address.is_loopback() && !address.is_unicast_link_local() && *address != OWN_V6);
        Ok(Self { ipv4, ipv6: ipv6.into_iter().take(ADDRESSES_MAX).collect() })
    }

    /// The current addresses. The application keeps its own, and keeps or lacks IPv6: the proxy's sockets depend on both.
    pub(super) fn read_again(&self) -> io::Result<Self> {
        let known: Vec<_> = self.ipv4_addresses().into_iter().map(IpAddr::V4).collect();
        let mut current = Self::read(&known)?;
        current.ipv4.retain(|(address, _)| ![self.own(), FALLBACK].contains(address));
        current.ipv4.insert(0, self.ipv4[0].clone());
        if self.ipv6.is_empty() || current.ipv6.is_empty() {
            current.ipv6.clone_from(&self.ipv6);
        }
        Ok(current)
    }

    /// The source address of the application's connections.
    pub(super) fn own(&self) -> Ipv4Addr {
        self.ipv4[0].0
    }

    pub(super) fn ipv4_addresses(&self) -> Vec<Ipv4Addr> {
        self.ipv4.iter().map(|(address, _)| *address).collect()
    }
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
