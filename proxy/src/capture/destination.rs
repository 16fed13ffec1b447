//! The original destination of a captured connection, and its route.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use http::{Request, header::HOST};
use tokio::time::{sleep, timeout};
use types::names::{ALLOW_ANY_ROUTE, BLOCK_ALL_ROUTE, ClusterName};
use xds::{Action, ConnectionInfo, RequestView, Route, Routes};

use crate::{
    downstream::Destination, resolve::HostFailure, snapshot::Snapshot, tcp, upstream::Cluster, worker::ProxyShared,
};

/// Istio's names of the routes for hosts that the mesh does not know.
const UNKNOWN_HOSTS: [&str; 2] = [ALLOW_ANY_ROUTE, BLOCK_ALL_ROUTE];
/// How often a host without endpoints is checked.
const ENDPOINT_INTERVAL: Duration = Duration::from_millis(20);

/// The host's port as the mesh declares it.
fn declared<'a>(snapshot: &'a Snapshot, destination: &Destination) -> Option<&'a Arc<Cluster>> {
    let Destination::Host(host, port) = destination else { return None };
    snapshot.clusters.get(&*ClusterName::Outbound { port: *port, subset: "", host }.to_string())
}

/// Waits for a while if a mesh host has no endpoint yet. Its programs may have been started together with this one.
pub(crate) async fn await_endpoint(shared: &ProxyShared, destination: &Destination) {
    if shared.load_host(&destination.to_string()).await.is_err() {
        return;
    }
    let is_unserved = || {
        let snapshot = shared.snapshot.load();
        declared(&snapshot, destination)
            .is_some_and(|cluster| cluster.config.requested().is_none() && cluster.health().0 == 0)
    };
    let served = async {
        while is_unserved() {
            sleep(ENDPOINT_INTERVAL).await;
        }
    };
    // Without an endpoint, the connection or its requests fail as usual.
    let _served = timeout(shared.limits.captured_endpoint_timeout, served).await;
}

/// Whether the mesh knows that the destination takes no HTTP requests.
pub(crate) fn is_declared_tcp(shared: &ProxyShared, routes: &Routes, destination: &Destination) -> bool {
    let authority = destination.to_string();
    shared.snapshot.load().route_table(routes, &authority).is_some_and(|table| !table.has_requests(&authority))
}

/// The cluster of a connection that carries no HTTP. It has the route that `CONNECT` would have: to the name in its SNI, if the mesh knows that name, or else to its destination.
pub(crate) async fn tcp_cluster(
    shared: &ProxyShared,
    routes: &Routes,
    destination: &Destination,
    server_name: Option<&str>,
    client: &ConnectionInfo,
) -> Result<Arc<Cluster>, tcp::Failure> {
    let by_name = match server_name {
        Some(name) => connect_route(shared, routes, &format!("{name}:{}", destination.port()), client).await?,
        None => None,
    };
    let route = match by_name.filter(|route| !UNKNOWN_HOSTS.contains(&&*route.name)) {
        None => connect_route(shared, routes, &destination.to_string(), client).await?,
        known => known,
    };
    let Some(Action::Forward(forward)) = route.as_ref().map(|route| &route.action) else {
        return Err(tcp::Failure::NoRoute);
    };
    let cluster = tcp::cluster(shared, &forward.target().cluster)?;
    Ok(original_cluster(shared, cluster, destination, client.local_address).await?)
}

/// The route of `CONNECT` to this host and port.
async fn connect_route(
    shared: &ProxyShared,
    routes: &Routes,
    authority: &str,
    client: &ConnectionInfo,
) -> Result<Option<Arc<Route>>, HostFailure> {
    let snapshot = shared.load_host(authority).await?;
    let Ok(request) = Request::connect(authority).header(HOST, authority).body(()) else { return Ok(None) };
    let (head, ()) = request.into_parts();
    Ok(snapshot.route_table(routes, authority).and_then(|table| table.route(&RequestView::new(&head, client))).cloned())
}

/// The cluster itself, or if it has no endpoints of its own, one for the original destination. `own` is the address
/// where the proxy accepted the connection.
///
/// # Errors
/// The destination's address cannot be found.
pub(crate) async fn original_cluster(
    shared: &ProxyShared,
    cluster: Arc<Cluster>,
    destination: &Destination,
    own: SocketAddr,
) -> Result<Arc<Cluster>, HostFailure> {
    let Some(family) = cluster.config.requested() else { return Ok(cluster) };
    let snapshot = shared.load_host(&destination.to_string()).await?;
    let declared = declared(&snapshot, destination).cloned();
    match declared.filter(|declared| declared.config.requested().is_none()) {
        Some(declared) => Ok(declared),
        None => shared.requested_hosts.cluster(&cluster.config, family, &destination.to_string(), own).await,
    }
}
