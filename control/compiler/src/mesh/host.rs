//! A host of the mesh, with its ports and its endpoints.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use resources::{
    Id, Kind, Protocol, Resolution, StoredResource, Subnet,
    kinds::{
        service::{Service, Topology},
        service_entry::ServiceEntry,
        service_import::ServiceImport,
        store_grant::is_store_service,
        workload_entry::{WorkloadEntry, app_ports},
    },
    selects, visible,
};
use types::pod::{NODE_UNREADY, STATE_LABEL};

use super::{Read, Snapshot, record_read};

/// The target port of a service port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResolvedTargetPort {
    Number(u16),
    /// The name of one of the workload's ports. A workload without such a port does not serve the service's port.
    Name(String),
}

/// A port of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Port {
    pub(crate) number: u16,
    pub(crate) name: String,
    pub(crate) protocol: Protocol,
    pub(crate) target: ResolvedTargetPort,
}

impl Port {
    /// The port of a pod that serves this port of a Service.
    pub(crate) fn in_pod(&self, pod: &crate::proxy::Pod) -> Option<u16> {
        match &self.target {
            ResolvedTargetPort::Number(number) => Some(*number),
            ResolvedTargetPort::Name(name) => u16::try_from(*pod.ports.get(name)?).ok(),
        }
    }

    /// The port at which a proxy that the Service selects has to listen for this port.
    pub(crate) fn at_proxy(&self, proxy: &crate::proxy::Proxy) -> Option<u16> {
        match self.target {
            ResolvedTargetPort::Number(number) => Some(number),
            ResolvedTargetPort::Name(_) => self.in_pod(proxy.pod.as_ref()?),
        }
    }

    /// The port of `workload` that serves this port.
    pub(crate) fn at(&self, workload: &WorkloadEntry) -> Option<u16> {
        let named = |name: &str| workload.ports.get(name).and_then(|port| u16::try_from(*port).ok());
        match &self.target {
            ResolvedTargetPort::Name(name) => named(name),
            // As in Kubernetes, the name of a Service's port means nothing to a pod.
            ResolvedTargetPort::Number(number) if workload.is_pod() => Some(*number),
            ResolvedTargetPort::Number(number) => {
                let sidecar_port = || named(app_ports(&workload.labels).find(|(_, port)| port == number)?.0);
                named(&self.name).or_else(sidecar_port).or(Some(*number))
            }
        }
    }
}

/// Which endpoints a host has.
#[derive(Clone, Debug)]
pub(crate) enum EndpointSource {
    /// The workloads of its namespace with these labels.
    Selector(BTreeMap<String, String>),
    /// The endpoints that the resource lists.
    Inline,
}

/// A host that clients can send requests to.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    /// The FQDN, or a wildcard.
    pub(crate) name: String,
    /// The Service or `ServiceEntry` that declares it.
    pub(crate) stored: Arc<StoredResource>,
    pub(crate) ports: Vec<Port>,
    pub(crate) source: EndpointSource,
    pub(crate) resolution: Resolution,
    /// The subject alternative names of its endpoints, if the resource lists them.
    pub(crate) subject_alt_names: Vec<String>,
    /// The namespaces that it is exported to; empty means all.
    pub(crate) export_to: Vec<String>,
    /// The workloads that the selector selects, ordered by name. Empty for inline endpoints.
    pub(crate) workloads: Vec<Arc<StoredResource>>,
    /// The workloads that the endpoint slices of a Service list.
    pub(crate) listed: Vec<Arc<StoredResource>>,
    /// The host as each service entry declares it, if the host is merged from several entries. The declaration of
    /// `stored` comes first.
    pub(crate) merged: Vec<Arc<Host>>,
    /// Whether a tenant has declared the host. This field is set only for the hosts of a service registry.
    pub(crate) is_by_tenant: bool,
}

impl Host {
    /// Whether a tenant of another namespace has declared it.
    pub(crate) fn is_confined_in(&self, namespace: &str) -> bool {
        self.is_by_tenant && self.namespace() != namespace
    }

