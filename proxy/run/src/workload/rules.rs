//! The nftables rules of an application's network namespace.
//!
//! The default route points to loopback, so every packet re-enters at `prerouting`. There TPROXY diverts it to a socket
//! of the proxy, with its addresses unchanged. Nothing needs connection tracking, whose entries would expire under an
//! idle connection.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::addresses::OWN_V6;

/// The port of the proxy's TCP and UDP sockets, and that of its TCP socket for DNS. IANA has assigned neither, so that
/// the application can bind every assigned port.
pub(super) const PROXY_PORT: u16 = 4;
pub(super) const DNS_LISTENER_PORT: u16 = 6;
/// The fwmark of the proxy's connections to the application.
pub(super) const INBOUND_MARK: u32 = 1;
/// The fwmark of the packets that the proxy injects.
pub(super) const INJECTED_MARK: u32 = 2;
/// The NFLOG group that gets the SYN of each connection, and ICMP echo requests.
pub(super) const LOG_GROUP: u16 = 1;
/// The address of systemd-resolved. An application that listens on `0.0.0.0:53` must not get its own queries to it.
const STUB_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);

/// What the nftables rules depend on.
pub(super) struct Table<'a> {
    /// The IPv4 addresses of the namespace. There is at least one.
    pub(super) addresses: &'a [Ipv4Addr],
    /// The broadcast addresses of the namespace's subnets.
    pub(super) broadcasts: &'a [Ipv4Addr],
    /// The IPv6 addresses of the namespace. Empty without IPv6 connectivity.
    pub(super) ipv6_addresses: &'a [Ipv6Addr],
    /// The DNS servers of the application's resolv.conf, at least one.
    pub(super) name_servers: &'a [Ipv4Addr],
    /// The ports of 127.0.0.1 that are forwarded to the host, unless the application listens there.
    pub(super) host_loopback_ports: &'a [u16],
}

impl Table<'_> {
    /// The input of `nft`. It replaces earlier rules atomically.
    ///
    /// The SYN of a connection goes to the proxy by NFLOG, which re-injects it once it has reached the server. In a
    /// burst, connections are accepted without that, since the NFLOG buffer would overflow. Of a SYN to a closed port
    /// of 127.0.0.1, the proxy only gets a copy: see [`host_loopback`](super::host_loopback).
    pub(super) fn rules(&self) -> String {
        let own = list(self.addresses);
        let own_v6 = list(&[self.ipv6_addresses, &[OWN_V6]].concat());
        let broadcasts = list(&[self.broadcasts, &[Ipv4Addr::BROADCAST]].concat());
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
            "table inet meshstore
             flush table inet meshstore
             table inet meshstore {{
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
                 ip daddr != {STUB_RESOLVER} ip daddr {{ 127.0.0.0/8, {own} }} socket transparent 0 accept
                 ip6 daddr {{ {own_v6} }} socket transparent 0 accept
                 ip daddr {{ {name_servers} }} tcp dport 53 tproxy ip to 127.0.0.1:{DNS_LISTENER_PORT} accept
                 udp dport 53 tproxy ip to 127.0.0.1:{PROXY_PORT} accept
                 {host_loopback}
                 ip daddr 127.0.0.1 meta l4proto tcp limit rate 50/second burst 32 packets log group {LOG_GROUP} queue-threshold 1
                 ip daddr {{ 127.0.0.0/8, 224.0.0.0/4 }} accept
                 ip daddr {{ {broadcasts} }} accept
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
