//! Protocol detection for a program's outbound connections.
//!
//! - The side that speaks first decides. While the client is silent, the proxy connects to the server and listens to both.
//!   So a slow HTTP client is never mistaken for the client of a server that speaks first.
//! - On a port that is declared as TCP, the proxy skips detection.

use std::{io, pin::pin};

use tokio::{net::TcpStream, time::timeout};
use xds::{ConnectionInfo, Routes, TransportProtocol};

use super::detect::{read_start, transport_protocol};
use crate::{capture, downstream::Destination, tcp::Attempt, worker::ProxyShared};

/// The detected protocol of a captured connection.
pub(super) enum DetectedProtocol {
    Http,
    /// Any other protocol, with the connection to its server.
    Tcp(Box<Attempt>),
}

/// Finds out what a connection to `destination` carries.
///
/// # Errors
/// The client's connection failed.
pub(super) async fn detect(
    shared: &ProxyShared,
    routes: &Routes,
    destination: &Destination,
    client: &ConnectionInfo,
    stream: &TcpStream,
) -> io::Result<DetectedProtocol> {
    let limits = &shared.limits;
    let connect = async |server_name: Option<String>| {
        let cluster = capture::tcp_cluster(shared, routes, destination, server_name.as_deref(), client).await;
        Box::new(Attempt::connect(cluster, client).await)
    };
    capture::await_endpoint(shared, destination).await;
    if capture::is_declared_tcp(shared, routes, destination) {
        return Ok(DetectedProtocol::Tcp(connect(None).await));
    }
    let is_in_mesh = matches!(destination, Destination::Host(..));
    let mut first_byte = pin!(transport_protocol(stream));
    let mut early = None;
    let mut first = timeout(limits.captured_protocol_detection_timeout, &mut first_byte).await.ok();
    if first.is_none() {
        let server_decides = async {
            // A service may refuse plain connections and still take requests, so its client gets more time.
            if !early.insert(connect(None).await).server_speaks_first().await && is_in_mesh {
                tokio::time::sleep(limits.protocol_detection_timeout).await;
            }
        };
        first = tokio::select! {
            biased;
            first = first_byte => Some(first),
            _ = timeout(limits.tcp_idle_timeout, server_decides) => None,
        };
    }
    // A client that has half-closed without sending anything may still want to read.
    let mut server_name = None;
    if let Some(Ok(protocol)) = first {
        let start = read_start(stream, protocol, limits.protocol_detection_timeout).await?;
        if protocol == TransportProtocol::Raw && !start.application_protocols.is_empty() {
            return Ok(DetectedProtocol::Http);
        }
        server_name = start.server_name.filter(|_| !is_in_mesh);
    }
    Ok(DetectedProtocol::Tcp(match early.filter(|_| server_name.is_none()) {
        Some(attempt) => attempt,
        None => connect(server_name).await,
    }))
}