    /// Whether a proxy of `namespace` must check the addresses of the host, because a tenant of another namespace has
    /// chosen them. A sidecar needs no check to resolve the very name that its workload has called. It also follows a
    /// Service's `EndpointSlice`s wherever kube-proxy would: those of `default/kubernetes` list nodes.
    pub(crate) fn has_address_limits(&self, namespace: &str, is_gateway: bool) -> bool {
        let has_endpoints = |entry: &ServiceEntry| !entry.endpoints.is_empty() || entry.workload_selector.is_some();
        let selects_written = || {
            let mut synced = self.workloads.iter().filter(|stored| stored.resource.is_from_kubernetes());
            synced.any(|stored| stored.spec::<WorkloadEntry>().is_some_and(|entry| !entry.is_pod()))
        };
        let entries = || self.declarations().filter_map(|host| host.stored.spec());
        self.is_confined_in(namespace)
            && (is_gateway || self.external_name().is_some() || entries().any(has_endpoints) || selects_written())
    }

    /// Whether a `ServiceEntry` declares it.
    pub(crate) fn is_entry(&self) -> bool {
        self.stored.id().kind == Kind::ServiceEntry
    }

    /// Orders the declarations of a name. A Service or an import comes first, and then the oldest claim.
    pub(super) fn precedence(&self) -> impl Ord {
        let (time, name, namespace) = self.stored.age();
        (self.is_entry(), self.stored.claim(&self.name), time, self.stored.created, name, namespace)
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.stored.id().namespace
    }

    /// The name of a `Service`, or the host of a `ServiceEntry`, which may have several.
    pub(crate) fn service_name(&self) -> &str {
        if self.is_service() || self.is_clusterset() { &self.stored.id().name } else { &self.name }
    }

    /// Whether it is a service of another cluster, or one that spans clusters.
    pub(crate) fn is_imported(&self) -> bool {
        self.stored.id().kind == Kind::ServiceImport
    }

    /// Whether it is a host of [`super::clusterset`].
    pub(crate) fn is_clusterset(&self) -> bool {
        self.is_imported() && self.stored.spec::<Service>().is_some()
    }

    /// Whether DNS returns its instances, and no virtual IP.
    pub(crate) fn is_headless(&self) -> bool {
        self.stored.spec::<Service>().is_some_and(Service::is_headless)
    }

    /// Whether its Service, here or in a peer, has `sessionAffinity: ClientIP`.
    pub(crate) fn has_client_ip_affinity(&self) -> bool {
        self.stored.spec::<Service>().is_some_and(|service| service.kube_proxy.client_ip_affinity)
            || self.stored.spec::<ServiceImport>().is_some_and(|import| import.client_ip_affinity)
    }

    /// Whether it is a Service, which also has shorter names.
    pub(crate) fn is_service(&self) -> bool {
        self.stored.id().kind == Kind::Service
    }

    /// Whether it is the host of [`super::store_service`].
    pub(crate) fn is_store(&self) -> bool {
        is_store_service(self.stored.id())
    }

    /// Its virtual IPs (VIPs) and CIDR ranges.
    pub(crate) fn addresses(&self) -> Vec<Subnet> {
        let of_service = self.stored.spec::<Service>().into_iter().flat_map(Service::cluster_ips);
        let entries = self.declarations().filter_map(|host| host.stored.spec::<ServiceEntry>());
        let mut seen = HashSet::new();
        let all = of_service.chain(entries.flat_map(|entry| &entry.addresses)).filter(|address| seen.insert(*address));
        all.filter_map(|address| address.parse().ok()).collect()
    }

    /// Which of its endpoints a pod calls.
    pub(crate) fn topology(&self) -> Topology {
        self.stored.spec::<Service>().map_or_default(|service| service.kube_proxy.topology)
    }

    /// The target of an `ExternalName` Service.
    pub(crate) fn external_name(&self) -> Option<&str> {
        self.stored.spec::<Service>()?.external_name()
    }

    /// Whether it is visible to clients of the namespace `client_namespace`.
    pub(crate) fn is_visible(&self, client_namespace: &str) -> bool {
        visible(&self.export_to, self.namespace(), client_namespace)
    }

    /// Whether load balancers may choose `workload`, which is an endpoint of the host.
    pub(crate) fn is_ready(&self, workload: &WorkloadEntry) -> bool {
        !workload.labels.contains_key(STATE_LABEL)
            || self.stored.spec::<Service>().is_some_and(|service| service.publish_not_ready_addresses)
    }

    pub(crate) fn has_ready_endpoint(&self) -> bool {
        self.endpoints().iter().any(|(_, workload)| self.is_ready(workload))
    }

