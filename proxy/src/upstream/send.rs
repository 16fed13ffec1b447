//! Sends a request to one endpoint.

use std::{net::SocketAddr, sync::Arc};

use http::{Method, Request, Response, StatusCode, Uri, Version, header::HOST, response, uri::Scheme};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use xds::Protocol;

use super::{
    ClientAddresses, Cluster, ConnectFailure, Endpoint, Permit, PooledConnection,
    http1_client::ExchangeFailure,
    outlier::RequestResult,
    pool::{Checkout, CheckoutFailure, HttpVersion},
};
use crate::{
    body::{BodyError, RequestBody},
    http1::Malformed,
    io::ByteStream,
    telemetry::PeerLabelsId,
    websocket::ExtendedConnect,
};

/// A response, and the endpoint that sends it.
pub(crate) struct Sent {
    pub(crate) response: Response<UpstreamBody>,
    /// The connection that delivers the body.
    pub(crate) pooled: PooledConnection,
    pub(crate) labels: PeerLabelsId,
    pub(crate) address: SocketAddr,
}

/// Why there is no response. A variant that returns the request guarantees that it is safe to send again.
pub(crate) enum SendFailure {
    /// A circuit breaker is open.
    Overflow(Request<RequestBody>),
    Connect(Request<RequestBody>, Arc<ConnectFailure>),
    /// The connection closed before the request was written, or an idle one closed under an idempotent request.
    Unsent(Request<RequestBody>),
    /// The endpoint refused the stream, which means that it did not process the request.
    Refused,
    /// The response cannot be read.
    Malformed(Malformed),
    /// The connection or stream was closed. The endpoint may have processed the request.
    Reset(BodyError),
}

/// Sends a request and waits for the response's head.
pub(crate) async fn send(
    cluster: &Cluster,
    endpoint: &Arc<Endpoint>,
    worker: usize,
    mut request: Request<RequestBody>,
    permit: Permit,
    client: Option<ClientAddresses>,
) -> Result<Sent, SendFailure> {
    if request.method() == Method::CONNECT {
        return connect(cluster, endpoint, worker, request, permit, client).await;
    }
    let busy = endpoint.busy();
    let version = match endpoint.connector.settings.protocol {
        Protocol::Http2 => HttpVersion::H2,
        Protocol::Negotiated => HttpVersion::Negotiated,
        Protocol::Downstream if request.version() == Version::HTTP_2 => HttpVersion::H2,
        Protocol::Downstream | Protocol::Http1 => HttpVersion::H1,
    };
    loop {
        let mut held =
            match endpoint.checkout(worker, version, &cluster.breakers, &cluster.config.thresholds, client).await {
                Ok(held) => held,
                Err(CheckoutFailure::Overflow) => return Err(SendFailure::Overflow(request)),
                Err(CheckoutFailure::Connect(failure)) => {
                    cluster.record_result(endpoint, RequestResult::NoResponse);
                    return Err(SendFailure::Connect(request, failure));
                }
            };
        let reused = held.is_reused();
        let labels = held.labels();
        let address = held.address();
        match held.exchange(request).await {
            Ok((parts, body)) => {
                cluster.record_response(endpoint, &parts);
                let mut pooled = PooledConnection::new(held, worker, busy, permit);
                let switched = (parts.status == StatusCode::SWITCHING_PROTOCOLS).then(|| pooled.take_wire()).flatten();
                let body = switched.map_or(body, |wire| UpstreamBody::Tunnel(Box::new(wire)));
                return Ok(Sent { response: Response::from_parts(parts, body), pooled, labels, address });
            }
            Err(SendFailure::Unsent(unsent)) if reused => request = unsent,
            Err(failure) => return Err(failure),
        }
    }
}

/// Opens the tunnel of a `CONNECT` request.
async fn connect(
    cluster: &Cluster,
    endpoint: &Arc<Endpoint>,
    worker: usize,
    request: Request<RequestBody>,
    permit: Permit,
    client: Option<ClientAddresses>,
) -> Result<Sent, SendFailure> {
    match endpoint.tunnel(worker, cluster, permit, client).await {
        Ok((wire, pooled, labels)) => {
            let response = Response::new(UpstreamBody::Tunnel(Box::new(wire)));
            Ok(Sent { response, pooled, labels, address: endpoint.address })
        }
        Err(CheckoutFailure::Overflow) => Err(SendFailure::Overflow(request)),
        Err(CheckoutFailure::Connect(failure)) => Err(SendFailure::Connect(request, failure)),
    }
}

