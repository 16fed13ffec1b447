//! One HTTP connection of a client.

use std::{sync::Arc, time::Duration};

use net::Activity;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use xds::{Codec, HttpConfig};

use super::{http1_server, http2};
use crate::{body::BodyError, downstream::Downstream, http1::Wire, telemetry::TagsId, worker::ProxyShared};

/// A connection, as its requests share it.
pub(crate) struct HttpConnection {
    pub(crate) shared: Arc<ProxyShared>,
    pub(crate) worker: usize,
    pub(crate) config: Arc<HttpConfig>,
    pub(crate) downstream: Downstream,
    /// Cancelled when the connection should close after its current requests.
    pub(crate) drain: CancellationToken,
    pub(crate) activity: Arc<Activity>,
    /// The labels that the listener adds to metrics, if they are the same for all requests.
    pub(crate) tags: TagsId,
}

impl HttpConnection {
    pub(crate) fn drains(&self) -> bool {
        self.drain.is_cancelled()
    }

    /// How long the connection may be without a request, or its client may read nothing of a response.
    pub(crate) fn idle_timeout(&self) -> Duration {
        self.config.idle_timeout.unwrap_or(self.shared.limits.downstream_idle_timeout)
    }

    /// Serves the connection until it closes. An HTTP/1.1 connection that is idle when it drains is returned instead.
    /// `is_http1`: it was returned before.
    pub(crate) async fn serve(self, mut wire: Wire, is_http1: bool) -> Option<Wire> {
        let idle = self.idle_timeout();
        let peer = self.downstream.info.peer_address;
        let http2 = match self.config.codec {
            Codec::Http2 => Ok(true),
            Codec::Detect if wire.negotiated_h2() => Ok(true),
            Codec::Detect if !is_http1 => timeout(idle, wire.starts_http2()).await.ok()?,
            Codec::Detect | Codec::Http1 => Ok(false),
        };
        let result = match http2 {
            Ok(true) => http2::serve(Arc::new(self), wire).await.map(|()| None),
            Ok(false) => http1_server::serve(Arc::new(self), wire).await.map_err(BodyError::from),
            Err(error) => Err(error.into()),
        };
        result.inspect_err(|error| tracing::debug!(%peer, %error, "client connection ended")).ok()?
    }
}
