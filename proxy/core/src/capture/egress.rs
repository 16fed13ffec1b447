//! Applies the egress policy to the packets of an application in its own network namespace: TCP SYNs,
//! datagrams and DNS queries.

use std::{io, net::SocketAddr, sync::Arc, time::Instant};

use filters::{ConnectionInfo, PeerLabels};
use xds::{TcpConfig, Transport};

use super::{ApplicationState, CapturedRoutes, destination::endpoints_for};
use crate::{
    downstream::{Destination, Downstream},
    tcp,
    tcp::{ConnectAttempt, Failure},
    upstream::ConnectFailure,
    worker::ProxyShared,
};

/// The outcome of an outbound `connect` of the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectDecision {
    /// The proxy accepts the connection.
    Accept,
    /// The connection is refused.
    Refuse,
    /// The host has no route to the server, or has received an ICMP error.
    Unreachable(Unreachable),
    /// The server has not responded, so the SYN is dropped. The application's kernel retransmits it until it times out.
    Drop,
}

/// The code of an ICMP Destination Unreachable error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreachable {
    /// `ENETUNREACH`.
    Network,
    /// `EHOSTUNREACH`.
    Host,
    /// `ECONNREFUSED`.
    Port,
}

impl Unreachable {
    /// The ICMP error that gives an application the same error as the proxy's socket has received.
    pub fn of(error: &io::Error) -> Option<Self> {
        match error.kind() {
            io::ErrorKind::NetworkUnreachable => Some(Self::Network),
            io::ErrorKind::HostUnreachable => Some(Self::Host),
            io::ErrorKind::ConnectionRefused => Some(Self::Port),
            _ => None,
        }
    }
}

/// The proxy's decisions about the traffic that leaves an application's network namespace. Clones share them.
#[derive(Clone)]
pub struct Egress {
    pub(crate) shared: Arc<ProxyShared>,
    pub(crate) state: Arc<ApplicationState>,
}

impl Egress {
    /// Connects to the server before the application's `connect` returns, so that it fails where it would without the
    /// mesh.
    pub async fn decide_connect(&self, client: SocketAddr, server: SocketAddr) -> ConnectDecision {
        let Self { shared, state } = self;
        // The application calls its own port before it listens there. On the host, that address would reach its own
        // sidecar.
        if state.own_ports.contains(&server) {
            return ConnectDecision::Refuse;
        }
        let Some(listener) = state.listener.load_full() else { return ConnectDecision::Accept };
        let info = ConnectionInfo::plaintext(client, server);
        let routes = CapturedRoutes { shared, state, routes: &listener.routes, client: &info };
        let Ok(destination) = routes.loaded(&state.destination(shared, server)).await else {
            return ConnectDecision::Refuse;
        };
        // Without the control plane, the application cannot register.
        if let Some(application) = state.application.as_ref().filter(|_| destination.address.is_none())
            && shared.telemetry.proxy_stats.xds_connected.get()
        {
            state.network.pass_start_gate(application).await;
        }
        let destination = routes.named(&destination, None).await;
        let Some(attempt) = preconnect(routes, &destination).await else { return ConnectDecision::Accept };
        let decision = match attempt.failure() {
            None => {
                state.preconnected.lock().insert((client, server), (Instant::now(), attempt));
                return ConnectDecision::Accept;
            }
            Some(Failure::Connect(ConnectFailure::Timeout)) => ConnectDecision::Drop,
            Some(Failure::Connect(ConnectFailure::Io(error))) => match Unreachable::of(error) {
                None | Some(Unreachable::Port) => ConnectDecision::Refuse,
                Some(what) => ConnectDecision::Unreachable(what),
            },
            Some(_) => ConnectDecision::Refuse,
        };
        let is_request = state.http_services.get(&destination.authority).is_some() && !destination.is_instance();
        let downstream = Downstream {
            destination: Some(destination),
            ..Downstream::new(info, shared.telemetry.peer_labels(PeerLabels::client(None)))
        };
        tcp::report_refusal(shared, &TcpConfig::from_http(&listener), &downstream, &attempt, is_request);
        decision
    }

    /// Where the application's datagrams to `server` go: where a plain TCP connection would. `None` if the egress
    /// policy forbids that, or if the connection would use TLS or another proxy, unless the application calls an
    /// instance, by its address or by a name. `preferred` is chosen if it is allowed.
    pub async fn datagram_target(
        &self,
        client: SocketAddr,
        server: SocketAddr,
        preferred: Option<SocketAddr>,
    ) -> Option<SocketAddr> {
        self.load_address(server).await?;
        let instance = self.state.instance_address(&self.shared, server, preferred).unwrap_or(server);
        if instance != server {
            self.load_address(instance).await?;
        }
        self.route_datagrams(client, instance, preferred).await
    }

