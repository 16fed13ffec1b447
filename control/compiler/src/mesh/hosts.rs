//! The hosts that resources declare.

use std::{collections::BTreeSet, sync::Arc};

use resources::{
    Id, Kind, Protocol, Resolution, Spec, StoredResource,
    kinds::{
        ingress::Ingress,
        service::{EXPORT_TO, Service, ServicePort, TargetPort, Transport},
        service_entry::ServiceEntry,
        service_import::{ImportedPort, ServiceImport},
    },
};
use types::{ClusterDomain, names::clusterset_host};

use super::{
    EndpointSource, Host, Port, ResolvedTargetPort, Snapshot,
    namespace_trust::{is_by_tenant, namespace_local_export_to},
};

/// The host of a Service, or of a derived resource of [`super::clusterset`].
pub(super) fn service_host_name(id: &Id, domain: &ClusterDomain) -> String {
    if id.kind == Kind::ServiceImport {
        clusterset_host(&id.name, &id.namespace)
    } else {
        domain.fqdn(&id.name, &id.namespace)
    }
}

fn service_port(port: &ServicePort) -> Option<Port> {
    let number = u16::try_from(port.port).ok()?;
    let target = match &port.target_port {
        None | Some(TargetPort::Number(0)) => ResolvedTargetPort::Number(number),
        Some(TargetPort::Number(target)) => ResolvedTargetPort::Number(u16::try_from(*target).ok()?),
        Some(TargetPort::Name(name)) => ResolvedTargetPort::Name(name.clone()),
    };
    let protocol = port.declared_protocol();
    Some(Port { number, name: port.name.clone(), protocol: protocol.unwrap_or(Protocol::Unknown), target })
}

fn service_host(stored: &Arc<StoredResource>, service: &Service) -> Host {
    let id = stored.id();
    let ports = service.ports.iter().filter(|port| port.is_tcp()).filter_map(service_port);
    let is_alias = service.external_name().is_some();
    let web = WEB_PORTS.into_iter().filter(|_| is_alias && service.ports.is_empty());
    let web = web.map(|(number, protocol)| Port {
        number,
        name: String::new(),
        protocol,
        target: ResolvedTargetPort::Number(number),
    });
    let export_to = stored.resource.annotations.get(EXPORT_TO);
    Host {
        source: if is_alias { EndpointSource::Inline } else { EndpointSource::Selector(service.selector.clone()) },
        resolution: if is_alias { Resolution::Dns } else { Resolution::Static },
        export_to: export_to.into_iter().flat_map(|list| list.split(',')).map(|to| to.trim().to_owned()).collect(),
        ..Host::new(service_host_name(id, &stored.domain), stored, ports.chain(web).collect())
    }
}

/// The ports of an `ExternalName` that lists none, if the mesh does not know the other host either.
const WEB_PORTS: [(u16, Protocol); 2] = [(80, Protocol::Http), (443, Protocol::Tcp)];

/// The most ports that Ingresses add to one `ExternalName`. Each port becomes a cluster.
const INGRESS_PORTS_MAX: usize = 16;

/// The ports of an `ExternalName`: those that it declares, and those that its Ingresses name (traefik/traefik#12975).
pub(super) fn external_name_ports(snapshot: &Snapshot, alias: &Host) -> Vec<Port> {
    let mut ports: Vec<_> = declared_hosts(&alias.stored).into_iter().flat_map(|host| host.ports).collect();
    let ports_max = ports.len() + INGRESS_PORTS_MAX;
    let id = alias.stored.id();
    let mut attached = snapshot.attached(id);
    // An administrator's `ExternalName` has no address limits, so a tenant must not choose its ports.
    attached.retain(|stored| alias.is_by_tenant || !is_by_tenant(snapshot, stored));
    for (_, backend) in attached.into_iter().filter_map(StoredResource::spec::<Ingress>).flat_map(Ingress::backends) {
        let service = backend.service.as_ref().filter(|service| service.name == id.name);
        let Some(number @ 1..) = service.and_then(|service| u16::try_from(service.port.number?).ok()) else { continue };
        if ports.len() < ports_max && ports.iter().all(|port| port.number != number) {
            let target = ResolvedTargetPort::Number(number);
            ports.push(Port { number, name: String::new(), protocol: Protocol::Unknown, target });
        }
    }
    ports
}

fn entry_host(name: &str, stored: &Arc<StoredResource>, entry: &ServiceEntry) -> Host {
    let selector = entry.workload_selector.as_ref().map(|selector| &selector.labels);
    Host {
        source: selector.map_or(EndpointSource::Inline, |labels| EndpointSource::Selector(labels.clone())),
        resolution: entry.resolution_of(name),
        subject_alt_names: entry.subject_alt_names.clone(),
        export_to: namespace_local_export_to(stored, name, &entry.export_to).unwrap_or_else(|| entry.export_to.clone()),
        ..Host::new(name.to_owned(), stored, entry_ports(entry).collect())
    }
}

