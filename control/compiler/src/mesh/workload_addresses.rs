//! Indexes the workloads with a sidecar by their addresses, which are written as the hosts of URLs.
//!
//! A workload may claim any unverified address. So those count only in its own namespace, whose sidecars alone get
//! their ranges. The same holds for the address of an `InstanceName`.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use resources::{
    Id, Kind, StoredResource,
    kinds::{instance_name::InstanceName, workload_entry::WorkloadEntry},
};
use types::{host_of_ip, on_demand_range};

use super::{ChangedResource, Changes, OrderedMap, Read, Snapshot, record_read};

type Workload<'a> = (&'a StoredResource, &'a WorkloadEntry);

/// The workloads, and their address ranges, each with a reference count.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkloadAddresses {
    /// Address, namespace and name of each `WorkloadEntry`.
    entries: OrderedMap<(String, String, String), usize>,
    /// Address, namespace and Service of each `InstanceName`.
    instance_names: OrderedMap<(String, String, String), usize>,
    pod_ranges: OrderedMap<String, usize>,
    host_ranges: OrderedMap<String, usize>,
    /// Namespace and range.
    unverified_ranges: OrderedMap<(String, String), usize>,
}

impl WorkloadAddresses {
    /// Applies a change of the configuration.
    pub(super) fn update(&mut self, changed: &[ChangedResource], history: &mut Changes) {
        // Additions come first, so that the reference count of a range that stays never drops to zero.
        let new = changed.iter().flat_map(|change| &change.after).map(|stored| (stored, 1));
        let old = changed.iter().flat_map(|change| &change.before).map(|stored| (stored, -1));
        for (stored, delta) in new.chain(old) {
            if let Some(address) = stored.spec().and_then(InstanceName::ip) {
                self.count_instance_name(stored.id(), address, delta, history);
            }
            let Some(entry) = stored.spec::<WorkloadEntry>() else { continue };
            for address in addresses_of(entry) {
                self.count(stored.id(), entry, address, delta, history);
            }
        }
    }

    fn count(&mut self, id: &Id, entry: &WorkloadEntry, address: IpAddr, delta: isize, history: &mut Changes) {
        let text = host_of_ip(address);
        if self.entries.count((text.clone(), id.namespace.clone(), id.name.clone()), delta) {
            history.change(Read::WorkloadsAt(text));
        }
        let (is_changed, read) = match address {
            IpAddr::V4(address) if !entry.is_verified() => {
                let key = (id.namespace.clone(), host_range(address));
                (self.unverified_ranges.count(key, delta), Read::UnverifiedRanges(id.namespace.clone()))
            }
            IpAddr::V4(address) if !entry.is_pod() => {
                (self.host_ranges.count(host_range(address), delta), Read::HostRanges)
            }
            _ => (self.pod_ranges.count(on_demand_range(address), delta), Read::PodRanges),
        };
        if is_changed {
            history.change(read);
        }
    }

    fn count_instance_name(&mut self, id: &Id, address: Ipv4Addr, delta: isize, history: &mut Changes) {
        let Some((_, service)) = InstanceName::instance_and_service(id).filter(|_| !address.is_loopback()) else {
            return;
        };
        if self.instance_names.count((address.to_string(), service.namespace, service.name), delta) {
            history.change(Read::WorkloadsAt(address.to_string()));
        }
        if self.unverified_ranges.count((id.namespace.clone(), host_range(address)), delta) {
            history.change(Read::UnverifiedRanges(id.namespace.clone()));
        }
    }

    /// The Services of `namespace` in which an `InstanceName` has this address.
    pub(crate) fn services_naming(&self, address: &str, namespace: &str) -> Vec<&String> {
        record_read(|| Read::WorkloadsAt(address.to_owned()));
        let from_first = self.instance_names.from(&(address.to_owned(), namespace.to_owned(), String::new()));
        let keys = from_first.map(|(key, _)| key).take_while(|key| key.0 == address && key.1 == namespace);
        keys.map(|(.., service)| service).collect()
    }

    /// The ranges of the Kubernetes pods, such as `10.244.*`.
    pub(crate) fn pod_ranges(&self) -> impl Iterator<Item = &String> {
        record_read(|| Read::PodRanges);
        self.pod_ranges.keys()
    }

    /// The ranges of the workloads that are no pods, for a client in `namespace`, such as `10.0.3.*`.
    pub(crate) fn host_ranges(&self, namespace: &str) -> BTreeSet<&String> {
        record_read(|| Read::HostRanges);
        record_read(|| Read::UnverifiedRanges(namespace.to_owned()));
        let from_first = self.unverified_ranges.from(&(namespace.to_owned(), String::new())).map(|(key, _)| key);
        let unverified = from_first.take_while(|(known, _)| known == namespace).map(|(_, range)| range);
        self.host_ranges.keys().chain(unverified).collect()
    }

    /// The workloads with this address, for a client in `namespace`.
    pub(crate) fn at<'a>(&self, address: &str, namespace: &str, snapshot: &'a Snapshot) -> Vec<Workload<'a>> {
        let mut all = self.claimants(address, snapshot);
        all.retain(|(stored, entry)| entry.is_verified() || stored.id().namespace == namespace);
        all
    }

    /// The pod with this address. A deleted pod may still be listed when the next has its address, so the newest wins.
    pub(crate) fn pod<'a>(&self, address: &str, snapshot: &'a Snapshot) -> Option<&'a StoredResource> {
        let pods = self.claimants(address, snapshot).into_iter().filter(|(_, entry)| entry.is_pod());
        pods.map(|(stored, _)| stored).max_by(|left, right| left.age().cmp(&right.age()))
    }

    /// All workloads that claim this address.
    pub(crate) fn claimants<'a>(&self, address: &str, snapshot: &'a Snapshot) -> Vec<Workload<'a>> {
        record_read(|| Read::WorkloadsAt(address.to_owned()));
        let from_first = self.entries.from(&(address.to_owned(), String::new(), String::new()));
        let keys = from_first.map(|(key, _)| key).take_while(|(known, ..)| known == address);
        let stored =
            keys.filter_map(|(_, namespace, name)| snapshot.get(&Id::new(Kind::WorkloadEntry, namespace, name)));
        let all = stored.filter_map(|stored| Some((&**stored, stored.spec::<WorkloadEntry>()?)));
        all.filter(|(_, entry)| snapshot.mesh_config.supports_mtls(entry)).collect()
    }
}

/// Hosts share their network with servers outside the mesh, whose first call also needs the control plane. So their
/// ranges are narrow.
fn host_range(address: Ipv4Addr) -> String {
    let [first, second, third, _] = address.octets();
    format!("{first}.{second}.{third}.*")
}

/// The addresses of a workload, if it has a sidecar of this mesh or of Istio. Only a pod's IPv6 address counts, because
/// an instance on an IPv6 host has a virtual IP.
fn addresses_of(entry: &WorkloadEntry) -> impl Iterator<Item = IpAddr> {
    let has_sidecar = entry.has_sidecar() || entry.has_istio_sidecar();
    entry.ips().filter(move |ip| has_sidecar && (entry.is_pod() || (ip.is_ipv4() && !ip.is_loopback())))
}
