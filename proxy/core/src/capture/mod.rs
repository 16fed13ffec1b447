//! Transparent proxying: handles the redirected traffic of an unmodified application.
//!
//! Owns: the virtual IPs that mesh hostnames have for the application, its DNS server, and the connections that were opened before
//!       the application's TCP handshake completed.
//! In:   connections that the kernel redirects to the proxy, and the application's DNS queries.
//! Out:  the original destination of each connection and datagram.
//!
//! - The proxy stays in the host's network namespace. If the application has its own, the sockets were created there.
//! - The address that the application has connected to chooses the service. `Host` and SNI only choose among the names that DNS
//!   gives that address.
//! - A mesh hostname gets a virtual IP in 240.0.0.0/4. An instance has its real address [where it can](real_addresses). All other names keep theirs.
//! - In a Kubernetes pod, the names and addresses of the cluster come first: see [`pod`].
//! - A connection to an address outside the mesh is passed through as it is, unless the outbound traffic policy is `REGISTRY_ONLY`.

mod destination;
mod dns_proxy;
mod egress;
mod pod;
mod reachability;
mod real_addresses;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener as StdListener},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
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

use self::{dns_proxy::MeshNames, reachability::ReachableSidecars, real_addresses::Pins};
use crate::{
    downstream::{Destination, Instance},
    snapshot::{HostPort, Snapshot},
    tcp::ConnectAttempt,
    worker::ProxyShared,
};

pub use self::egress::{ConnectDecision, Egress, Unreachable};
pub(crate) use self::reachability::respond_to_probe;
pub(crate) use self::{
    destination::{CapturedRoutes, RequestedName, original_dst_cluster},
    dns_proxy::serve_dns,
};

/// Addresses outside the mesh whose names are kept, and the names of each.
const RESOLVED_ADDRESSES_MAX: usize = 4_096;
const RESOLVED_NAMES_MAX: usize = 8;
/// Addresses of instances that stay in the mesh after they deregister.
const CALLED_INSTANCES_MAX: usize = 4_096;
/// Hosts, and as many addresses, that are subscribed to once they need on-demand xDS.
const USED_HOSTS_MAX: usize = 256;
/// Destinations whose detected protocol is kept.
const DETECTED_DESTINATIONS_MAX: usize = 1_024;
/// A connection that was opened for a SYN is closed if the application's connection does not arrive in this time.
const PRECONNECTED_TIMEOUT: Duration = Duration::from_secs(10);

/// The destination that a connection had before the kernel's NAT redirected it. `None` if it was not redirected.
pub(crate) fn redirected_from(stream: &TcpStream) -> Option<SocketAddr> {
    let local = stream.local_addr().ok()?;
    let socket = SockRef::from(stream);
    let original = if local.is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };
    original.ok()?.as_socket().filter(|original| *original != local)
}

/// An instance behind a port of a host.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct InstancePort {
    sidecar: SocketAddr,
    host: String,
    port: u16,
    /// That of its workload.
    namespace: String,
    /// For an unverified address: whether an mTLS handshake has succeeded there. Otherwise the address leaves the mesh with its claim.
    #[serde(skip)]
    is_confirmed: Option<Arc<AtomicBool>>,
}

impl InstancePort {
    fn stays_in_mesh(&self) -> bool {
        self.is_confirmed.as_ref().is_none_or(|is_confirmed| is_confirmed.load(Relaxed))
    }

    fn destination(&self) -> Destination {
        Destination::of_instance(Instance::At(self.sidecar), &self.host, self.port)
    }
}

/// What the proxy knows of an application's outbound connections.
pub(crate) struct ApplicationState {
    /// `None` if the application is not captured, and only opens tunnels by `CONNECT`.
    sockets: Option<Arc<Capture>>,
    hot_restart: HotRestart,
    is_in_pod: bool,
    /// Only for a server that this process has started.
    application: Option<Application>,
    network: WorkloadNetwork,
    names: MeshNames,
    searches: EndedSearches,
    resolver: Resolver,
    /// The application's own addresses, each with the ports that it serves.
    own_ports: Vec<SocketAddr>,
    /// The host's address as the application sees it.
    host_address: Option<IpAddr>,
    /// The names that the system's DNS servers have resolved to an address, the latest first. Applications keep addresses beyond their
    /// TTL, so an entry does not expire.
    resolved: Cache<IpAddr, Vec<Arc<str>>>,
    /// The instances that the application has called by address. One that deregisters must not become a passthrough destination, which
    /// would get plaintext. An entry does not expire, or an attacker would only have to block the registration for long enough.
    called_instances: Cache<SocketAddr, InstancePort>,
    /// The addresses among them whose refusal was logged.
    logged_refusals: Cache<SocketAddr, ()>,
    pins: Mutex<Pins>,
    /// The hosts that the application has used without a subscription. If the mesh grows, they need one before the control
    /// plane fails, and a pooled connection makes no new call that would load them.
    used_hosts: Cache<Box<str>, ()>,
    /// The same for IPv4 addresses. Most are outside the mesh, and must not evict the hosts.
    used_addresses: Cache<Box<str>, ()>,
    /// The authorities of the services that the application has sent HTTP/1.1 to.
    http_destinations: Cache<Arc<str>, ()>,
    /// The authorities of the destinations whose last connection had a server-first protocol, such as SMTP.
    pub(crate) server_first_destinations: Cache<Arc<str>, ()>,
    reachable: ReachableSidecars,
    /// The HTTP configuration of the listener for the application's connections.
    listener: ArcSwapOption<HttpConfig>,
    /// By the address of the application's socket, and its destination.
    preconnected: Mutex<HashMap<(SocketAddr, SocketAddr), (Instant, ConnectAttempt)>>,
}

