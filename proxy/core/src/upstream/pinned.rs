//! Connections that are pinned to one client. With NTLM and Negotiate, a server authenticates the connection and not
//! the request, so a proxy must not use it for another client (RFC 4559, section 6).

use std::sync::Arc;

use message::{
    Headers,
    known::{AUTHORIZATION, PROXY_AUTHORIZATION},
};
use parking_lot::Mutex;

use super::{Cluster, Endpoint, pool::Http1Connection};

/// Idle connections that one client's connection keeps. Beyond that, the oldest is closed.
const CONNECTIONS_MAX: usize = 8;

/// The idle connections to endpoints on which one client's connection has authenticated. They close with it.
#[derive(Default)]
pub(crate) struct PinnedConnections(Mutex<Vec<(Arc<Endpoint>, Box<Http1Connection>)>>);

impl PinnedConnections {
    /// The endpoint of `cluster` at which the client has authenticated.
    pub(crate) fn endpoint_in(&self, cluster: &Cluster) -> Option<Arc<Endpoint>> {
        let is_in_cluster = |own: &&Arc<Endpoint>| cluster.balancer.endpoints().any(|other| Arc::ptr_eq(own, other));
        self.0.lock().iter().map(|(endpoint, _)| endpoint).find(is_in_cluster).cloned()
    }

    pub(super) fn take(&self, endpoint: &Arc<Endpoint>) -> Option<Box<Http1Connection>> {
        let mut all = self.0.lock();
        let position = all.iter().position(|(own, _)| Arc::ptr_eq(own, endpoint))?;
        let (_, connection) = all.remove(position);
        connection.is_usable(&endpoint.connector).then_some(connection)
    }

    pub(super) fn put(&self, endpoint: Arc<Endpoint>, connection: Box<Http1Connection>) {
        let mut all = self.0.lock();
        if all.len() == CONNECTIONS_MAX {
            all.remove(0);
        }
        all.push((endpoint, connection));
    }
}

/// Whether a request authenticates its whole connection.
pub(super) fn has_connection_auth(headers: &Headers) -> bool {
    headers.get_all(AUTHORIZATION).chain(headers.get_all(PROXY_AUTHORIZATION)).any(|value| {
        let scheme = value.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        [&b"ntlm"[..], b"negotiate", b"kerberos"].iter().any(|name| scheme.eq_ignore_ascii_case(name))
    })
}
