//! The open connections of a listener, and the eviction policy at the connection limit.
//!
//! - A client with many connections cannot starve others. At the limit, a new connection evicts an idle one, or one
//!   whose client has far more connections than the new one's. Without such a connection, the new one is refused.
//! - Of several such connections, unauthenticated ones are evicted first, then those of the client with most, then the
//!   longest idle.
//! - Only [`CANDIDATES_MAX`] connections are compared, so that a flood of new ones costs little.
//! - A table with a budget sheds by `shedding` first. It evicts as above only from a client that has most of the table.

mod account;
mod budget;
mod counted_bytes;
mod shedding;
mod totals;
mod usage;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use slab::Slab;
use tokio::{sync::oneshot, time::Instant};
use tracing::warn;
use types::host_prefix;

use self::{account::Ledger, budget::Excess, totals::Totals};
pub use self::{
    account::{Account, Awaits, Namespace, Reservation, Task, Transfer},
    budget::Load,
    counted_bytes::CountedBytes,
    usage::{Resource, Usage},
};
use crate::activity::Activity;

/// Connections that are compared for an eviction.
const CANDIDATES_MAX: usize = 128;
/// A client's active connections are safe from eviction while it has at most this many times the connections of another
/// client.
const FAIR_SHARE_FACTOR: usize = 2;
/// The time without a request after which a connection counts as idle.
const IDLE_THRESHOLD: Duration = Duration::from_secs(1);
/// Time between two log lines about a full table.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The open connections of one or more listeners.
#[derive(Debug)]
pub struct ConnectionTable {
    max: usize,
    has_budget: bool,
    totals: Totals,
    table: Mutex<Table>,
}

/// What connections are counted by.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientKey {
    /// The IP prefix of a host. Make it from the host's address.
    Network(IpAddr),
    /// A SPIFFE ID, or the common name of a certificate.
    Identity(Arc<str>),
}

impl From<IpAddr> for ClientKey {
    fn from(address: IpAddr) -> Self {
        Self::Network(host_prefix(address))
    }
}

#[derive(Debug, Default)]
struct Table {
    /// The name of the limit of connections, for the log.
    limit: &'static str,
    open: Slab<Connection>,
    /// The accounts of tasks in the background, and of connections that have closed. Most of the latter are gone.
    unconnected: Vec<Weak<Ledger>>,
    /// The number of connections of each client.
    clients: HashMap<ClientKey, usize>,
    /// The clients that held a large part of a budget when the connections were last ranked.
    heavy: HashSet<ClientKey>,
    /// For each [`Resource`], the namespaces that were above their share at the last ranking.
    excesses: [HashMap<Namespace, Excess>; 3],
    /// The work that was shed or refused, by [`Resource`].
    shed: [u64; 3],
    shed_by_namespace: BTreeMap<(Arc<str>, &'static str), u64>,
    warned: Option<Instant>,
}

#[derive(Debug)]
struct Connection {
    client: ClientKey,
    activity: Arc<Activity>,
    account: Account,
    has_identity: bool,
    is_exempt: bool,
    /// Dropping it makes the connection's task close the connection.
    _open: oneshot::Sender<()>,
}

/// The cost of evicting a connection, lowest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum EvictionRank {
    Idle,
    /// The connection serves a request, but its client has many more connections.
    Busy,
    /// The connection is new, so its client may be about to send a request.
    New,
}

/// The slot of one connection in a [`ConnectionTable`], until dropped.
#[derive(Debug)]
pub struct Slot {
    all: Arc<ConnectionTable>,
    key: usize,
    activity: Arc<Activity>,
    account: Account,
}

/// Ready when a connection is evicted. Close the connection then.
pub type Evicted = oneshot::Receiver<()>;

impl ConnectionTable {
    /// A table for `max` connections. `limit`: the name of that limit, for the log.
    pub fn new(limit: &'static str, max: usize) -> Arc<Self> {
        Self::with_budget(limit, max, None)
    }

    /// As [`Self::new`], and the table sheds connections when their [`Account`]s together exceed `budget`.
    pub fn with_budget(limit: &'static str, max: usize, budget: Option<Usage>) -> Arc<Self> {
        let totals = Totals::new(budget.unwrap_or(Usage { bytes: usize::MAX, requests: usize::MAX }));
        let table = Mutex::new(Table { limit, ..Table::default() });
        Arc::new(Self { max, has_budget: budget.is_some(), totals, table })
    }

