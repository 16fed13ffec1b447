//! Transparent proxying: handles the redirected connections of an unmodified program.
//!
//! Owns: the addresses that names of the mesh have for the program, and its DNS server.
//! In:   connections that the kernel redirects to the proxy, and the program's DNS queries.
//! Out:  the original destination of each connection, and connections to the program's own ports.
//!
//! - The proxy stays in the host's network namespace. If the program has its own, the sockets were created there.
//! - A name of the mesh gets an address of 240.0.0.0/4, which no host has. All other names keep theirs.
//! - A connection to an address outside the mesh is passed through, unless the mesh forbids it.

mod addresses;
mod destination;
mod dns;

use std::{
    io,
    net::{SocketAddr, TcpListener as StdListener},
    sync::Arc,
};

use socket2::SockRef;
use tokio::net::TcpStream;

use self::addresses::AddressAllocator;
use crate::{
    downstream::Destination,
    settings::{Capture, Config},
    worker::ProxyShared,
};

pub(crate) use self::{
    destination::{await_endpoint, is_declared_tcp, original_cluster, tcp_cluster},
    dns::serve_dns,
};

/// What the proxy knows of a captured program.
pub(crate) struct CaptureState {
    sockets: Arc<Capture>,
    addresses: AddressAllocator,
}

impl CaptureState {
    /// `None` if the workload is not captured.
    pub(crate) fn new(config: &Config) -> Option<Arc<Self>> {
        let sockets = config.capture.clone()?;
        Some(Arc::new(Self { sockets, addresses: AddressAllocator::new(config.limits.captured_hosts_max) }))
    }

    /// The listeners of the program's outgoing connections.
    pub(crate) fn listeners(&self) -> io::Result<Vec<StdListener>> {
        self.sockets.connections.iter().map(StdListener::try_clone).collect()
    }

    /// Whether the listeners are in the program's own network namespace, which no other program uses.
    pub(crate) fn has_network_namespace(&self) -> bool {
        self.sockets.sockets.is_some()
    }

    /// The original destination of a connection. `None` if the program connected to the proxy's port itself.
    pub(crate) fn destination(&self, shared: &ProxyShared, stream: &TcpStream) -> Option<Destination> {
        let socket = SockRef::from(stream);
        let local = stream.local_addr().ok()?;
        let original = if local.is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };
        let original: SocketAddr = original.ok()?.as_socket()?;
        if original == local {
            return None;
        }
        let snapshot = shared.snapshot.load();
        Some(match self.addresses.host(original.ip(), snapshot.hosts()) {
            Some(host) => Destination::Host(host, original.port()),
            None => Destination::Address(original),
        })
    }
}
