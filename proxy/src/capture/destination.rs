//! Where a captured connection was going, and how it gets there.

use std::{fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::{config::Routes, resolve::HostFailure, upstream::Cluster, worker::Shared, xds::Snapshot};

/// The cluster of hosts that the mesh does not know. A route table names it unless the mesh forbids to call them.
const PASSTHROUGH: &str = "PassthroughCluster";
/// The end of all names of Services. They are never looked up outside of the mesh.
const SERVICES: &str = ".svc.cluster.local";
/// Bytes of a connection's start that show whether it is HTTP.
const START_BYTES: usize = 32;
/// How often a host without endpoints is looked at.
const ENDPOINT_INTERVAL: Duration = Duration::from_millis(20);

/// Where a captured connection was going.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// A port of a host that the mesh knows.
    Host(Arc<str>, u16),
    /// Any other address.
    Address(SocketAddr),
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host, port) => write!(f, "{host}:{port}"),
            Self::Address(address) => address.fmt(f),
        }
    }
}

/// The host's port as the mesh declares it.
fn declared<'a>(snapshot: &'a Snapshot, destination: &Destination) -> Option<&'a Arc<Cluster>> {
    let Destination::Host(host, port) = destination else { return None };
    snapshot.clusters.get(&*format!("outbound|{port}||{host}"))
}

/// Waits for a while if nobody serves a host of the mesh yet. Its programs may have been started together with this one.
pub(crate) async fn await_endpoint(shared: &Shared, destination: &Destination) {
    if shared.load_host(&destination.to_string()).await.is_err() {
        return;
    }
    let is_unserved = || {
        let snapshot = shared.snapshot.load();
        declared(&snapshot, destination)
            .is_some_and(|cluster| cluster.config.requested().is_none() && cluster.health().0 == 0)
    };
    let served = async {
        while is_unserved() {
            sleep(ENDPOINT_INTERVAL).await;
        }
    };
    // Without an endpoint, the connection or its requests fail as usual.
    let _served = timeout(shared.limits.captured_endpoint_timeout, served).await;
}

/// Whether a connection carries HTTP requests, which have routes. A port that is declared as TCP carries none. Otherwise the
/// first bytes decide, without taking them. In some protocols the server speaks first, so they are not awaited for long.
///
/// # Errors
/// The connection failed.
pub(crate) async fn speaks_http(
    shared: &Shared,
    routes: &Routes,
    destination: &Destination,
    stream: &TcpStream,
) -> io::Result<bool> {
    let limit = {
        let snapshot = shared.snapshot.load();
        let has_routes = || {
            let authority = destination.to_string();
            snapshot.route_table(routes, &authority).is_some_and(|table| table.has_requests(&authority))
        };
        match declared(&snapshot, destination) {
            Some(_) if !has_routes() => return Ok(false),
            Some(_) => shared.limits.detect_timeout,
            None => shared.limits.captured_detect_timeout,
        }
    };
    let mut start = [0; START_BYTES];
    match timeout(limit, stream.peek(&mut start)).await {
        Ok(length) => Ok(starts_http(&start[..length?])),
        Err(_) => Ok(false),
    }
}

/// Whether a connection to a server, not to an HTTP proxy, starts with a request. The start may be incomplete.
fn starts_http(start: &[u8]) -> bool {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0";
    let known = start.len().min(PREFACE.len());
    if known > 0 && start[..known] == PREFACE[..known] {
        return true;
    }
    let method = start.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    match &start[method..] {
        _ if method == 0 => false,
        [] | [b' '] => true,
        [b' ', target, ..] => matches!(target, b'/' | b'*'),
        _ => false,
    }
}

/// The cluster to which a captured connection goes, where no route decides it. `own` is the address where the proxy accepted
/// the connection.
///
/// # Errors
/// The mesh does not know the destination, and forbids to call it or cannot find its address.
pub(crate) async fn cluster(
    shared: &Shared,
    destination: &Destination,
    own: SocketAddr,
) -> Result<Arc<Cluster>, HostFailure> {
    let snapshot = shared.load_host(&destination.to_string()).await?;
    if let Some(cluster) = declared(&snapshot, destination) {
        return Ok(cluster.clone());
    }
    let authority = destination.to_string();
    let is_service = matches!(destination, Destination::Host(host, _) if host.ends_with(SERVICES));
    let is_allowed = snapshot.routes.values().any(|table| table.clusters.contains(PASSTHROUGH));
    let outside = snapshot.clusters.get(PASSTHROUGH).filter(|_| is_allowed && !is_service);
    match outside.and_then(|cluster| Some((cluster, cluster.config.requested()?))) {
        Some((cluster, family)) => shared.requested_hosts.cluster(&cluster.config, family, &authority, own).await,
        None => Err(HostFailure::Unknown(authority)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_told_from_other_protocols() {
        for (start, expected) in [
            ("GET / HTTP/1.1\r\n", true),
            ("OPTIONS * HTTP/1.1\r\n", true),
            ("PRI * HTTP/2.0\r\n\r\nSM", true),
            ("GE", true),
            ("POST ", true),
            ("PRI", true),
            ("CONNECT example.com:443 HTTP/1.1\r\n", false),
            ("GET http://example.com/ HTTP/1.1\r\n", false),
            ("PING\r\n", false),
            ("get key\r\n", false),
            ("\x16\x03\x01", false),
            ("\0\0\0\x08\x04\u{d2}\x16/", false),
            ("", false),
        ] {
            assert_eq!(starts_http(start.as_bytes()), expected, "{start:?}");
        }
    }
}
