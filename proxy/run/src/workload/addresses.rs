//! The addresses of an application's network namespace. They are those of the host, so that the application can listen
//! where it would without the mesh, and advertise an address that others can reach.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use nix::{
    ifaddrs::getifaddrs,
    libc::{RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR, RTMGRP_LINK},
    net::if_::{InterfaceFlags, if_nametoindex},
    sys::socket::{SockaddrIn6, SockaddrStorage},
};
use rustix::{
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, bind, netlink::SocketAddrNetlink, socket_with},
};
use serde::{Deserialize, Serialize};
use tokio::net::UdpSocket;

/// The address of an application whose host has none.
const FALLBACK: Ipv4Addr = Ipv4Addr::new(169, 254, 99, 1);
const FALLBACK_INTERFACE: &str = "eth0";
/// The source address that the application sees for a caller without an IPv4 address, such as a probe. It belongs to no
/// interface, so the application does not take it for its own.
pub(super) const CALLER: Ipv4Addr = Ipv4Addr::new(169, 254, 99, 2);
/// The addresses of the application and of such a caller in IPv6.
pub(super) const OWN_V6: Ipv6Addr = Ipv6Addr::new(0xfd6d, 0x6573, 0x6873, 0, 0, 0, 0, 1);
pub(super) const CALLER_V6: Ipv6Addr = Ipv6Addr::new(0xfd6d, 0x6573, 0x6873, 0, 0, 0, 0, 2);
/// The most addresses of each family. All have to fit into one message to the namespace holder.
const ADDRESSES_MAX: usize = 128;
/// How much of the route table is read. The kernel lists default routes first, and a router may have a million others.
const ROUTE_BYTES_MAX: u64 = 4_096;

/// The addresses of the host at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostAddresses {
    /// The IPv4 addresses other than loopback. There is at least one. The first is the application's own.
    pub(super) ipv4: Vec<InterfaceAddress>,
    /// The addresses of global scope. With one, the host reaches at least its own networks, also without a default
    /// route.
    pub(super) ipv6: Vec<Ipv6Addr>,
    /// The interfaces of the IPv4 addresses, by name.
    pub(super) interfaces: BTreeMap<String, Interface>,
    pub(super) default_route: Option<DefaultRoute>,
}

/// What applications read about an interface of the host, to choose the address that they advertise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Interface {
    pub(super) index: u32,
    /// The MAC address. `None` for loopback and tunnels.
    pub(super) mac: Option<[u8; 6]>,
    pub(super) is_up: bool,
    /// Whether the link has a carrier. An idle `docker0` has none.
    pub(super) has_carrier: bool,
}

/// An IPv4 address of the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InterfaceAddress {
    pub(super) ip: Ipv4Addr,
    pub(super) prefix_length: u8,
    pub(super) interface: String,
}

impl InterfaceAddress {
    pub(super) fn is_on_loopback(&self) -> bool {
        self.interface == "lo"
    }

    /// The first address of its subnet.
    pub(super) fn network(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.ip.to_bits() & !self.host_mask())
    }

    /// The broadcast address of the subnet. A subnet of one or two addresses has none.
    pub(super) fn broadcast(&self) -> Option<Ipv4Addr> {
        (self.prefix_length < 31).then(|| Ipv4Addr::from_bits(self.ip.to_bits() | self.host_mask()))
    }

    fn host_mask(&self) -> u32 {
        u32::MAX.checked_shr(self.prefix_length.into()).unwrap_or(0)
    }
}

/// The host's IPv4 default route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DefaultRoute {
    pub(super) interface: String,
    /// The next hop. `None` on a point-to-point link.
    pub(super) gateway: Option<Ipv4Addr>,
}

impl DefaultRoute {
    /// Parses the first default route in `/proc/net/route`, which has the lowest metric.
    fn parse(table: &str) -> Option<Self> {
        table.lines().find_map(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let [interface, "00000000", gateway, _, _, _, _, "00000000", ..] = fields[..] else { return None };
            let gateway = Ipv4Addr::from(u32::from_str_radix(gateway, 16).ok()?.to_ne_bytes());
            Some(Self { interface: interface.to_owned(), gateway: Some(gateway).filter(|ip| !ip.is_unspecified()) })
        })
    }
}

