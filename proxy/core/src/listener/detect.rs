//! Peeks at the start of a connection, as Envoy's TLS inspector and HTTP inspector do: whether it is TLS or HTTP, and a
//! TLS client's SNI and ALPN.

use std::{io, task::Poll, time::Duration};

use tasks::Backoff;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::rustls::server::Acceptor;
use types::{
    names::PEER_SNI_SUFFIX,
    sidecar_protocol::{APPLICATION_TLS, MESH_SNI_PREFIX},
};
use xds::{InspectedConnection, ListenerConfig, TransportProtocol};

use crate::tcp::{
    peer_name::is_regular_hello,
    request_line::{INSPECTED_BYTES_MAX, LINE_TIMEOUT, looks_like_http},
};

/// The first byte of a TLS record that carries a handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// The backoff between peeks at a client's first bytes.
const PEEK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(200));

/// Detects the properties that the listener's filter chains match on. `limit`: the timeout, unless the listener sets
/// one.
///
/// A client that sends nothing may wait for the server to speak first, which a TLS client never does. If the listener
/// allows it, it counts as plaintext after the timeout.
///
/// # Errors
/// The connection failed, closed, or timed out too early.
pub(super) async fn detect(
    stream: &TcpStream,
    config: &ListenerConfig,
    limit: Duration,
) -> io::Result<InspectedConnection> {
    match timeout(config.protocol_detection_timeout.unwrap_or(limit), transport_protocol(stream)).await {
        Err(_) if config.continue_on_timeout => Ok(InspectedConnection::default()),
        Err(elapsed) => Err(elapsed.into()),
        Ok(Ok(TransportProtocol::Raw)) if config.needs_inspection() => {
            let version = peek_until(stream, |start| Poll::Ready(inbound_http_version(start))).await?;
            Ok(plaintext(version))
        }
        Ok(protocol) if config.needs_inspection() => {
            let mut hello = inspect_as(stream, protocol?, limit).await?;
            if !is_from_proxy(&hello) {
                hello.application_protocols.push(APPLICATION_TLS.to_owned());
            }
            Ok(hello)
        }
        Ok(protocol) => Ok(InspectedConnection { protocol: protocol?, ..InspectedConnection::default() }),
    }
}

/// Whether a `ClientHello` starts the mesh's mutual TLS. A proxy that sends another SNI offers Istio's ALPN protocol.
pub(super) fn is_from_proxy(hello: &InspectedConnection) -> bool {
    hello.server_name.as_ref().is_some_and(|name| name.starts_with(MESH_SNI_PREFIX))
        || hello.application_protocols.iter().any(|protocol| protocol == "istio")
}

/// Waits for the client's first byte. Cancel-safe.
pub(super) async fn transport_protocol(stream: &TcpStream) -> io::Result<TransportProtocol> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ if first[0] == TLS_HANDSHAKE => Ok(TransportProtocol::Tls),
        _ => Ok(TransportProtocol::Raw),
    }
}

/// Continues after the first byte: a `ClientHello`, which may take `limit`, or a request line.
pub(super) async fn inspect_as(
    stream: &TcpStream,
    protocol: TransportProtocol,
    limit: Duration,
) -> io::Result<InspectedConnection> {
    if protocol == TransportProtocol::Tls {
        return timeout(limit, peek_until(stream, client_hello)).await?;
    }
    let version = timeout(LINE_TIMEOUT, peek_until(stream, http_version)).await.unwrap_or(Ok(None))?;
    Ok(plaintext(version))
}

fn plaintext(http_version: Option<&str>) -> InspectedConnection {
    let application_protocols = http_version.into_iter().map(str::to_owned).collect();
    InspectedConnection { application_protocols, ..InspectedConnection::default() }
}

/// The version of HTTP for a caller's connection, which need not be well formed to count as HTTP.
fn inbound_http_version(start: &[u8]) -> Option<&'static str> {
    match http_version(start) {
        Poll::Ready(Some(version)) => Some(version),
        _ => looks_like_http(start).then_some("http/1.1"),
    }
}

/// Passes the start of a connection to `read`, repeatedly while it grows, until `read` has seen enough.
pub(super) async fn peek_until<T>(stream: &TcpStream, read: impl Fn(&[u8]) -> Poll<T>) -> io::Result<T> {
    let mut start = vec![0; INSPECTED_BYTES_MAX];
    let mut backoff = PEEK_BACKOFF;
    loop {
        let length = stream.peek(&mut start).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Poll::Ready(found) = read(&start[..length]) {
            return Ok(found);
        }
        if length == start.len() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        // While these bytes are not consumed, no readiness event signals the next ones.
        backoff.sleep().await;
    }
}

