//! Virtual IPs for mesh hosts, allocated for a captured application. Istio calls this address auto-allocation.

use std::{
    collections::{HashMap, VecDeque},
    net::Ipv4Addr,
    sync::Arc,
};

use parking_lot::Mutex;
use types::virtual_ip;

/// Gives each host an address. If there are too many hosts, the table evicts the oldest.
pub struct AddressAllocator {
    hosts_max: usize,
    table: Mutex<AllocationTable>,
}

#[derive(Default)]
struct AllocationTable {
    hosts: HashMap<Ipv4Addr, Arc<str>>,
    oldest_first: VecDeque<Ipv4Addr>,
}

impl AllocationTable {
    /// The address that a host has, or else the one that it would get.
    fn probe(&self, host: &str) -> Ipv4Addr {
        let mut address = virtual_ip::of(host);
        while self.hosts.get(&address).is_some_and(|holder| **holder != *host) {
            address = virtual_ip::next(address);
        }
        address
    }
}

impl AddressAllocator {
    /// An allocator that remembers at most this many hosts.
    pub fn new(hosts_max: usize) -> Self {
        Self { hosts_max: hosts_max.clamp(1, virtual_ip::COUNT as usize / 2), table: Mutex::default() }
    }

    /// The address of a host.
    pub fn of(&self, host: &str) -> Ipv4Addr {
        let mut table = self.table.lock();
        let address = table.probe(host);
        if table.hosts.insert(address, host.into()).is_none() {
            table.oldest_first.push_back(address);
        }
        if table.hosts.len() > self.hosts_max
            && let Some(oldest) = table.oldest_first.pop_front()
        {
            table.hosts.remove(&oldest);
        }
        address
    }

    /// The host with this address. If the table does not have it, the only one of `known` that would get it.
    pub fn host(&self, address: Ipv4Addr, known: impl Iterator<Item = String>) -> Option<Arc<str>> {
        if !virtual_ip::contains(address) {
            return None;
        }
        if let Some(host) = self.table.lock().hosts.get(&address) {
            return Some(host.clone());
        }
        let mut matching = known.filter(|host| virtual_ip::of(host) == address);
        let host = matching.next()?;
        (matching.all(|other| other == host) && self.of(&host) == address).then(|| host.into())
    }

    /// The hosts, the oldest first. In this order, another allocator resolves their hash collisions in the same way.
    pub fn hosts(&self) -> Vec<String> {
        let table = self.table.lock();
        table.oldest_first.iter().filter_map(|address| table.hosts.get(address)).map(ToString::to_string).collect()
    }

    /// Whether any host with an address matches.
    pub fn any(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.table.lock().hosts.values().any(|host| matches(host))
    }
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
        let collides = |host: String| seen.insert(virtual_ip::of(&host), host.clone()).map(|other| (other, host));
        let (one, other) =
            (0..virtual_ip::COUNT).map(|number| format!("host-{number}")).find_map(collides).expect("a collision");
        let addresses = AddressAllocator::new(2);
        let address = addresses.of(&one);
        assert_ne!(addresses.of(&other), address);
        assert_eq!(AddressAllocator::new(2).host(address, [one, other].into_iter()), None);
    }
}
