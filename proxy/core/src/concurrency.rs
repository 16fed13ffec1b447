//! Counts the requests in flight of each client, for the routes that limit them.

use std::{
    collections::{HashMap, hash_map::Entry},
    net::IpAddr,
    sync::Arc,
};

use parking_lot::Mutex;

/// The ID of a limit, and the network of a client.
type Key = (Arc<str>, IpAddr);

/// The counts of all workers. It has an entry only while a request is in flight.
#[derive(Default)]
pub(crate) struct ClientConcurrency(Mutex<HashMap<Key, u32>>);

/// Counts one request of a client, until it is dropped.
pub(crate) struct ConcurrencyPermit(Arc<ClientConcurrency>, Key);

impl ClientConcurrency {
    /// Counts a request against a client's limit. `None` if the client has `max` requests already.
    pub(crate) fn acquire(self: &Arc<Self>, limit: &Arc<str>, client: IpAddr, max: u32) -> Option<ConcurrencyPermit> {
        let key = (limit.clone(), types::host_prefix(client));
        let count = *self.0.lock().entry(key.clone()).and_modify(|count| *count += 1).or_insert(1);
        // A permit that is dropped here takes its count back.
        let permit = ConcurrencyPermit(self.clone(), key);
        (count <= max).then_some(permit)
    }
}

impl Drop for ConcurrencyPermit {
    fn drop(&mut self) {
        if let Entry::Occupied(count) = self.0.0.lock().entry(self.1.clone()).and_modify(|count| *count -= 1)
            && *count.get() == 0
        {
            count.remove();
        }
    }
}