    /// Whether an open UDP flow may keep the `target` that [`Self::datagram_target`] has given it. An address that
    /// on-demand xDS has evicted is not loaded again for this check, or many flows would keep evicting one another's
    /// addresses.
    pub async fn still_allows_datagrams(&self, client: SocketAddr, server: SocketAddr, target: SocketAddr) -> bool {
        let instance = self.state.instance_address(&self.shared, server, Some(target)).unwrap_or(server);
        if self.needs_loading(instance) {
            // Any other result means that the flow's instance has gone, and that another instance has been chosen.
            return instance == server || instance == target;
        }
        self.route_datagrams(client, instance, Some(target)).await == Some(target)
    }

    fn needs_loading(&self, address: SocketAddr) -> bool {
        self.shared.snapshot.load().needs_loading(&address.to_string())
            && self.datagram_destination(address).is_some_and(|to| to.address.is_some())
    }

    /// The destination whose route decides about the datagrams to an address. `None` if they pass, because an instance
    /// is registered there: gossip uses the same port for TCP and UDP.
    fn datagram_destination(&self, address: SocketAddr) -> Option<Destination> {
        let Self { shared, state } = self;
        match state.endpoint_at(&shared.snapshot.load(), address) {
            // An unverified address needs a route: any server may be there, and UDP has no mTLS to detect that.
            Some((_, endpoint)) => endpoint.is_address_unverified.then(|| Destination::of_address(address)),
            None => Some(state.destination(shared, address)),
        }
    }

    /// Requests an address by on-demand xDS, if it needs that. `None` if it fails.
    async fn load_address(&self, address: SocketAddr) -> Option<()> {
        let Self { shared, state } = self;
        state.used.record(state.destination(shared, address).host());
        if self.needs_loading(address) {
            shared.load_host(&address.to_string()).await.ok()?;
        }
        Some(())
    }

    async fn route_datagrams(
        &self,
        client: SocketAddr,
        server: SocketAddr,
        current: Option<SocketAddr>,
    ) -> Option<SocketAddr> {
        let Self { shared, state } = self;
        let listener = state.listener.load_full()?;
        let info = ConnectionInfo::plaintext(client, server);
        let routes = CapturedRoutes { shared, state, routes: &listener.routes, client: &info };
        let Some(destination) = self.datagram_destination(server) else { return Some(server) };
        let destination = routes.named(&destination, None).await;
        let cluster = routes.cluster(&destination).await.ok()?;
        let current = cluster.balancer.endpoints().find(|endpoint| Some(endpoint.address) == current);
        let endpoint = match (current, destination.instance_in(&cluster.config.name)) {
            (Some(current), _) => current,
            (None, Some(instance)) => cluster.instance(instance)?,
            (None, None) => cluster.choose_for(client.ip(), &[]).await?,
        };
        let is_plain = endpoint.connector.settings.transport == Transport::Plain && cluster.config.tcp.tunnel.is_none();
        (is_plain && endpoint.connector.settings.address_filter.allows(endpoint.address)).then_some(endpoint.address)
    }
}

/// The attempt that decides a `connect`. `None` if the proxy accepts it without a connection to the server. An HTTP
/// request has its own route, and an mTLS connection has to be opened by the worker that serves it. For both, it is
/// enough that there is an endpoint.
async fn preconnect(routes: CapturedRoutes<'_>, destination: &Destination) -> Option<ConnectAttempt> {
    let may_be_http = !routes.is_opaque(destination).await && !routes.is_closed_port(destination).await;
    if may_be_http {
        routes.backends(destination).await?;
    }
    routes.await_endpoint(destination).await;
    let clusters = if may_be_http {
        routes.backends(destination).await?
    } else {
        match routes.cluster(destination).await {
            Ok(cluster) => vec![cluster],
            Err(failure) => return Some(routes.connect_to(Err(failure), destination).await),
        }
    };
    let first = clusters.first()?.clone();
    if clusters
        .iter()
        .flat_map(|cluster| endpoints_for(cluster, destination))
        .any(|one| may_be_http || one.connector.settings.is_proxy)
    {
        return None;
    }
    Some(routes.connect_to(Ok(first), destination).await)
}
