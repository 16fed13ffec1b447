//! Indexes the Kubernetes pods with a sidecar by their addresses.

use std::net::Ipv4Addr;

use resources::{
    Id, StoredResource,
    kinds::workload_entry::{TLS_MODE_LABEL, WorkloadEntry},
};
use types::pod::UID_LABEL;

use super::{ChangedResource, Changes, OrderedMap, Read, Snapshot, record_read};

/// The pods, and their address ranges, each with a reference count.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodAddresses {
    /// Address, namespace and name of each `WorkloadEntry`.
    entries: OrderedMap<(String, String, String), usize>,
    ranges: OrderedMap<String, usize>,
}

impl PodAddresses {
    /// Applies a change of the configuration.
    pub(super) fn update(&mut self, changed: &[ChangedResource], history: &mut Changes) {
        // Additions come first, so that the reference count of a range that stays never drops to zero.
        let new = changed.iter().flat_map(|change| &change.after).map(|stored| (stored, 1));
        let old = changed.iter().flat_map(|change| &change.before).map(|stored| (stored, -1));
        for (stored, delta) in new.chain(old) {
            let Some(address) = address_of(stored) else { continue };
            let Id { namespace, name, .. } = stored.id().clone();
            if self.entries.count((address.to_string(), namespace, name), delta) {
                history.change(Read::Pod(address.to_string()));
            }
            let [first, second, ..] = address.octets();
            if self.ranges.count(format!("{first}.{second}.*"), delta) {
                history.change(Read::PodRanges);
            }
        }
    }

    /// The ranges, such as `10.244.*`.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = &String> {
        record_read(|| Read::PodRanges);
        self.ranges.keys()
    }

    /// The pod with this address. A deleted pod may still be listed when the next has its address, so the newest wins.
    pub(crate) fn find<'a>(&self, address: &str, snapshot: &'a Snapshot) -> Option<&'a StoredResource> {
        record_read(|| Read::Pod(address.to_owned()));
        let from_first = self.entries.from(&(address.to_owned(), String::new(), String::new()));
        let keys = from_first.map(|(key, _)| key).take_while(|(known, ..)| known == address);
        let ids = keys.map(|(_, namespace, name)| Id::new(resources::Kind::WorkloadEntry, namespace, name));
        ids.filter_map(|id| snapshot.get(&id))
            .map(|stored| &**stored)
            .max_by(|left, right| left.age().cmp(&right.age()))
    }
}

fn address_of(stored: &StoredResource) -> Option<Ipv4Addr> {
    let entry = stored.spec::<WorkloadEntry>().filter(|entry| entry.labels.contains_key(UID_LABEL))?;
    entry.labels.get(TLS_MODE_LABEL).filter(|mode| *mode == "istio")?;
    entry.address.parse().ok()
}
