//! The route of a captured connection.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use filters::{ConnectionInfo, RequestView};
use http::{Method, Request, header::HOST};
use tokio::time::{sleep, timeout};
use types::{
    names::{ALLOW_ANY_ROUTE, BLOCK_ALL_ROUTE, PASSTHROUGH_CLUSTER, TCP_ONLY_ROUTE},
    virtual_ip,
};
use xds::{Action, Route, Routes};

use super::ApplicationState;
use crate::{
    downstream::Destination,
    tcp::{self, ConnectAttempt},
    upstream::{Cluster, Endpoint, HostFailure},
    worker::ProxyShared,
};

/// Istio's names of the routes for hosts outside the service registry.
const UNKNOWN_HOSTS: [&str; 2] = [ALLOW_ANY_ROUTE, BLOCK_ALL_ROUTE];
const HTTP_PORT: u16 = 80;
/// How often a host without endpoints is checked.
const ENDPOINT_INTERVAL: Duration = Duration::from_millis(20);

/// The server name that a client requests: `Host` or SNI.
#[derive(Clone, Copy)]
pub(crate) enum RequestedName<S> {
    /// The `Host` header. If the application is a reverse proxy, an untrusted client may have chosen it.
    Host(S),
    ServerName(S),
}

impl RequestedName<String> {
    pub(crate) fn as_deref(&self) -> RequestedName<&str> {
        match self {
            Self::Host(name) => RequestedName::Host(name.as_str()),
            Self::ServerName(name) => RequestedName::ServerName(name.as_str()),
        }
    }
}

/// The routes of one connection of a captured application.
#[derive(Clone, Copy)]
pub(crate) struct CapturedRoutes<'a> {
    pub(crate) shared: &'a ProxyShared,
    pub(crate) state: &'a ApplicationState,
    pub(crate) routes: &'a Routes,
    pub(crate) client: &'a ConnectionInfo,
}

