//! Indexes the workloads with a sidecar by their addresses.

use std::net::Ipv4Addr;

use resources::{
    Id, Kind, StoredResource,
    kinds::workload_entry::{TLS_MODE_LABEL, WorkloadEntry},
};
use types::names::UNVERIFIED_ADDRESS_LABEL;

use super::{ChangedResource, Changes, OrderedMap, Read, Snapshot, record_read};

/// The workloads, and their address ranges, each with a reference count.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkloadAddresses {
    /// Address, namespace and name of each `WorkloadEntry`.
    entries: OrderedMap<(String, String, String), usize>,
    pod_ranges: OrderedMap<String, usize>,
    host_ranges: OrderedMap<String, usize>,
}

impl WorkloadAddresses {
    /// Applies a change of the configuration.
    pub(super) fn update(&mut self, changed: &[ChangedResource], history: &mut Changes) {
        // Additions come first, so that the reference count of a range that stays never drops to zero.
        let new = changed.iter().flat_map(|change| &change.after).map(|stored| (stored, 1));
        let old = changed.iter().flat_map(|change| &change.before).map(|stored| (stored, -1));
        for (stored, delta) in new.chain(old) {
            let Some((address, entry)) = address_of(stored) else { continue };
            let Id { namespace, name, .. } = stored.id().clone();
            if self.entries.count((address.to_string(), namespace, name), delta) {
                history.change(Read::WorkloadsAt(address.to_string()));
            }
            let [first, second, third, _] = address.octets();
            // Hosts share their network with servers outside the mesh, whose first call also needs the control plane. So their ranges are narrow.
            let (ranges, range, read) = if entry.is_pod() {
                (&mut self.pod_ranges, format!("{first}.{second}.*"), Read::PodRanges)
            } else {
                (&mut self.host_ranges, format!("{first}.{second}.{third}.*"), Read::HostRanges)
            };
            if ranges.count(range, delta) {
                history.change(read);
            }
        }
    }

    /// The ranges of the Kubernetes pods, such as `10.244.*`.
    pub(crate) fn pod_ranges(&self) -> impl Iterator<Item = &String> {
        record_read(|| Read::PodRanges);
        self.pod_ranges.keys()
    }

    /// The ranges of the other workloads, such as `10.0.3.*`.
    pub(crate) fn host_ranges(&self) -> impl Iterator<Item = &String> {
        record_read(|| Read::HostRanges);
        self.host_ranges.keys()
    }

    /// The workloads with this address.
    pub(crate) fn at<'a>(&self, address: &str, snapshot: &'a Snapshot) -> Vec<(&'a StoredResource, &'a WorkloadEntry)> {
        record_read(|| Read::WorkloadsAt(address.to_owned()));
        let from_first = self.entries.from(&(address.to_owned(), String::new(), String::new()));
        let keys = from_first.map(|(key, _)| key).take_while(|(known, ..)| known == address);
        let stored =
            keys.filter_map(|(_, namespace, name)| snapshot.get(&Id::new(Kind::WorkloadEntry, namespace, name)));
        stored.filter_map(|stored| Some((&**stored, stored.spec()?))).collect()
    }

    /// The pod with this address. A deleted pod may still be listed when the next has its address, so the newest wins.
    pub(crate) fn pod<'a>(&self, address: &str, snapshot: &'a Snapshot) -> Option<&'a StoredResource> {
        let pods = self.at(address, snapshot).into_iter().filter(|(_, entry)| entry.is_pod());
        pods.map(|(stored, _)| stored).max_by(|left, right| left.age().cmp(&right.age()))
    }
}

/// A workload may claim any unverified address, and each new range is pushed to all sidecars.
fn address_of(stored: &StoredResource) -> Option<(Ipv4Addr, &WorkloadEntry)> {
    let entry = stored.spec::<WorkloadEntry>().filter(|entry| !entry.labels.contains_key(UNVERIFIED_ADDRESS_LABEL))?;
    entry.labels.get(TLS_MODE_LABEL).filter(|mode| *mode == "istio")?;
    let address: Ipv4Addr = entry.address.parse().ok()?;
    (entry.is_pod() || !address.is_loopback()).then_some((address, entry))
}