impl ApplicationState {
    /// `None` if the proxy has no listener for them.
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
            names: MeshNames::new(config),
            searches: EndedSearches::new(&config.namespace, &config.cluster_domain),
            resolver: resolver.clone(),
            own_ports: own_ports.collect(),
            host_address,
            resolved: Cache::new(RESOLVED_ADDRESSES_MAX),
            called_instances: Cache::new(CALLED_INSTANCES_MAX),
            logged_refusals: Cache::new(USED_HOSTS_MAX),
            pins: Mutex::default(),
            used_hosts: Cache::new(USED_HOSTS_MAX),
            used_addresses: Cache::new(USED_HOSTS_MAX),
            http_destinations: Cache::new(DETECTED_DESTINATIONS_MAX),
            server_first_destinations: Cache::new(DETECTED_DESTINATIONS_MAX),
            reachable: ReachableSidecars::new(),
            listener: ArcSwapOption::empty(),
            preconnected: Mutex::default(),
        }))
    }

    /// Whether the kernel redirects the application's connections to the proxy.
    pub(crate) fn is_captured(&self) -> bool {
        self.sockets.is_some()
    }

    /// The listeners to which it redirects them.
    pub(crate) fn listeners(&self) -> io::Result<Vec<StdListener>> {
        self.sockets.iter().flat_map(|sockets| &sockets.connections).map(StdListener::try_clone).collect()
    }

    /// Records their configuration.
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
        // There the kernel redirects connections by TPROXY, which keeps their address.
        if self.has_network_namespace() { stream.local_addr().ok() } else { redirected_from(stream) }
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
            v4.and_then(|v4| self.pinned_destination(&snapshot, v4))
                .or_else(|| self.called_instance(&snapshot, address))
                .or_else(|| self.destination_after_service_change(&snapshot, v4?))
        };
        in_mesh.unwrap_or_else(|| Destination::of_address(address))
    }

    /// The instance that is registered at an address, or else the one that the application has called there before.
    /// `None` also if on-demand xDS has to load the address first.
    fn called_instance(&self, snapshot: &Snapshot, address: SocketAddr) -> Option<Destination> {
        let last = self.called_instances.get(&address);
        let last = last.filter(|last| last.stays_in_mesh() && snapshot.may_have_port(&last.host, last.port));
        let Some((port, endpoint)) = self.instance_at(snapshot, address) else {
            return last.map(|last| last.destination());
        };
        if !endpoint.listens_on(address.ip()) {
            // The server that does may belong to a Service that is not loaded.
            if snapshot.needs_loading(&address.to_string()) {
                return last.map(|last| last.destination());
            }
            // Its sidecar has the port on all addresses. A passthrough would reach it in plaintext.
            return Some(Destination::of_instance(Instance::NotListening, &port.host, port.number));
        }
        // Any workload can claim the ports of its host. So the calls stay in their namespace while their instance restarts, and a foreign
        // namespace gets them only once all workloads at that address are loaded.
        let namespace = &endpoint.workload.namespace;
        let is_own = self.names.is_own_namespace(namespace);
        let takes_over = is_own && endpoint.address.port() == address.port();
        match &last {
            Some(last) if !last.namespace.is_empty() && last.namespace != *namespace && !takes_over => {
                return Some(last.destination());
            }
            None if !is_own && snapshot.needs_loading(&address.to_string()) => return None,
            _ => {}
        }
        let sidecar = endpoint.secondary_addresses().find(|one| one.ip() == address.ip()).unwrap_or(endpoint.address);
        let is_unconfirmed = last.is_none() && !endpoint.is_verified_at(address.ip());
        let is_authenticated = || port.cluster.instance(&Instance::At(sidecar)).map(|one| one.is_authenticated.clone());
        let instance = InstancePort {
            sidecar,
            host: port.host.to_string(),
            port: port.number,
            namespace: namespace.clone(),
            is_confirmed: is_unconfirmed.then(|| is_authenticated().unwrap_or_default()),
        };
        let destination = instance.destination();
        self.called_instances.insert(address, instance);
        Some(destination)
    }

    /// The sidecar that serves an address. The criteria, in order: its application listens there, the address is verified, it is the
    /// primary one, it is not terminating, the sidecar itself has that port, and it is of the application's namespace.
    fn instance_at<'a>(
        &self,
        snapshot: &'a Snapshot,
        address: SocketAddr,
    ) -> Option<(&'a HostPort, &'a EndpointConfig)> {
        // In a mesh of one host, the sidecars listen on loopback.
        let on_loopback =
            (Some(address.ip()) == self.host_address).then(|| (Ipv4Addr::LOCALHOST, address.port()).into());
        let addresses = [address].into_iter().chain(on_loopback);
        let instances = addresses.flat_map(|address| snapshot.services().instances_at(address));
        let ip = address.ip();
        // Each host may have this address for itself, as all machines of Vagrant have 10.0.2.15.
        let is_of_other_host = |one: &EndpointConfig| {
            one.secondary_ips.contains(&ip) && net::is_local_address(ip) && !net::is_local_address(one.address.ip())
        };
        let has_port = |one: &EndpointConfig| one.address.port() == address.port();
        let trusted = instances.filter(|(_, one)| self.names.trusts_address(one, ip) && !is_of_other_host(one));
        // With `SO_REUSEPORT`, a server outside the mesh may have the sidecar's port on a floating IP.
        let has_socket =
            |one: &EndpointConfig| one.listens_on(ip) || (has_port(one) && !one.secondary_ips.contains(&ip));
        trusted.filter(|(_, one)| has_socket(one)).min_by_key(|(port, one)| {
            let is_foreign = !self.names.is_own_namespace(&one.workload.namespace);
            let is_leaving = !port.cluster.is_callable(one);
            [
                !one.listens_on(ip),
                !one.is_verified_at(ip),
                one.secondary_ips.contains(&ip),
                is_leaving,
                !has_port(one),
                is_foreign,
            ]
        })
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

    pub(crate) fn record_http(&self, destination: &Destination) {
        if !destination.is_instance() {
            self.http_destinations.insert(destination.authority.clone(), ());
        }
    }

    fn has_sent_http(&self, destination: &Destination) -> bool {
        !destination.is_instance() && self.http_destinations.get(&destination.authority).is_some()
    }

    fn record_used(&self, host: &str) {
        let used = if host.parse::<Ipv4Addr>().is_ok() { &self.used_addresses } else { &self.used_hosts };
        if !host.contains(':') && used.get(host).is_none() {
            used.insert(host.into(), ());
        }
    }

    fn record_resolved(&self, name: &str, address: IpAddr) {
        let earlier = self.resolved.get(&address).unwrap_or_default().into_iter().filter(|other| **other != *name);
        self.resolved.insert(address, [name.into()].into_iter().chain(earlier).take(RESOLVED_NAMES_MAX).collect());
    }

    /// The connection to the server that was opened during the application's TCP handshake.
    pub(crate) fn take_preconnected(&self, client: SocketAddr, server: SocketAddr) -> Option<ConnectAttempt> {
        let (_, attempt) = self.preconnected.lock().remove(&(client, server))?;
        Some(attempt.adopt())
    }

    /// Closes the connections that the application has not taken. Requests the workload's own services by on-demand xDS: it may call their instances by
    /// address without ever looking up their name. Also requests, once, each used host that now needs that.
    pub(crate) fn sweep(&self, shared: &ProxyShared, now: Instant) {
        self.preconnected.lock().retain(|_, (opened, _)| now.duration_since(*opened) < PRECONNECTED_TIMEOUT);
        let snapshot = shared.snapshot.load();
        for host in snapshot.services().own_hosts().filter(|host| snapshot.needs_loading(host)) {
            shared.awaited_hosts.add(host, shared.limits.loaded_hosts_max);
        }
        for used in [&self.used_hosts, &self.used_addresses] {
            used.retain(|host, ()| {
                let is_missing = snapshot.needs_loading(host);
                if is_missing {
                    shared.awaited_hosts.add(host, shared.limits.loaded_hosts_max);
                }
                !is_missing && !snapshot.is_loaded(host)
            });
        }
    }
}
