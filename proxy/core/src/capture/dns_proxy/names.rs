//! The mesh's DNS names, as a captured application resolves them.
//!
//! - A host has one virtual IP. A headless Service has the addresses of its instances: see
//!   [`real_addresses`](crate::capture::real_addresses).
//! - `INSTANCE.SERVICE` is one instance of a Service, also a stopped one that has an `InstanceName`. The application's
//!   own name has its real address, on which it can listen.
//! - `SERVICE.NAMESPACE` exists only if the routes have it: the control plane withholds it where it is ambiguous.
//! - A name that matches a wildcard has a virtual IP only if the mesh has endpoints for it.

use std::{borrow::Cow, collections::BTreeSet, net::Ipv4Addr};

use agent::Config;
use dns::AddressAllocator;
use types::{
    ClusterDomain, Namespace,
    names::{CLUSTERSET_DOMAIN, instance_and_host},
    virtual_ip::{self, SEPARATOR, instance_key},
};
use xds::EndpointConfig;

use crate::{
    downstream::{Destination, Instance},
    snapshot::{HostPort, ServiceIndex, Snapshot},
};

/// What a DNS name means in the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::capture) struct MeshName {
    /// The FQDN of the host.
    pub(in crate::capture) host: String,
    pub(in crate::capture) instance: Option<String>,
    /// Only the mesh has records of a Service. A host of a `ServiceEntry` may have more in the upstream DNS.
    pub(in crate::capture) is_service: bool,
}

impl MeshName {
    pub(in crate::capture) fn fqdn(&self) -> String {
        self.instance.as_ref().map_or_else(|| self.host.clone(), |instance| format!("{instance}.{}", self.host))
    }

    pub(in crate::capture) fn destination(&self, port: u16) -> Destination {
        match &self.instance {
            Some(instance) => Destination::of_instance(Instance::Named(instance.as_str().into()), &self.host, port),
            None => Destination::of_host(&self.host, port),
        }
    }

    fn key(&self) -> String {
        self.instance.as_ref().map_or_else(|| self.host.clone(), |name| instance_key(name, &self.host))
    }
}

/// The names and virtual IPs of one application.
pub(in crate::capture) struct MeshNames {
    /// The application's namespace, whose Services have names without a dot.
    namespace: Namespace,
    pub(in crate::capture) domain: ClusterDomain,
    own_name: String,
    pub(in crate::capture) own_address: Option<Ipv4Addr>,
    pub(in crate::capture) addresses: AddressAllocator,
}

impl MeshNames {
    pub(in crate::capture) fn new(config: &Config) -> Self {
        Self {
            namespace: config.namespace.clone(),
            domain: config.cluster_domain.clone(),
            own_name: config.name.clone(),
            own_address: config.inbound_upstream.as_ref().map(|upstream| upstream.destination),
            addresses: AddressAllocator::new(config.limits.captured_hosts_max),
        }
    }

    /// What a name means, which may be short.
    pub(in crate::capture) fn find(&self, snapshot: &Snapshot, name: &str) -> Option<MeshName> {
        let services = snapshot.services();
        let instance = || {
            let (instance, service) = instance_and_host(name)?;
            let name = MeshName {
                instance: Some(instance.to_owned()),
                ..self.host(snapshot, service, instance == self.own_name)?
            };
            let exists = || resolvable_instances(services.ports(&name.host)).any(|one| one == instance);
            (name.is_service && (self.is_own_instance(services, &name) || exists())).then_some(name)
        };
        // The resolver has added a search domain of the host to an FQDN. It has to continue its search with that
        // name.
        if [self.domain.as_str(), CLUSTERSET_DOMAIN].iter().any(|domain| name.contains(&format!(".svc.{domain}."))) {
            return None;
        }
        let wildcard_match = || {
            let has_endpoints = services.wildcard_ports(name).iter().any(|port| !port.cluster.endpoints.is_empty());
            has_endpoints.then(|| self.of_host(name))
        };
        // As in Kubernetes' search order, `INSTANCE.SERVICE` comes before `SERVICE.NAMESPACE`.
        instance().or_else(|| self.host(snapshot, name, false)).or_else(wildcard_match)
    }

    /// Resolves a full or short name to a mesh host. With `or_own`, the application's own Services count even if its
    /// `Sidecar` does not import them.
    fn host(&self, snapshot: &Snapshot, name: &str, or_own: bool) -> Option<MeshName> {
        let Self { namespace, domain, .. } = self;
        let is_own = |host: &str| or_own && snapshot.services().own_hosts().any(|own| own == host);
        let existing = |host: String| (is_own(&host) || !snapshot.services().ports(&host).is_empty()).then_some(host);
        let host = existing(name.to_owned())
            .or_else(|| existing(format!("{name}.{namespace}.svc.{domain}")))
            .or_else(|| existing(format!("{name}.svc.{domain}")).filter(|_| snapshot.is_service_name(name)))
            .or_else(|| existing(format!("{name}.{domain}")))?;
        Some(self.of_host(&host))
    }

