//! Transparent proxying: handles the redirected traffic of an unmodified application.
//!
//! Owns: the virtual IPs that mesh hostnames have for the application, its DNS server, and the connections that were
//!       opened before the application's TCP handshake completed.
//! In:   connections that the kernel redirects to the proxy, and the application's DNS queries.
//! Out:  the original destination of each connection and datagram.
//!
//! - The proxy stays in the host's network namespace. If the application has its own, the sockets were created there.
//! - The address that the application has connected to chooses the service. `Host` and SNI only choose among the names
//!   that DNS gives that address.
//! - A mesh hostname gets a virtual IP in 240.0.0.0/4. An instance has its real address [where it can](real_addresses).
//!   All other names keep theirs.
//! - Which instance a real address belongs to follows from the snapshot, not from the application's earlier
//!   connections.
//! - In a Kubernetes pod, the names and addresses of the cluster come first: see [`pod`].
//! - A connection to an address outside the mesh is passed through as it is, unless the outbound traffic policy is
//!   `REGISTRY_ONLY`.

mod destination;
mod dns_proxy;
mod egress;
mod pod;
mod real_addresses;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr, TcpListener as StdListener},
    sync::Arc,
    time::{Duration, Instant},
};

use agent::{Application, Capture, Config, HotRestart, WorkloadNetwork};
use arc_swap::ArcSwapOption;
use dns::{EndedSearches, Resolver};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use rand::seq::IndexedRandom;
use socket2::SockRef;
use tokio::net::TcpStream;
use xds::{EndpointConfig, HttpConfig, ListenerConfig};

use self::dns_proxy::MeshNames;
use crate::{downstream::Destination, snapshot::UsedHosts, tcp::ConnectAttempt, worker::ProxyShared};

pub use self::egress::{ConnectDecision, Egress, Unreachable};
pub(crate) use self::{
    destination::{CapturedRoutes, RequestedName, original_dst_cluster},
    dns_proxy::serve_dns,
};

/// Addresses outside the mesh whose names are kept, and the names of each.
const RESOLVED_ADDRESSES_MAX: usize = 4_096;
const RESOLVED_NAMES_MAX: usize = 8;
const HTTP_SERVICES_MAX: usize = 1_024;
/// A connection that was opened for a SYN is closed if the application's connection does not arrive in this time.
const PRECONNECTED_TIMEOUT: Duration = Duration::from_secs(10);

/// The destination that a connection had before the kernel's NAT redirected it. `None` if it was not redirected.
pub(crate) fn redirected_from(stream: &TcpStream) -> Option<SocketAddr> {
    let local = net::canonical(stream.local_addr().ok()?);
    let socket = SockRef::from(stream);
    let original = if local.is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };
    original.ok()?.as_socket().map(net::canonical).filter(|original| *original != local)
}

/// What the proxy knows of an application's outbound connections.
pub(crate) struct ApplicationState {
    /// The sockets for redirected traffic. `None` if the application is not captured, and only opens tunnels by
    /// `CONNECT`.
    sockets: Option<Arc<Capture>>,
    hot_restart: HotRestart,
    is_in_pod: bool,
    /// Whether the application gets its virtual IPs in their IPv6 form.
    is_ipv6_only: bool,
    /// The application, if it has inbound ports and this process has started it. `None` in the new process of a hot
    /// restart.
    application: Option<Application>,
    network: WorkloadNetwork,
    names: MeshNames,
    searches: EndedSearches,
    resolver: Resolver,
    /// The application's own addresses, each with the ports that it serves.
    own_ports: Vec<SocketAddr>,
    /// The host's address as the application sees it.
    host_address: Option<IpAddr>,
    /// The names that the system's DNS servers have resolved to an address, the latest first. Applications keep
    /// addresses beyond their TTL, so an entry does not expire.
    resolved: Cache<IpAddr, Vec<Arc<str>>>,
    /// In a dual-stack pod: the IPv4 address that each name was last resolved to.
    ipv4_by_name: Option<Cache<Arc<str>, IpAddr>>,
    used: UsedHosts,
    /// The authorities that the application has sent HTTP to. A refused connection to one counts as a failed request.
    /// Otherwise the SLO of a service without instances would stay green. No routing decision reads it.
    pub(crate) http_services: Cache<Arc<str>, ()>,
    /// The HTTP configuration of the listener for the application's connections.
    listener: ArcSwapOption<HttpConfig>,
    /// The connections that were opened during the application's TCP handshake, by its source address and its
    /// destination.
    preconnected: Mutex<HashMap<(SocketAddr, SocketAddr), (Instant, ConnectAttempt)>>,
}