    /// Its ready endpoints. Without any, those that are unready only by the condition of their nodes.
    pub(crate) fn serving_endpoints(&self) -> Vec<(Option<&Id>, &WorkloadEntry)> {
        let (ready, mut others): (Vec<_>, Vec<_>) =
            self.endpoints().into_iter().partition(|(_, workload)| self.is_ready(workload));
        others.retain(|(_, workload)| workload.label(STATE_LABEL) == NODE_UNREADY);
        if ready.is_empty() { others } else { ready }
    }

    /// Its endpoints, also unready ones, but no [terminating](Self::terminating) ones. An endpoint has an ID if it is a
    /// resource of its own.
    pub(crate) fn endpoints(&self) -> Vec<(Option<&Id>, &WorkloadEntry)> {
        let mut all: Vec<_> = self.declarations().flat_map(Self::declared_endpoints).collect();
        if !self.merged.is_empty() {
            let mut seen = HashSet::new();
            all.retain(|&(id, workload)| seen.insert((id, &workload.address, &workload.ports)));
        }
        all
    }

    /// The endpoints that serve a port, each with its own port. The endpoints of a merged service entry serve only the
    /// ports of that entry.
    pub(crate) fn endpoints_at(&self, port: &Port) -> Vec<(Option<&Id>, &WorkloadEntry, u16)> {
        let mut all = Vec::new();
        for host in self.declarations() {
            let declared = host.ports.iter().find(|own| own.number == port.number);
            let Some(port) = (if self.merged.is_empty() { Some(port) } else { declared }) else { continue };
            let endpoints = host.declared_endpoints().into_iter();
            all.extend(endpoints.filter_map(|(id, workload)| Some((id, workload, port.at(workload)?))));
        }
        all
    }

    /// The host as each of its resources declares it.
    pub(super) fn declarations(&self) -> impl Iterator<Item = &Self> {
        self.merged.iter().map(|host| &**host).chain(self.merged.is_empty().then_some(self))
    }

    fn declared_endpoints(&self) -> Vec<(Option<&Id>, &WorkloadEntry)> {
        record_read(|| Read::Workloads(self.name.clone()));
        let listed = self.stored.spec::<ServiceEntry>().map_or_default(|entry| &entry.endpoints[..]);
        let listed = listed.iter().map(|endpoint| (None, endpoint));
        let selected = self.selected().filter(|(_, workload)| !workload.is_terminating());
        listed.chain(selected.map(|(id, workload)| (Some(id), workload))).collect()
    }

    /// The selected workloads that are stopping. The host's other instances can still call them.
    pub(crate) fn terminating(&self) -> impl Iterator<Item = (&Id, &WorkloadEntry)> {
        record_read(|| Read::Workloads(self.name.clone()));
        self.selected().filter(|(_, workload)| workload.is_terminating())
    }

    fn selected(&self) -> impl Iterator<Item = (&Id, &WorkloadEntry)> {
        self.workloads
            .iter()
            .chain(&self.listed)
            .filter(move |stored| stored.is_by_workload || !self.is_store())
            .filter_map(|stored| Some((stored.id(), stored.spec::<WorkloadEntry>()?)))
    }
}

impl Host {
    /// Whether its selector selects workloads of this namespace with these labels.
    pub(crate) fn selects(&self, namespace: &str, labels: &BTreeMap<String, String>) -> bool {
        match &self.source {
            EndpointSource::Selector(selector) => {
                self.namespace() == namespace && !selector.is_empty() && selects(selector, labels)
            }
            EndpointSource::Inline => false,
        }
    }
}

impl Snapshot {
    /// The routes and policies that attach to the resource which declares a host, without Ingresses. The lookup is
    /// recorded as a dependency on the host.
    pub(crate) fn attached_to_host(&self, host: &Host) -> Vec<&StoredResource> {
        record_read(|| Read::Host(host.name.clone()));
        let mut attached = self.attachments.of(host.stored.id());
        attached.retain(|stored| stored.id().kind != Kind::Ingress);
        attached
    }

    /// The Ingresses that have a host as a backend, the oldest first.
    pub(crate) fn ingresses_to(&self, host: &Host) -> impl Iterator<Item = &StoredResource> {
        let attached = self.attached_to_workloads(host, host.stored.id()).into_iter();
        attached.filter(|stored| stored.id().kind == Kind::Ingress)
    }

    /// The resources that attach to `parent`. The lookup is recorded as a dependency on the workloads of `host`.
    pub(super) fn attached_to_workloads(&self, host: &Host, parent: &Id) -> Vec<&StoredResource> {
        record_read(|| Read::Workloads(host.name.clone()));
        self.attachments.of(parent)
    }
}
