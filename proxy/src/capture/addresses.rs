//! Virtual IPs for mesh hosts, allocated for a captured application. Istio calls this address auto-allocation.
//!
//! - An address is derived from the host's name. So it stays valid when another proxy process takes over.

use std::{
    collections::{HashMap, VecDeque},
    net::Ipv4Addr,
    sync::Arc,
};

use parking_lot::Mutex;
use sha1::{Digest, Sha1};

/// The first address. The range 240.0.0.0/4 is reserved, so no host has one of it.
const FIRST: u32 = 0xf000_0001;
/// The number of addresses in that range that are not special.
const RANGE: u32 = 0x0fff_fffe;

/// Gives each host an address. If there are too many hosts, the table evicts the oldest.
pub(super) struct AddressAllocator {
    hosts_max: usize,
    table: Mutex<AllocationTable>,
}

#[derive(Default)]
struct AllocationTable {
    hosts: HashMap<u32, Arc<str>>,
    oldest_first: VecDeque<u32>,
}

impl AddressAllocator {
    pub(super) fn new(hosts_max: usize) -> Self {
        Self { hosts_max: hosts_max.clamp(1, RANGE as usize / 2), table: Mutex::default() }
    }

    /// The address of a host.
    pub(super) fn of(&self, host: &str) -> Ipv4Addr {
        let mut slot = first_slot(host);
        let mut table = self.table.lock();
        while table.hosts.get(&slot).is_some_and(|holder| **holder != *host) {
            slot = (slot + 1) % RANGE;
        }
        if table.hosts.insert(slot, host.into()).is_none() {
            table.oldest_first.push_back(slot);
        }
        if table.hosts.len() > self.hosts_max
            && let Some(oldest) = table.oldest_first.pop_front()
        {
            table.hosts.remove(&oldest);
        }
        Ipv4Addr::from(FIRST + slot)
    }

    /// The host with this address. If the table does not have it, the only one of `known` that would get it.
    pub(super) fn host(&self, address: Ipv4Addr, known: impl Iterator<Item = String>) -> Option<Arc<str>> {
        let slot = u32::from(address).checked_sub(FIRST)?;
        if let Some(host) = self.table.lock().hosts.get(&slot) {
            return Some(host.clone());
        }
        let mut matching = known.filter(|host| first_slot(host) == slot);
        let host = matching.next()?;
        (matching.all(|other| other == host) && self.of(&host) == address).then(|| host.into())
    }

    /// The hosts, the oldest first. In this order, another allocator resolves their hash collisions in the same way.
    pub(super) fn hosts(&self) -> Vec<String> {
        let table = self.table.lock();
        table.oldest_first.iter().filter_map(|slot| table.hosts.get(slot)).map(ToString::to_string).collect()
    }

    /// Whether any host with an address matches.
    pub(super) fn any(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.table.lock().hosts.values().any(|host| matches(host))
    }
}

/// The slot in the range that a host gets, unless another host has it.
fn first_slot(host: &str) -> u32 {
    let hash = Sha1::digest(host);
    u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) % RANGE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_outlives_the_table() {
        let addresses = AddressAllocator::new(1);
        let a = addresses.of("a");
        let b = addresses.of("b");
        let host = |address: Ipv4Addr, known: &[&str]| addresses.host(address, known.iter().map(ToString::to_string));
        assert_eq!(host(b, &[]).as_deref(), Some("b"));
        assert_eq!(host(a, &["b"]), None);
        assert_eq!(host(a, &["a", "b", "a"]).as_deref(), Some("a"));
        assert_eq!(host(Ipv4Addr::new(10, 0, 0, 1), &["a"]), None);
    }

    #[test]
    fn hash_collisions_are_resolved() {
        let mut seen = HashMap::new();
        let collides = |host: String| seen.insert(first_slot(&host), host.clone()).map(|other| (other, host));
        let (one, other) = (0..RANGE).map(|number| format!("host-{number}")).find_map(collides).expect("a collision");
        let addresses = AddressAllocator::new(2);
        let address = addresses.of(&one);
        assert_ne!(addresses.of(&other), address);
        assert_eq!(AddressAllocator::new(2).host(address, [one, other].into_iter()), None);
    }
}
