//! The TCP proxy: connects a client to an endpoint and copies bytes both ways.
//!
//! - After one side has half-closed the connection, the other side can still send.
//! - A reset of one side resets the other. So does a policy or a revocation that terminates the connection.
//! - A connection without traffic for the idle timeout is closed.

pub(crate) mod peer_name;
mod relayed;
pub(crate) mod report;
pub(crate) mod request_line;

use std::{future::poll_fn, net::SocketAddr, sync::Arc};

use codecs::{BufferedSocket, ByteStream, Io};
use filters::{ConnectionInfo, ResponseFlags};
use futures_util::{FutureExt, future::OptionFuture};
use proto::mesh::Outcome;
use telemetry::{ByteCounters, PeerLabelsId};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use xds::{Discovery, EndpointConfig, EndpointId, TcpConfig, TcpTimeouts};

use self::{relayed::RelayedStream, report::ConnectionReporter};
use crate::{
    downstream::{Downstream, Instance},
    upstream::{
        BreakerResource, ClientAddresses, Cluster, ConnectFailure, HostFailure, InFlightGuard, Permit,
        reaches_own_listener,
    },
    worker::ProxyShared,
};

/// Addresses of a DNS name, or workloads of a service, that one connection tries.
const ADDRESSES_TRIED_MAX: usize = 4;

