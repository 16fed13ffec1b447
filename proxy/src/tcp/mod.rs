//! The TCP proxy: connects a client to an endpoint and copies bytes both ways.
//!
//! - After one side has closed its half of the connection, the other side can still send.
//! - A connection without traffic for the idle timeout is closed.

mod metered;
mod report;

use std::{sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

pub(crate) use self::metered::Meter;
use self::{metered::Metered, report::Report};
use crate::{
    config::{Flags, TcpConfig, TcpTimeouts},
    http::Downstream,
    upstream::{Cluster, ConnectFailure, Io, Resource},
    worker::Shared,
};

/// Why a client was not connected to an endpoint.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the cluster does not exist")]
    NoCluster,
    #[error("no healthy upstream")]
    NoHealthy,
    #[error("too many connections")]
    Overflow,
    #[error(transparent)]
    Connect(#[from] ConnectFailure),
}

impl Failure {
    fn flags(&self) -> Flags {
        match self {
            Self::NoCluster => Flags::NO_CLUSTER,
            Self::NoHealthy => Flags::NO_HEALTHY,
            Self::Overflow => Flags::OVERFLOW,
            Self::Connect(_) => Flags::CONNECT,
        }
    }
}

/// Connects a client to an endpoint of the configured cluster, until both sides have closed.
pub(crate) async fn serve(
    shared: &Shared,
    worker: usize,
    config: &TcpConfig,
    downstream: &Downstream,
    drain: CancellationToken,
    client: Io,
) {
    let cluster = shared.snapshot.load().clusters.get(config.target()).cloned();
    serve_cluster(shared, worker, config, downstream, drain, client, cluster).await;
}

/// Connects a client to an endpoint of this cluster, until both sides have closed.
pub(crate) async fn serve_cluster(
    shared: &Shared,
    worker: usize,
    config: &TcpConfig,
    downstream: &Downstream,
    drain: CancellationToken,
    client: Io,
    cluster: Option<Arc<Cluster>>,
) {
    let name = cluster.as_ref().map_or_else(|| config.target(), |cluster| &cluster.config.name).clone();
    let mut report = Report::begin(shared, worker, config, downstream, &name);
    report.key.destination = cluster.as_ref().map(|cluster| cluster.labels).unwrap_or_default();
    let forwarded = match cluster {
        Some(cluster) => {
            forward(shared, config, &cluster, downstream.info.peer_address.ip(), &mut report, drain, client).await
        }
        None => Err(Failure::NoCluster),
    };
    if let Err(failure) = forwarded {
        report.key.flags = failure.flags();
        report.opened();
        let peer = downstream.info.peer_address;
        tracing::debug!(cluster = %name, %peer, error = %failure, "connection not forwarded");
    }
}

async fn forward(
    shared: &Shared,
    config: &TcpConfig,
    cluster: &Arc<Cluster>,
    source: std::net::IpAddr,
    report: &mut Report<'_>,
    drain: CancellationToken,
    client: Io,
) -> Result<(), Failure> {
    let limit = cluster.config.thresholds.connections;
    let _permit = cluster.breakers.acquire(Resource::Connections, limit).ok_or(Failure::Overflow)?;
    let endpoint = cluster.choose_for(source).await.ok_or(Failure::NoHealthy)?.clone();
    let _busy = endpoint.busy();
    report.upstream = Some(endpoint.address);
    let connected = cluster.open_stream(&endpoint).await?;
    client.reset_on_close(false);
    report.key.destination = endpoint.labels(connected.peer.map(|peer| peer.to_string()));
    report.opened();
    let mut timeouts = cluster.config.tcp.timeouts;
    timeouts.idle = timeouts.idle.or(config.idle_timeout);
    join(shared, client, connected.io, timeouts, &drain, &report.meter).await;
    Ok(())
}

/// Copies bytes both ways until both sides have closed, or one of the timeouts is over.
pub(crate) async fn join<S: AsyncRead + AsyncWrite + Unpin, T: AsyncRead + AsyncWrite + Unpin>(
    shared: &Shared,
    client: S,
    endpoint: T,
    timeouts: TcpTimeouts,
    drain: &CancellationToken,
    meter: &Arc<Meter>,
) {
    let mut client = Metered::client(client, meter.clone());
    let mut endpoint = Metered::endpoint(endpoint, meter.clone());
    tokio::select! {
        copied = tokio::io::copy_bidirectional(&mut client, &mut endpoint) => {
            if let Err(error) = copied {
                tracing::debug!(%error, "connection ended");
            }
        }
        () = meter.idle(timeouts.idle.unwrap_or(shared.limits.tcp_idle_timeout)) => {}
        Some(()) = OptionFuture::from(timeouts.lifetime.map(tokio::time::sleep)) => {}
        () = drained(drain, shared.limits.drain) => {}
    }
}

/// Waits until the connection must close: `limit` after the start of draining, because TCP cannot ask a client to
/// finish.
async fn drained(drain: &CancellationToken, limit: Duration) {
    drain.cancelled().await;
    tokio::time::sleep(limit).await;
}
