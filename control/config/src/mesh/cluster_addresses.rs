//! Indexes the IPv4 addresses of a Kubernetes cluster by their owners: pods, nodes and Services.
//!
//! Sidecars use it to recognize a Service by a node port or an external address. It also says which addresses a tenant must not claim.

use std::net::{IpAddr, Ipv4Addr};

use resources::{Id, Spec, StoredResource, Subnet};

use super::{ChangedResource, Changes, OrderedMap, Read, record_read};

/// What an address is to its owner. Of two owners, the one with the earlier role gets the traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum AddressRole {
    ClusterIp,
    Pod,
    Node,
    LoadBalancer,
    /// The only role whose address a tenant can choose.
    ExternalIp,
}

/// Each map has reference counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterAddresses {
    /// The owner is `None` only in the lower bound of a search.
    owners: OrderedMap<(Ipv4Addr, Option<(AddressRole, Id)>), usize>,
    /// The first three octets of all addresses but external IPs. They change far less often than the addresses.
    blocks: OrderedMap<[u8; 3], usize>,
    nodes: OrderedMap<Ipv4Addr, usize>,
    /// The addresses of load balancers, and external IPs.
    external: OrderedMap<Ipv4Addr, usize>,
    with_node_ports: OrderedMap<Id, usize>,
}

impl ClusterAddresses {
    /// Applies a change of the configuration.
    pub(super) fn update(&mut self, changed: &[ChangedResource], history: &mut Changes) {
        // Additions come first, so that the reference count of an address that stays never drops to zero.
        let new = changed.iter().flat_map(|change| &change.after).map(|stored| (stored, 1));
        let old = changed.iter().flat_map(|change| &change.before).map(|stored| (stored, -1));
        for (stored, delta) in new.chain(old) {
            if matches!(&stored.resource.spec, Spec::Service(service) if !service.kube_proxy.node_ports.is_empty())
                && self.with_node_ports.count(stored.id().clone(), delta)
            {
                history.change(Read::Frontends);
            }
            for (role, address) in addresses_of(stored) {
                let Ok(address) = address.parse() else { continue };
                if self.owners.count((address, Some((role, stored.id().clone()))), delta) {
                    history.change(Read::AddressOwners(address));
                }
                if role != AddressRole::ExternalIp && self.blocks.count(block(address), delta) {
                    history.change(Read::AddressBlocks);
                }
                let frontends = match role {
                    AddressRole::Node => &mut self.nodes,
                    AddressRole::LoadBalancer | AddressRole::ExternalIp => &mut self.external,
                    AddressRole::ClusterIp | AddressRole::Pod => continue,
                };
                if frontends.count(address, delta) {
                    history.change(Read::Frontends);
                }
            }
        }
    }

    /// The owners of an address, ordered by role. Empty for a host name.
    pub(crate) fn owners(&self, address: &str) -> Vec<&(AddressRole, Id)> {
        let Ok(address) = address.parse() else { return Vec::new() };
        record_read(|| Read::AddressOwners(address));
        let at_address = self.owners.from(&(address, None)).take_while(|((known, _), _)| *known == address);
        at_address.filter_map(|((_, owner), _)| owner.as_ref()).collect()
    }

    /// Whether a range overlaps a /24 in which the cluster has an address.
    pub(crate) fn overlaps(&self, range: Subnet) -> bool {
        let [IpAddr::V4(first), IpAddr::V4(last)] = range.bounds() else { return false };
        record_read(|| Read::AddressBlocks);
        self.blocks.from(&block(first)).next().is_some_and(|(next, _)| *next <= block(last))
    }

    /// The CIDR ranges in which the cluster has its addresses.
    pub(crate) fn ranges(&self) -> Vec<String> {
        record_read(|| Read::AddressBlocks);
        self.blocks.keys().map(|[first, second, third]| format!("{first}.{second}.{third}.0/24")).collect()
    }

    /// The addresses at which kube-proxy serves Services, besides their cluster IPs.
    pub(crate) fn frontends(&self) -> impl Iterator<Item = String> {
        record_read(|| Read::Frontends);
        let nodes = self.nodes.keys().filter(|_| self.with_node_ports.len() > 0);
        self.external.keys().chain(nodes).map(ToString::to_string)
    }

    /// The Services that have node ports.
    pub(crate) fn with_node_ports(&self) -> impl Iterator<Item = &Id> {
        record_read(|| Read::Frontends);
        self.with_node_ports.keys()
    }
}

fn block(address: Ipv4Addr) -> [u8; 3] {
    let [first, second, third, _] = address.octets();
    [first, second, third]
}

fn addresses_of(stored: &StoredResource) -> Vec<(AddressRole, &String)> {
    let with = |role| move |address| (role, address);
    match &stored.resource.spec {
        Spec::WorkloadEntry(entry) if entry.is_pod() => vec![(AddressRole::Pod, &entry.address)],
        Spec::NodeAddresses(node) => node.addresses.iter().map(with(AddressRole::Node)).collect(),
        Spec::Service(service) if stored.resource.is_from_kubernetes() => {
            let balanced = service.kube_proxy.load_balancer_ips.iter().map(with(AddressRole::LoadBalancer));
            let external = service.kube_proxy.external_ips.iter().map(with(AddressRole::ExternalIp));
            service.cluster_ips().map(with(AddressRole::ClusterIp)).chain(balanced).chain(external).collect()
        }
        _ => Vec::new(),
    }
}
