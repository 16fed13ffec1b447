//! Resolves the name of an instance to its real address, which is the one that its servers see. Clustered software compares the two.
//!
//! - It does so only if a connection to that address reaches that instance. Otherwise the name has a virtual IP.
//! - The address is then pinned to the name's Service: while that has a port, no other Service gets the connections to it. Those to a sidecar never pass through.
//! - Only for the application's own namespace. A workload of another one could otherwise capture a port of its host with one lookup.
//! - Only the sidecar of `meshstore run` does this. Any other may restart without its application, and would lose the pins.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Once,
};

use serde::{Deserialize, Serialize};
use types::virtual_ip;
use xds::{EndpointConfig, Workload};

use super::{ApplicationState, InstancePort, dns_proxy::MeshName};
use crate::{
    downstream::{Destination, Instance},
    snapshot::{HostPort, Snapshot},
};

/// Pinned pairs of address and port. None is evicted, since the application may keep it. Further names get virtual IPs.
const PINS_MAX: usize = 16_384;

/// The real addresses that the application has from DNS.
pub(super) type Pins = BTreeMap<SocketAddrV4, PinnedInstance>;

/// The instance whose name has resolved to an address.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PinnedInstance {
    host: String,
    name: String,
    /// The address as it is registered. For one on loopback, the application has got the host's.
    registered: Ipv4Addr,
    /// It has never had a sidecar on this port, so its address may pass through once its Service is deleted.
    is_plaintext: bool,
    /// Its last `app` label, which unlike its name no other service account can have. Empty if it is unknown.
    app: String,
}

impl PinnedInstance {
    fn instance(&self, port: u16) -> Instance {
        Instance::Resolved { name: self.name.as_str().into(), address: (self.registered, port).into() }
    }

    fn destination(&self, port: u16) -> Destination {
        Destination::of_instance(self.instance(port), &self.host, port)
    }

    /// The endpoint that a connection to the pinned address reaches.
    fn endpoint<'a>(&self, port: &'a HostPort) -> Option<&'a EndpointConfig> {
        port.cluster.endpoint_of(&self.instance(port.number))
    }

    /// Takes over what the instance's endpoint says, if it has one.
    fn update(&mut self, port: &HostPort) {
        let Some(endpoint) = self.endpoint(port) else { return };
        self.is_plaintext &= !endpoint.is_proxy();
        if endpoint.instance_name() == self.name {
            self.app.clone_from(&endpoint.workload.app);
        }
    }

    /// Whether the instance runs on another host, or has stopped and leaves no name.
    fn has_left(&self, port: &HostPort) -> bool {
        match port.cluster.endpoint_of(&Instance::Named(self.name.as_str().into())) {
            Some(endpoint) => endpoint.address.ip() != self.registered,
            None => !port.cluster.config.instance_names.contains(&self.name),
        }
    }
}

/// Pins these ports of `ip`, or none if there would be too many. Returns whether it has.
fn insert_pins(pins: &mut Pins, wanted: &PinnedInstance, ip: Ipv4Addr, ports: &[&HostPort]) -> bool {
    static IS_FULL: Once = Once::new();
    let address = |port: &HostPort| SocketAddrV4::new(ip, port.number);
    if pins.len() + ports.iter().filter(|port| !pins.contains_key(&address(port))).count() > PINS_MAX {
        IS_FULL
            .call_once(|| tracing::warn!(max = PINS_MAX, "too many addresses of instances, new ones get virtual IPs"));
        return false;
    }
    for port in ports {
        let earlier = pins.get(&address(port));
        let is_plaintext = earlier.map_or(wanted.endpoint(port).is_some(), |pin| pin.is_plaintext);
        let app = earlier.filter(|pin| pin.name == wanted.name).map(|pin| pin.app.clone()).unwrap_or_default();
        let mut pin = PinnedInstance { is_plaintext, app, ..wanted.clone() };
        pin.update(port);
        pins.insert(address(port), pin);
    }
    true
}

impl ApplicationState {
    /// The address in the A record of a name.
    pub(super) fn address_of(&self, snapshot: &Snapshot, name: &MeshName) -> Ipv4Addr {
        self.names.own_address_for(snapshot.services(), name).unwrap_or_else(|| {
            // It is allocated in any case, since that records that the application knows the name.
            let virtual_ip = self.names.virtual_ip(name);
            self.pin_real_address(snapshot, name).unwrap_or(virtual_ip)
        })
    }