impl ApplicationState {
    /// `None` if the proxy has no listener for the application's outbound connections.
    pub(crate) fn new(config: &Config, resolver: &Resolver) -> Option<Arc<Self>> {
        config.http_outbound?;
        let host_address = config.inbound_upstream.as_ref().map(|upstream| IpAddr::from(upstream.destination));
        let own_ports = config.inbound.iter().filter_map(|port| Some(SocketAddr::new(host_address?, port.app_port)));
        let server =
            config.application.as_ref().filter(|_| config.has_inbound() && !config.hot_restart.is_taking_over());
        Some(Arc::new(Self {
            application: server.cloned(),
            network: WorkloadNetwork::new(config),
            sockets: config.capture.clone(),
            hot_restart: config.hot_restart.clone(),
            is_in_pod: config.is_in_pod(),
            is_ipv6_only: config.is_ipv6_only(),
            names: MeshNames::new(config),
            searches: EndedSearches::new(&config.namespace, &config.cluster_domain),
            resolver: resolver.clone(),
            own_ports: own_ports.collect(),
            host_address,
            resolved: Cache::new(RESOLVED_ADDRESSES_MAX),
            ipv4_by_name: config.second_address.map(|_| Cache::new(RESOLVED_ADDRESSES_MAX)),
            used: UsedHosts::new(),
            http_services: Cache::new(HTTP_SERVICES_MAX),
            listener: ArcSwapOption::empty(),
            preconnected: Mutex::default(),
        }))
    }

    /// Whether the kernel redirects the application's connections to the proxy.
    pub(crate) fn is_captured(&self) -> bool {
        self.sockets.is_some()
    }

    /// The listening sockets to which the kernel redirects the application's connections.
    pub(crate) fn listeners(&self) -> io::Result<Vec<StdListener>> {
        self.sockets.iter().flat_map(|sockets| &sockets.connections).map(StdListener::try_clone).collect()
    }

    /// Records the HTTP configuration of the listener for the application's connections.
    pub(crate) fn configure(&self, listener: &ListenerConfig) {
        self.listener.store(listener.only_chain().and_then(|chain| chain.http().cloned()));
    }

    /// Whether the listeners are in the application's own network namespace, which no other application uses.
    pub(crate) fn has_network_namespace(&self) -> bool {
        self.sockets.as_ref().is_some_and(|capture| capture.sockets.is_some())
    }

    /// The address that the application has connected to. `None` if that is the proxy's own port on the host.
    pub(crate) fn original_dst(&self, stream: &TcpStream) -> Option<SocketAddr> {
        self.sockets.as_ref()?;
        // In the application's own network namespace, TPROXY redirects connections, so the local address is the
        // original destination.
        let mut original =
            if self.has_network_namespace() { stream.local_addr().ok() } else { redirected_from(stream) }?;
        if self.is_in_pod {
            original.set_ip(types::virtual_ip::canonical(original.ip()));
        }
        Some(original)
    }

    /// What an address maps to: a mesh hostname, an instance, or itself.
    pub(crate) fn destination(&self, shared: &ProxyShared, address: SocketAddr) -> Destination {
        let snapshot = shared.snapshot.load();
        let v4 = if let SocketAddr::V4(v4) = address { Some(v4) } else { None };
        if let Some(name) = v4.and_then(|v4| self.names.at(&snapshot, *v4.ip())) {
            return name.destination(address.port());
        }
        let in_mesh = if self.is_in_pod {
            self.headless_instance(snapshot.services(), address)
        } else {
            self.instance_at(&snapshot, address)
        };
        in_mesh.unwrap_or_else(|| {
            let mut destination = Destination::of_address(address);
            destination.fallback_ip = self.fallback_ip(address.ip());
            destination
        })
    }

