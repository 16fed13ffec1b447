//! The interfaces, routes and nftables rules of an application's network namespace.
//!
//! The default route points to loopback, so every packet re-enters at `prerouting`. There TPROXY diverts it to a socket of the proxy,
//! with its addresses unchanged. Nothing needs connection tracking, whose entries would expire under an idle connection.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr},
};

use super::addresses::{CALLER_V6, OWN_V6};

/// The port of the proxy's TCP and UDP sockets, and that of its TCP socket for DNS. IANA has assigned neither, so that the application
/// can bind every assigned port.
pub(super) const PROXY_PORT: u16 = 4;
pub(super) const DNS_LISTENER_PORT: u16 = 6;
/// The fwmark of the proxy's connections to the application.
pub(super) const INBOUND_MARK: u32 = 1;
/// The fwmark of the packets that the proxy injects.
pub(super) const INJECTED_MARK: u32 = 2;
/// The NFLOG group that gets the SYN of each connection, and ICMP echo requests.
pub(super) const LOG_GROUP: u16 = 1;

/// Commands of `ip`. `addresses` is not empty, and each is on the interface at its position, or else on loopback.
pub(super) fn ipv4_commands(addresses: &[Ipv4Addr], interfaces: &[String]) -> String {
    let mut commands = vec!["link set lo up".to_owned()];
    for (at, address) in addresses.iter().enumerate() {
        let device = interfaces.get(at).map_or("lo", String::as_str);
        commands.push(format!("address add {address}/32 dev {device}"));
        if device != "lo" {
            // For a socket with `SO_BINDTODEVICE`, which cannot take the default route. A local route points to loopback, too.
            commands.push(format!("route add local default dev {device} src {address} table main metric {}", at + 1));
        }
    }
    commands.extend(addresses.first().map(|own| format!("route add default dev lo src {own}")));
    commands.join("\n") + "\n"
}

/// Commands of `ip` that create interfaces with the names of the host's. Applications look for their address there. They carry no packets.
pub(super) fn interface_commands(interfaces: &[String]) -> String {
    let distinct: BTreeSet<_> = interfaces.iter().filter(|name| *name != "lo").collect();
    let commands = distinct.into_iter().enumerate().flat_map(|(at, name)| {
        [
            format!("link add name {name} type veth peer name mesh-peer{at}\n"),
            format!("link set dev {name} up\n"),
            format!("link set dev mesh-peer{at} up\n"),
        ]
    });
    commands.collect()
}

/// Commands of `ip -6`. Without `addresses`, connections to other hosts fail at once.
pub(super) fn ipv6_commands(addresses: &[Ipv6Addr]) -> String {
    if !addresses.is_empty() {
        // On loopback, an application can bind them, but does not advertise them: the sidecar accepts only IPv4.
        let added =
            addresses.iter().chain([&OWN_V6]).map(|address| format!("address add {address}/128 dev lo nodad\n"));
        return added.chain(["route add local default dev lo\n".to_owned()]).collect();
    }
    // Only the proxy needs the address then. If an interface had it, applications such as NATS would advertise it.
    format!("route add local {OWN_V6} dev lo\nroute add local {CALLER_V6} dev lo\n")
}

/// What the nftables rules depend on.
pub(super) struct Table<'a> {
    /// At least one.
    pub(super) addresses: &'a [Ipv4Addr],
    /// Empty without IPv6 connectivity.
    pub(super) ipv6_addresses: &'a [Ipv6Addr],
    /// Those of the application's resolv.conf, at least one.
    pub(super) name_servers: &'a [Ipv4Addr],
    /// The ports of 127.0.0.1 that are forwarded to the host, unless the application listens there.
    pub(super) host_loopback_ports: &'a [u16],
}

impl Table<'_> {
    /// The input of `nft`.
    ///
    /// The SYN of a connection goes to the proxy by NFLOG, which re-injects it once it has reached the server. In a burst,
    /// connections are accepted without that, since the NFLOG buffer would overflow.
    pub(super) fn rules(&self) -> String {
        let own = list(self.addresses);
        let own_v6 = list(&[self.ipv6_addresses, &[OWN_V6]].concat());
        let name_servers = list(self.name_servers);
        let ipv6 = if self.ipv6_addresses.is_empty() {
            String::new()
        } else {
            format!("meta l4proto {{ tcp, udp }} tproxy ip6 to [::1]:{PROXY_PORT} accept")
        };
        let host_loopback = if self.host_loopback_ports.is_empty() {
            String::new()
        } else {
            format!("ip daddr 127.0.0.1 th dport {{ {} }} goto outbound", list(self.host_loopback_ports))
        };
        format!(
            "table inet meshstore {{
               chain outbound {{
                 meta l4proto tcp meta mark != {INJECTED_MARK} limit rate 2000/second burst 128 packets \
                   log group {LOG_GROUP} queue-threshold 1 drop
                 meta l4proto {{ tcp, udp }} tproxy ip to 127.0.0.1:{PROXY_PORT} accept
                 {ipv6}
                 drop
               }}
               chain echo {{
                 limit rate 200/second burst 64 packets log group {LOG_GROUP} queue-threshold 1
                 drop
               }}
               chain prerouting {{
                 type filter hook prerouting priority mangle
                 meta mark {INBOUND_MARK} accept
                 meta l4proto tcp tcp flags & (syn | ack) != syn accept
                 icmp type echo-request ip daddr != {{ 127.0.0.0/8, 224.0.0.0/4, {own} }} goto echo
                 icmpv6 type echo-request ip6 daddr != {{ ::1, fe80::/10, ff00::/8, {own_v6} }} goto echo
                 meta l4proto != {{ tcp, udp }} accept
                 meta l4proto udp meta mark {INJECTED_MARK} accept
                 ip daddr {{ 127.0.0.0/8, {own} }} socket transparent 0 accept
                 ip6 daddr {{ {own_v6} }} socket transparent 0 accept
                 ip daddr {{ {name_servers} }} tcp dport 53 tproxy ip to 127.0.0.1:{DNS_LISTENER_PORT} accept
                 udp dport 53 tproxy ip to 127.0.0.1:{PROXY_PORT} accept
                 {host_loopback}
                 ip daddr {{ 127.0.0.0/8, 224.0.0.0/4, 255.255.255.255 }} accept
                 ip6 daddr {{ ::1, {OWN_V6}, fe80::/10, ff00::/8 }} accept
                 goto outbound
               }}
             }}
            "
        )
    }
}

/// The elements of a set.
fn list(elements: &[impl ToString]) -> String {
    elements.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