    /// The real address of an instance, which is now pinned. `None` if the name needs a virtual IP.
    fn pin_real_address(&self, snapshot: &Snapshot, name: &MeshName) -> Option<Ipv4Addr> {
        let is_own_namespace = self.names.domain.namespace_of(&name.host) == Some(self.names.namespace.as_str());
        let instance = name.instance.as_deref().filter(|_| is_own_namespace && self.has_network_namespace())?;
        let (registered, ports) = self.registered_address(snapshot, &name.host, instance)?;
        let ip = if registered.is_loopback() { self.names.own_address? } else { registered };
        let has_own_port = ports.iter().any(|port| self.own_ports.iter().any(|own| own.port() == port.number));
        let reaches_own_listener = has_own_port && net::is_local_address(registered.into());
        if reaches_own_listener || virtual_ip::contains(ip) {
            return None;
        }
        let wanted = PinnedInstance {
            host: name.host.clone(),
            name: instance.to_owned(),
            registered,
            is_plaintext: false,
            app: String::new(),
        };
        let mut pins = self.pins.lock();
        let can_pin = ports.iter().all(|port| self.can_pin(snapshot, &pins, &wanted, ip, port));
        (can_pin && insert_pins(&mut pins, &wanted, ip, &ports)).then_some(ip)
    }

    /// Whether a connection to this port of `ip` would reach `wanted`, and no other instance needs that address.
    fn can_pin(
        &self,
        snapshot: &Snapshot,
        pins: &Pins,
        wanted: &PinnedInstance,
        ip: Ipv4Addr,
        port: &HostPort,
    ) -> bool {
        let address = SocketAddrV4::new(ip, port.number);
        let is_available = match pins.get(&address) {
            Some(pin) if pin.host == wanted.host => pin.name == wanted.name || pin.has_left(port),
            Some(pin) if self.holds(snapshot, pin, address) => false,
            _ => !self.belongs_to_other(snapshot, address.into(), wanted, port),
        };
        is_available && wanted.endpoint(port).is_none_or(|reached| reached.instance_name() == wanted.name)
    }