/// Why a client was not connected to an endpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("no route allows the connection")]
    NoRoute,
    #[error("cluster {0} does not exist")]
    NoCluster(Arc<str>),
    #[error(transparent)]
    Host(#[from] HostFailure),
    #[error("routing loop: the cluster contains the address that the client has connected to")]
    Loop,
    #[error("no healthy upstream")]
    NoHealthyUpstream,
    #[error("too many connections")]
    Overflow,
    #[error(transparent)]
    Connect(#[from] ConnectFailure),
}

impl Failure {
    fn outcome(&self) -> Outcome {
        match self {
            Self::NoRoute | Self::Loop | Self::NoCluster(_) => Outcome::NoRoute,
            Self::Overflow => Outcome::Overloaded,
            Self::NoHealthyUpstream => Outcome::NoEndpoint,
            Self::Host(failure) => failure.outcome(),
            Self::Connect(failure) => failure.outcome(),
        }
    }

    fn flags(&self) -> ResponseFlags {
        match self {
            Self::NoRoute | Self::Loop => ResponseFlags::NO_ROUTE_FOUND,
            Self::NoCluster(_) => ResponseFlags::NO_CLUSTER_FOUND,
            Self::Host(_) | Self::NoHealthyUpstream => ResponseFlags::NO_HEALTHY_UPSTREAM,
            Self::Overflow => ResponseFlags::UPSTREAM_OVERFLOW,
            Self::Connect(_) => ResponseFlags::UPSTREAM_CONNECTION_FAILURE,
        }
    }
}

/// The cluster of this name.
pub(crate) fn cluster(shared: &ProxyShared, name: &Arc<str>) -> Result<Arc<Cluster>, Failure> {
    shared.snapshot.load().clusters.get(name).cloned().ok_or_else(|| Failure::NoCluster(name.clone()))
}

/// Rejects a cluster that loops back to the client's listener. One connection would become as many as the proxy can
/// hold.
pub(crate) fn without_loop(cluster: Arc<Cluster>, client: &ConnectionInfo) -> Result<Arc<Cluster>, Failure> {
    // A captured application has its sidecar's address, in another network namespace.
    let is_loop = !cluster.config.is_inbound()
        && cluster.endpoints.iter().any(|one| reaches_own_listener(one.address, client.local_address));
    if is_loop { Err(Failure::Loop) } else { Ok(cluster) }
}

/// An attempt to connect to an endpoint, and its outcome. Only [`serve`] reports it.
pub(crate) struct ConnectAttempt {
    cluster: Option<Arc<Cluster>>,
    endpoint: Option<SocketAddr>,
    outcome: Result<Upstream, Failure>,
}

/// An open connection to an endpoint.
struct Upstream {
    socket: BufferedSocket,
    labels: PeerLabelsId,
    timeouts: TcpTimeouts,
    _in_flight: InFlightGuard,
    _permit: Permit,
}

impl Upstream {
    /// Connects to an endpoint of the cluster, and adds each endpoint that it tries to `tried`.
    async fn open(
        cluster: &Cluster,
        instance: Option<&Instance>,
        client: &ConnectionInfo,
        tried: &mut Vec<EndpointId>,
    ) -> Result<Self, Failure> {
        let limit = cluster.config.thresholds.connections;
        let permit = cluster.breakers.acquire(BreakerResource::Connections, limit).ok_or(Failure::Overflow)?;
        // Without the mesh, the client would try the other addresses of a DNS name itself.
        let has_names = matches!(cluster.config.discovery, Discovery::Dns(_) | Discovery::DynamicForwardProxy(_));
        // A crashed workload stays an endpoint until its lease expires.
        let has_workloads = instance.is_none() && cluster.endpoints.first().is_some_and(EndpointConfig::is_proxy);
        let attempts_max =
            if has_names || has_workloads { cluster.endpoints.len().min(ADDRESSES_TRIED_MAX) } else { 1 };
        loop {
            let endpoint = match instance {
                Some(instance) => cluster.instance(instance),
                None => cluster.choose_for(client.peer_address.ip(), tried).await,
            };
            let endpoint = endpoint.ok_or(Failure::NoHealthyUpstream)?;
            let in_flight = endpoint.track_in_flight();
            tried.push(endpoint.id());
            let mut addresses = ClientAddresses::from(client);
            addresses.names_instance = cluster.checks_name(instance, endpoint);
            let connected = match cluster.open_stream(endpoint, Some(addresses)).await {
                Err(_) if tried.len() < attempts_max => continue,
                connected => connected?,
            };
            return Ok(Self {
                labels: endpoint.labels(connected.peer.map(|peer| peer.to_string())).id,
                socket: BufferedSocket::new(connected.io),
                timeouts: cluster.config.tcp.timeouts,
                _in_flight: in_flight,
                _permit: permit,
            });
        }
    }
}

impl ConnectAttempt {
    /// Connects to an endpoint of the cluster, for this client. `instance`: the one endpoint that it has called.
    pub(crate) async fn connect(
        cluster: Result<Arc<Cluster>, Failure>,
        instance: Option<&Instance>,
        client: &ConnectionInfo,
    ) -> Self {
        let mut tried = Vec::new();
        let found = cluster.as_ref().ok().cloned();
        let outcome = match cluster {
            Ok(cluster) => Upstream::open(&cluster, instance, client, &mut tried).await,
            Err(failure) => Err(failure),
        };
        Self { cluster: found, endpoint: tried.pop().map(|id| id.address), outcome }
    }

    /// The name of the cluster, if the attempt has succeeded.
    pub(crate) fn connected_cluster(&self) -> Option<Arc<str>> {
        self.cluster.as_ref().filter(|_| self.outcome.is_ok()).map(|cluster| cluster.config.name.clone())
    }

    /// The namespace of the service that the attempt connects to.
    pub(crate) fn namespace(&self) -> Option<&str> {
        Some(&*self.cluster.as_ref()?.config.service.namespace).filter(|namespace| !namespace.is_empty())
    }

    /// Why there is no connection.
    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.outcome.as_ref().err()
    }

    /// Moves a plaintext connection to the runtime of this thread, which serves it from now on.
    pub(crate) fn adopt(self) -> Self {
        let adopt = |upstream: Upstream| match upstream.socket.io {
            Io::Plain(tcp) => {
                let tcp = tcp.into_std().and_then(TcpStream::from_std).map_err(ConnectFailure::Io)?;
                Ok(Upstream { socket: BufferedSocket::new(Io::Plain(tcp)), ..upstream })
            }
            Io::Watched(_) | Io::Tls(_) => Ok(upstream),
        };
        Self { outcome: self.outcome.and_then(adopt), ..self }
    }

    /// Waits until the server has sent something. Returns false if it never will. Cancel-safe.
    pub(crate) async fn server_speaks_first(&mut self) -> bool {
        let Ok(Upstream { socket, .. }) = &mut self.outcome else { return false };
        if !socket.input.is_empty() {
            return true;
        }
        // A read error is stored as the attempt's outcome, because the kernel reports a reset only once.
        let read = poll_fn(|cx| socket.poll_fill(cx)).await;
        read.map_err(|error| self.outcome = Err(ConnectFailure::Io(error).into())).is_ok_and(|read| read > 0)
    }
}

