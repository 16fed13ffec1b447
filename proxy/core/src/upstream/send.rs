//! Sends a request to one endpoint.

use std::{io, net::SocketAddr, sync::Arc, time::Instant};

use codecs::{
    ByteStream,
    http1::{Malformed, NewConnection, NextHop},
    http2::{ActiveStreamGuard, Incoming},
};
use http::{
    Method, Request, Response, StatusCode, Version,
    header::{CONTENT_LENGTH, TRANSFER_ENCODING},
    response,
};
use telemetry::PeerLabelsId;
use xds::Protocol;

use super::{
    ClientAddresses, Cluster, ConnectFailure, DownstreamContext, Endpoint, H2Upload, InterimResponses, Permit,
    PooledConnection,
    accept_queue::AcceptQueue,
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
    let is_connect = request.method() == Method::CONNECT;
    if is_connect && !downstream.forwards_connect {
        return Box::pin(connect(cluster, endpoint, worker, request, permit, client)).await;
    }
    let in_flight = endpoint.track_in_flight();
    let version = match endpoint.connector.settings.protocol {
        _ if is_connect => HttpVersion::H1,
        Protocol::Http2 => HttpVersion::H2,
        Protocol::Negotiated => HttpVersion::Negotiated,
        Protocol::Downstream if request.version() == Version::HTTP_2 => HttpVersion::H2,
        Protocol::Downstream | Protocol::Http1 => HttpVersion::H1,
    };
    // A server may close a pooled connection at any time, as when it replaces a worker, and this request could not be sent again.
    let needs_new = endpoint.connector.settings.next_hop == NextHop::Origin
        && request.extensions().get::<NewConnection>().is_some();
    // A proxy's limit of streams says nothing about its server.
    let queued_channel = downstream.channel.filter(|_| endpoint.connector.settings.next_hop != NextHop::Proxy);
    let (mut is_resend, mut was_written) = (false, false);
    loop {
        let checkout = match (pinned.and_then(|pinned| pinned.take(endpoint)), queued_channel) {
            (Some(connection), _) => Ok(Checkout::H1(connection)),
            (None, Some(channel)) => {
                let arrived = Instant::now();
                let from_pool = || endpoint.checkout(worker, version, cluster, downstream);
                let checkout = endpoint.channels.checkout(channel, from_pool).await;
                xds::grpc::timeout::subtract(request.headers_mut(), arrived.elapsed());
                checkout
            }
            (None, None) => match endpoint.checkout(worker, version, cluster, downstream).await {
                Ok(Checkout::H1(idle)) if needs_new && idle.client.was_used() => endpoint.replace(idle, client).await,
                checkout => checkout,
            },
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
        // Such a request could not be sent again, and a new connection to the workload is cheap.
        if matches!(&held, Checkout::H1(connection) if !request.method().is_idempotent() && connection.is_stale()) {
            continue;
        }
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
        let _accept_queue_watch = if reused { None } else { endpoint.watch_accept_queue() };
        let active = match &held {
            Checkout::H1(_) => None,
            Checkout::H2(stream) => Some(stream.connection.client.link(downstream)),
        };
        match held.exchange(request, downstream.interim.as_deref()).await {
            Ok((parts, body)) => {
                if !reused && let Checkout::H1(connection) = &mut held {
                    connection.accepted = endpoint.connector.accept_queue.as_ref().map(AcceptQueue::count_accepted);
                }
                cluster.record_response(endpoint, &parts);
                let is_tunnel = is_connect && parts.status.is_success();
                // A tunnel has no framing (RFC 9110, section 9.3.6). With it, the server is no proxy, and continues to parse requests.
                if is_tunnel && [CONTENT_LENGTH, TRANSFER_ENCODING].iter().any(|name| parts.headers.contains_key(name))
                {
                    return Err(SendFailure::Malformed(Malformed::ContentLength));
                }
                let active = active.map(ActiveStreamGuard::responded);
                let mut pooled = PooledConnection::new(held, worker, in_flight, permit, active);
                let switched = (is_tunnel || parts.status == StatusCode::SWITCHING_PROTOCOLS)
                    .then(|| pooled.take_socket())
                    .flatten();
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
