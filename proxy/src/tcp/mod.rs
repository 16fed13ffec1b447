//! The TCP proxy: connects a client to an endpoint and copies bytes both ways.
//!
//! - After one side has closed its half of the connection, the other side can still send.
//! - A connection without traffic for the idle timeout is closed.

mod byte_counters;
mod report;

use std::{net::SocketAddr, sync::Arc};

use futures_util::future::OptionFuture;
use http1::BufferedSocket;
use net::ByteStream;
use xds::{ConnectionInfo, ResponseFlags, TcpConfig, TcpTimeouts};

use self::report::Report;
use crate::{
    downstream::Downstream,
    resolve::HostFailure,
    telemetry::PeerLabelsId,
    upstream::{Cluster, ConnectFailure, InFlightGuard, Permit, Resource},
    worker::ProxyShared,
};

pub(crate) use self::byte_counters::ByteCounters;

/// Why a client was not connected to an endpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("no route allows the connection")]
    NoRoute,
    #[error("cluster {0} does not exist")]
    NoCluster(Arc<str>),
    #[error(transparent)]
    Host(#[from] HostFailure),
    #[error("no healthy upstream")]
    NoHealthy,
    #[error("too many connections")]
    Overflow,
    #[error(transparent)]
    Connect(#[from] ConnectFailure),
}

impl Failure {
    fn flags(&self) -> ResponseFlags {
        match self {
            Self::NoRoute => ResponseFlags::NO_ROUTE,
            Self::NoCluster(_) => ResponseFlags::NO_CLUSTER,
            Self::Host(_) | Self::NoHealthy => ResponseFlags::NO_HEALTHY,
            Self::Overflow => ResponseFlags::OVERFLOW,
            Self::Connect(_) => ResponseFlags::CONNECT,
        }
    }
}

/// The cluster of this name.
pub(crate) fn cluster(shared: &ProxyShared, name: &Arc<str>) -> Result<Arc<Cluster>, Failure> {
    shared.snapshot.load().clusters.get(name).cloned().ok_or_else(|| Failure::NoCluster(name.clone()))
}

/// An attempt to connect to an endpoint, and how far it came. Only [`serve`] reports it.
pub(crate) struct Attempt {
    cluster: Option<Arc<Cluster>>,
    endpoint: Option<SocketAddr>,
    outcome: Result<Upstream, Failure>,
}

/// An open connection to an endpoint.
struct Upstream {
    socket: BufferedSocket,
    labels: PeerLabelsId,
    timeouts: TcpTimeouts,
    _counted: (Permit, InFlightGuard),
}

impl Attempt {
    /// Connects to an endpoint of the cluster, for this client.
    pub(crate) async fn connect(cluster: Result<Arc<Cluster>, Failure>, client: &ConnectionInfo) -> Self {
        let found = cluster.as_ref().ok().cloned();
        let mut address = None;
        let outcome = async {
            let cluster = cluster?;
            let limit = cluster.config.thresholds.connections;
            let permit = cluster.breakers.acquire(Resource::Connections, limit).ok_or(Failure::Overflow)?;
            let endpoint = cluster.choose_for(client.peer_address.ip()).await.ok_or(Failure::NoHealthy)?.clone();
            let busy = endpoint.busy();
            address = Some(endpoint.address);
            let connected = cluster.open_stream(&endpoint, Some(client.into())).await?;
            let labels = endpoint.labels(connected.peer.map(|peer| peer.to_string()));
            Ok(Upstream {
                socket: BufferedSocket::new(connected.io),
                labels,
                timeouts: cluster.config.tcp.timeouts,
                _counted: (permit, busy),
            })
        };
        Self { outcome: outcome.await, cluster: found, endpoint: address }
    }

    /// Whether there is no connection.
    pub(crate) fn has_failed(&self) -> bool {
        self.outcome.is_err()
    }

    /// Waits until the server has sent something. Returns false if it never will. Cancel-safe.
    pub(crate) async fn server_speaks_first(&mut self) -> bool {
        match &mut self.outcome {
            Ok(upstream) => upstream.socket.has_input().await,
            Err(_) => false,
        }
    }
}

/// Relays between a client and the endpoint of an attempt, until both sides have closed.
pub(crate) async fn serve(
    shared: &ProxyShared,
    worker: usize,
    config: &TcpConfig,
    downstream: &Downstream,
    client: impl ByteStream,
    Attempt { cluster, endpoint, outcome }: Attempt,
) {
    let (name, service) = cluster.map(|cluster| (cluster.config.name.clone(), cluster.labels)).unwrap_or_default();
    let mut report = Report::begin(shared, worker, config, downstream, &name);
    report.upstream = endpoint;
    match outcome {
        Ok(mut upstream) => {
            report.key.destination = upstream.labels;
            report.opened();
            upstream.timeouts.idle = upstream.timeouts.idle.or(config.idle_timeout);
            relay(shared, client, &mut upstream.socket, upstream.timeouts, &report.counters).await;
        }
        Err(error) => {
            (report.key.destination, report.key.flags) = (service, error.flags());
            report.opened();
            let peer = downstream.info.peer_address;
            let destination = &downstream.destination;
            tracing::debug!(cluster = %name, %peer, ?destination, %error, "connection not forwarded");
        }
    }
}

/// Copies bytes both ways until both sides have closed, or one of the timeouts is over.
pub(crate) async fn relay(
    shared: &ProxyShared,
    client: impl ByteStream,
    endpoint: impl ByteStream,
    timeouts: TcpTimeouts,
    counters: &ByteCounters,
) {
    let (mut client, mut endpoint) = counters.wrap(client, endpoint);
    tokio::select! {
        copied = tokio::io::copy_bidirectional(&mut client, &mut endpoint) => {
            if let Err(error) = copied {
                tracing::debug!(%error, "connection ended");
            }
        }
        () = counters.idle(timeouts.idle.unwrap_or(shared.limits.tcp_idle_timeout)) => {}
        Some(()) = OptionFuture::from(timeouts.lifetime.map(tokio::time::sleep)) => {}
    }
}
