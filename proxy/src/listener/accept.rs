//! One worker's connections of one listener.

use std::{io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use net::{Revocable, Slot};
use tls::LivePeer;
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use types::SpiffeId;
use xds::{
    Admission, ClientCertificate, ConnectionInfo, FilterChain, FilterState, InspectedConnection, PeerLabels,
    TerminalFilter, TransportProtocol,
};

use super::{
    Generation,
    captured::{self, DetectedProtocol},
    detect::detect,
    local_users::{LocalUsers, UserRejected},
    proxy_protocol,
    serve::Admitted,
};
use crate::{capture::Captured, downstream::Downstream, http, io::Io, worker::ProxyShared};

/// Wait after an accept that failed, for example for lack of file descriptors.
const ACCEPT_BACK_OFF: Duration = Duration::from_millis(50);

/// The accept loop of one worker and listener.
pub(crate) struct Accept {
    pub(crate) shared: Arc<ProxyShared>,
    pub(crate) worker: usize,

    pub(crate) current: Arc<ArcSwap<Generation>>,
    pub(crate) connections: TaskTracker,
    /// Cancelled when the listener accepts no more connections.
    pub(crate) closed: CancellationToken,
    /// Only if the kernel redirects a program's connections to this listener.
    pub(crate) captured: Option<Arc<Captured>>,
    /// Only if the listener is for some users of this host.
    pub(super) users: Option<LocalUsers>,
}

/// Why a connection was closed before it was served.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejected {
    #[error("no filter chain matches the connection")]
    NoChain,
    #[error("a network filter denies the connection")]
    Denied,
    #[error("the client's certificate was revoked")]
    Revoked,
    #[error("the TLS handshake took too long")]
    TlsTimeout,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Peer(#[from] tls::PeerError),
}

impl Accept {
    /// Accepts connections until the listener is closed.
    pub(crate) async fn run(self, listener: TcpListener) {
        let this = Arc::new(self);
        let mut has_warned = false;
        while let Some(accepted) = this.closed.run_until_cancelled(accept(&listener)).await {
            let Some((stream, address)) = accepted else { continue };
            // Before anything else, since the client may close its socket soon.
            if let Err(error) = this.check_user(&stream, address) {
                if std::mem::replace(&mut has_warned, true) {
                    tracing::debug!(peer = %address, %error, "connection rejected");
                } else {
                    tracing::warn!(peer = %address, %error, "connection rejected, further ones are logged at level debug");
                }
                continue;
            }
            let Some((slot, evicted)) = this.shared.connections.enter(address.ip()) else {
                tracing::debug!(peer = %address, "connection refused: the connection limit is reached and none is idle");
                continue;
            };
            let accept = this.clone();
            this.connections.spawn(async move {
                // Pinned here, the future is not copied. It is most of an idle connection's memory.
                let mut served = pin!(accept.serve(stream, address, &slot));
                tokio::select! {
                    served = served.as_mut() => if let Err(error) = served {
                        tracing::debug!(peer = %address, %error, "connection rejected");
                    },
                    _ = evicted => tracing::debug!(peer = %address, "connection evicted for a new one"),
                }
            });
        }
    }

    fn check_user(&self, stream: &TcpStream, client: SocketAddr) -> Result<(), UserRejected> {
        let Some(users) = &self.users else { return Ok(()) };
        // The kernel redirects only the connections of the captured user.
        if self.captured.as_ref().is_some_and(|captured| captured.destination(&self.shared, stream).is_some()) {
            return Ok(());
        }
        users.check(client, stream.local_addr()?)
    }

    async fn serve(&self, mut stream: TcpStream, mut address: SocketAddr, slot: &Slot) -> Result<(), Rejected> {
        stream.set_nodelay(true)?;
        let local = stream.local_addr()?;
        let generation = self.current.load_full();
        let config = &generation.config;
        let limit = self.shared.limits.protocol_detection_timeout;
        if config.proxy_protocol {
            let client = timeout(limit, proxy_protocol::read_client(&mut stream)).await.map_err(io::Error::from)??;
            address = client.unwrap_or(address);
        }
        let start = match config.only_chain() {
            Some(chain) if chain.tls.is_some() => {
                InspectedConnection { protocol: TransportProtocol::Tls, ..InspectedConnection::default() }
            }
            Some(_) => InspectedConnection::default(),
            None => detect(&stream, config, limit).await?,
        };
        let chain = config.chain(&start).ok_or(Rejected::NoChain)?;
        let destination = self.captured.as_ref().and_then(|captured| captured.destination(&self.shared, &stream));
        let SecuredConnection { io, identity, live, server_name } = self.secure(&generation, chain, stream).await?;
        // For TLS passthrough, the ClientHello has supplied the SNI.
        let server_name = server_name.or(start.server_name.as_deref().map(Into::into));
        if identity.is_some() {
            slot.proved_identity();
        }
        let downstream =
            Downstream { destination, ..self.downstream((address, local), &io, identity.as_ref(), server_name) };
        self.admit(chain, &downstream.info).await?;
        let mut attempt = None;
        if let (TerminalFilter::Http(http), Some(destination), Io::Plain(stream)) =
            (&chain.terminal, &downstream.destination, &io)
            && let DetectedProtocol::Tcp(connected) =
                captured::detect(&self.shared, &http.routes, destination, &downstream.info, stream).await?
        {
            attempt = Some(connected);
        }
        let chain = chain.clone();
        let drain = generation.drain.clone();
        let mut admitted = Admitted { listener: self, slot, start, downstream, chain, drain };
        let forwarded = pin!(admitted.serve(io, attempt));
        let Some(live) = live else {
            forwarded.await;
            return Ok(());
        };
        tokio::select! {
            biased;
            () = forwarded => Ok(()),
            () = live.revoked() => Err(Rejected::Revoked),
        }
    }

    /// Runs the chain's network filters on a connection.
    pub(super) async fn admit(&self, chain: &FilterChain, connection: &ConnectionInfo) -> Result<(), Rejected> {
        let mut filter_state = FilterState::default();
        for filter in &chain.filters {
            let is_admitted = match filter.admits(connection, &mut filter_state) {
                Admission::Admitted => true,
                Admission::Denied => false,
                Admission::ExtAuthz(authorizer) => {
                    let query = authorizer.check_request(connection, &self.shared.own_id);
                    authorizer
                        .admits(http::check_authorization(&self.shared, self.worker, &authorizer.cluster, query).await)
                }
            };
            if !is_admitted {
                return Err(Rejected::Denied);
            }
        }
        if !filter_state.audited.is_empty() {
            self.shared.telemetry.gauges.audited.add();
            let peer = connection.peer_address;
            tracing::info!(%peer, rules = filter_state.audited.join(", "), "a policy audits this connection");
        }
        Ok(())
    }

    async fn secure(
        &self,
        generation: &Generation,
        chain: &FilterChain,
        stream: TcpStream,
    ) -> Result<SecuredConnection, Rejected> {
        let Some(context) = &chain.tls else {
            return Ok(SecuredConnection { io: Io::Plain(stream), identity: None, live: None, server_name: None });
        };
        let acceptor = generation.tls.get(context).ok_or(Rejected::NoChain)?;
        let handshake = timeout(self.shared.limits.tls_handshake_timeout, acceptor.accept(stream)).await;
        let stream = handshake.map_err(|_| Rejected::TlsTimeout)??;
        // Certificates of other CAs prove no identity in the mesh.
        let is_of_mesh = context.peers().is_some();
        let presented = stream.get_ref().1.peer_certificates().filter(|_| is_of_mesh);
        let identity = presented.map(tls::peer_id).transpose()?;
        if let Some(peer) = identity.as_ref().filter(|peer| !context.peers().is_some_and(|peers| peers.accept(peer))) {
            return Err(tls::PeerError::Unexpected(peer.clone()).into());
        }
        let live = presented.and_then(|presented| self.shared.credentials.live_peer(presented));
        let server_name = stream.get_ref().1.server_name().map(Into::into);
        Ok(SecuredConnection {
            io: Io::Tls(Box::new(Revocable::new(stream.into(), None))),
            identity,
            live,
            server_name,
        })
    }

    /// `addresses` are those of the peer and of the proxy.
    fn downstream(
        &self,
        addresses: (SocketAddr, SocketAddr),
        io: &Io,
        identity: Option<&SpiffeId>,
        server_name: Option<Arc<str>>,
    ) -> Downstream {
        let info = ConnectionInfo {
            peer_address: addresses.0,
            local_address: addresses.1,
            peer_identity: identity.map(|identity| identity.to_string().into()),
            certificate: ClientCertificate::new(io.peer_certificates()),
            tls: matches!(io, Io::Tls(_)),
            server_name,
        };
        Downstream {
            client_cert: None,
            labels: self.shared.telemetry.peer_labels(PeerLabels::client(identity)),
            announced: Arc::default(),
            destination: None,
            info,
        }
    }
}

/// A connection after its TLS handshake, if there was one.
struct SecuredConnection {
    io: Io,
    identity: Option<SpiffeId>,
    /// Closes the connection when the client's certificate is revoked.
    live: Option<LivePeer>,
    /// The client's SNI.
    server_name: Option<Arc<str>>,
}

async fn accept(listener: &TcpListener) -> Option<(TcpStream, SocketAddr)> {
    match listener.accept().await {
        Ok(accepted) => Some(accepted),
        Err(error) => {
            tracing::warn!(%error, "accept failed");
            sleep(ACCEPT_BACK_OFF).await;
            None
        }
    }
}
