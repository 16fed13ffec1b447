//! One HTTP connection of a client.

use std::{io, sync::Arc, time::Duration};

use codecs::BufferedSocket;
use lua::Edits;
use message::RequestHead;
use net::Activity;
use telemetry::TagsId;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;
use xds::{Codec, HttpConfig, Malformed};

use super::{Role, http1_server, http2_server};
use crate::{body::BodyError, downstream::Downstream, upstream::PinnedConnections, worker::ProxyShared};

/// A connection with the latest configuration of its listener.
pub(super) type ConnectionVersions = watch::Receiver<Arc<HttpConnection>>;

/// A connection with one version of its listener's configuration, as its requests share it.
pub(crate) struct HttpConnection {
    pub(crate) shared: Arc<ProxyShared>,
    pub(crate) worker: usize,
    pub(crate) config: Arc<HttpConfig>,
    pub(crate) role: &'static Role,
    /// The version of its policies. It stays if only the routes change.
    pub(crate) policy_version: u64,
    pub(crate) downstream: Downstream,
    /// The client's address, formatted once for all requests.
    pub(crate) peer_ip: String,
    /// Cancelled when the connection should close after its current requests.
    pub(crate) drain: CancellationToken,
    pub(crate) activity: Arc<Activity>,
    pub(crate) account: net::Account,
    pub(crate) pinned: Arc<PinnedConnections>,
    /// The labels that the listener adds to metrics, if they are the same for all requests.
    pub(crate) tags: TagsId,
}

impl HttpConnection {
    /// [`HttpConfig::apply_edits`] with this proxy's limits.
    pub(super) fn apply_edits(&self, edits: &Edits, head: &mut RequestHead) -> Result<(), Malformed> {
        self.config.apply_edits(edits, head, self.shared.limits.uri_bytes_max)
    }

    /// How long the connection may be without a request, or its client may read nothing of a response.
    pub(crate) fn idle_timeout(&self) -> Duration {
        self.config.idle_timeout.unwrap_or(self.shared.limits.downstream_idle_timeout)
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
