//! One HTTP connection of a client.

use std::{io, sync::Arc, time::Duration};

use codecs::{BufferedSocket, http2::ActiveStreams};
use http::{HeaderValue, Version, request::Parts};
use net::Activity;
use telemetry::TagsId;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;
use xds::{Codec, FilterRequest, HttpConfig, RequestView, Route, RouteTable};

use super::{
    headers::client_address,
    http1_server,
    http2_server::{self, ExceedsWindow},
};
use crate::{
    body::BodyError,
    downstream::Downstream,
    upstream::{ChannelId, GoawayRelay, PinnedConnections, is_from_channel},
    worker::ProxyShared,
};

/// A connection with the latest configuration of its listener.
pub(super) type ConnectionVersions = watch::Receiver<Arc<HttpConnection>>;

/// A connection with one version of its listener's configuration, as its requests share it.
pub(crate) struct HttpConnection {
    pub(crate) shared: Arc<ProxyShared>,
    pub(crate) worker: usize,
    pub(crate) config: Arc<HttpConfig>,
    /// The version of its policies. It stays if only the routes change.
    pub(crate) policy_version: u64,
    pub(crate) downstream: Downstream,
    /// The client's address, formatted once for all requests.
    pub(crate) peer_ip: HeaderValue,
    /// Cancelled when the connection should close after its current requests.
    pub(crate) drain: CancellationToken,
    /// Cancelled when the server of a captured connection is down. The connection then takes no new request, but has no
    /// drain timeout.
    pub(crate) upstream_down: CancellationToken,
    /// Whether the client's next `connect` is refused while that server is down.
    pub(crate) can_refuse: bool,
    pub(crate) activity: Arc<Activity>,
    pub(crate) pinned: Arc<PinnedConnections>,
    /// Only HTTP/2 has them.
    pub(crate) streams: ActiveStreams,
    /// Identifies the connection if it is that of a gRPC channel.
    pub(crate) channel: ChannelId,
    /// Only if the connection leads to one server: a called instance, or the workload of this sidecar.
    pub(crate) goaway: Option<Arc<GoawayRelay>>,
    /// The labels that the listener adds to metrics, if they are the same for all requests.
    pub(crate) tags: TagsId,
}

impl HttpConnection {
    pub(crate) fn drains(&self) -> bool {
        self.drain.is_cancelled() || self.upstream_down.is_cancelled()
    }

    /// How long the connection may be without a request, or its client may read nothing of a response.
    pub(crate) fn idle_timeout(&self) -> Duration {
        self.config.idle_timeout.unwrap_or(self.shared.limits.downstream_idle_timeout)
    }

    /// The route of a request of this connection.
    pub(super) fn route(&self, table: &RouteTable, head: &Parts) -> Option<Arc<Route>> {
        let request = RequestView::new(head, &self.downstream.info);
        match &self.downstream.destination {
            Some(destination) => table.route_to(&destination.authority, &request).cloned(),
            None => table.route(&request).cloned(),
        }
    }

    /// The gRPC channel in whose queue a request may wait. A gateway's clients have none: for them, the gateway is the server.
    pub(super) fn take_channel(&self, head: &mut Parts) -> Option<ChannelId> {
        let relayed = ChannelId::take(&mut head.headers).filter(|_| self.downstream.info.peer_identity.is_some());
        if head.version != Version::HTTP_2
            || self.config.is_edge_proxy
            || head.extensions.get::<ExceedsWindow>().is_some()
        {
            return None;
        }
        relayed.or_else(|| is_from_channel(&head.headers).then_some(self.channel))
    }

    /// A request of this connection, as filters see it.
    pub(super) fn filter_request<'a>(&'a self, head: &'a mut Parts) -> FilterRequest<'a> {
        let client = client_address(&head.headers, &self.config, &self.downstream);
        FilterRequest { head, connection: &self.downstream.info, client }
    }
}

/// Serves a connection until it closes.
pub(crate) async fn serve(versions: ConnectionVersions, mut socket: BufferedSocket) -> Result<(), BodyError> {
    let codec = versions.borrow().config.codec;
    let idle = versions.borrow().idle_timeout();
    let is_http2 = match codec {
        Codec::Http1 => false,
        Codec::Http2 => true,
        Codec::Auto => {
            socket.negotiated_h2() || timeout(idle, socket.starts_http2()).await.map_err(io::Error::from)??
        }
    };
    if is_http2 {
        // Boxed, so that HTTP/1.1 connections do not grow by it.
        Ok(Box::pin(http2_server::serve(versions, socket)).await?)
    } else {
        Ok(http1_server::serve(versions, socket).await?)
    }
}
