//! Sends a request to one endpoint.

use std::{io, net::SocketAddr, sync::Arc};

use codecs::{ByteStream, http1::Malformed, http2::Incoming};
use http::{Method, Request, Response, StatusCode, Version, response};
use telemetry::PeerLabelsId;
use xds::Protocol;

use super::{
    ClientAddresses, Cluster, ConnectFailure, DownstreamContext, Endpoint, H2Upload, InterimResponses, Permit,
    PooledConnection,
    http1_client::ExchangeFailure,
    outlier::RequestResult,
    pinned::has_connection_auth,
    pool::{Checkout, CheckoutFailure, HttpVersion},
};
use crate::body::{BodyError, RequestBody};

/// A response, and the endpoint that sends it.
pub(crate) struct UpstreamResponse {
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
    /// The connection closed before the request was written, or an idle one closed during an idempotent request.
    Unsent(Request<RequestBody>),
    /// The endpoint refused the stream, which means that it did not process the request.
    Refused,
    /// The response cannot be parsed.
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
    downstream: &DownstreamContext,
) -> Result<UpstreamResponse, SendFailure> {
    let client = downstream.addresses;
    let pinned = downstream.pinned.as_ref();
    if request.method() == Method::CONNECT {
        return Box::pin(connect(cluster, endpoint, worker, request, permit, client)).await;
    }
    let in_flight = endpoint.track_in_flight();
    let version = match endpoint.connector.settings.protocol {
        Protocol::Http2 => HttpVersion::H2,
        Protocol::Negotiated => HttpVersion::Negotiated,
        Protocol::Downstream if request.version() == Version::HTTP_2 => HttpVersion::H2,
        Protocol::Downstream | Protocol::Http1 => HttpVersion::H1,
    };
    let (mut is_resend, mut was_written) = (false, false);
    loop {
        let checkout = match pinned.and_then(|pinned| pinned.take(endpoint)) {
            Some(connection) => Ok(Checkout::H1(connection)),
            None => endpoint.checkout(worker, version, cluster, downstream).await,
        };
        let mut held = match checkout {
            Ok(held) => held,
            Err(CheckoutFailure::Overflow) => return Err(SendFailure::Overflow(request)),
            Err(CheckoutFailure::Connect(failure)) => {
                // The request may have crashed the workload, and must not be retried on its other instances.
                if was_written && matches!(*failure, ConnectFailure::WorkloadClosed(_)) {
                    return Err(SendFailure::Reset(io::Error::from(io::ErrorKind::ConnectionReset).into()));
                }
                cluster.record_result(endpoint, RequestResult::NoResponse);
                return Err(SendFailure::Connect(request, failure));
            }
        };
        // The request itself may have crashed the server. On the next pooled connection, it could crash the next worker.
        if is_resend && matches!(held, Checkout::H1(_)) && held.is_reused() {
            continue;
        }
        if let Checkout::H1(connection) = &mut held
            && has_connection_auth(request.headers())
        {
            connection.owner = Some(pinned.map(Arc::downgrade).unwrap_or_default());
        }
        let reused = held.is_reused();
        let labels = held.labels();
        let address = held.address();
        match held.exchange(request, downstream.interim.as_deref()).await {
            Ok((parts, body)) => {
                cluster.record_response(endpoint, &parts);
                let mut pooled = PooledConnection::new(held, worker, in_flight, permit);
                let switched =
                    (parts.status == StatusCode::SWITCHING_PROTOCOLS).then(|| pooled.take_socket()).flatten();
                let body = switched.map_or(body, |socket| UpstreamBody::Tunnel(Box::new(socket)));
                return Ok(UpstreamResponse { response: Response::from_parts(parts, body), pooled, labels, address });
            }
            Err(SendFailure::Unsent(unsent)) if reused => {
                request = unsent;
                is_resend = true;
                was_written |= matches!(&held, Checkout::H1(connection) if connection.client.has_written());
            }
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
) -> Result<UpstreamResponse, SendFailure> {
    match endpoint.tunnel(worker, cluster, permit, client).await {
        Ok((socket, pooled, labels)) => {
            let response = Response::new(UpstreamBody::Tunnel(Box::new(socket)));
            Ok(UpstreamResponse { response, pooled, labels, address: endpoint.address })
        }
        Err(CheckoutFailure::Overflow) => Err(SendFailure::Overflow(request)),
        Err(CheckoutFailure::Connect(failure)) => Err(SendFailure::Connect(request, failure)),
    }
}

/// What follows the head of a response.
pub(crate) enum UpstreamBody {
    /// The connection itself delivers it.
    H1,
    H2(Incoming, Option<Box<H2Upload>>),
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
            Self::H2(stream) => stream.connection.labels,
        }
    }

    fn address(&self) -> SocketAddr {
        match self {
            Self::H1(connection) => connection.address,
            Self::H2(stream) => stream.connection.address,
        }
    }

    /// Sends a request.
    async fn exchange(
        &mut self,
        request: Request<RequestBody>,
        interim: Option<&InterimResponses>,
    ) -> Result<(response::Parts, UpstreamBody), SendFailure> {
        match self {
            Self::H1(connection) => match connection.client.exchange(request, interim).await {
                Ok(head) => Ok((head, UpstreamBody::H1)),
                Err(ExchangeFailure::Unsent(request)) => Err(SendFailure::Unsent(request)),
                Err(ExchangeFailure::Malformed(why)) => Err(SendFailure::Malformed(why)),
                Err(ExchangeFailure::Body(error)) => Err(SendFailure::Reset(error)),
                Err(ExchangeFailure::Io(error)) => Err(SendFailure::Reset(error.into())),
            },
            Self::H2(stream) => stream.connection.client.exchange(request, interim).await,
        }
    }
}