    /// A slot for a new connection. `None` if the table is full or out of memory, and no connection may be evicted.
    pub fn admit(self: &Arc<Self>, client: impl Into<ClientKey>) -> Option<(Slot, Evicted)> {
        let client = client.into();
        let mut table = self.table.lock();
        if self.has_budget && !self.make_room_for_connection(&mut table, &client) {
            table.count_shed(Resource::Memory, &None, Some(&client));
            return None;
        }
        if table.open.len() >= self.max {
            // Many users may share an address, so having more connections than another client is no reason to lose one.
            let has_most =
                |key: usize| table.clients.get(&table.open[key].client).is_some_and(|count| *count > self.max / 2);
            let evicted = table
                .eviction_candidate(&client)
                .filter(|(rank, key)| !self.has_budget || (*rank != EvictionRank::New && has_most(*key)))
                .map(|(_, key)| key);
            let victim = evicted.map_or(&client, |key| &table.open[key].client).clone();
            table.count_shed(Resource::Connections, &None, Some(&victim));
            self.evict(&mut table, evicted?);
        }
        let account = Account::open(self, Some(client.clone()));
        let activity = Arc::<Activity>::default();
        let (open, evicted) = oneshot::channel();
        *table.clients.entry(client.clone()).or_default() += 1;
        let key = table.open.insert(Connection {
            client,
            activity: activity.clone(),
            account: account.clone(),
            has_identity: false,
            is_exempt: false,
            _open: open,
        });
        Some((Slot { all: self.clone(), key, activity, account }, evicted))
    }

    fn evict(&self, table: &mut Table, key: usize) {
        self.totals.begin_closing();
        if let Some(ledger) = table.remove(key).ledger() {
            ledger.write_off();
        }
    }
}

impl Table {
    /// The connection that a new one of `client` evicts.
    fn eviction_candidate(&self, client: &ClientKey) -> Option<(EvictionRank, usize)> {
        let count = |client| self.clients.get(client).copied().unwrap_or_default();
        let own = count(client);
        let now = Instant::now();
        // The table is full, so it has all keys up to its length. The sample spans all of them, because a client's
        // connections are often adjacent.
        let stride = self.open.len().div_ceil(CANDIDATES_MAX).max(1);
        let keys = (rand::random_range(0..stride)..self.open.len()).step_by(stride);
        let evictable = keys.filter_map(|key| {
            let connection = self.open.get(key).filter(|connection| !connection.is_exempt)?;
            let others = count(&connection.client);
            let idle_since = connection.activity.idle_since();
            let has_more = others > FAIR_SHARE_FACTOR * (own + 1);
            let rank = match idle_since {
                Some(since) if has_more || (others >= own && since + IDLE_THRESHOLD < now) => EvictionRank::Idle,
                None if has_more => EvictionRank::Busy,
                Some(_) if others >= own => EvictionRank::New,
                _ => return None,
            };
            let order = (rank, connection.has_identity, Reverse(others), idle_since);
            Some((order, key))
        });
        evictable.min().map(|((rank, ..), key)| (rank, key))
    }

    fn count_shed(&mut self, resource: Resource, namespace: &Namespace, client: Option<&ClientKey>) {
        self.shed[resource as usize] += 1;
        self.count_for_namespace(resource.name(), namespace);
        if self.warned.is_none_or(|time| time.elapsed() > WARNING_INTERVAL) {
            self.warned = Some(Instant::now());
            let limit = if resource == Resource::Connections { self.limit } else { resource.name() };
            let client = client.map(tracing::field::debug);
            let namespace = namespace.as_deref();
            warn!(client, namespace, limit, "at a limit: closing a connection, or refusing new work");
        }
    }

    fn count_for_namespace(&mut self, resource: &'static str, namespace: &Namespace) {
        if let Some(namespace) = namespace {
            *self.shed_by_namespace.entry((namespace.clone(), resource)).or_default() += 1;
        }
    }

    fn remove(&mut self, key: usize) -> Account {
        let Connection { client, account, .. } = self.open.remove(key);
        if let Some(ledger) = account.ledger() {
            ledger.shed_tasks(|_, _| true);
        }
        if let Some(count) = self.clients.get_mut(&client) {
            *count -= 1;
            if *count == 0 {
                self.clients.remove(&client);
            }
        }
        account
    }

    /// The connection of `slot`, unless it was evicted. Then its key may be that of another one.
    fn find(&mut self, slot: &Slot) -> Option<&mut Connection> {
        self.open.get_mut(slot.key).filter(|found| Arc::ptr_eq(&found.activity, &slot.activity))
    }
}

