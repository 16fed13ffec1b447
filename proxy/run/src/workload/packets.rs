//! Injects IP packets into an application's network namespace, with any source address.

use std::net::{IpAddr, SocketAddr};

use etherparse::{
    IcmpEchoHeader, Icmpv4Type, Icmpv6Type, IpHeaders, NetSlice, PacketBuilder, PacketBuilderStep, SlicedPacket,
    TcpHeader, icmpv4::DestUnreachableHeader, icmpv6::DestUnreachableCode,
};
use proxy::Unreachable;
use socket2::Socket;

const HOP_LIMIT: u8 = 64;

/// No IP packet has a longer payload.
pub(super) const DATAGRAM_BYTES_MAX: usize = 65_535;

/// The raw sockets of a namespace.
#[derive(Debug)]
pub(super) struct PacketWriter {
    pub(super) ipv4: Socket,
    pub(super) ipv6: Option<Socket>,
}

impl PacketWriter {
    /// Injects a TCP segment, whose ports are in `header`.
    pub(super) fn tcp(&self, source: IpAddr, destination: IpAddr, header: TcpHeader, payload: &[u8]) {
        let mut packet = Vec::new();
        if ip(source, destination).is_some_and(|ip| ip.tcp_header(header).write(&mut packet, payload).is_ok()) {
            self.send(&packet, destination);
        }
    }

    pub(super) fn udp(&self, source: SocketAddr, destination: SocketAddr, payload: &[u8]) {
        let mut packet = Vec::new();
        let udp = ip(source.ip(), destination.ip()).map(|ip| ip.udp(source.port(), destination.port()));
        if udp.is_some_and(|udp| udp.write(&mut packet, payload).is_ok()) {
            self.send(&packet, destination.ip());
        }
    }

    pub(super) fn echo_reply(&self, server: IpAddr, client: IpAddr, header: IcmpEchoHeader, payload: &[u8]) {
        self.icmp(server, client, (Icmpv4Type::EchoReply(header), Icmpv6Type::EchoReply(header)), payload);
    }

    /// Responds to a SYN with an ICMP error.
    pub(super) fn tcp_unreachable(&self, client: IpAddr, server: IpAddr, syn: TcpHeader, what: Unreachable) {
        let mut quoted = Vec::new();
        if ip(client, server).is_some_and(|ip| ip.tcp_header(syn).write(&mut quoted, &[]).is_ok()) {
            self.unreachable(client, server, &quoted, what);
        }
    }

    /// Responds to a datagram with an ICMP error.
    pub(super) fn udp_unreachable(&self, client: SocketAddr, server: SocketAddr, what: Unreachable) {
        let mut quoted = Vec::new();
        let udp = ip(client.ip(), server.ip()).map(|ip| ip.udp(client.port(), server.port()));
        if udp.is_some_and(|udp| udp.write(&mut quoted, &[]).is_ok()) {
            self.unreachable(client.ip(), server.ip(), &quoted, what);
        }
    }

    /// The kernel finds the application's socket by the `quoted` headers.
    fn unreachable(&self, client: IpAddr, server: IpAddr, quoted: &[u8], what: Unreachable) {
        let (v4, v6) = match what {
            Unreachable::Network => (DestUnreachableHeader::Network, DestUnreachableCode::NoRoute),
            Unreachable::Host => (DestUnreachableHeader::Host, DestUnreachableCode::Address),
            Unreachable::Port => (DestUnreachableHeader::Port, DestUnreachableCode::Port),
        };
        let message = (Icmpv4Type::DestinationUnreachable(v4), Icmpv6Type::DestinationUnreachable(v6));
        self.icmp(server, client, message, quoted);
    }

    fn icmp(&self, server: IpAddr, client: IpAddr, (v4, v6): (Icmpv4Type, Icmpv6Type), payload: &[u8]) {
        let Some(ip) = ip(server, client) else { return };
        let mut packet = Vec::new();
        let written = if client.is_ipv4() {
            ip.icmpv4(v4).write(&mut packet, payload)
        } else {
            ip.icmpv6(v6).write(&mut packet, payload)
        };
        if written.is_ok() {
            self.send(&packet, client);
        }
    }

    /// A packet may be lost, as on any network.
    fn send(&self, packet: &[u8], destination: IpAddr) {
        let socket = if destination.is_ipv4() { Some(&self.ipv4) } else { self.ipv6.as_ref() };
        if let Some(Err(error)) = socket.map(|socket| socket.send_to(packet, &SocketAddr::new(destination, 0).into())) {
            tracing::debug!(%destination, %error, "cannot pass a packet to the application");
        }
    }
}

/// The source and the destination of a packet.
pub(super) fn addresses(packet: &SlicedPacket<'_>) -> Option<(IpAddr, IpAddr)> {
    match packet.net.as_ref()? {
        NetSlice::Ipv4(ip) => Some((ip.header().source_addr().into(), ip.header().destination_addr().into())),
        NetSlice::Ipv6(ip) => Some((ip.header().source_addr().into(), ip.header().destination_addr().into())),
        NetSlice::Arp(_) => None,
    }
}

fn ip(source: IpAddr, destination: IpAddr) -> Option<PacketBuilderStep<IpHeaders>> {
    match (source, destination) {
        (IpAddr::V4(from), IpAddr::V4(to)) => Some(PacketBuilder::ipv4(from.octets(), to.octets(), HOP_LIMIT)),
        (IpAddr::V6(from), IpAddr::V6(to)) => Some(PacketBuilder::ipv6(from.octets(), to.octets(), HOP_LIMIT)),
        _ => None,
    }
}