    /// A pod's proxy accepts every connection, so the application cannot fall back from IPv6 to IPv4 by itself.
    /// All names of an address must agree on its fallback, or the owner of one name could divert the calls of another.
    fn fallback_ip(&self, address: IpAddr) -> Option<IpAddr> {
        let by_name = self.ipv4_by_name.as_ref().filter(|_| address.is_ipv6())?;
        let names = self.resolved.get(&address)?;
        let fallback = by_name.get(names.first()?).filter(|ip| types::special_address_kind(*ip).is_none())?;
        names.iter().all(|name| by_name.get(name) == Some(fallback)).then_some(fallback)
    }

    /// The real address of an instance behind the virtual IP of a Service, or of one instance. A Service port becomes
    /// its target port. `current` is preferred.
    fn instance_address(
        &self,
        shared: &ProxyShared,
        virtual_ip: SocketAddr,
        current: Option<SocketAddr>,
    ) -> Option<SocketAddr> {
        let IpAddr::V4(ip) = virtual_ip.ip() else { return None };
        let snapshot = shared.snapshot.load();
        let name = self.names.at(&snapshot, ip)?;
        let declared = snapshot.services().port(&name.host, virtual_ip.port());
        let port = declared.or_else(|| snapshot.services().ports(&name.host).first())?;
        let is_destination = |endpoint: &&EndpointConfig| {
            let is_called =
                name.instance.as_ref().map_or(!endpoint.is_terminating, |one| endpoint.instance_name() == *one);
            endpoint.is_proxy() && !endpoint.is_remote_gateway() && is_called
        };
        let address = |endpoint: &EndpointConfig| {
            let ip = endpoint.address.ip();
            let target_port = declared.map(|_| endpoint.workload_port());
            SocketAddr::new(
                self.host_address.filter(|_| ip.is_loopback()).unwrap_or(ip),
                target_port.unwrap_or(virtual_ip.port()),
            )
        };
        let addresses: Vec<_> = port.cluster.endpoints.iter().filter(is_destination).map(address).collect();
        let on_same_host =
            || addresses.iter().find(|address| Some(address.ip()) == current.map(|current| current.ip()));
        let kept = addresses.iter().find(|address| Some(**address) == current).or_else(on_same_host);
        kept.or_else(|| addresses.choose(&mut rand::rng())).copied()
    }

    fn record_resolved(&self, name: &str, address: IpAddr) {
        if let Some(by_name) = self.ipv4_by_name.as_ref().filter(|_| address.is_ipv4()) {
            by_name.insert(name.into(), address);
        }
        let earlier = self.resolved.get(&address).unwrap_or_default().into_iter().filter(|other| **other != *name);
        self.resolved.insert(address, [name.into()].into_iter().chain(earlier).take(RESOLVED_NAMES_MAX).collect());
    }

    /// The connection to the server that was opened during the application's TCP handshake.
    pub(crate) fn take_preconnected(&self, client: SocketAddr, server: SocketAddr) -> Option<ConnectAttempt> {
        let (_, attempt) = self.preconnected.lock().remove(&(client, server))?;
        Some(attempt.adopt())
    }

    /// Closes the connections that the application has not taken. Requests the workload's own services by on-demand
    /// xDS: it may call their instances by address without ever looking up their name. Also requests, once, each used
    /// host that now needs that.
    pub(crate) fn sweep(&self, shared: &ProxyShared, now: Instant) {
        self.preconnected.lock().retain(|_, (opened, _)| now.duration_since(*opened) < PRECONNECTED_TIMEOUT);
        let snapshot = shared.snapshot.load();
        let request = |host: &str| _ = shared.awaited_hosts.request(host, &shared.limits);
        snapshot.services().own_hosts().filter(|host| snapshot.needs_loading(host)).for_each(request);
        self.used.request_missing(&snapshot, request);
    }
}