impl HostAddresses {
    /// The application's own address is the first of `preferred` that the host has.
    pub(super) fn read(preferred: &[IpAddr]) -> io::Result<Self> {
        let as_ipv4 = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip());
        let mut ipv4 = Vec::new();
        let mut ipv6 = BTreeSet::new();
        let mut interfaces = BTreeMap::new();
        for entry in getifaddrs()? {
            // The entry of a link comes first. That of a tunnel has no address.
            let link = entry.address.as_ref().and_then(|address| address.as_link_addr());
            interfaces.entry(entry.interface_name.clone()).or_insert_with(|| Interface {
                index: if_nametoindex(entry.interface_name.as_str()).unwrap_or_default(),
                mac: link.and_then(|link| link.addr().filter(|mac| link.halen() == mac.len() && *mac != [0; 6])),
                is_up: entry.flags.contains(InterfaceFlags::IFF_UP),
                has_carrier: entry.flags.contains(InterfaceFlags::IFF_RUNNING),
            });
            ipv6.extend(entry.address.and_then(|address| address.as_sockaddr_in6().map(SockaddrIn6::ip)));
            let Some(ip) = as_ipv4(entry.address).filter(|ip| !ip.is_loopback() && !ip.is_multicast()) else {
                continue;
            };
            // An alias has a label such as `eth0:1`.
            let name = entry.interface_name.split(':').next().unwrap_or(FALLBACK_INTERFACE);
            let prefix_length = as_ipv4(entry.netmask).and_then(|mask| mask.to_bits().count_ones().try_into().ok());
            ipv4.push(InterfaceAddress { ip, prefix_length: prefix_length.unwrap_or(32), interface: name.to_owned() });
        }
        // The sort is stable, so that the primary address of a subnet stays before its virtual IPs.
        ipv4.sort_by_key(|address| {
            (preferred.iter().position(|one| *one == address.ip).unwrap_or(usize::MAX), address.is_on_loopback())
        });
        let mut seen = BTreeSet::new();
        ipv4.retain(|address| seen.insert(address.ip));
        ipv4.truncate(ADDRESSES_MAX);
        if ipv4.is_empty() {
            ipv4.push(InterfaceAddress { ip: FALLBACK, prefix_length: 32, interface: FALLBACK_INTERFACE.to_owned() });
            interfaces.insert(
                FALLBACK_INTERFACE.to_owned(),
                Interface { index: 0, mac: None, is_up: true, has_carrier: true },
            );
        }
        interfaces.retain(|name, _| ipv4.iter().any(|address| address.interface == *name));
        ipv6.retain(|address| {
            !address.is_loopback() && !address.is_multicast() && !address.is_unicast_link_local() && *address != OWN_V6
        });
        // A sandbox may hide the table.
        let routes =
            File::open("/proc/self/net/route").and_then(|table| io::read_to_string(table.take(ROUTE_BYTES_MAX)));
        let default_route = DefaultRoute::parse(&routes.unwrap_or_default());
        Ok(Self { ipv4, ipv6: ipv6.into_iter().take(ADDRESSES_MAX).collect(), interfaces, default_route })
    }

    /// Reads the host's current addresses. The application's own address and interface never change, nor whether it has
    /// IPv6, because the proxy's sockets depend on both.
    pub(super) fn read_again(&self) -> io::Result<Self> {
        let known: Vec<_> = self.ipv4_addresses().into_iter().map(IpAddr::V4).collect();
        let mut current = Self::read(&known)?;
        current.ipv4.retain(|address| ![self.own(), FALLBACK].contains(&address.ip));
        current.ipv4.insert(0, self.ipv4[0].clone());
        if let Some((name, interface)) = self.interfaces.get_key_value(&self.ipv4[0].interface) {
            current.interfaces.entry(name.clone()).or_insert(*interface);
        }
        current.interfaces.retain(|name, _| current.ipv4.iter().any(|address| address.interface == *name));
        if self.ipv6.is_empty() || current.ipv6.is_empty() {
            current.ipv6.clone_from(&self.ipv6);
        }
        Ok(current)
    }

    /// The source address of the application's connections.
    pub(super) fn own(&self) -> Ipv4Addr {
        self.ipv4[0].ip
    }

    pub(super) fn ipv4_addresses(&self) -> Vec<Ipv4Addr> {
        self.ipv4.iter().map(|address| address.ip).collect()
    }
}

