//! Relays the ICMP echo requests of an application, so that `ping` works.
//!
//! - The egress policy treats a request as a datagram to the echo port.
//! - The host has to allow this process to ping: by `net.ipv4.ping_group_range`, or by `CAP_NET_RAW`.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use etherparse::{IcmpEchoHeader, Icmpv4Header, Icmpv4Type, Icmpv6Header, Icmpv6Type, SlicedPacket, TransportSlice};
use proxy::Egress;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{net::UdpSocket, time::timeout};

use super::packets::{DATAGRAM_BYTES_MAX, PacketWriter, addresses};

/// The UDP port that stands for ICMP echo in the egress policy. Source: RFC 862.
const ECHO_PORT: u16 = 7;
/// How long the relay waits for an echo reply. Source: the default of iputils' `ping -W`.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// An echo request of the application.
#[derive(Debug)]
pub(super) struct EchoRequest {
    client: IpAddr,
    server: IpAddr,
    header: IcmpEchoHeader,
    payload: Vec<u8>,
}

impl EchoRequest {
    pub(super) fn parse(packet: &[u8]) -> Option<Self> {
        let packet = SlicedPacket::from_ip(packet).ok()?;
        let (client, server) = addresses(&packet)?;
        let (header, payload) = match packet.transport? {
            TransportSlice::Icmpv4(icmp) => match icmp.icmp_type() {
                Icmpv4Type::EchoRequest(header) => (header, icmp.payload()),
                _ => return None,
            },
            TransportSlice::Icmpv6(icmp) => match icmp.icmp_type() {
                Icmpv6Type::EchoRequest(header) => (header, icmp.payload()),
                _ => return None,
            },
            _ => return None,
        };
        Some(Self { client, server, header, payload: payload.to_vec() })
    }

    /// Sends the echo request from the host, and passes the reply to the application.
    pub(super) async fn relay(self, packets: Arc<PacketWriter>, egress: Egress) {
        let target = egress.datagram_target((self.client, 0).into(), (self.server, ECHO_PORT).into(), None).await;
        let Some(target) = target else { return };
        match timeout(REPLY_TIMEOUT, self.exchange(target.ip())).await {
            Ok(Ok(())) => packets.echo_reply(self.server, self.client, self.header, &self.payload),
            Ok(Err(error)) => tracing::debug!(server = %self.server, %error, "ICMP echo request not forwarded"),
            Err(_) => {}
        }
    }

    /// Waits until `target` has replied.
    async fn exchange(&self, target: IpAddr) -> io::Result<()> {
        let address = SocketAddr::new(target, 0);
        let domain = Domain::for_address(address);
        let protocol = Some(if target.is_ipv4() { Protocol::ICMPV4 } else { Protocol::ICMPV6 });
        let socket = Socket::new(domain, Type::DGRAM.nonblocking(), protocol)
            .or_else(|_| Socket::new(domain, Type::RAW.nonblocking(), protocol))?;
        let is_raw = socket.r#type()? == Type::RAW;
        socket.connect(&address.into())?;
        let socket = UdpSocket::from_std(socket.into())?;
        // The kernel computes the checksum of ICMPv6.
        let header = if target.is_ipv4() {
            Icmpv4Header::with_checksum(Icmpv4Type::EchoRequest(self.header), &self.payload).to_bytes().to_vec()
        } else {
            Icmpv6Header::new(Icmpv6Type::EchoRequest(self.header)).to_bytes().to_vec()
        };
        socket.send(&[&header[..], &self.payload].concat()).await?;
        loop {
            socket.readable().await?;
            let mut message = Vec::with_capacity(DATAGRAM_BYTES_MAX);
            // A raw socket gets all ICMP messages of the target. Any other gets only the reply.
            if socket.try_recv_buf(&mut message).is_ok() && (!is_raw || reply(&message, target) == Some(self.header)) {
                return Ok(());
            }
        }
    }
}

/// The echo reply in what a raw socket has received. With IPv4, that has the IP header.
fn reply(message: &[u8], target: IpAddr) -> Option<IcmpEchoHeader> {
    if target.is_ipv6() {
        let Icmpv6Type::EchoReply(header) = Icmpv6Header::from_slice(message).ok()?.0.icmp_type else { return None };
        return Some(header);
    }
    let TransportSlice::Icmpv4(icmp) = SlicedPacket::from_ip(message).ok()?.transport? else { return None };
    let Icmpv4Type::EchoReply(header) = icmp.icmp_type() else { return None };
    Some(header)
}