    fn of_host(&self, host: &str) -> MeshName {
        let is_service = self.domain.namespace_of(host).is_some();
        MeshName { host: host.to_owned(), instance: None, is_service }
    }

    /// An application may need its own name before it is ready, and so before it is an endpoint.
    fn is_own_instance(&self, services: &ServiceIndex, name: &MeshName) -> bool {
        name.instance.as_ref() == Some(&self.own_name) && services.own_hosts().any(|host| host == name.host)
    }

    /// The targets of a name on these of its ports: the instances of a headless Service, or else the name itself.
    pub(in crate::capture) fn targets(name: &MeshName, ports: &[HostPort]) -> Vec<MeshName> {
        if name.instance.is_some() || !ports.iter().any(|port| port.cluster.config.is_headless) {
            return vec![name.clone()];
        }
        let named = |instance: Cow<'_, str>| MeshName { instance: Some(instance.into_owned()), ..name.clone() };
        let ready = endpoints(ports).filter(|endpoint| endpoint.healthy).map(EndpointConfig::instance_name);
        ready.collect::<BTreeSet<_>>().into_iter().map(named).collect()
    }

    /// The application's address, if the name is its own.
    pub(in crate::capture) fn own_address_for(&self, services: &ServiceIndex, name: &MeshName) -> Option<Ipv4Addr> {
        self.own_address.filter(|_| self.is_own_instance(services, name))
    }

    /// Allocates the virtual IP of a name.
    pub(in crate::capture) fn virtual_ip(&self, name: &MeshName) -> Ipv4Addr {
        self.addresses.of(&name.key())
    }

    /// The name with this virtual IP. The application may have it from a proxy before this one, or from another
    /// application.
    pub(in crate::capture) fn at(&self, snapshot: &Snapshot, address: Ipv4Addr) -> Option<MeshName> {
        let services = snapshot.services();
        // Any namespace can create a name with the same hash, and by on-demand xDS this proxy may have that host
        // without the real one.
        let is_trusted = |host: &str| {
            let address = address.to_string();
            snapshot.is_loaded(host)
                || if snapshot.is_loaded(&address) {
                    self.domain.namespace_of(host).is_some_and(|namespace| self.knows_namespace(namespace))
                } else {
                    !snapshot.needs_loading(&address)
                }
        };
        let known = services.hosts().flat_map(|host| {
            let instances = resolvable_instances(services.ports(host));
            let keys = instances.map(move |instance| instance_key(&instance, host)).chain([host.to_owned()]);
            keys.filter(move |key| virtual_ip::of(key) == address && is_trusted(host))
        });
        let key = self.addresses.host(address, known)?;
        Some(match key.split_once(SEPARATOR) {
            Some((instance, host)) => MeshName { instance: Some(instance.to_owned()), ..self.of_host(host) },
            None => self.of_host(&key),
        })
    }

    /// Whether the application has looked up a Service of this namespace, or is in it.
    fn knows_namespace(&self, namespace: &str) -> bool {
        self.is_own_namespace(namespace) || self.addresses.any(|key| self.domain.namespace_of(key) == Some(namespace))
    }

    /// Whether the address of an endpoint counts as its own. A workload may register any, which must not divert the
    /// connections of other namespaces.
    pub(in crate::capture) fn trusts_address(&self, endpoint: &EndpointConfig) -> bool {
        let namespace = &endpoint.workload.namespace;
        if endpoint.is_address_unverified { self.is_own_namespace(namespace) } else { self.knows_namespace(namespace) }
    }

    /// Whether a host is a Service of the application's namespace.
    pub(in crate::capture) fn is_own_host(&self, host: &str) -> bool {
        self.domain.namespace_of(host).is_some_and(|namespace| self.is_own_namespace(namespace))
    }

    pub(in crate::capture) fn is_own_namespace(&self, namespace: &str) -> bool {
        namespace == self.namespace.as_str()
    }
}

fn endpoints(ports: &[HostPort]) -> impl Iterator<Item = &EndpointConfig> {
    ports.iter().flat_map(|port| port.cluster.instances())
}

/// The names of a Service's instances, including the stopped ones: nginx does not start if one of its upstreams does
/// not resolve.
fn resolvable_instances(ports: &[HostPort]) -> impl Iterator<Item = Cow<'_, str>> {
    let stored = ports.first().into_iter().flat_map(|port| &port.cluster.config.instance_names);
    stored.map(Cow::from).chain(endpoints(ports).map(EndpointConfig::instance_name))
}
