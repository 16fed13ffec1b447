//! Decides whether the current routes have revoked the access of an open connection or request.
//!
//! - Access is revoked if `REGISTRY_ONLY` blocks the destination, if a gateway has no route for it, or if its route
//!   still names a backend that has lost its `ReferenceGrant` or its `ServiceEntry`.
//! - A gateway's route that always responds with a client error revokes the access of long-lived requests.
//! - A route to another cluster, a redirect, any other direct response and a missing Service revoke nothing.
//! - A route table that is missing, not loaded or warming revokes nothing. Its arrival starts the next check.

use std::sync::Arc;

use filters::RequestView;
use http::Method;
use message::Headers;
use types::names::{BLACK_HOLE_CLUSTER, BLOCK_ALL_ROUTE, ClusterName, REVOKED_BACKEND_PREFIX, service_of_host};
use xds::{Action, RouteTable, Routes, TcpConfig};

use super::{Snapshot, host_of_authority, host_of_table};

impl Snapshot {
    /// Whether a sidecar's request or tunnel to `authority`, which uses `cluster`, must be aborted.
    pub(crate) fn revokes_egress(&self, routes: &Routes, method: &Method, authority: &str, cluster: &str) -> bool {
        let Some((base, table)) = self.active_tables(routes, authority) else { return false };
        // The egress policy depends on nothing else of a request.
        let headers = Headers::default();
        let request = RequestView {
            method,
            scheme: "http",
            authority,
            path: "/",
            query: None,
            headers: &headers,
            ambiguous_path: None,
            claims: None,
        };
        let is_blocked = table
            .route(&request)
            .is_some_and(|route| &*route.name == BLOCK_ALL_ROUTE && matches!(route.action, Action::DirectResponse(_)));
        // Under `ALLOW_ANY`, the same route serves the names of missing Services.
        (is_blocked && !base.allows_any()) || (table.clusters.contains(cluster) && self.lacks_external_host(cluster))
    }

    /// Whether a gateway's request, which uses `cluster`, must be aborted.
    /// A route that responds with a client error aborts only a request that `is_long_lived`.
    pub(crate) fn revokes_request(
        &self,
        routes: &Routes,
        request: &RequestView<'_>,
        cluster: &str,
        is_long_lived: bool,
    ) -> bool {
        let Some((_, table)) = self.active_tables(routes, request.authority) else { return false };
        let Some(route) = table.route(request).filter(|route| !(is_long_lived && route.denies())) else { return true };
        host_of_cluster(cluster).is_some_and(|host| route.revoked_hosts.iter().any(|revoked| revoked == host))
            || (table.clusters.contains(cluster) && self.lacks_external_host(cluster))
    }

    /// Whether a connection of a TCP listener, which uses `cluster`, must be aborted.
    pub(crate) fn revokes_connection(&self, config: &TcpConfig, cluster: &str) -> bool {
        if config.has_cluster(cluster) {
            return self.lacks_external_host(cluster);
        }
        let is_revoked = |host: &str| config.has_cluster(&format!("{REVOKED_BACKEND_PREFIX}{host}"));
        config.has_cluster(BLACK_HOLE_CLUSTER) || host_of_cluster(cluster).is_some_and(is_revoked)
    }

    /// The listener's table and that of `authority`, unless one of them is about to be replaced.
    fn active_tables<'a>(&'a self, routes: &'a Routes, authority: &str) -> Option<(&'a RouteTable, &'a RouteTable)> {
        // The host's table is looked up first, which marks the host as used. So the next eviction prefers hosts without
        // open connections.
        let table = self.route_table(routes, authority).map(Arc::as_ref)?;
        let Routes::Rds(name, _) = routes else { return Some((table, table)) };
        let base = self.routes.get(name).map(Arc::as_ref)?;
        let host = host_of_authority(authority);
        let is_warming = self.warming_tables.iter().any(|other| other == name || host_of_table(other) == Some(host));
        (!is_warming).then_some((base, table))
    }

    /// Whether the cluster was for a port of a `ServiceEntry` that the proxy no longer has.
    fn lacks_external_host(&self, cluster: &str) -> bool {
        if self.clusters.contains_key(cluster) {
            return false;
        }
        let Some(ClusterName::Outbound { port, host, .. }) = ClusterName::parse(cluster) else { return false };
        let all_endpoints = ClusterName::Outbound { port, subset: "", host }.to_string();
        service_of_host(host).is_none() && !self.clusters.contains_key(all_endpoints.as_str())
    }
}

fn host_of_cluster(cluster: &str) -> Option<&str> {
    ClusterName::parse(cluster)?.host()
}
