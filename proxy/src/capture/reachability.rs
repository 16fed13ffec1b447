//! Probes the sidecars of a destination before the application's `connect` returns. A crashed workload stays an endpoint until its lease
//! expires, and clients such as libpq and nginx fail over only if `connect` fails.
//!
//! - A probe is a TCP handshake and a reset. It sends no byte, so the sidecar neither reports it nor passes it to its workload.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::select_ok;
use quick_cache::sync::Cache;
use socket2::SockRef;
use tokio::{net::TcpSocket, time::timeout};

use crate::upstream::{ConnectFailure, Endpoint};

/// More endpoints than this are unlikely to fail together, and are not probed.
const ENDPOINTS_MAX: usize = 3;
/// How long a successful probe is cached.
const PROBE_TTL: Duration = Duration::from_secs(1);
const ADDRESSES_MAX: usize = 1_024;

/// The time of the last successful probe of each address.
pub(super) struct ReachableSidecars(Cache<SocketAddr, Instant>);

impl ReachableSidecars {
    pub(super) fn new() -> Self {
        Self(Cache::new(ADDRESSES_MAX))
    }

    /// Probes the endpoints concurrently, if they are few, and all are proxies with mTLS.
    ///
    /// # Errors
    /// None is reachable: the address that has failed last, and why.
    pub(super) async fn check(&self, endpoints: &[&Arc<Endpoint>]) -> Result<(), (SocketAddr, ConnectFailure)> {
        let is_cached = |address: SocketAddr| self.0.get(&address).is_some_and(|probed| probed.elapsed() < PROBE_TTL);
        if !(1..=ENDPOINTS_MAX).contains(&endpoints.len())
            || endpoints.iter().any(|one| !one.connector.settings.is_proxy || is_cached(one.address))
        {
            return Ok(());
        }
        let probes: Vec<_> =
            endpoints.iter().map(|one| Box::pin(probe(one.address, one.connector.settings.connect_timeout))).collect();
        let (address, _slower) = select_ok(probes).await?;
        self.0.insert(address, Instant::now());
        Ok(())
    }
}

async fn probe(address: SocketAddr, limit: Duration) -> Result<SocketAddr, (SocketAddr, ConnectFailure)> {
    let connect = async {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Before `connect`, so that a cancelled probe ends with a reset, too.
        SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
        socket.connect(address).await
    };
    match timeout(limit, connect).await {
        Ok(Ok(_stream)) => Ok(address),
        Ok(Err(error)) => Err((address, ConnectFailure::Io(error))),
        Err(_) => Err((address, ConnectFailure::Timeout)),
    }
}