/// What follows the head of a response.
pub(crate) enum UpstreamBody {
    /// The connection itself delivers it.
    H1,
    H2(Incoming),
    /// The connection or stream has switched to another protocol.
    Tunnel(Box<dyn ByteStream>),
}

impl Checkout {
    fn is_reused(&self) -> bool {
        match self {
            Self::H1(connection) => connection.client.was_used(),
            Self::H2(_) => true,
        }
    }

    fn labels(&self) -> PeerLabelsId {
        match self {
            Self::H1(connection) => connection.labels,
            Self::H2(stream) => stream.0.labels,
        }
    }

    fn address(&self) -> SocketAddr {
        match self {
            Self::H1(connection) => connection.address,
            Self::H2(stream) => stream.0.address,
        }
    }

    /// Sends a request.
    async fn exchange(
        &mut self,
        mut request: Request<RequestBody>,
    ) -> Result<(response::Parts, UpstreamBody), SendFailure> {
        match self {
            Self::H1(connection) => match connection.client.exchange(request).await {
                Ok(head) => Ok((head, UpstreamBody::H1)),
                Err(ExchangeFailure::Unsent(request)) => Err(SendFailure::Unsent(request)),
                Err(ExchangeFailure::Malformed(why)) => Err(SendFailure::Malformed(why)),
                Err(ExchangeFailure::Body(error)) => Err(SendFailure::Reset(error)),
                Err(ExchangeFailure::Io(error)) => Err(SendFailure::Reset(error.into())),
            },
            Self::H2(stream) => {
                to_h2(&mut request);
                let upgrade = ExtendedConnect::begin(&mut request);
                match stream.0.sender.clone().try_send_request(request).await {
                    Ok(response) => h2_response(response, upgrade).await,
                    Err(mut error) => Err(match error.take_message() {
                        Some(request) => SendFailure::Unsent(from_h2(request)),
                        None => reset(error.into_error()),
                    }),
                }
            }
        }
    }
}

async fn h2_response(
    mut response: Response<Incoming>,
    upgrade: Option<ExtendedConnect>,
) -> Result<(response::Parts, UpstreamBody), SendFailure> {
    let Some(upgrade) = upgrade.filter(|_| response.status() == StatusCode::OK) else {
        return Ok(response.map(UpstreamBody::H2).into_parts());
    };
    let stream = hyper::upgrade::on(&mut response).await.map_err(reset)?;
    let (mut head, _) = response.into_parts();
    upgrade.accepted(&mut head);
    Ok((head, UpstreamBody::Tunnel(Box::new(TokioIo::new(stream)))))
}

fn reset(error: hyper::Error) -> SendFailure {
    let untouched = h2_reason(&error) == Some(h2::Reason::REFUSED_STREAM);
    if untouched { SendFailure::Refused } else { SendFailure::Reset(error.into()) }
}

/// Converts to the HTTP/2 form, which has the host in the URI.
fn to_h2(request: &mut Request<RequestBody>) {
    *request.version_mut() = Version::HTTP_2;
    let Some(authority) = request.headers_mut().remove(HOST).and_then(|host| host.as_bytes().try_into().ok()) else {
        return;
    };
    let mut parts = std::mem::take(request.uri_mut()).into_parts();
    (parts.scheme, parts.authority) = (Some(Scheme::HTTP), Some(authority));
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
}

/// The form that every other part of the proxy keeps: a path, and the host as a header.
fn from_h2(mut request: Request<RequestBody>) -> Request<RequestBody> {
    ExtendedConnect::undo(&mut request);
    let mut parts = std::mem::take(request.uri_mut()).into_parts();
    parts.scheme = None;
    if let Some(host) = parts.authority.take().and_then(|authority| authority.as_str().parse().ok()) {
        request.headers_mut().insert(HOST, host);
    }
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    request
}

/// The reason with which a peer ended an HTTP/2 stream or connection.
fn h2_reason(error: &hyper::Error) -> Option<h2::Reason> {
    let mut source = std::error::Error::source(error);
    while let Some(error) = source {
        if let Some(h2) = error.downcast_ref::<h2::Error>() {
            return h2.reason();
        }
        source = error.source();
    }
    None
}
