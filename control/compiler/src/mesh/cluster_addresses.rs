//! Indexes the addresses of a Kubernetes cluster by their owners: pods, nodes and Services.
//!
//! Sidecars use it to recognize a Service by a node port or an external address. It also says which addresses a tenant
//! must not claim.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use resources::{Id, Spec, StoredResource, Subnet};
use types::{host_of_ip, ip_of_host};

use super::{ChangedResource, Changes, OrderedMap, Read, record_read};

/// What an address is to its owner. Of two owners, the one with the earlier role gets the traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum AddressRole {
    ClusterIp,
    Pod,
    Node,
    LoadBalancer,
    /// An external IP of a Service. This is the only role whose address a tenant can choose.
    ExternalIp,
}

/// The index of the cluster's addresses. Each map has reference counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterAddresses {
    /// Each address with each of its owners. The owner is `None` only in the lower bound of a range query.
    owners: OrderedMap<(IpAddr, Option<(AddressRole, Id)>), usize>,
    /// The first three octets of all IPv4 addresses but external IPs. They change far less often than the addresses.
    blocks: OrderedMap<[u8; 3], usize>,
    nodes: OrderedMap<IpAddr, usize>,
    /// The addresses of load balancers, and external IPs.
    external: OrderedMap<IpAddr, usize>,
    with_node_ports: OrderedMap<Id, usize>,
    pod_subnets: OrderedMap<IpNet, usize>,
    node_subnets: OrderedMap<IpNet, usize>,
    cluster_ips: OrderedMap<IpAddr, usize>,
    /// The prefixes that cover `cluster_ips`.
    service_ranges: Vec<IpNet>,
}

