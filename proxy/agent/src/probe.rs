//! One health check over one connection, of the proxy's own workload or of an endpoint; and the streak of their
//! results.

use std::{io, pin::pin, time::Duration};

use bytes::Bytes;
use filters::grpc;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, Version, header,
    uri::{Authority, PathAndQuery, Scheme},
};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tls::web::ServerVerification;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus};
use xds::{CheckMethod, HttpCheck};

const USER_AGENT: HeaderValue = HeaderValue::from_static("meshstore-health-check");
/// The longest response that is read.
const RESPONSE_BYTES_MAX: u16 = 16 << 10;

/// Why a check failed. Each message follows the name of what was checked.
#[derive(Debug, thiserror::Error)]
pub enum ProbeFailure {
    /// The connection has failed.
    #[error("cannot be reached: {0}")]
    Io(#[from] io::Error),
    /// The request cannot be built.
    #[error("cannot be probed: {0}")]
    Request(#[from] http::Error),
    /// The HTTP exchange has failed.
    #[error("gives no response: {0}")]
    Http(#[from] hyper::Error),
    /// The status is not an expected one.
    #[error("responds with status {0}")]
    Status(StatusCode),
    /// The gRPC health service reports another status.
    #[error("does not report SERVING in its gRPC health service")]
    NotServing,
    /// The response lacks the expected payload.
    #[error("does not respond with the expected text")]
    PayloadMismatch,
    /// A probe of a pod is redirected in a loop.
    #[error("redirects too often")]
    RedirectLoop,
    /// The check has timed out.
    #[error("does not respond within {0:?}")]
    Timeout(Duration),
}

/// Counts the consecutive results that contradict a workload's current health status.
#[derive(Debug, Default)]
pub struct ResultStreak(u32);

impl ResultStreak {
    /// Records a result. Returns true if it is the one that reaches `threshold`, so that the health changes.
    pub fn reaches(&mut self, threshold: u32, contradicts: bool) -> bool {
        let is_reached = contradicts && self.0 + 1 >= threshold;
        self.0 = if contradicts && !is_reached { self.0 + 1 } else { 0 };
        is_reached
    }
}

/// Makes one check over a new connection. `scheme` is for requests by HTTP/2. Returns the `Location` of a redirect that
/// has passed.
pub async fn run(
    method: &CheckMethod,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    scheme: Scheme,
) -> Result<Option<HeaderValue>, ProbeFailure> {
    let uri = Uri::builder().scheme(scheme);
    match method {
        CheckMethod::Tcp { send, expect } => send_and_expect(io, send, expect).await.map(|()| None),
        CheckMethod::Http(check) => {
            let head = exchange(io, get(check, uri)?, |response| std::future::ready(response.into_parts().0)).await?;
            let location = head.headers.get(header::LOCATION).filter(|_| head.status.is_redirection());
            if check.passes(head.status) { Ok(location.cloned()) } else { Err(ProbeFailure::Status(head.status)) }
        }
        CheckMethod::Grpc { authority, service } => {
            let request =
                Request::post(uri.authority(authority.clone()).path_and_query("/grpc.health.v1.Health/Check").build()?)
                    .version(Version::HTTP_2)
                    .header(header::CONTENT_TYPE, "application/grpc")
                    .header(header::TE, "trailers")
                    .header(header::USER_AGENT, USER_AGENT)
                    .body(Full::new(grpc::frame(&HealthCheckRequest { service: service.clone() })))?;
            if exchange(io, request, is_serving).await? { Ok(None) } else { Err(ProbeFailure::NotServing) }
        }
    }
}

/// Makes one check of the proxy's own workload. As the kubelet, it does not verify the certificate of an HTTPS server.
pub async fn run_on_workload(
    method: &CheckMethod,
    tcp: TcpStream,
    is_https: bool,
) -> Result<Option<HeaderValue>, ProbeFailure> {
    if !is_https {
        return run(method, tcp, Scheme::HTTP).await;
    }
    run(method, unverified_tls(tcp).await?, Scheme::HTTPS).await
}

/// Gets `url` from the proxy's own workload, and returns the whole response.
///
/// # Errors
/// The exchange has failed, or the body has more than `bytes_max`.
pub async fn fetch_from_workload(
    url: &Uri,
    headers: HeaderMap,
    tcp: TcpStream,
    bytes_max: usize,
) -> Result<Response<Bytes>, ProbeFailure> {
    let mut request = Request::get(url.path_and_query().map_or("/", PathAndQuery::as_str))
        .header(header::HOST, url.authority().map_or("", Authority::as_str))
        .body(Full::default())?;
    request.headers_mut().extend(headers);
    let read = |response: Response<Incoming>| async move {
        let (head, body) = response.into_parts();
        let body = net::read_body(Response::new(body), bytes_max).await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body))
    };
    if url.scheme() == Some(&Scheme::HTTPS) {
        exchange(unverified_tls(tcp).await?, request, read).await?
    } else {
        exchange(tcp, request, read).await?
    }
}

async fn unverified_tls(tcp: TcpStream) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let config = tls::web::client_config(&ServerVerification::Insecure, None, &[]).map_err(io::Error::other)?;
    let name = tcp.peer_addr()?.ip().into();
    TlsConnector::from(config).connect(name, tcp).await
}

