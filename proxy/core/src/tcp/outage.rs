//! Makes an application's own TCP keepalive work through its sidecar.
//!
//! The application's probes terminate at the sidecar's socket. So while the remote peer does not acknowledge the sidecar's probes, that
//! socket drops the application's. The application's kernel then decides by its own settings, which the sidecar need not know.
//!
//! - Without keepalive, a connection outlasts an outage for as long as [`RELAY_KEEPALIVE`] allows, unless its endpoint has left the mesh.
//! - A connection that is short, or whose remote peer is sending, needs no lookup in the kernel.

use std::{convert::Infallible, io, time::Duration};

use agent::sock_diag;
use codecs::{ByteStream, Io};
use parking_lot::Mutex;
use socket2::{SockFilter, Socket};
use telemetry::ByteCounters;
use tokio::time::sleep;
use xds::{Direction, Transport};

use crate::{
    upstream::{Endpoint, RELAY_KEEPALIVE, keep_alive},
    worker::ProxyShared,
};

/// How often a connection is checked: usually, and during an outage.
const INTERVAL: Duration = Duration::from_secs(5);
const OUTAGE_INTERVAL: Duration = Duration::from_secs(1);
/// This many unacknowledged probes or retransmissions are an outage. The last one may still be in flight.
const UNACKNOWLEDGED_MIN: u8 = 2;
/// How long an endpoint may be unresponsive once the control plane has removed it.
const REMOVED_TIMEOUT: Duration = Duration::from_secs(40);

/// A classic BPF program that drops segments with only an ACK and no data. Its input begins with the TCP header.
const DROP_PROBES: [SockFilter; 10] = [
    SockFilter::new(0x30, 0, 0, 13),       // ldb [13]: the flags
    SockFilter::new(0x45, 7, 0, 0x05),     // jset #(FIN | RST), accept
    SockFilter::new(0x30, 0, 0, 12),       // ldb [12]: the data offset
    SockFilter::new(0x54, 0, 0, 0xf0),     // and #0xf0
    SockFilter::new(0x74, 0, 0, 2),        // rsh #2: the header's length
    SockFilter::new(0x07, 0, 0, 0),        // tax
    SockFilter::new(0x80, 0, 0, 0),        // ld len
    SockFilter::new(0x2d, 1, 0, 0),        // jgt x, accept
    SockFilter::new(0x06, 0, 0, 0),        // ret #0
    SockFilter::new(0x06, 0, 0, u32::MAX), // accept: ret #-1
];

/// Watches one relayed connection for network outages.
pub(crate) struct OutageWatch<'a> {
    pub(super) shared: &'a ProxyShared,
    pub(super) direction: Direction,
    pub(super) cluster: &'a str,
    pub(super) endpoint: &'a Endpoint,
}

impl OutageWatch<'_> {
    /// Runs while the connection is relayed. A configured `tcpKeepalive` replaces it.
    pub(super) async fn run(
        self,
        client: &Mutex<impl ByteStream>,
        endpoint: &Mutex<impl ByteStream>,
        counters: &ByteCounters,
    ) -> Infallible {
        sleep(INTERVAL).await;
        if self.endpoint.connector.settings.keepalive.is_none() {
            if self.direction == Direction::Outbound {
                return self.propagate(endpoint, client, || counters.bytes().1).await;
            }
            // Other clients may be on metered links, and are rarely probed.
            if client.lock().connection().is_some_and(Io::has_mesh_peer) {
                configure(client, |socket| keep_alive(socket, &RELAY_KEEPALIVE));
                return self.propagate(client, endpoint, || counters.bytes().0).await;
            }
        }
        std::future::pending().await
    }

    /// Passes the outages of `remote` on to `application`. `received` counts the bytes from `remote`.
    async fn propagate(
        &self,
        remote: &Mutex<impl ByteStream>,
        application: &Mutex<impl ByteStream>,
        received: impl Fn() -> u64,
    ) -> Infallible {
        let mut was_unresponsive = false;
        let mut was_removed = false;
        loop {
            let before = received();
            sleep(if was_unresponsive { OUTAGE_INTERVAL } else { INTERVAL }).await;
            let unresponsive =
                if received() == before { remote.lock().connection().and_then(is_unresponsive) } else { Some(false) };
            let is_unresponsive = unresponsive == Some(true);
            if is_unresponsive != was_unresponsive {
                configure(application, |socket| {
                    if is_unresponsive { socket.attach_filter(&DROP_PROBES) } else { socket.detach_filter() }
                });
            }
            let is_removed = unresponsive != Some(false) && self.is_removed();
            if is_removed != was_removed {
                configure(remote, |socket| socket.set_tcp_user_timeout(is_removed.then_some(REMOVED_TIMEOUT)));
            }
            was_unresponsive = is_unresponsive;
            was_removed = is_removed;
        }
    }

    /// Whether the endpoint was in the mesh, and has left its cluster. An address that has left a DNS record may well be alive.
    fn is_removed(&self) -> bool {
        let snapshot = self.shared.snapshot.load();
        let mut current = snapshot.clusters.get(self.cluster).into_iter().flat_map(|cluster| cluster.all_endpoints());
        matches!(self.endpoint.connector.settings.transport, Transport::Tls(_))
            && !current.any(|one| one.id() == self.endpoint.id())
    }
}

/// Whether the peer has stopped acknowledging. `None` if that is unknown, as on a kernel without `tcp_diag`.
fn is_unresponsive(connection: &Io) -> Option<bool> {
    let socket = connection.socket();
    let found = sock_diag::find(socket.local_addr().ok()?.as_socket()?, socket.peer_addr().ok()?.as_socket()?);
    Some(found.ok()??.retransmits >= UNACKNOWLEDGED_MIN)
}

/// A failure leaves only the proxy's own keepalive. On recent kernels, a filter needs `CAP_NET_ADMIN` in the socket's namespace.
fn configure(stream: &Mutex<impl ByteStream>, set: impl FnOnce(&Socket) -> io::Result<()>) {
    if let Some(Err(error)) = stream.lock().connection().map(|io| set(&io.socket())) {
        tracing::debug!(%error, "cannot pass a network outage on to the application");
    }
}
