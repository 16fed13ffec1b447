//! Connects a proxy to a server, so that the proxy needs neither the egress of its pod nor the pod's DNS.
//!
//! - The socket belongs to the node's network namespace, because the agent's own namespace ends with the agent's pod.
//! - The agent sends nothing on the socket. TLS is between the proxy and the server.
//! - Both ports of the socket are pinned. With it, a compromised proxy can send a SYN anywhere, but can complete a
//!   connection only to the servers' port number.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    os::{fd::OwnedFd, unix::fs::fchown},
};

use anyhow::{Context as _, ensure};
use kubernetes::Settings;
use nix::{libc, setsockopt_impl, sockopt_impl, sys::socket::setsockopt};
use socket2::{SockFilter, SockRef};
use tokio::net::{TcpSocket, TcpStream, lookup_host};

use crate::pod_network::enter_node;

sockopt_impl!(
    /// Prevents any change of a socket's filter. Source: `socket(7)`.
    LockFilter,
    SetOnly,
    libc::SOL_SOCKET,
    libc::SO_LOCK_FILTER,
    bool
);

/// Connects to `server`, which is the `HOST:PORT` that the proxy with the user `uid` has asked for.
pub(crate) async fn connect(settings: &Settings, server: &str, uid: u32) -> anyhow::Result<OwnedFd> {
    ensure!(is_server(settings, server), "{server} is not the address of a server in this cluster");
    let dial = |address| async move { enter_node(|| bound_socket(address))??.connect(address).await };
    let stream = match net::happy_eyeballs(lookup_host(server).await?.collect(), dial).await {
        Ok(stream) => stream,
        Err(mut failures) => return Err(failures.pop().context("the name has no address")?.into()),
    };
    stream.set_nodelay(true)?;
    pin_ports(&stream)?;
    // Proxies take a socket of root in the node's namespace for the kubelet's.
    fchown(&stream, Some(uid), Some(uid))?;
    Ok(stream.into_std()?.into())
}

/// Whether this is the servers' Service, or one of their pods by the chart's headless Service.
fn is_server(settings: &Settings, server: &str) -> bool {
    let port = settings.server.rsplit(':').next().unwrap_or_default();
    let pod = server.strip_suffix(&format!(".meshstore-peers.{}.svc:{port}", settings.namespace));
    server == settings.server || pod.is_some_and(|pod| !pod.contains('.'))
}

/// A socket for `server` that keeps its local port. If the kernel has chosen that port, a process can disconnect and
/// bind any other port.
fn bound_socket(server: SocketAddr) -> io::Result<TcpSocket> {
    let bind = |port| {
        let (socket, wildcard) = match server {
            SocketAddr::V4(_) => (TcpSocket::new_v4()?, Ipv4Addr::UNSPECIFIED.into()),
            SocketAddr::V6(_) => (TcpSocket::new_v6()?, Ipv6Addr::UNSPECIFIED.into()),
        };
        socket.bind(SocketAddr::new(wildcard, port)).map(|()| socket)
    };
    let free_port = bind(0)?.local_addr()?.port();
    bind(free_port)
}

/// Lets the socket receive only packets with its current pair of ports. Linux lets a process disconnect a socket, and
/// connect it elsewhere. The filter ignores addresses, because with a socket load balancer, the packets have another
/// address than the socket reports.
fn pin_ports(stream: &TcpStream) -> io::Result<()> {
    // These are instructions of classic BPF. The filter of a TCP socket reads from the TCP header, whose first word has
    // both ports.
    const LOAD_WORD: u16 = 0x20;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const KEEP_BYTES: u16 = 0x06;
    let ports = u32::from(stream.peer_addr()?.port()) << 16 | u32::from(stream.local_addr()?.port());
    SockRef::from(stream).attach_filter(&[
        SockFilter::new(LOAD_WORD, 0, 0, 0),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, ports),
        SockFilter::new(KEEP_BYTES, 0, 0, u32::MAX),
        SockFilter::new(KEEP_BYTES, 0, 0, 0),
    ])?;
    Ok(setsockopt(stream, LockFilter, &true)?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use harness::{Requirement, skip};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[test]
    fn a_proxy_can_ask_only_for_servers() {
        let settings = Settings {
            server: "meshstore.mesh.svc:15012".to_owned(),
            namespace: "mesh".to_owned(),
            ..Settings::default()
        };
        for (server, expected) in [
            ("meshstore.mesh.svc:15012", true),
            ("meshstore-2.meshstore-peers.mesh.svc:15012", true),
            ("meshstore-2.meshstore-peers.mesh.svc:2380", false),
            ("meshstore-2.meshstore-peers.shop.svc:15012", false),
            ("169.254.169.254:15012", false),
        ] {
            assert_eq!(is_server(&settings, server), expected, "{server}");
        }
    }

    #[tokio::test]
    async fn a_pinned_socket_can_change_neither_port() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        let mut stream = bound_socket(address).unwrap().connect(address).await.unwrap();
        match pin_ports(&stream) {
            // Linux 7.3 requires `CAP_NET_ADMIN` for a filter on a TCP socket. The agent always has that capability.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return skip(Requirement::NET_ADMIN, &format!("a socket filter cannot be attached: {error}"));
            }
            pinned => pinned.unwrap(),
        }
        let (mut accepted, _) = server.accept().await.unwrap();
        accepted.write_u8(7).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);

        let socket = SockRef::from(&stream);
        assert!(socket.detach_filter().is_err());
        rustix::net::connect_unspec(&stream).unwrap();
        socket.take_error().unwrap();
        assert!(socket.bind(&SocketAddr::new(address.ip(), 0).into()).is_err());
        let connected = socket.connect_timeout(&other.local_addr().unwrap().into(), Duration::from_millis(50));
        assert_eq!(connected.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
