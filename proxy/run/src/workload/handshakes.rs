//! Delays the SYN of each connection of an application until the proxy has connected to the server. So `connect`
//! succeeds, fails or hangs as it would without the mesh.
//!
//! In:   SYN packets, which the kernel delivers by NFLOG and then drops. ICMP echo requests take the same path.
//! Out:  the same SYN, marked so that it reaches the proxy's listener; or a reset, or an ICMP error.

use std::{collections::HashSet, io, net::SocketAddr, os::fd::OwnedFd, sync::Arc};

use etherparse::{SlicedPacket, TcpHeader, TransportSlice};
use proxy::{ConnectDecision, Egress};
use rustix::{
    io::Errno,
    net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with},
};
use tokio::{net::UdpSocket, task::JoinSet};
use tokio_util::sync::CancellationToken;

use super::{
    echo::EchoRequest,
    host_loopback::LoopbackRefusals,
    packets::{PacketWriter, addresses},
    rules::LOG_GROUP,
};

/// SYNs that wait for their server. More are accepted immediately.
const PENDING_MAX: usize = 4_096;
/// Echo requests that wait for their reply. More are dropped.
const ECHOES_MAX: usize = 512;
/// The longest NFLOG message. It is large because a SYN may carry data (TCP Fast Open).
const MESSAGE_BYTES_MAX: usize = 128 << 10;

/// Constants of `linux/netlink.h` and `linux/netfilter/nfnetlink_log.h`.
const NFULNL_MSG_PACKET: u16 = 0x400;
const NFULNL_MSG_CONFIG: u16 = 0x401;
const NLM_F_REQUEST_ACK: u16 = 5;
const NFULA_CFG_CMD: u16 = 1;
const NFULNL_CFG_CMD_BIND: u8 = 1;
const NFULA_PAYLOAD: u16 = 9;
/// The sizes of `nlmsghdr`, of that with `nfgenmsg`, and of `nlattr`.
const MESSAGE_HEADER_BYTES: usize = 16;
const HEADERS_BYTES: usize = 20;
const ATTRIBUTE_HEADER_BYTES: usize = 4;

/// Opens the socket that gets the packets of [`LOG_GROUP`] in the current network namespace. By default they are copied
/// whole.
pub(super) fn open_nflog() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(netlink::NETFILTER))?;
    let request = [
        &28_u32.to_ne_bytes()[..],
        &NFULNL_MSG_CONFIG.to_ne_bytes(),
        &NLM_F_REQUEST_ACK.to_ne_bytes(),
        // Sequence number, port ID, address family and version.
        &[0; 10],
        &LOG_GROUP.to_be_bytes(),
        &5_u16.to_ne_bytes(),
        &NFULA_CFG_CMD.to_ne_bytes(),
        &[NFULNL_CFG_CMD_BIND, 0, 0, 0],
    ];
    send(&socket, &request.concat(), SendFlags::empty())?;
    let mut acknowledgement = [0; MESSAGE_HEADER_BYTES + 4];
    recv(&socket, &mut acknowledgement, RecvFlags::empty())?;
    let [.., a, b, c, d] = acknowledgement;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(socket),
        error => Err(io::Error::from_raw_os_error(error.saturating_abs())),
    }
}

/// Accepts, resets or drops each SYN, and relays echo requests. After `replaced`, it only finishes those that it has
/// read.
///
/// # Errors
/// The NFLOG socket cannot be read.
pub(super) async fn serve(
    log: OwnedFd,
    packets: Arc<PacketWriter>,
    egress: Egress,
    refusals: LoopbackRefusals,
    replaced: CancellationToken,
) -> io::Result<()> {
    // Tokio has no type for netlink, whose datagrams are read in the same way.
    let log = UdpSocket::from_std(log.into())?;
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    let mut pending = HashSet::new();
    let mut decisions = JoinSet::<(Syn, ConnectDecision)>::new();
    let mut echoes = JoinSet::new();
    loop {
        tokio::select! {
            Some(relayed) = echoes.join_next() => relayed?,
            Some(decided) = decisions.join_next() => {
                let (syn, decision) = decided?;
                pending.remove(&(syn.client, syn.server));
                syn.finish(decision, &packets);
            }
            Some(received) = replaced.run_until_cancelled(log.recv(&mut buffer)) => {
                let length = match received {
                    // Packets were lost. The application's kernel retransmits them.
                    Err(error) if Errno::from_io_error(&error) == Some(Errno::NOBUFS) => continue,
                    received => received?,
                };
                let requests = logged_packets(&buffer[..length]).filter_map(EchoRequest::parse);
                for request in requests.take(ECHOES_MAX - echoes.len()) {
                    echoes.spawn(request.relay(packets.clone(), egress.clone()));
                }
                let syns = logged_packets(&buffer[..length]).filter_map(Syn::parse);
                for syn in syns.filter(|syn| !refusals.take(syn.server)) {
                    if pending.len() >= PENDING_MAX {
                        syn.finish(ConnectDecision::Accept, &packets);
                    } else if pending.insert((syn.client, syn.server)) {
                        let egress = egress.clone();
                        decisions.spawn(async move {
                            let decision = egress.decide_connect(syn.client, syn.server).await;
                            (syn, decision)
                        });
                    }
                }
            }
            else => return std::future::pending().await,
        }
    }
}