impl Slot {
    /// The connection's requests. Without one it is idle.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// What the connection holds of the table's budget.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Keeps the connection from being shed or evicted.
    pub fn exempt(&self) {
        if let Some(connection) = self.all.table.lock().find(self) {
            connection.is_exempt = true;
        }
    }

    /// Records that the client has a certificate of the mesh.
    pub fn mark_authenticated(&self) {
        if let Some(connection) = self.all.table.lock().find(self) {
            connection.has_identity = true;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = self.all.table.lock();
        if table.find(self).is_some() {
            table.remove(self.key);
            table.keep_unconnected(&self.account);
        } else {
            self.all.totals.end_closing();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    const ONE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const OTHER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    /// Whether each connection is still open, and not evicted.
    fn open(slots: &mut [(Slot, Evicted)]) -> Vec<bool> {
        slots.iter_mut().map(|(_, evicted)| evicted.try_recv() == Err(TryRecvError::Empty)).collect()
    }

    #[test]
    fn the_longest_idle_connection_is_evicted() {
        let all = ConnectionTable::new("test", 3);
        let mut slots: Vec<_> = (0..3).map(|_| all.admit(ONE).expect("free")).collect();
        let _busy = slots[0].0.activity().begin();
        slots[1].0.mark_authenticated();
        let newest = all.admit(ONE).expect("instead of an idle one without an identity");
        assert_eq!(open(&mut slots), [true, true, false]);
        let _also_busy = newest.0.activity().begin();
        let _last = all.admit(OTHER).expect("instead of the idle one");
        assert_eq!(open(&mut slots), [true, false, false]);
        drop(slots);
        assert_eq!(all.table.lock().open.len(), 2);
    }

    #[test]
    fn a_client_with_many_connections_cannot_starve_others() {
        let all = ConnectionTable::new("test", 8);
        let request = |address| {
            let slot = all.admit(address)?;
            let active = slot.0.activity().begin();
            Some((slot, active))
        };
        let (mut slots, mut requests): (Vec<_>, Vec<_>) = std::iter::from_fn(|| request(ONE)).unzip();
        assert_eq!(slots.len(), 8, "the client's own requests continue");
        let (mut others, more): (Vec<_>, Vec<_>) = std::iter::from_fn(|| request(OTHER)).unzip();
        requests.extend(more);
        let count = |slots: &mut [_]| open(slots).into_iter().filter(|is_open| *is_open).count();
        assert_eq!((count(&mut slots), count(&mut others), others.len()), (6, 2, 2));
        drop((slots, others));
        assert!(all.table.lock().clients.is_empty());
    }

    #[test]
    fn the_network_with_most_idle_connections_loses_its_oldest() {
        let all = ConnectionTable::new("test", 3);
        let admit = |address: &str| all.admit(address.parse::<IpAddr>().unwrap()).unwrap();
        let mut slots = ["10.0.0.9", "2001:db8::1", "2001:db8::2", "10.0.0.2"].map(admit);
        assert_eq!(open(&mut slots), [true, false, true, true]);
    }

    #[test]
    fn the_sample_of_a_large_table_finds_the_client_with_most() {
        let all = ConnectionTable::new("test", 10_000);
        let client = |number: usize| ClientKey::Identity(number.min(9000).to_string().into());
        let mut slots: Vec<_> = (0..10_000).map(|number| all.admit(client(number)).unwrap()).collect();
        let _requests: Vec<_> = slots.iter().map(|(slot, _)| slot.activity().begin()).collect();
        let _new = all.admit(ONE).unwrap();
        assert!(open(&mut slots).iter().position(|is_open| !is_open) >= Some(9000));
    }

    proptest! {
        #[test]
        fn there_are_never_more_connections_than_slots(steps in prop::collection::vec((0_u8..4, any::<bool>()), 0..60)) {
            let all = ConnectionTable::new("test", 4);
            let mut slots = Vec::new();
            for (client, closes) in steps {
                if closes && !slots.is_empty() {
                    slots.remove(usize::from(client) % slots.len());
                } else {
                    slots.extend(all.admit(IpAddr::from([10, 0, 0, client])));
                }
                let count = open(&mut slots).into_iter().filter(|is_open| *is_open).count();
                let table = all.table.lock();
                prop_assert!(count <= 4);
                prop_assert_eq!((table.open.len(), table.clients.values().sum::<usize>()), (count, count));
            }
        }
    }
}
