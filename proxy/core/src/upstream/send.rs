//! Sends a request to one endpoint.

use std::{io, net::SocketAddr, sync::Arc};

use http::{Method, StatusCode, Version};
use message::{RequestHead, ResponseHead, known::X_ENVOY_PEER_METADATA};
use telemetry::{PeerLabelsId, peer_metadata};
use xds::Protocol;

use super::{
    Cluster, ConnectFailure, DownstreamContext, Endpoint, Multiplexing, Permit, PooledConnection, body::UpstreamBody,
    connector::HttpVersion, failure::SendFailure, outlier::RequestResult, pinned::has_connection_auth, pool::Checkout,
};
use crate::body::RequestBody;

/// A response, and the endpoint that sends it.
pub(crate) struct UpstreamResponse {
    pub(crate) head: ResponseHead,
    pub(crate) body: UpstreamBody,
    /// The connection that delivers the body.
    pub(crate) pooled: PooledConnection,
    pub(crate) labels: PeerLabelsId,
    pub(crate) address: SocketAddr,
}

/// Sends a request and waits for the response's head.
///
/// `body` is taken when the request is written. It is there again after a failure if the request is safe to send again,
/// and after a 503 if the whole body is still at hand.
pub(crate) async fn send(
    cluster: &Cluster,
    endpoint: &Arc<Endpoint>,
    worker: usize,
    (head, body): (&mut RequestHead, &mut Option<RequestBody>),
    permit: Permit,
    downstream: &DownstreamContext<'_>,
) -> Result<UpstreamResponse, SendFailure> {
    if head.method == Method::CONNECT {
        let (socket, pooled, labels) = Box::pin(endpoint.tunnel(worker, cluster, permit, downstream.addresses)).await?;
        let body = UpstreamBody::Tunnel(Box::new(socket));
        return Ok(UpstreamResponse { head: StatusCode::OK.into(), body, pooled, labels, address: endpoint.address });
    }
    let in_flight = endpoint.track_in_flight();
    let version = match endpoint.connector.settings.protocol {
        Protocol::Http2 => HttpVersion::H2,
        Protocol::Negotiated => HttpVersion::Negotiated,
        Protocol::Http1 if downstream.multiplexing == Multiplexing::Begins && endpoint.may_multiplex() => {
            HttpVersion::Negotiated
        }
        Protocol::Downstream if head.version == Version::HTTP_2 && downstream.multiplexing != Multiplexing::Ends => {
            HttpVersion::H2
        }
        Protocol::Downstream | Protocol::Http1 => HttpVersion::H1,
    };
    let mut was_written = false;
    loop {
        let pinned = downstream.pinned.and_then(|pinned| pinned.take(endpoint)).map(Checkout::H1);
        let mut is_pinned = pinned.is_some();
        let mut checkout = match pinned.or_else(|| endpoint.reuse(worker, version, downstream)) {
            Some(checkout) => checkout,
            None => match Box::pin(endpoint.checkout(worker, version, cluster, downstream)).await {
                Ok(checkout) => checkout,
                // The request may have crashed the workload, and must not be retried on its other instances.
                Err(SendFailure::Connect(why)) if was_written && matches!(*why, ConnectFailure::WorkloadClosed(_)) => {
                    *body = None;
                    return Err(SendFailure::Reset(io::Error::from(io::ErrorKind::ConnectionReset).into()));
                }
                Err(failure) => {
                    if let SendFailure::Connect(_) = failure {
                        cluster.record_result(endpoint, RequestResult::NoResponse);
                    }
                    return Err(failure);
                }
            },
        };
        peer_metadata::remove(&mut head.headers);
        if !checkout.has_metadata()
            && let Some(own) = endpoint.own_metadata()
        {
            head.headers.insert(X_ENVOY_PEER_METADATA, own);
        }
        let is_reused = checkout.is_reused();
        let exchanged = match &mut checkout {
            // The request itself may have crashed the server. On the next pooled connection, it could crash the next
            // worker.
            Checkout::H1(_) if was_written && is_reused => continue,
            Checkout::H1(connection) => {
                is_pinned |= has_connection_auth(&head.headers);
                let exchanged = connection.client.exchange(head, body, downstream.interim).await;
                was_written |= connection.client.has_written();
                exchanged.map(|head| (head, UpstreamBody::H1))
            }
            Checkout::H2(stream) => stream.connection.client.exchange(head, body, downstream.interim).await,
        };
        match exchanged {
            Ok((head, body)) => {
                cluster.record_response(endpoint, &head);
                let (labels, address) = checkout.peer();
                let owner = is_pinned.then(|| downstream.pinned.map_or_default(Arc::downgrade));
                let mut pooled = PooledConnection::new(checkout, worker, in_flight, permit, owner);
                let switched = (head.status == StatusCode::SWITCHING_PROTOCOLS).then(|| pooled.take_socket()).flatten();
                let body = switched.map_or(body, |socket| UpstreamBody::Tunnel(Box::new(socket)));
                return Ok(UpstreamResponse { head, body, pooled, labels, address });
            }
            Err(SendFailure::Unsent) if is_reused => {}
            Err(failure) => return Err(failure),
        }
    }
}

impl Checkout {
    fn is_reused(&self) -> bool {
        match self {
            Self::H1(connection) => connection.client.was_used(),
            Self::H2(_) => true,
        }
    }

    fn has_metadata(&self) -> bool {
        match self {
            Self::H1(connection) => connection.has_metadata,
            Self::H2(stream) => stream.connection.has_metadata,
        }
    }

    /// The labels and the address of the connection's other end.
    fn peer(&self) -> (PeerLabelsId, SocketAddr) {
        match self {
            Self::H1(connection) => (connection.labels.id, connection.address),
            Self::H2(stream) => (stream.connection.labels.id, stream.connection.address),
        }
    }
}
