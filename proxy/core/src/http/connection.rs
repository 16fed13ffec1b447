//! One HTTP connection of a client.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{Acquire, Release},
        },
    },
    time::Duration,
};

use filters::Malformed;
use http::HeaderValue;
use lua::Edits;
use message::{Headers, RequestHead};
use net::Activity;
use parking_lot::Mutex;
use telemetry::TagsId;
use tokio_util::sync::CancellationToken;
use xds::{HttpConfig, ListenerConfig};

use crate::{
    downstream::Downstream,
    upstream::{DownstreamId, PinnedConnections},
    worker::ProxyShared,
};

/// A connection with the latest configuration of its listener. Clones share it.
///
/// A new version wakes no task. The connection's own task publishes the version, and then polls or wakes its requests.
#[derive(Clone)]
pub(crate) struct ConnectionVersions {
    latest: Arc<LatestVersion>,
    /// The number of the version that this clone has seen last.
    seen: u64,
}

struct LatestVersion {
    number: AtomicU64,
    connection: Mutex<Arc<HttpConnection>>,
}

impl ConnectionVersions {
    pub(crate) fn new(first: Arc<HttpConnection>) -> Self {
        Self { latest: Arc::new(LatestVersion { number: AtomicU64::new(0), connection: Mutex::new(first) }), seen: 0 }
    }

    pub(crate) fn publish(&self, next: Arc<HttpConnection>) {
        *self.latest.connection.lock() = next;
        self.latest.number.fetch_add(1, Release);
    }

    pub(super) fn has_changed(&self) -> bool {
        self.latest.number.load(Acquire) != self.seen
    }

    /// Returns the latest version, and marks it as seen.
    pub(crate) fn latest(&mut self) -> Arc<HttpConnection> {
        self.seen = self.latest.number.load(Acquire);
        self.latest.connection.lock().clone()
    }
}

/// A connection with one version of its listener's configuration, as its requests share it.
pub(crate) struct HttpConnection {
    pub(crate) shared: Arc<ProxyShared>,
    pub(crate) worker: usize,
    pub(crate) listener: Arc<ListenerConfig>,
    /// The settings of the connection's filter chain.
    pub(crate) config: Arc<HttpConfig>,
    /// Finds the address of the original client, as the listener's role does it.
    pub(crate) client_address: fn(&Self, &Headers) -> Option<IpAddr>,
    /// The version of the listener's policies. The version stays the same if only the routes change.
    pub(crate) policy_version: u64,
    pub(crate) downstream: Arc<Downstream>,
    /// The `x-forwarded-client-cert` header, which passes the client's identity to endpoints.
    pub(crate) client_cert: Option<HeaderValue>,
    /// The client's address, formatted once for all requests.
    pub(crate) peer_ip: String,
    /// Cancelled when the connection should close after its current requests.
    pub(crate) drain: CancellationToken,
    pub(crate) activity: Arc<Activity>,
    pub(crate) id: DownstreamId,
    pub(crate) pinned: Arc<PinnedConnections>,
    /// The labels that the listener adds to metrics, if they are the same for all requests.
    pub(crate) tags: TagsId,
}

impl HttpConnection {
    /// The authority that chooses the service. On a captured connection, it comes from the address that the application
    /// has connected to, because `Host` may be untrusted input. Otherwise it is `host`.
    pub(super) fn called_authority<'a>(&'a self, host: &'a str) -> &'a str {
        self.downstream.destination.as_ref().map_or(host, |called| &called.authority)
    }

    /// [`HttpConfig::apply_edits`] with this proxy's limits.
    pub(super) fn apply_edits(&self, edits: &Edits, head: &mut RequestHead) -> Result<(), Malformed> {
        self.config.apply_edits(edits, head, self.shared.limits.uri_bytes_max)
    }

    /// How long the connection may be without a request, or its client may read nothing of a response.
    pub(crate) fn idle_timeout(&self) -> Duration {
        self.config.idle_timeout.unwrap_or(self.shared.limits.downstream_idle_timeout)
    }

    /// How long the connection may be without a request once it drains.
    pub(super) fn drain_idle_timeout(&self) -> Duration {
        self.shared.drain_times.idle_timeout(self.downstream.info.peer_identity.is_some())
    }

    /// Waits until the connection has been without a request for the [`Self::drain_idle_timeout`], counted from now.
    pub(super) async fn drain_idle(&self) {
        let limit = self.drain_idle_timeout();
        tokio::time::sleep(limit).await;
        self.activity.idle(limit).await;
    }
}
