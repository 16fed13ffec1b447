//! Maps between instances and their real addresses. Servers see those, and clustered software compares them with what
//! DNS returns.
//!
//! - An address and port belongs to the endpoint that is registered there.
//! - Otherwise it belongs to a stopped instance of the application's namespace, if an `InstanceName` has it.
//!   Connections to it are refused.
//! - A workload of another namespace takes no address from an instance of the application's namespace, whether that
//!   runs or not.
//! - The name of an instance resolves to its real address only if that address belongs to the instance. Otherwise the
//!   name has a virtual IP.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use types::virtual_ip;
use xds::EndpointConfig;

use super::{ApplicationState, dns_proxy::MeshName};
use crate::{
    downstream::{Destination, Instance},
    snapshot::{HostPort, Snapshot},
};

/// The instance that an address and port belongs to.
enum AddressOwner<'a> {
    Registered(&'a EndpointConfig),
    /// Only the `InstanceName` of this instance has the address.
    Stopped(&'a str),
}

impl ApplicationState {
    /// The instance that a connection to a real address goes to. `None` also if on-demand xDS has to load the address
    /// first.
    pub(super) fn instance_at(&self, snapshot: &Snapshot, address: SocketAddr) -> Option<Destination> {
        let (port, owner) = self.owner_of(snapshot, address)?;
        let instance = match owner {
            AddressOwner::Registered(endpoint) if self.is_own(endpoint) => Instance::At(endpoint.address),
            // A Service that is not loaded may have an endpoint that takes precedence.
            _ if snapshot.needs_loading(&address.to_string()) => return None,
            AddressOwner::Registered(endpoint) => Instance::At(endpoint.address),
            AddressOwner::Stopped(name) => Instance::Named(name.into()),
        };
        Some(Destination::of_instance(instance, &port.host, port.number))
    }

    fn owner_of<'a>(&self, snapshot: &'a Snapshot, address: SocketAddr) -> Option<(&'a HostPort, AddressOwner<'a>)> {
        let registered = self.endpoint_at(snapshot, address);
        let mut named = self.registered_as(address).flat_map(|address| snapshot.services().instance_names_at(address));
        match (registered, named.find(|(port, _)| self.names.is_own_host(&port.host))) {
            (Some((port, endpoint)), stopped) if stopped.is_none() || self.is_own(endpoint) => {
                Some((port, AddressOwner::Registered(endpoint)))
            }
            (_, stopped) => stopped.map(|(port, name)| (port, AddressOwner::Stopped(name))),
        }
    }

    /// The sidecar that serves an address. The criteria, in order: it is in the application's namespace, its address is
    /// verified, it is not terminating, and the sidecar itself has that port.
    pub(super) fn endpoint_at<'a>(
        &self,
        snapshot: &'a Snapshot,
        address: SocketAddr,
    ) -> Option<(&'a HostPort, &'a EndpointConfig)> {
        let endpoints = self.registered_as(address).flat_map(|address| snapshot.services().instances_at(address));
        endpoints.filter(|(_, one)| self.names.trusts_address(one)).min_by_key(|(port, one)| {
            let has_port = one.address.port() == address.port();
            [!self.is_own(one), one.is_address_unverified, !port.cluster.is_callable(one), !has_port]
        })
    }

    /// The addresses that an instance at `address` may have registered. In a mesh of one host, the sidecars listen on
    /// loopback.
    fn registered_as(&self, address: SocketAddr) -> impl Iterator<Item = SocketAddr> + use<> {
        let is_own_host = Some(address.ip()) == self.host_address;
        [address].into_iter().chain(is_own_host.then(|| (Ipv4Addr::LOCALHOST, address.port()).into()))
    }

    fn is_own(&self, endpoint: &EndpointConfig) -> bool {
        self.names.is_own_namespace(&endpoint.workload.namespace)
    }

    /// The address in the A record of a name.
    pub(super) fn address_of(&self, snapshot: &Snapshot, name: &MeshName) -> Ipv4Addr {
        let own = self.names.own_address_for(snapshot.services(), name);
        own.or_else(|| self.real_address(snapshot, name)).unwrap_or_else(|| self.names.virtual_ip(name))
    }

    /// The real address of an instance, if a connection to each of its ports there goes to that instance.
    fn real_address(&self, snapshot: &Snapshot, name: &MeshName) -> Option<Ipv4Addr> {
        let instance = name.instance.as_deref()?;
        if !self.names.is_own_host(&name.host) || !self.has_network_namespace() {
            return None;
        }
        let ports = snapshot.services().ports(&name.host);
        let named = Instance::Named(instance.into());
        let is_running = ports.iter().any(|port| port.cluster.endpoint_of(&named).is_some());
        let mut found = None;
        for port in ports {
            let endpoint = port.cluster.endpoint_of(&named);
            let stored = port.cluster.config.instance_addresses.get(instance).filter(|_| !is_running);
            let registered = match endpoint.map(|endpoint| endpoint.address.ip()).or(stored.map(|ip| (*ip).into())) {
                Some(IpAddr::V4(ip)) => ip,
                Some(IpAddr::V6(_)) => return None,
                None => continue,
            };
            let ip = if registered.is_loopback() { self.names.own_address? } else { registered };
            let is_reached = match self.owner_of(snapshot, (ip, port.number).into())?.1 {
                // If the Service maps port 80 to 8080, port 80 of that host is another server's.
                AddressOwner::Registered(owner) => {
                    endpoint.is_some_and(|own| (own.address, &own.workload) == (owner.address, &owner.workload))
                }
                AddressOwner::Stopped(owner) => owner == instance,
            };
            let reaches_own_listener =
                self.own_ports.iter().any(|own| own.port() == port.number) && net::is_local_address(registered.into());
            if !is_reached || reaches_own_listener || *found.get_or_insert(ip) != ip {
                return None;
            }
        }
        found.filter(|ip| !virtual_ip::contains(*ip))
    }
}