/// The SNI and ALPN of a TLS client. An unparsable `ClientHello` has neither: its server may still understand it.
fn client_hello(mut start: &[u8]) -> Poll<InspectedConnection> {
    let is_regular = is_regular_hello(start);
    let unparsable = InspectedConnection { protocol: TransportProtocol::Tls, ..InspectedConnection::default() };
    let mut acceptor = Acceptor::default();
    while !start.is_empty() {
        let accepted = acceptor.read_tls(&mut start).ok().and_then(|_| acceptor.accept().ok());
        let Some(accepted) = accepted else { return Poll::Ready(unparsable) };
        if let Some(accepted) = accepted {
            let hello = accepted.client_hello();
            let name = hello.server_name().map(str::to_ascii_lowercase);
            let offered = hello.alpn().into_iter().flatten();
            return Poll::Ready(InspectedConnection {
                // An east-west gateway must not forward a hello in which the sidecar might not find the name.
                server_name: name.filter(|name| is_regular || !name.ends_with(PEER_SNI_SUFFIX)),
                application_protocols: offered.map(|name| String::from_utf8_lossy(name).into_owned()).collect(),
                ..unparsable
            });
        }
    }
    Poll::Pending
}

/// The version of HTTP as Envoy's HTTP inspector names it; `None` for another protocol. CONNECT or a request to an HTTP
/// proxy counts as another protocol, since it has to arrive unchanged.
fn http_version(start: &[u8]) -> Poll<Option<&'static str>> {
    let method = start.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    match &start[method..] {
        [] | [b' '] if (1..INSPECTED_BYTES_MAX - 1).contains(&method) => return Poll::Pending,
        [b' ', b'/' | b'*', ..] if method > 0 && !start.starts_with(b"CONNECT ") => {}
        _ => return Poll::Ready(None),
    }
    let Some(end) = memchr::memchr2(b'\n', 0, start) else {
        return if start.len() < INSPECTED_BYTES_MAX { Poll::Pending } else { Poll::Ready(Some("http/1.1")) };
    };
    Poll::Ready(match start[..end].trim_ascii_end() {
        b"PRI * HTTP/2.0" => Some("h2c"),
        line if line.ends_with(b" HTTP/1.1") => Some("http/1.1"),
        line if line.ends_with(b" HTTP/1.0") => Some("http/1.0"),
        _ => None,
    })
}

/// The same connection, if it had been detected as HTTP.
pub(super) fn as_http(inspected: &InspectedConnection) -> InspectedConnection {
    InspectedConnection { application_protocols: vec!["http/1.1".to_owned()], ..inspected.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_distinguished_from_other_protocols() {
        let long = format!("GET /{}", "a".repeat(INSPECTED_BYTES_MAX - 5));
        for (start, expected) in [
            ("GET / HTTP/1.1\r\n", Poll::Ready(Some("http/1.1"))),
            ("OPTIONS * HTTP/1.0\n", Poll::Ready(Some("http/1.0"))),
            ("PRI * HTTP/2.0\r\n\r\nSM", Poll::Ready(Some("h2c"))),
            (&long, Poll::Ready(Some("http/1.1"))),
            ("GE", Poll::Pending),
            ("POST ", Poll::Pending),
            ("POST /orders HT", Poll::Pending),
            ("CONNECT example.com:443 HTTP/1.1\r\n", Poll::Ready(None)),
            ("CONNECT /_goRPC_ HTTP/1.0\n", Poll::Ready(None)),
            ("GET http://example.com/ HTTP/1.1\r\n", Poll::Ready(None)),
            ("OPTIONS * RTSP/1.0\r\n", Poll::Ready(None)),
            ("KEYS *\r\n", Poll::Ready(None)),
            ("PING\r\n", Poll::Ready(None)),
            ("SCAN /tmp/upload\0", Poll::Ready(None)),
            ("get key", Poll::Ready(None)),
            ("\0\0\0\x08\x04\u{d2}\x16/", Poll::Ready(None)),
        ] {
            assert_eq!(http_version(start.as_bytes()), expected, "{start:?}");
        }
    }
}
