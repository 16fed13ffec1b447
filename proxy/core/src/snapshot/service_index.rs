//! The hosts and instances of a snapshot, by name and by address. Only the sidecar of a captured application builds
//! this index.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    sync::Arc,
};

use types::names::ClusterName;
use xds::EndpointConfig;

use crate::upstream::Cluster;

/// A port of a host, with the cluster of all its endpoints.
#[derive(Clone, Debug)]
pub(crate) struct HostPort {
    pub(crate) host: Arc<str>,
    pub(crate) number: u16,
    pub(crate) cluster: Arc<Cluster>,
}

/// The index of one snapshot.
#[derive(Debug, Default)]
pub(crate) struct ServiceIndex {
    /// The ports of each host, in order.
    hosts: BTreeMap<Arc<str>, Vec<HostPort>>,
    /// The sidecars by their own port, and then by that of their workload. Each with its position among the endpoints.
    instances: HashMap<SocketAddr, Vec<(HostPort, usize)>>,
    /// The instances whose `InstanceName` has an address, by that address.
    instance_names: HashMap<SocketAddr, Vec<(HostPort, String)>>,
    own_hosts: Vec<String>,
}

impl ServiceIndex {
    pub(super) fn new<'a>(clusters: impl Iterator<Item = &'a Arc<Cluster>>) -> Self {
        let mut hosts = BTreeMap::<Arc<str>, Vec<HostPort>>::new();
        let mut own_hosts = Vec::new();
        for cluster in clusters {
            if cluster.config.is_inbound() {
                own_hosts.extend_from_slice(&cluster.config.hosts);
            }
            if let Some(ClusterName::Outbound { port, subset: "", host }) = ClusterName::parse(&cluster.config.name) {
                let port = HostPort { host: host.into(), number: port, cluster: cluster.clone() };
                hosts.entry(port.host.clone()).or_default().push(port);
            }
        }
        for ports in hosts.values_mut() {
            ports.sort_by_key(|port| port.number);
        }
        let mut instances = HashMap::<_, Vec<_>>::new();
        let port_kinds: [fn(&EndpointConfig) -> Option<u16>; 2] =
            [|endpoint| Some(endpoint.address.port()), |endpoint| endpoint.app_port];
        for port_of in port_kinds {
            for port in hosts.values().flatten() {
                let endpoints = port.cluster.endpoints.iter().enumerate();
                for (at, endpoint) in endpoints.filter(|(_, one)| one.is_proxy() && !one.workload.name.is_empty()) {
                    let Some(number) = port_of(endpoint) else { continue };
                    for ip in [endpoint.address.ip()].into_iter().chain(endpoint.second_ip) {
                        instances.entry(SocketAddr::new(ip, number)).or_default().push((port.clone(), at));
                    }
                }
            }
        }
        let mut instance_names = HashMap::<SocketAddr, Vec<_>>::new();
        for port in hosts.values().flatten() {
            for (name, ip) in &port.cluster.config.instance_addresses {
                instance_names.entry((*ip, port.number).into()).or_default().push((port.clone(), name.clone()));
            }
        }
        Self { hosts, instances, instance_names, own_hosts }
    }

    /// The names of all hosts.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.hosts.keys().map(|host| &**host)
    }

    /// The hosts that select the proxy's own workload.
    pub(crate) fn own_hosts(&self) -> impl Iterator<Item = &str> {
        self.own_hosts.iter().map(String::as_str)
    }

    /// The ports of a host; none if the mesh has no such host.
    pub(crate) fn ports(&self, host: &str) -> &[HostPort] {
        self.hosts.get(host).map_or(&[], Vec::as_slice)
    }

    /// Whether the DNS server of Kubernetes has the records of a host.
    pub(crate) fn is_in_cluster_dns(&self, host: &str) -> bool {
        self.ports(host).iter().any(|port| port.cluster.config.is_in_cluster_dns)
    }

    pub(crate) fn port(&self, host: &str, number: u16) -> Option<&HostPort> {
        self.ports(host).iter().find(|port| port.number == number)
    }

    /// The ports of the most specific wildcard that matches a name.
    pub(crate) fn wildcard_ports(&self, name: &str) -> &[HostPort] {
        let mut wildcards = name.match_indices('.').map(|(dot, _)| self.ports(&format!("*{}", &name[dot..])));
        wildcards.find(|ports| !ports.is_empty()).unwrap_or_default()
    }

    /// The sidecars that serve an address, each with a port of a host that it is an endpoint of.
    pub(crate) fn instances_at(&self, address: SocketAddr) -> impl Iterator<Item = (&HostPort, &EndpointConfig)> {
        self.instances.get(&address).into_iter().flatten().map(|(port, at)| (port, &port.cluster.endpoints[*at]))
    }

    /// The instances whose `InstanceName` has this address, each with that port of its Service.
    pub(crate) fn instance_names_at(&self, address: SocketAddr) -> impl Iterator<Item = (&HostPort, &str)> {
        self.instance_names.get(&address).into_iter().flatten().map(|(port, name)| (port, name.as_str()))
    }
}
