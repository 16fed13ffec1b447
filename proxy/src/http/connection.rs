//! One HTTP connection of a client.

use std::{sync::Arc, time::Duration};

use http::HeaderValue;
use net::Activity;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use xds::{Codec, ConnectionInfo, HttpConfig};

use super::{body::BodyError, http2};
use crate::{
    capture::Destination,
    http1::{self, Wire},
    telemetry::{PeerLabelsId, TagsId, Telemetry},
    worker::Shared,
};

/// The client at the other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Downstream {
    pub(crate) info: ConnectionInfo,
    /// The `x-forwarded-client-cert` header that tells endpoints the client's identity.
    pub(crate) client_cert: Option<HeaderValue>,
    pub(crate) labels: PeerLabelsId,
    /// The workload that the client's sidecar announced last, and its labels.
    pub(crate) announced: Arc<Mutex<Option<(HeaderValue, PeerLabelsId)>>>,
    /// Where the client wanted to connect, if the proxy took over the connection.
    pub(crate) destination: Option<Destination>,
}

impl Downstream {
    /// The labels of the client that sent a request with this announcement.
    pub(crate) fn labels_of(&self, metadata: Option<HeaderValue>, telemetry: &Telemetry) -> PeerLabelsId {
        let Some(metadata) = metadata else { return self.labels };
        let mut last = self.announced.lock();
        if let Some((known, labels)) = &*last
            && *known == metadata
        {
            return *labels;
        }
        let labels = telemetry.announced(self.labels, &metadata).unwrap_or(self.labels);
        *last = Some((metadata, labels));
        labels
    }
}

/// A connection, as its requests share it.
pub(crate) struct HttpConnection {
    pub(crate) shared: Arc<Shared>,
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
        let (idle, peer) = (self.idle_timeout(), self.downstream.info.peer_address);
        let http2 = match self.config.codec {
            Codec::Http2 => Ok(true),
            Codec::Detect if wire.negotiated_h2() => Ok(true),
            Codec::Detect if !is_http1 => timeout(idle, wire.starts_http2()).await.ok()?,
            Codec::Detect | Codec::Http1 => Ok(false),
        };
        let result = match http2 {
            Ok(true) => http2::serve(Arc::new(self), wire).await.map(|()| None),
            Ok(false) => http1::serve(Arc::new(self), wire).await.map_err(BodyError::from),
            Err(error) => Err(error.into()),
        };
        result.inspect_err(|error| tracing::debug!(%peer, %error, "client connection ended")).ok()?
    }
}