/// Relays between a client and the endpoint of an attempt, until both sides have closed.
pub(crate) async fn serve(
    shared: &ProxyShared,
    account: &net::Account,
    worker: usize,
    config: &TcpConfig,
    downstream: &Downstream,
    client: impl ByteStream,
    attempt: ConnectAttempt,
) {
    let name = attempt.cluster.as_ref().map_or_default(|cluster| cluster.config.name.clone());
    let mut report = ConnectionReporter::begin(shared, worker, config, downstream, &name);
    report.attempted(&attempt);
    match attempt.outcome {
        Ok(Upstream { socket, mut timeouts, _in_flight, _permit, .. }) => {
            timeouts.idle = timeouts.idle.or(config.idle_timeout);
            let is_reset = relay(shared, account, client, socket, timeouts, &report.counters).await;
            // A reset counts only if the client has sent data and the server has not. Some servers always close by a
            // reset, and a client that has sent nothing is a probe.
            report.is_reset = is_reset && matches!(report.counters.bytes(), (1.., 0));
        }
        // A captured application sees a direct connection to the server, so the failure reaches it as an error.
        Err(_) => client.reset_on_close(downstream.destination.is_some()),
    }
}

/// Reports a failed attempt whose client was never accepted. `is_request`: the client is known to speak HTTP there.
pub(crate) fn report_refusal(
    shared: &ProxyShared,
    config: &TcpConfig,
    downstream: &Downstream,
    attempt: &ConnectAttempt,
    is_request: bool,
) {
    let name = attempt.cluster.as_ref().map_or("", |cluster| &cluster.config.name);
    let mut report = ConnectionReporter::begin(shared, 0, config, downstream, name);
    report.attempted(attempt);
    if is_request {
        report.count_failed_request();
    }
}

/// Copies bytes both ways until both sides have closed, or one of the timeouts expires. Returns whether the endpoint
/// has reset the connection.
pub(crate) async fn relay(
    shared: &ProxyShared,
    account: &net::Account,
    client: impl ByteStream,
    endpoint: impl ByteStream,
    timeouts: TcpTimeouts,
    counters: &ByteCounters,
) -> bool {
    let mut client = RelayedStream::new(client, account, None);
    let mut endpoint = RelayedStream::new(endpoint, account, Some(&shared.pending_uploads));
    let idle = timeouts.idle.or(Some(shared.limits.tcp_idle_timeout).filter(|limit| !limit.is_zero()));
    let copied = {
        let (client, endpoint) = counters.wrap(&mut client, &mut endpoint);
        tokio::select! {
            copied = codecs::copy_bidirectional(client, endpoint) => Some(copied),
            Some(()) = OptionFuture::from(idle.map(|limit| counters.idle(limit))) => None,
            Some(()) = OptionFuture::from(timeouts.max_connection_duration.map(tokio::time::sleep)) => None,
        }
    };
    match copied {
        Some(Ok(())) => {}
        None => {
            // After a timeout, a peer with TLS still needs `close_notify`. One that does not read gets none.
            let _closed = (client.shutdown().now_or_never(), endpoint.shutdown().now_or_never());
            client.stream.reset_on_close(false);
            endpoint.stream.reset_on_close(false);
        }
        Some(Err(error)) => tracing::debug!(%error, "connection closed"),
    }
    endpoint.has_read_error
}