/// The first packet of a connection.
#[derive(Debug)]
struct Syn {
    client: SocketAddr,
    server: SocketAddr,
    header: TcpHeader,
    payload: Vec<u8>,
}

impl Syn {
    fn parse(packet: &[u8]) -> Option<Self> {
        let packet = SlicedPacket::from_ip(packet).ok()?;
        let (source, destination) = addresses(&packet)?;
        let TransportSlice::Tcp(tcp) = packet.transport? else { return None };
        Some(Self {
            client: SocketAddr::new(source, tcp.source_port()),
            server: SocketAddr::new(destination, tcp.destination_port()),
            header: tcp.to_header(),
            payload: tcp.payload().to_vec(),
        })
    }

    fn finish(self, decision: ConnectDecision, packets: &PacketWriter) {
        let Self { client, server, header, payload } = self;
        match decision {
            // The SYN is rebuilt before it is injected, because a packet on loopback has no checksum.
            ConnectDecision::Accept => packets.tcp(client.ip(), server.ip(), header, &payload),
            ConnectDecision::Refuse => {
                let reset = TcpHeader {
                    rst: true,
                    ack: true,
                    acknowledgment_number: header.sequence_number.wrapping_add(1),
                    ..TcpHeader::new(server.port(), client.port(), 0, 0)
                };
                packets.tcp(server.ip(), client.ip(), reset, &[]);
            }
            ConnectDecision::Unreachable(what) => packets.tcp_unreachable(client.ip(), server.ip(), header, what),
            ConnectDecision::Drop => {}
        }
    }
}

/// The packets in the netlink messages of one datagram.
fn logged_packets(datagram: &[u8]) -> impl Iterator<Item = &[u8]> {
    let message_length = |message: &[u8]| usize::try_from(u32::from_ne_bytes(*message.first_chunk()?)).ok();
    let messages = records(datagram, HEADERS_BYTES, message_length);
    messages.filter(|message| number(message, 4) == Some(NFULNL_MSG_PACKET)).filter_map(|message| {
        let attribute_length = |attribute: &[u8]| number(attribute, 0).map(usize::from);
        let mut attributes = records(&message[HEADERS_BYTES..], ATTRIBUTE_HEADER_BYTES, attribute_length);
        Some(&attributes.find(|attribute| number(attribute, 2) == Some(NFULA_PAYLOAD))?[ATTRIBUTE_HEADER_BYTES..])
    })
}

/// Splits netlink's records, which begin with their length and are aligned to four bytes.
fn records(mut bytes: &[u8], length_min: usize, length: fn(&[u8]) -> Option<usize>) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let record = bytes.get(..length(bytes).filter(|length| *length >= length_min)?)?;
        bytes = bytes.get(record.len().next_multiple_of(4)..).unwrap_or_default();
        Some(record)
    })
}

fn number(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use etherparse::PacketBuilder;

    use super::*;

    fn message(packet: &[u8]) -> Vec<u8> {
        let attribute = |kind: u16, value: &[u8]| {
            let length = u16::try_from(ATTRIBUTE_HEADER_BYTES + value.len()).expect("short");
            let mut attribute = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
            attribute.resize(attribute.len().next_multiple_of(4), 0);
            attribute
        };
        let attributes = [attribute(10, b"x"), attribute(NFULA_PAYLOAD, packet)].concat();
        let length = u32::try_from(HEADERS_BYTES + attributes.len()).expect("short");
        [&length.to_ne_bytes()[..], &NFULNL_MSG_PACKET.to_ne_bytes(), &[0; 14], &attributes].concat()
    }

    #[test]
    fn each_message_of_a_datagram_has_a_syn() {
        let mut packet = Vec::new();
        let syn = PacketBuilder::ipv4([10, 0, 0, 1], [192, 0, 2, 1], 64).tcp(40_000, 80, 7, 100).syn();
        syn.write(&mut packet, b"a").expect("fits");
        let datagram = message(&packet).repeat(2);
        let found: Vec<_> =
            logged_packets(&datagram).filter_map(Syn::parse).map(|syn| syn.server.to_string()).collect();
        assert_eq!(found, ["192.0.2.1:80"; 2]);
        for length in 0..datagram.len() {
            assert!(logged_packets(&datagram[..length]).count() < 2, "{length}");
        }
    }
}