/// An `/etc/hosts` in which the hostname has the address `own`. `None` unless the name is an alias of loopback, such as
/// Debian's 127.0.1.1, or DNS would return the virtual IP of `service` for it. Many servers listen on the address of
/// that name by default, and advertise it.
pub(super) fn hosts_file(hosts: &str, hostname: &str, service: &str, own: Ipv4Addr) -> Option<String> {
    let mut lines: Vec<_> = hosts.split_inclusive('\n').map(str::to_owned).collect();
    let alias = lines.iter().enumerate().find_map(|(at, line)| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address: Ipv4Addr = words.next()?.parse().ok()?;
        words.any(|name| name == hostname).then_some((at, address))
    });
    if alias.is_none() && hostname.eq_ignore_ascii_case(service) {
        return Some(format!("{own} {hostname}\n{hosts}"));
    }
    let (at, address) = alias.filter(|(_, address)| address.is_loopback() && *address != Ipv4Addr::LOCALHOST)?;
    lines[at] = lines[at].replacen(&address.to_string(), &own.to_string(), 1);
    Some(lines.concat())
}

/// The kernel's notifications about the links and addresses of this network namespace.
#[derive(Debug)]
pub(super) struct AddressEvents(UdpSocket);

impl AddressEvents {
    /// Subscribes to the kernel's notifications. Read the addresses afterwards, so that no change is missed.
    pub(super) fn subscribe() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let events = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
        let groups = RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR;
        bind(&events, &SocketAddrNetlink::new(0, groups.cast_unsigned()))?;
        // Tokio has no type for netlink, whose datagrams are read in the same way.
        UdpSocket::from_std(events.into()).map(Self)
    }

    /// Waits until something has changed. The caller reads all addresses again, so neither the content of events
    /// matters, nor their loss.
    pub(super) async fn changed(&self) -> io::Result<()> {
        match self.0.recv(&mut [0]).await {
            Err(error) if Errno::from_io_error(&error) != Some(Errno::NOBUFS) => return Err(error),
            _ => while self.0.try_recv(&mut [0]).is_ok() {},
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_route_is_the_first_without_a_mask() {
        let gateway = u32::from_ne_bytes([10, 0, 0, 254]);
        let table = format!(
            "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
             tun0 00000000 00000000 0001 0 0 0 00000080 0 0 0
             eth0 00000000 {gateway:08X} 0003 0 0 100 00000000 0 0 0
             eth1 00000000 00000000 0001 0 0 200 00000000 0 0 0"
        );
        let expected = DefaultRoute { interface: "eth0".to_owned(), gateway: Some(Ipv4Addr::new(10, 0, 0, 254)) };
        assert_eq!(DefaultRoute::parse(&table), Some(expected));
        assert_eq!(DefaultRoute::parse(""), None);
    }

    #[test]
    fn only_an_alias_of_loopback_is_replaced() {
        let hosts = "127.0.0.1 localhost here # vm\n127.0.1.1 vm.example vm\n10.0.0.1 real\n";
        let own = Ipv4Addr::new(10, 0, 0, 7);
        assert_eq!(hosts_file(hosts, "vm", "web", own), Some(hosts.replace("127.0.1.1", "10.0.0.7")));
        assert_eq!(hosts_file(hosts, "here", "web", own), None);
        assert_eq!(hosts_file(hosts, "real", "real", own), None);
        assert_eq!(hosts_file(hosts, "in-dns", "web", own), None);
        assert_eq!(hosts_file(hosts, "web", "web", own), Some(format!("10.0.0.7 web\n{hosts}")));
    }
}