impl CapturedRoutes<'_> {
    /// Loads the routes of the destination by on-demand xDS, which may show that its address belongs to the mesh. In a
    /// pod, an address with routes needs no hostname, and is treated as a virtual IP.
    ///
    /// # Errors
    /// Outside a pod: the address may be an instance's, and the control plane does not respond.
    pub(crate) async fn loaded(self, destination: &Destination) -> Result<Destination, HostFailure> {
        self.state.used.record(destination.host());
        let Some(address) = destination.address else { return Ok(destination.clone()) };
        let routes = self.shared.load_host(&destination.authority).await;
        if !self.state.is_in_pod {
            routes.inspect_err(|error| tracing::warn!(%error, "connection refused"))?;
            return Ok(self.state.destination(self.shared, address));
        }
        if routes.is_ok() && !self.is_known(&destination.authority).await {
            return Ok(destination.clone());
        }
        let mut loaded = self.state.destination(self.shared, address);
        loaded.address = None;
        Ok(loaded)
    }

    /// Gives an address outside the mesh the first of its [possible names](possible_names) that the mesh has routes
    /// for.
    pub(crate) async fn named(self, destination: &Destination, requested: Option<RequestedName<&str>>) -> Destination {
        let Some(address) = destination.address else { return destination.clone() };
        let resolved = self.state.resolved.get(&address.ip()).unwrap_or_default();
        let candidates = possible_names(&resolved, requested);
        if candidates.is_empty() || self.is_known(&destination.authority).await {
            return destination.clone();
        }
        for name in candidates {
            let named = Destination::of_named_address(name, address);
            if self.is_known(&named.authority).await
                && !self.is_service(name)
                // The application may have the address from `/etc/hosts`, or from before this proxy started.
                && (resolved.iter().any(|known| **known == *name) || Box::pin(self.state.resolver.resolves_to(name, address.ip())).await)
            {
                return named;
            }
        }
        destination.clone()
    }

    /// Whether an open TCP connection, which uses `cluster`, may continue. Its address may get another name for that: a
    /// `ServiceEntry` that comes together with `REGISTRY_ONLY` keeps the connections that have passed through to its
    /// host.
    pub(crate) async fn still_allows(
        self,
        destination: &mut Destination,
        requested: Option<RequestedName<&str>>,
        cluster: &str,
    ) -> bool {
        let is_revoked = |to: &Destination| {
            self.shared.snapshot.load().revokes_egress(self.routes, &Method::CONNECT, &to.authority, cluster)
        };
        if self.is_host_loopback(destination) || !is_revoked(destination) {
            return true;
        }
        let Some(address) = destination.address else { return false };
        *destination = self.named(&self.state.destination(self.shared, address), requested).await;
        !is_revoked(destination)
    }

    /// Whether an address that has no name can only be a virtual IP. If it passed through, plaintext for the mesh would
    /// reach the default gateway.
    fn is_virtual_ip(self, destination: &Destination) -> bool {
        let Some(IpAddr::V4(ip)) = destination.address.map(|address| address.ip()) else { return false };
        // A Kubernetes cluster may use the range of virtual IPs for its pods.
        virtual_ip::contains(ip) && !self.state.is_in_pod && self.state.resolved.get(&IpAddr::V4(ip)).is_none()
    }

    /// Whether the destination is an allowed port of the host's loopback. Neither the egress policy nor an egress proxy
    /// applies there.
    fn is_host_loopback(self, destination: &Destination) -> bool {
        let is_allowed = |port| self.state.sockets.iter().any(|sockets| sockets.host_loopback_ports.contains(&port));
        destination.address.is_some_and(|address| address.ip() == Ipv4Addr::LOCALHOST && is_allowed(address.port()))
    }

    /// A Service has only its virtual IP, whatever the upstream DNS returns for its short name. In a pod, the cluster's
    /// DNS gives an `ExternalName` Service the addresses of its target.
    fn is_service(self, name: &str) -> bool {
        let snapshot = self.shared.snapshot.load();
        let found = self.state.names.find(&snapshot, name).filter(|name| name.is_service);
        // If the cluster's DNS has resolved a clusterset host, another controller, such as Submariner, serves that
        // address.
        let is_kubernetes_name =
            |host| snapshot.services().is_in_cluster_dns(host) || types::names::is_in_clusterset(host);
        found.as_ref().is_some_and(|name| !self.state.is_in_pod || is_kubernetes_name(&name.host))
    }

    /// Whether the destination is a Service, with a port that neither it nor a route has.
    pub(super) async fn is_closed_port(self, destination: &Destination) -> bool {
        destination.address.is_none()
            && !self.is_known(&destination.authority).await
            && self.is_service(destination.host())
            && self.shared.snapshot.load().services().port(destination.host(), destination.port).is_none()
    }

    /// The clusters whose endpoints decide whether `connect` succeeds on a port that may carry HTTP. An application
    /// that waits for a port to open, or fails over to another server, has to be refused. `None` if the proxy may
    /// respond without them.
    pub(super) async fn backends(self, destination: &Destination) -> Option<Vec<Arc<Cluster>>> {
        if !destination.is_instance() {
            return self.service_backends(destination);
        }
        let routed = self.routed_cluster(destination).await.ok()?;
        destination.instance_in(&routed.config.name).map(|_| vec![routed])
    }

    /// The clusters of all routes to a virtual IP, at least one. `None` if a route has a local reply.
    fn service_backends(self, destination: &Destination) -> Option<Vec<Arc<Cluster>>> {
        let snapshot = self.shared.snapshot.load();
        let table =
            snapshot.route_table(self.routes, &destination.authority).filter(|_| destination.address.is_none())?;
        let mut clusters = Vec::new();
        for route in table.routes_of(&destination.authority) {
            let (Action::Forward(forward), None) = (&route.action, route.filters.injected_abort()) else { return None };
            for (entry, _) in forward.weights() {
                let cluster = snapshot.clusters.get(&entry.cluster)?;
                if !clusters.iter().any(|known| Arc::ptr_eq(known, cluster)) {
                    clusters.push(cluster.clone());
                }
            }
        }
        // A dynamic forward proxy cluster has no endpoints of its own.
        let has_own_endpoints = clusters.iter().all(|one| one.config.dynamic_forward_proxy_family().is_none());
        (has_own_endpoints && !clusters.is_empty()).then_some(clusters)
    }

    /// Whether the mesh has routes of its own for requests or connections to this host and port.
    pub(super) async fn is_known(self, authority: &str) -> bool {
        for method in [Method::GET, Method::CONNECT] {
            let route = self.route(method, authority).await;
            if !route.is_ok_and(|route| route.is_some_and(|route| UNKNOWN_HOSTS.contains(&&*route.name))) {
                return true;
            }
        }
        false
    }

    /// Whether the proxy must not parse HTTP in a connection: its port is declared as TCP, or it only passes through.
    pub(crate) async fn is_opaque(self, destination: &Destination) -> bool {
        let Ok(snapshot) = self.shared.load_host(&destination.authority).await else { return false };
        let table = snapshot.route_table(self.routes, &destination.authority);
        if table.is_some_and(|table| !table.has_requests(&destination.authority)) {
            return true;
        }
        // A wildcard, a CIDR range, or a host that only a VirtualService names, shares its virtual host with the routes
        // of others.
        let name = async |method| Some(self.route(method, &destination.authority).await.ok()??.name.clone());
        if name(Method::GET).await.is_some_and(|name| &*name == TCP_ONLY_ROUTE || UNKNOWN_HOSTS.contains(&&*name))
            && name(Method::CONNECT).await.is_some_and(|name| !UNKNOWN_HOSTS.contains(&&*name))
        {
            return true;
        }
        // With an egress proxy, unknown hosts have another cluster.
        let cluster = self.routed_cluster(destination).await;
        let passes_through = cluster.is_ok_and(|cluster| cluster.config.dynamic_forward_proxy_family().is_some());
        (passes_through || self.is_virtual_ip(destination)) && !self.is_known(&destination.authority).await
    }

    /// Whether a destination has HTTP routes, and an endpoint or a local reply. Without either, `CONNECT` has to fail,
    /// as `connect` would.
    pub(crate) async fn may_serve_requests(self, destination: &Destination) -> bool {
        self.shared.load_host(&destination.authority).await.is_ok()
            && self.is_known(&destination.authority).await
            && !self.is_opaque(destination).await
            && self.service_backends(destination).is_none_or(|all| !all.iter().all(|one| has_no_endpoints(one)))
    }

    /// Waits for a while if a mesh host has no endpoint yet. Its workloads may have been started together with this
    /// one. An instance has been an endpoint before, or the application would not have its address.
    pub(crate) async fn await_endpoint(self, destination: &Destination) {
        if destination.address.is_some()
            || self.shared.load_host(&destination.authority).await.is_err()
            || destination.is_instance()
        {
            return;
        }
        let is_empty = || {
            if let Some(clusters) = self.service_backends(destination) {
                return clusters.iter().all(|cluster| has_no_endpoints(cluster));
            }
            let snapshot = self.shared.snapshot.load();
            let declared = snapshot.services().port(destination.host(), destination.port);
            declared.is_some_and(|port| has_no_endpoints(&port.cluster))
        };
        let served = async {
            while is_empty() {
                sleep(ENDPOINT_INTERVAL).await;
            }
        };
        // Without an endpoint, the connection or its requests fail as usual.
        let _served = timeout(self.shared.limits.captured_endpoint_timeout, served).await;
    }

    /// Connects to the server of a connection that carries no HTTP.
    pub(crate) async fn connect(self, destination: &Destination) -> ConnectAttempt {
        self.connect_to(self.cluster(destination).await, destination).await
    }

    pub(super) async fn connect_to(
        self,
        cluster: Result<Arc<Cluster>, tcp::Failure>,
        to: &Destination,
    ) -> ConnectAttempt {
        let instance = cluster.as_ref().ok().and_then(|cluster| to.instance_in(&cluster.config.name));
        ConnectAttempt::connect(cluster, instance, self.client).await
    }

    /// The cluster for a captured connection that carries no HTTP.
    pub(super) async fn cluster(self, destination: &Destination) -> Result<Arc<Cluster>, tcp::Failure> {
        Ok(original_dst_cluster(self.shared, self.routed_cluster(destination).await?, destination, self.client).await?)
    }

    /// The cluster that the routes choose for a TCP connection, which is routed as a `CONNECT` request would be.
    async fn routed_cluster(self, destination: &Destination) -> Result<Arc<Cluster>, tcp::Failure> {
        if self.is_host_loopback(destination) {
            return tcp::cluster(self.shared, &PASSTHROUGH_CLUSTER.into());
        }
        let route = self.route(Method::CONNECT, &destination.authority).await?;
        let route = route.filter(|route| &*route.name != ALLOW_ANY_ROUTE || !self.is_virtual_ip(destination));
        let Some(Action::Forward(forward)) = route.as_ref().map(|route| &route.action) else {
            return Err(tcp::Failure::NoRoute);
        };
        tcp::cluster(self.shared, destination.cluster(&forward.pick_cluster(None).1.cluster))
    }

    async fn route(self, method: Method, authority: &str) -> Result<Option<Arc<Route>>, HostFailure> {
        let snapshot = self.shared.load_host(authority).await?;
        let target = if method == Method::CONNECT { authority } else { "/" };
        let request = Request::builder().method(method).uri(target).header(HOST, authority).body(());
        let Ok((head, ())) = request.map(Request::into_parts) else { return Ok(None) };
        let table = snapshot.route_table(self.routes, authority);
        Ok(table.and_then(|table| table.route(&RequestView::new(&head.into(), self.client))).cloned())
    }
}