    /// The address of an instance, and the Service's ports that it has there. For a stopped one, the last ones.
    fn registered_address<'a>(
        &self,
        snapshot: &'a Snapshot,
        host: &str,
        name: &str,
    ) -> Option<(Ipv4Addr, Vec<&'a HostPort>)> {
        let services = snapshot.services();
        let named = Instance::Named(name.into());
        let mut found = Vec::new();
        for port in services.ports(host) {
            let Some(endpoint) = port.cluster.endpoint_of(&named) else { continue };
            let IpAddr::V4(ip) = endpoint.address.ip() else { return None };
            // If the Service maps port 80 to 8080, port 80 of that host is another server's.
            if endpoint.workload_port() != port.number || !endpoint.listens_on(ip.into()) {
                return None;
            }
            found.push((ip, port));
        }
        if found.is_empty() {
            let stored = |port: &'a HostPort| Some((*port.cluster.config.instance_addresses.get(name)?, port));
            found.extend(services.ports(host).iter().filter_map(stored));
        }
        if found.is_empty() {
            let pins = self.pins.lock();
            let earlier = pins.iter().filter(|(_, pin)| pin.name == name && pin.host == host);
            found.extend(earlier.filter_map(|(at, pin)| Some((pin.registered, services.port(host, at.port())?))));
        }
        let (ips, ports): (Vec<_>, _) = found.into_iter().unzip();
        let ip = *ips.first()?;
        ips.iter().all(|other| *other == ip).then_some((ip, ports))
    }

    /// Whether another workload than `wanted` is registered at an address, or the application has called another there.
    fn belongs_to_other(
        &self,
        snapshot: &Snapshot,
        address: SocketAddr,
        wanted: &PinnedInstance,
        port: &HostPort,
    ) -> bool {
        let own = wanted.endpoint(port);
        let sidecar = own.map_or((wanted.registered, port.number).into(), |own| own.address);
        // Its own endpoint in another Service is no other workload.
        let is_registered = self.instance_at(snapshot, address).is_some_and(|(_, found)| {
            found.listens_on(address.ip())
                && own.is_none_or(|own| (own.address, &own.workload) != (found.address, &found.workload))
        });
        is_registered
            || self.called_instances.get(&address).is_some_and(|called| {
                called.stays_in_mesh()
                    && called.host != wanted.host
                    && called.sidecar != sidecar
                    && snapshot.may_have_port(&called.host, called.port)
            })
    }

    /// Whether a pin counts: its Service has the port. But if its workload has left only that Service, as a former primary does, the
    /// address is that workload's in its other ones.
    fn holds(&self, snapshot: &Snapshot, pin: &PinnedInstance, address: SocketAddrV4) -> bool {
        let Some(port) = snapshot.services().port(&pin.host, address.port()) else {
            return snapshot.needs_loading(&pin.host);
        };
        let is_same_workload = |(_, found): (_, &EndpointConfig)| {
            let Workload { name, namespace, app, .. } = &found.workload;
            (name, app) == (&pin.name, &pin.app) && !app.is_empty() && self.names.is_own_namespace(namespace)
        };
        pin.endpoint(port).is_some() || !self.instance_at(snapshot, address.into()).is_some_and(is_same_workload)
    }

    /// The instance that an address is pinned to.
    pub(super) fn pinned_destination(&self, snapshot: &Snapshot, address: SocketAddrV4) -> Option<Destination> {
        let mut pins = self.pins.lock();
        let pin = pins.get_mut(&address).filter(|pin| self.holds(snapshot, pin, address))?;
        if let Some(port) = snapshot.services().port(&pin.host, address.port()) {
            pin.update(port);
        }
        Some(pin.destination(address.port()))
    }

    /// The pinned instance whose Service has been deleted since the lookup, or has gained or lost this port. Its calls must not pass through.
    pub(super) fn destination_after_service_change(
        &self,
        snapshot: &Snapshot,
        address: SocketAddrV4,
    ) -> Option<Destination> {
        let pins = self.pins.lock();
        let at_ip = pins.range(SocketAddrV4::new(*address.ip(), 0)..=SocketAddrV4::new(*address.ip(), u16::MAX));
        let has_port = |pin: &&PinnedInstance| snapshot.services().port(&pin.host, address.port()).is_some();
        let pin =
            at_ip.map(|(_, pin)| pin).find(has_port).or_else(|| pins.get(&address).filter(|pin| !pin.is_plaintext))?;
        Some(pin.destination(address.port()))
    }

    /// The pin of an address whose Service has no instance there.
    pub(super) fn pin_without_endpoint(&self, snapshot: &Snapshot, address: SocketAddr) -> Option<PinnedInstance> {
        let SocketAddr::V4(address) = address else { return None };
        let pins = self.pins.lock();
        let pin = pins.get(&address)?;
        let port = snapshot.services().port(&pin.host, address.port())?;
        (pin.endpoint(port).is_none() && self.holds(snapshot, pin, address)).then(|| pin.clone())
    }

    /// Says why a connection was refused although a server may be at its address.
    pub(super) fn explain_refusal(&self, snapshot: &Snapshot, address: SocketAddr) {
        if let Some(called) = self.called_instances.get(&address).filter(InstancePort::stays_in_mesh)
            && self.instance_at(snapshot, address).is_none()
            && self.logged_refusals.get(&address).is_none()
        {
            self.logged_refusals.insert(address, ());
            tracing::warn!(
                %address,
                service = called.host,
                "connection refused: the application has called an instance at this address, and none is registered now; \
                 if a server outside the mesh has taken it, apply a WorkloadEntry for that server, or restart the application"
            );
        }
        if let Some(pin) = self.pin_without_endpoint(snapshot, address)
            && let Some((port, endpoint)) = self.instance_at(snapshot, address)
            && *port.host != pin.host
        {
            tracing::warn!(
                %address,
                resolved = format_args!("{}.{}", pin.name, pin.host),
                registered = format_args!("{}.{}", endpoint.instance_name(), port.host),
                "connection refused: the application has this address from the name of another Service's instance; \
                 call the registered one by its name, or restart the application"
            );
        }
    }
}
