//! Serves the `CONNECT` tunnel of an application that uses its sidecar as an HTTP proxy like a captured connection.
//!
//! gRPC reaches `http_proxy` only by `CONNECT`. As plain TCP, its calls would bypass routes and load balancing, and the
//! server's sidecar would deny them under any policy that reads paths.

use std::{io, task::Poll};

use http::uri::Authority;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::detect::peek_until;
use crate::{capture::CapturedRoutes, downstream::Destination, tcp::request_line::LINE_TIMEOUT};

const METHOD: &[u8] = b"CONNECT ";
/// The most headers of a `CONNECT` request. Clients send two or three.
const HEADERS_MAX: usize = 32;

/// If a connection begins with `CONNECT` to a destination with HTTP routes, opens the tunnel and returns that
/// destination. Otherwise it consumes nothing, and the HTTP server handles the request.
///
/// # Errors
/// The client's connection failed.
pub(super) async fn accept(routes: CapturedRoutes<'_>, stream: &mut TcpStream) -> io::Result<Option<Destination>> {
    let Ok(Ok(Some((destination, length)))) = timeout(LINE_TIMEOUT, peek_until(stream, connect_head)).await else {
        return Ok(None);
    };
    if !routes.may_serve_requests(&destination).await {
        return Ok(None);
    }
    stream.read_exact(&mut vec![0; length]).await?;
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    Ok(Some(destination))
}

/// The target of a `CONNECT` request, and the length of its head.
fn connect_head(start: &[u8]) -> Poll<Option<(Destination, usize)>> {
    if !start.starts_with(METHOD) {
        return if METHOD.starts_with(start) { Poll::Pending } else { Poll::Ready(None) };
    }
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let length = match head.parse(start) {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) => return Poll::Pending,
        Err(_) => return Poll::Ready(None),
    };
    let target = head.path.filter(|target| !target.contains('@'));
    let destination = target.and_then(|target| Authority::try_from(target).ok()).and_then(|target| {
        Some(Destination::of_host(&target.host().trim_end_matches('.').to_ascii_lowercase(), target.port_u16()?))
    });
    Poll::Ready(destination.map(|destination| (destination, length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_head_with_a_host_and_a_port_opens_a_tunnel() {
        for (start, expected) in [
            ("CONNECT Web.:80 HTTP/1.0\r\nA: b\r\n\r\nPRI", Poll::Ready(Some((Destination::of_host("web", 80), 34)))),
            ("CONNECT web:80 HTTP/1.0\n\n\r\n\r\n", Poll::Ready(Some((Destination::of_host("web", 80), 25)))),
            ("CONN", Poll::Pending),
            ("CONNECT web:80 HTTP/1.1\r\n", Poll::Pending),
            ("CONNECT web HTTP/1.1\r\n\r\n", Poll::Ready(None)),
            ("CONNECT user@web:80 HTTP/1.1\r\n\r\n", Poll::Ready(None)),
            ("GET http://web/", Poll::Ready(None)),
        ] {
            assert_eq!(connect_head(start.as_bytes()), expected, "{start:?}");
        }
    }
}