fn entry_ports(entry: &ServiceEntry) -> impl Iterator<Item = Port> {
    entry.ports.iter().filter(|port| port.is_tcp()).filter_map(|port| {
        let number = u16::try_from(port.number).ok()?;
        let target = u16::try_from(port.target_port).ok().filter(|target| *target != 0);
        let protocol = Protocol::parse(&port.protocol).or_else(|| Protocol::parse(&port.name));
        Some(Port {
            number,
            name: port.name.clone(),
            protocol: protocol.unwrap_or(Protocol::Unknown),
            target: ResolvedTargetPort::Number(target.unwrap_or(number)),
        })
    })
}

impl Host {
    /// A host with static, inline endpoints that is exported to all namespaces.
    fn new(name: String, stored: &Arc<StoredResource>, ports: Vec<Port>) -> Self {
        Self {
            name,
            stored: stored.clone(),
            ports,
            source: EndpointSource::Inline,
            resolution: Resolution::Static,
            subject_alt_names: Vec::new(),
            export_to: Vec::new(),
            workloads: Vec::new(),
            listed: Vec::new(),
            merged: Vec::new(),
            is_by_tenant: false,
        }
    }

    /// A UDP port of its Service. [`Self::ports`] has only the TCP ports.
    pub(crate) fn udp_port(&self, number: u32) -> Option<Port> {
        let ports = &self.stored.spec::<Service>()?.ports;
        ports.iter().find(|port| port.protocol == Transport::Udp && port.port == number).and_then(service_port)
    }

    /// Whether both hosts are declared by service entries that form one host.
    ///
    /// Istio merges all of a namespace. Here an entry adds no endpoints for namespaces that it is not exported to, and
    /// a user of Kubernetes adds none to an administrator's entry.
    pub(crate) fn merges_with(&self, other: &Self) -> bool {
        let Some((own, theirs)) = self.stored.spec::<ServiceEntry>().zip(other.stored.spec::<ServiceEntry>()) else {
            return false;
        };
        let resolves_host = |entry: &ServiceEntry| entry.endpoints.is_empty() && entry.workload_selector.is_none();
        let fit_one_cluster = match self.resolution {
            Resolution::Static => true,
            // A logical DNS cluster has only one endpoint, so two service entries merge only if their endpoints are the
            // same.
            Resolution::DnsRoundRobin => {
                own.endpoints == theirs.endpoints && own.workload_selector == theirs.workload_selector
            }
            _ => resolves_host(own) == resolves_host(theirs),
        };
        self.namespace() == other.namespace()
            && self.stored.resource.is_from_kubernetes() == other.stored.resource.is_from_kubernetes()
            && self.exported_namespaces() == other.exported_namespaces()
            && self.resolution == other.resolution
            && self.subject_alt_names == other.subject_alt_names
            && fit_one_cluster
    }

    /// Its `exportTo` in a canonical form. Empty means all namespaces.
    fn exported_namespaces(&self) -> BTreeSet<&str> {
        let names = self.export_to.iter().map(|to| if to == "." { self.namespace() } else { to.as_str() });
        Some(names.collect::<BTreeSet<_>>()).filter(|names| !names.contains("*")).unwrap_or_default()
    }
}

/// Merges the service entries of a host into the oldest that each [merges with](Host::merges_with). The oldest comes
/// first.
pub(super) fn merge_entries(mut declared: Vec<Arc<Host>>) -> Vec<Arc<Host>> {
    for host in &mut declared {
        if let Some(own) = host.merged.first() {
            *host = Arc::new(Host { workloads: host.workloads.clone(), ..Host::clone(own) });
        }
    }
    for index in 1..declared.len() {
        let (older, newer) = declared.split_at_mut(index);
        let newer = &newer[0];
        let Some(oldest) = older.iter_mut().find(|host| host.merges_with(newer)) else { continue };
        let own = oldest.merged.is_empty().then(|| oldest.clone());
        let oldest = Arc::make_mut(oldest);
        oldest.merged.extend(own.into_iter().chain([newer.clone()]));
        for port in &newer.ports {
            if oldest.ports.iter().all(|known| known.number != port.number) {
                oldest.ports.push(port.clone());
            }
        }
    }
    declared
}

pub(super) fn import_hosts(import: &ServiceImport, stored: &Arc<StoredResource>) -> Vec<Host> {
    let port = |port: &ImportedPort| {
        let number = u16::try_from(port.number).ok()?;
        let protocol = Protocol::parse(&port.protocol).unwrap_or(Protocol::Unknown);
        Some(Port { number, name: port.name.clone(), protocol, target: ResolvedTargetPort::Number(number) })
    };
    let host = |name| Host::new(name, stored, import.ports.iter().filter_map(port).collect());
    ServiceImport::host_name(stored.id()).map(host).into_iter().collect()
}

/// The hosts that a resource declares, each once. Their workloads are added later.
pub(super) fn declared_hosts(stored: &Arc<StoredResource>) -> Vec<Host> {
    match &stored.resource.spec {
        Spec::Service(service) => vec![service_host(stored, service)],
        Spec::ServiceEntry(entry) => {
            let names: BTreeSet<_> = entry.hosts.iter().collect();
            names.into_iter().map(|name| entry_host(name, stored, entry)).collect()
        }
        Spec::ServiceImport(import) => import_hosts(import, stored),
        _ => Vec::new(),
    }
}