/// The endpoints of a cluster that can serve a destination: the called instance, or else all.
pub(super) fn endpoints_for<'a>(
    cluster: &'a Cluster,
    to: &Destination,
) -> impl Iterator<Item = &'a Arc<Endpoint>> + use<'a> {
    let instance = to.instance_in(&cluster.config.name);
    let all = instance.is_none().then(|| cluster.balancer.endpoints());
    instance.and_then(|instance| cluster.instance(instance)).into_iter().chain(all.into_iter().flatten())
}

fn has_no_endpoints(cluster: &Cluster) -> bool {
    cluster.config.dynamic_forward_proxy_family().is_none() && cluster.balancer.endpoints().next().is_none()
}

/// The requested name, else those that the application has looked up for the address. The latest overrides a `Host`
/// that is none of them.
fn possible_names<'a>(looked_up: &'a [Arc<str>], requested: Option<RequestedName<&'a str>>) -> Vec<&'a str> {
    let looked_up: Vec<_> = looked_up.iter().map(|name| &**name).collect();
    match requested {
        Some(RequestedName::ServerName(name)) => vec![name],
        Some(RequestedName::Host(name)) if looked_up.is_empty() || looked_up.contains(&name) => vec![name],
        Some(RequestedName::Host(_)) => looked_up.into_iter().take(1).collect(),
        None => looked_up,
    }
}

