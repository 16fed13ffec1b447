//! Sends a request as a client, on a new connection.
//!
//! Each request is queued before the task of its connection starts. A proxy may close the connection at once. If that
//! task exited on another thread while hyper was queuing the request, the request would wait forever.

use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use super::{case::Case, outcome::headers, tls_client};

/// The header by which backends identify requests.
pub(super) const ID: &str = "x-case";
/// The outcome of a connection that the proxy closes before a response, for example in the TLS handshake.
pub(super) const CLOSED: &str = "closed";
/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The response to one request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObservedResponse {
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
}

/// The response, or why there is none.
pub(super) async fn exchange(case: &Case, to: &SocketAddr, id: &str) -> Result<ObservedResponse, String> {
    tokio::time::timeout(RESPONSE_TIMEOUT, send(case, to, id)).await.map_err(|_| "no response in time".to_owned())?
}

async fn send(case: &Case, to: &SocketAddr, id: &str) -> Result<ObservedResponse, String> {
    let stream = TcpStream::connect(to).await.map_err(|_| "no connection".to_owned())?;
    let (response, mut all) = if case.is_https {
        let (stream, negotiated) = tls_client::connect(case, stream).await.ok_or(CLOSED)?;
        (send_request(case, stream, id).await, negotiated)
    } else if let Some(authority) = case.option("connect") {
        let tunnel = tunnel(stream, authority).await.map_err(|_| CLOSED)?;
        (send_request(case, TokioIo::new(tunnel), id).await, BTreeMap::new())
    } else {
        (send_request(case, stream, id).await, BTreeMap::new())
    };
    let (head, body) = response.map_err(|_| CLOSED)?.into_parts();
    let body = body.collect().await.map_err(|_| "the response is truncated".to_owned())?;
    all.extend(body.trailers().into_iter().chain([&head.headers]).flat_map(headers));
    let bytes = body.to_bytes();
    // The encoders of the two proxies write different bytes.
    let body = match all.get("content-encoding").map(String::as_str) {
        Some("gzip") => io::read_to_string(flate2::read::GzDecoder::new(&bytes[..])),
        Some("br") => io::read_to_string(brotli::Decompressor::new(&bytes[..], 4096)),
        _ => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    };
    let body = body.map_err(|error| format!("the body cannot be decoded: {error}"))?;
    Ok(ObservedResponse { status: head.status.as_u16(), headers: all, body })
}

async fn tunnel(stream: TcpStream, authority: &str) -> hyper::Result<hyper::upgrade::Upgraded> {
    let (mut client, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::connect(authority).header("host", authority).body(String::new()).unwrap();
    let response = client.send_request(request);
    tokio::spawn(connection.with_upgrades());
    hyper::upgrade::on(response.await?).await
}

async fn send_request(
    case: &Case,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    id: &str,
) -> hyper::Result<Response<Incoming>> {
    let request = Request::builder().method(&*case.method).header(ID, id);
    let request = case.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
    let body = Full::new(Bytes::from(case.body()));
    if case.is_http2() {
        let (mut client, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        let url = format!("{}://{}{}", if case.is_https { "https" } else { "http" }, case.host, case.path);
        let response = client.send_request(request.uri(url).body(body).unwrap());
        tokio::spawn(connection);
        response.await
    } else {
        let (mut client, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let response = client.send_request(request.uri(&case.path).header("host", &case.host).body(body).unwrap());
        tokio::spawn(connection);
        response.await
    }
}