impl ClusterAddresses {
    /// Applies a change of the configuration.
    pub(super) fn update(&mut self, changed: &[ChangedResource], history: &mut Changes) {
        // Additions come first, so that the reference count of an address that stays never drops to zero.
        let new = changed.iter().flat_map(|change| &change.after).map(|stored| (stored, 1));
        let old = changed.iter().flat_map(|change| &change.before).map(|stored| (stored, -1));
        let mut cluster_ips_changed = false;
        for (stored, delta) in new.chain(old) {
            if matches!(&stored.resource.spec, Spec::Service(service) if !service.kube_proxy.node_ports.is_empty())
                && self.with_node_ports.count(stored.id().clone(), delta)
            {
                history.change(Read::Frontends);
            }
            for (role, address) in addresses_of(stored) {
                if self.owners.count((address, Some((role, stored.id().clone()))), delta) {
                    history.change(Read::AddressOwners(address));
                    cluster_ips_changed |= role == AddressRole::ClusterIp && self.cluster_ips.count(address, delta);
                    if self.count_subnet(role, subnet(address), delta) {
                        history.change(Read::AddressRanges);
                    }
                }
                if let IpAddr::V4(address) = address
                    && role != AddressRole::ExternalIp
                    && self.blocks.count(block(address), delta)
                {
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
        if cluster_ips_changed {
            let ranges = covering_prefixes(self.cluster_ips.keys().copied());
            if ranges != self.service_ranges {
                self.service_ranges = ranges;
                history.change(Read::AddressRanges);
            }
        }
    }

    /// Counts a pod or a node. Returns whether that may change [`Self::ranges`].
    fn count_subnet(&mut self, role: AddressRole, subnet: IpNet, delta: isize) -> bool {
        let subnets = match role {
            AddressRole::Pod => &mut self.pod_subnets,
            AddressRole::Node => &mut self.node_subnets,
            AddressRole::ClusterIp | AddressRole::LoadBalancer | AddressRole::ExternalIp => return false,
        };
        subnets.count(subnet, delta) || self.node_subnets.contains_key(&subnet)
    }

    /// The owners of an address with or without brackets, ordered by role. Empty for a host name.
    pub(crate) fn owners(&self, address: &str) -> Vec<&(AddressRole, Id)> {
        let Some(address) = ip_of_host(address).map(|ip| ip.to_canonical()) else { return Vec::new() };
        record_read(|| Read::AddressOwners(address));
        let at_address = self.owners.from(&(address, None)).take_while(|((known, _), _)| *known == address);
        at_address.filter_map(|((_, owner), _)| owner.as_ref()).collect()
    }

    /// Whether a range overlaps a /24 in which the cluster has an address. A [`Subnet`] is never a range of IPv6.
    pub(crate) fn overlaps(&self, range: Subnet) -> bool {
        let [IpAddr::V4(first), IpAddr::V4(last)] = range.bounds() else { return false };
        record_read(|| Read::AddressBlocks);
        self.blocks.from(&block(first)).next().is_some_and(|(next, _)| *next <= block(last))
    }

    /// The CIDR ranges that cover the nodes, the pods and the cluster IPs. They change far less often than the
    /// addresses.
    pub(crate) fn ranges(&self) -> Vec<String> {
        record_read(|| Read::AddressRanges);
        let mut ranges = self.service_ranges.clone();
        ranges.extend(self.pod_subnets.keys().copied().filter(|subnet| !self.node_subnets.contains_key(subnet)));
        // Other machines share the subnet of a node, so its nodes and pods are listed exactly.
        for subnet in self.node_subnets.keys() {
            let from_first = self.owners.from(&(subnet.network(), None)).map(|(key, _)| key);
            let within = from_first.take_while(|(address, _)| subnet.contains(address));
            let owned = within.filter(|(_, owner)| matches!(owner, Some((AddressRole::Pod | AddressRole::Node, _))));
            ranges.extend(owned.map(|(address, _)| IpNet::from(*address)));
        }
        IpNet::aggregate(&ranges).iter().map(ToString::to_string).collect()
    }

    /// Whether the address is in a subnet that has pods and no node.
    pub(super) fn is_in_pod_network(&self, address: IpAddr) -> bool {
        record_read(|| Read::AddressRanges);
        self.pod_subnets.contains_key(&subnet(address)) && !self.node_subnets.contains_key(&subnet(address))
    }

    /// The addresses at which kube-proxy serves Services, besides their cluster IPs. They are written as the hosts of
    /// URLs.
    pub(crate) fn frontends(&self) -> impl Iterator<Item = String> {
        record_read(|| Read::Frontends);
        let nodes = self.nodes.keys().filter(|_| self.with_node_ports.len() > 0);
        self.external.keys().chain(nodes).copied().map(host_of_ip)
    }

    /// The Services that have node ports.
    pub(crate) fn with_node_ports(&self) -> impl Iterator<Item = &Id> {
        record_read(|| Read::Frontends);
        self.with_node_ports.keys()
    }
}

fn subnet(address: IpAddr) -> IpNet {
    IpNet::new_assert(address, if address.is_ipv4() { 24 } else { 64 }).trunc()
}

/// The smallest prefixes that cover sorted addresses, one for each /16 or /64. A single prefix could span what lies
/// between two Service CIDRs.
fn covering_prefixes(addresses: impl Iterator<Item = IpAddr>) -> Vec<IpNet> {
    let mut prefixes = Vec::<IpNet>::new();
    for address in addresses {
        let widest = IpNet::new_assert(address, if address.is_ipv4() { 16 } else { 64 });
        let last = prefixes.pop_if(|last| widest.contains(&last.network())).unwrap_or_else(|| address.into());
        prefixes.extend(std::iter::successors(Some(last), IpNet::supernet).find(|prefix| prefix.contains(&address)));
    }
    prefixes
}

fn block(address: Ipv4Addr) -> [u8; 3] {
    let [first, second, third, _] = address.octets();
    [first, second, third]
}

fn addresses_of(stored: &StoredResource) -> Vec<(AddressRole, IpAddr)> {
    let with = |role: AddressRole| move |address: &String| Some((role, address.parse::<IpAddr>().ok()?));
    match &stored.resource.spec {
        Spec::WorkloadEntry(entry) if entry.is_pod() => entry.ips().map(|ip| (AddressRole::Pod, ip)).collect(),
        Spec::NodeAddresses(node) => node.addresses.iter().filter_map(with(AddressRole::Node)).collect(),
        Spec::Service(service) if stored.resource.is_from_kubernetes() => {
            let balanced = service.kube_proxy.load_balancer_ips.iter().filter_map(with(AddressRole::LoadBalancer));
            let external = service.kube_proxy.external_ips.iter().filter_map(with(AddressRole::ExternalIp));
            service.cluster_ips().filter_map(with(AddressRole::ClusterIp)).chain(balanced).chain(external).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_service_cidr_has_its_own_prefix() {
        let addresses = ["10.96.0.1", "10.96.0.10", "10.96.3.7", "172.20.0.5", "fd00::1", "fd00::ff"];
        let prefixes = covering_prefixes(addresses.into_iter().map(|address| address.parse().expect("an address")));
        let prefixes: Vec<_> = prefixes.iter().map(ToString::to_string).collect();
        assert_eq!(prefixes, ["10.96.0.0/22", "172.20.0.5/32", "fd00::/120"]);
    }
}