/// The cluster itself, or for a dynamic forward proxy cluster, one for the original destination.
///
/// # Errors
/// The destination's address cannot be found, or is on the host's loopback.
pub(crate) async fn original_dst_cluster(
    shared: &ProxyShared,
    cluster: Arc<Cluster>,
    destination: &Destination,
    client: &ConnectionInfo,
) -> Result<Arc<Cluster>, HostFailure> {
    let Some(family) = cluster.config.dynamic_forward_proxy_family() else { return Ok(cluster) };
    // TLS needs the hostname, and has its own default port.
    let originates_tls = matches!(cluster.config.transport, xds::Transport::Origination(_));
    let authority = match destination.address {
        _ if originates_tls && destination.port == HTTP_PORT => destination.host().to_owned(),
        Some(address) if !originates_tls => address.to_string(),
        _ => destination.authority.to_string(),
    };
    // A captured application never reaches loopback this way, and its connection has the server's address in place of
    // the listener's.
    let proxy = &shared.dynamic_forward_proxy;
    let own = if proxy.allows_loopback { client.local_address } else { (Ipv4Addr::UNSPECIFIED, 0).into() };
    // A ServiceEntry may allow only the address that was called.
    let fallback_ip = destination.fallback_ip.filter(|_| &*cluster.config.name == PASSTHROUGH_CLUSTER);
    proxy.cluster(&cluster.config, family, &authority, fallback_ip, own).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_header_only_chooses_among_the_applications_own_lookups() {
        let looked_up = ["a.bank.test".into(), "www.test".into()];
        assert_eq!(possible_names(&looked_up, Some(RequestedName::Host("www.test"))), ["www.test"]);
        assert_eq!(possible_names(&looked_up, Some(RequestedName::Host("admin.bank.test"))), ["a.bank.test"]);
        assert_eq!(possible_names(&[], Some(RequestedName::Host("admin.bank.test"))), ["admin.bank.test"]);
        // The egress policy has to allow the name that the server selects its site by.
        assert_eq!(possible_names(&looked_up, Some(RequestedName::ServerName("other.test"))), ["other.test"]);
    }
}
