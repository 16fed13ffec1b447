//! Protocol detection for an application's outbound connections.
//!
//! - The side that speaks first decides. While the client is silent, the proxy connects to the server and polls both.
//!   So a slow HTTP client is never mistaken for the client of a server-first protocol.
//! - On a port that is declared as TCP, the proxy skips detection.
//! - A passthrough connection is never parsed as HTTP.

use std::{io, task::Poll};

use filters::without_port;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use xds::TransportProtocol;

use super::detect::{inspect_as, peek_until, transport_protocol};
use crate::{
    capture::{CapturedRoutes, RequestedName},
    downstream::Destination,
    tcp::{
        ConnectAttempt,
        request_line::{INSPECTED_BYTES_MAX, LINE_TIMEOUT},
    },
};

/// The detected protocol of a captured connection.
pub(super) enum DetectedProtocol {
    Http,
    /// Any other protocol, with the connection to its server, and the name that the client has requested.
    Tcp(Box<ConnectAttempt>, Option<RequestedName<String>>),
}

/// Detects the protocol of a connection, and the mesh's name for its original destination.
///
/// # Errors
/// The client's connection failed, or the routes of its address cannot be loaded.
pub(super) async fn detect(
    routes: CapturedRoutes<'_>,
    original_destination: &Destination,
    stream: &TcpStream,
) -> io::Result<(Destination, DetectedProtocol)> {
    let mut preconnected = routes.state.take_preconnected(routes.client.peer_address, routes.client.local_address);
    let original_destination = &routes.loaded(original_destination).await.map_err(io::Error::other)?;
    let assumed = routes.named(original_destination, None).await;
    if preconnected.is_none() {
        routes.await_endpoint(&assumed).await;
    }
    // A connection to a real address is always inspected, because the address may have several names, among which
    // `Host` or SNI chooses.
    let is_inspected = original_destination.address.is_some() || !routes.is_opaque(&assumed).await;
    let first =
        if is_inspected { client_speaks_first(routes, &assumed, stream, &mut preconnected).await } else { None };
    let (http_version, requested) = match first {
        Some(protocol) => inspect(routes, original_destination, stream, protocol).await?,
        None => (None, None),
    };
    let is_http = http_version.is_some();
    let requested =
        requested.map(|name| if is_http { RequestedName::Host(name) } else { RequestedName::ServerName(name) });
    let destination = match &requested {
        Some(name) => routes.named(original_destination, Some(name.as_deref())).await,
        None => assumed.clone(),
    };
    if is_http && !routes.is_opaque(&destination).await {
        routes.state.http_services.insert(destination.authority.clone(), ());
        return Ok((destination, DetectedProtocol::Http));
    }
    let attempt = match preconnected.filter(|_| destination == assumed) {
        Some(attempt) => attempt,
        None => routes.connect(&destination).await,
    };
    Ok((destination, DetectedProtocol::Tcp(Box::new(attempt), requested)))
}

/// Waits until either side speaks. Returns what the client begins with, if it is first. `preconnected` gets the
/// connection to the server, if one is needed for that.
async fn client_speaks_first(
    routes: CapturedRoutes<'_>,
    destination: &Destination,
    stream: &TcpStream,
    preconnected: &mut Option<ConnectAttempt>,
) -> Option<TransportProtocol> {
    let server_decides = async {
        let attempt = if let Some(attempt) = preconnected {
            attempt
        } else {
            // The delay spares an HTTP server an empty connection.
            sleep(routes.shared.limits.captured_protocol_detection_timeout).await;
            preconnected.insert(routes.connect(destination).await)
        };
        // A service may refuse raw TCP connections and still accept requests, so its client gets more time.
        if !attempt.server_speaks_first().await && destination.address.is_none() {
            sleep(routes.request_grace()).await;
        }
    };
    tokio::select! {
        biased;
        // A client that has half-closed without sending anything may still want to read.
        first = transport_protocol(stream) => first.ok(),
        () = server_decides => None,
    }
}

/// The version of HTTP if the client speaks it, and the name that it requests for a real address.
async fn inspect(
    routes: CapturedRoutes<'_>,
    original_destination: &Destination,
    stream: &TcpStream,
    protocol: TransportProtocol,
) -> io::Result<(Option<String>, Option<String>)> {
    let inspected = inspect_as(stream, protocol, routes.shared.limits.protocol_detection_timeout).await?;
    let http_version =
        inspected.application_protocols.into_iter().next().filter(|_| protocol == TransportProtocol::Raw);
    if http_version.is_none() || original_destination.address.is_none() {
        return Ok((http_version, inspected.server_name));
    }
    Ok((http_version, timeout(LINE_TIMEOUT, peek_until(stream, host_header)).await.unwrap_or(Ok(None))?))
}

/// The host of the first request of an HTTP/1.1 connection, in lower case and without its port.
fn host_header(start: &[u8]) -> Poll<Option<String>> {
    for line in start.split_inclusive(|byte| *byte == b'\n').filter_map(|line| line.strip_suffix(b"\n")) {
        match line.trim_ascii().split_at_checked("host:".len()) {
            Some((name, value)) if name.eq_ignore_ascii_case(b"host:") => {
                let host = str::from_utf8(value).ok().map(|host| without_port(host.trim()).trim_end_matches('.'));
                return Poll::Ready(host.map(str::to_ascii_lowercase));
            }
            _ if line.trim_ascii().is_empty() => return Poll::Ready(None),
            _ => {}
        }
    }
    if start.len() < INSPECTED_BYTES_MAX { Poll::Pending } else { Poll::Ready(None) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_parsed_once_its_line_is_complete() {
        for (start, expected) in [
            ("GET / HTTP/1.1\r\nA: b\r\nHOST: Web.Example.:80\r\n", Poll::Ready(Some("web.example"))),
            ("GET / HTTP/1.1\r\nHost: web.exam", Poll::Pending),
            ("GET / HTTP/1.0\r\n\r\nHost: body\r\n", Poll::Ready(None)),
            ("PRI * HTTP/2.0\r\n\r\nSM", Poll::Ready(None)),
        ] {
            assert_eq!(host_header(start.as_bytes()), expected.map(|host| host.map(str::to_owned)), "{start:?}");
        }
    }
}