async fn send_and_expect(
    mut io: impl AsyncRead + AsyncWrite + Unpin,
    send: &[u8],
    expect: &[u8],
) -> Result<(), ProbeFailure> {
    io.write_all(send).await?;
    io.flush().await?;
    let mut io = io.take(RESPONSE_BYTES_MAX.into());
    let mut response = Vec::new();
    while memchr::memmem::find(&response, expect).is_none() {
        if io.read_buf(&mut response).await? == 0 {
            return Err(ProbeFailure::PayloadMismatch);
        }
    }
    Ok(())
}

fn get(check: &HttpCheck, uri: http::uri::Builder) -> Result<Request<Full<Bytes>>, http::Error> {
    let HttpCheck { authority, path, headers, .. } = check.clone();
    let request = if check.is_http2 {
        Request::get(uri.authority(authority).path_and_query(path).build()?).version(Version::HTTP_2)
    } else {
        Request::get(path).header(header::HOST, authority.as_str())
    };
    let mut request = request.header(header::USER_AGENT, USER_AGENT).body(Full::default())?;
    request.headers_mut().extend(headers);
    Ok(request)
}

/// Sends a request, and keeps the connection until `read` has finished with the response.
async fn exchange<F: Future>(
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> hyper::Result<F::Output> {
    if request.version() == Version::HTTP_2 {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(io)).await?;
        while_connected(connection, async { Ok(read(sender.send_request(request).await?).await) }).await
    } else {
        let (mut sender, connection) = http1::handshake(TokioIo::new(io)).await?;
        while_connected(connection, async { Ok(read(sender.send_request(request).await?).await) }).await
    }
}

/// Waits for `response`, which needs the connection to be polled. The connection's own errors reach the response, too.
async fn while_connected<T>(connection: impl Future, response: impl Future<Output = T>) -> T {
    let mut connection = pin!(connection);
    let mut response = pin!(response);
    tokio::select! {
        response = &mut response => response,
        _ended = &mut connection => response.await,
    }
}

async fn is_serving(response: Response<Incoming>) -> bool {
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX.into()).collect().await;
    let message = body.ok().and_then(|body| grpc::message::<HealthCheckResponse>(&body.to_bytes()));
    message.is_some_and(|message| message.status() == ServingStatus::Serving)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_results_change_the_health() {
        let mut streak = ResultStreak::default();
        let changes = [true, false, true, true, true].map(|contradicts| streak.reaches(2, contradicts));
        assert_eq!(changes, [false, false, false, true, false]);
    }

    #[tokio::test]
    async fn a_response_may_come_in_parts_but_is_bounded() {
        let check = CheckMethod::Tcp { send: b"PING".into(), expect: b"PONG".into() };
        let parts = tokio::io::join(b"+PO".chain(&b"NG\r\n"[..]), tokio::io::sink());
        assert!(run(&check, parts, Scheme::HTTP).await.is_ok());
        let endless = tokio::io::join(tokio::io::repeat(b'-'), tokio::io::sink());
        assert!(matches!(run(&check, endless, Scheme::HTTP).await, Err(ProbeFailure::PayloadMismatch)));
    }
}
