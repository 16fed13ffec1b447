//! One budget of memory and requests for all connections of a table, and load shedding when they exceed it.
//!
//! - A reservation never fails. If the total then exceeds the budget, the table closes connections until an eighth is free.
//! - A connection is shed the sooner, the more it holds, the more its client holds, and the longer it has made no progress.
//! - Only a connection's own task can free its memory. So the other tasks yield until it has: see [`Account::poll_turn`].

use std::{
    cmp::Reverse,
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Connection, ConnectionTable, Table};

/// Idleness counts up to this many seconds. Otherwise a quiet WebSocket would be shed before a flood that has just begun.
const IDLE_SECONDS_MAX: u64 = 10;
/// Up to this many connections of a client weigh as much as one. Otherwise a browser would be shed before a flood from many addresses.
const USUAL_CONNECTIONS: u128 = 16;

/// What the connections of a table compete for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Bytes of memory.
    Memory,
    /// Requests in flight. Each may need an upstream connection.
    Requests,
    /// Client connections.
    Connections,
}

impl Resource {
    /// In the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Memory, Self::Requests, Self::Connections];

    /// Its label in metrics and messages.
    pub fn name(self) -> &'static str {
        ["memory", "requests", "connections"][self as usize]
    }
}

/// An amount of the resources that a connection reserves, or the budget for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// See [`Resource::Memory`].
    pub bytes: usize,
    /// See [`Resource::Requests`].
    pub requests: usize,
}

impl Usage {
    /// Memory alone.
    pub const fn bytes(bytes: usize) -> Self {
        Self { bytes, requests: 0 }
    }

    fn of(self, resource: Resource) -> usize {
        match resource {
            Resource::Memory => self.bytes,
            Resource::Requests => self.requests,
            Resource::Connections => 1,
        }
    }
}

/// The state of one resource of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// What the open connections hold now.
    pub used: usize,
    /// What they may hold.
    pub budget: usize,
    /// The connections that were closed or refused for this resource, since the table was created.
    pub shed: u64,
}

/// The sums over all connections of a table.
#[derive(Debug, Default)]
pub(super) struct Totals {
    bytes: AtomicUsize,
    requests: AtomicUsize,
    /// The evicted connections whose tasks have not closed them yet.
    pub(super) closing: AtomicUsize,
}

/// What one connection holds of its table's budget. Clones share it. If the table has no budget, it counts nothing.
#[derive(Clone, Default)]
pub struct Account(Option<Arc<AccountState>>);

struct AccountState {
    table: Arc<ConnectionTable>,
    /// The usage, and when it last grew. `None` once the connection has left the table.
    held: Mutex<Option<(Usage, Instant)>>,
}

/// A part of an [`Account`], until it is dropped.
pub struct Reservation {
    account: Account,
    usage: Usage,
}

impl Account {
    pub(super) fn open(table: &Arc<ConnectionTable>) -> Self {
        let state =
            |_| AccountState { table: table.clone(), held: Mutex::new(Some((Usage::default(), Instant::now()))) };
        Self(table.budget.map(state).map(Arc::new))
    }

    /// Whether reservations count against a budget.
    #[inline]
    pub fn has_budget(&self) -> bool {
        self.0.is_some()
    }

    /// Adds to what the connection holds. That may shed any connection, also this one.
    #[inline]
    pub fn reserve(&self, usage: Usage) -> Reservation {
        self.replace(Usage::default(), usage);
        Reservation { account: self.clone(), usage }
    }

    /// Records that the connection's own task closes it to save memory.
    pub fn count_as_shed(&self) {
        if let Some(state) = &self.0 {
            state.table.table.lock().shed[Resource::Memory as usize] += 1;
        }
    }

    /// Yields while evicted connections wait for their tasks. Each task of a connection calls this before it does any work.
    ///
    /// A runtime may have thousands of runnable tasks ahead of an evicted one. Without this, all of them would allocate first.
    #[inline]
    pub fn poll_turn(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.0.as_ref().is_none_or(|state| state.table.totals.closing.load(Relaxed) == 0) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    #[inline]
    fn replace(&self, old: Usage, new: Usage) {
        if let Some(state) = self.0.as_ref().filter(|_| old != new) {
            state.replace(old, new);
        }
    }

    fn held(&self) -> Option<(Usage, Instant)> {
        *self.0.as_ref()?.held.lock()
    }

    /// Returns all that it holds to the budget. Its reservations have no effect from now on.
    pub(super) fn close(&self) {
        let Some(state) = &self.0 else { return };
        if let Some((usage, _)) = state.held.lock().take() {
            state.table.totals.replace(usage, Usage::default());
        }
    }
}

impl std::fmt::Debug for Account {
    /// Leaves out the table, which has this account in turn.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.held().fmt(f)
    }
}

impl AccountState {
    fn replace(&self, old: Usage, new: Usage) {
        {
            let Some((usage, progress)) = &mut *self.held.lock() else { return };
            usage.bytes = usage.bytes - old.bytes + new.bytes;
            usage.requests = usage.requests - old.requests + new.requests;
            self.table.totals.replace(old, new);
            if new.bytes <= old.bytes && new.requests <= old.requests {
                return;
            }
            *progress = Instant::now();
        }
        for resource in [Resource::Memory, Resource::Requests] {
            if self.table.totals.of(resource) > self.table.budget_of(resource) {
                self.table.shed(&mut self.table.table.lock(), resource);
            }
        }
    }
}

impl Reservation {
    /// Changes its memory, for a buffer that grows and shrinks.
    #[inline]
    pub fn resize(&mut self, bytes: usize) {
        let resized = Usage { bytes, ..self.usage };
        self.account.replace(std::mem::replace(&mut self.usage, resized), resized);
    }
}

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        self.account.replace(self.usage, Usage::default());
    }
}

impl Totals {
    fn replace(&self, old: Usage, new: Usage) {
        self.bytes.fetch_add(new.bytes.wrapping_sub(old.bytes), Relaxed);
        self.requests.fetch_add(new.requests.wrapping_sub(old.requests), Relaxed);
    }

    fn of(&self, resource: Resource) -> usize {
        Usage { bytes: self.bytes.load(Relaxed), requests: self.requests.load(Relaxed) }.of(resource)
    }
}

impl ConnectionTable {
    /// The current state of one resource.
    pub fn load(&self, resource: Resource) -> Load {
        self.load_of(&self.table.lock(), resource)
    }

    fn load_of(&self, table: &Table, resource: Resource) -> Load {
        let (used, budget) = match resource {
            Resource::Connections => (table.open.len(), self.max),
            _ => (self.totals.of(resource), self.budget_of(resource)),
        };
        Load { used, budget, shed: table.shed[resource as usize] }
    }

    fn budget_of(&self, resource: Resource) -> usize {
        self.budget.map_or(usize::MAX, |budget| budget.of(resource))
    }

    /// It frees more than the excess, because it visits all connections.
    #[cold]
    pub(super) fn shed(&self, table: &mut Table, resource: Resource) {
        for key in table.shedding_order(resource) {
            let Load { used, budget, .. } = self.load_of(table, resource);
            if used <= budget - budget.div_ceil(8) {
                break;
            }
            let client = table.open[key].client.clone();
            table.count_shed(resource, &client, resource.name());
            self.evict(table, key);
        }
    }
}

impl Table {
    /// The connections that hold some of a resource, in the order in which they are shed.
    fn shedding_order(&self, resource: Resource) -> Vec<usize> {
        let mut of_clients = HashMap::<_, u128>::new();
        let mut holders = Vec::new();
        // Closing a connection without a request cuts nobody off. But if there are few of them, those have only just arrived.
        let is_idle = |connection: &Connection| connection.account.held().is_some_and(|(usage, _)| usage.requests == 0);
        let idle_suffice = resource == Resource::Connections
            && self.open.iter().filter(|(_, one)| is_idle(one)).count() > self.open.len() / 8;
        for (key, connection) in self.open.iter().filter(|(_, one)| !idle_suffice || is_idle(one)) {
            let Some((usage, progress)) = connection.account.held() else { continue };
            let amount = usage.of(resource) as u128;
            *of_clients.entry(&connection.client).or_default() += amount;
            holders.extend((amount > 0).then_some((key, amount, progress)));
        }
        let now = Instant::now();
        holders.sort_by_cached_key(|(key, amount, progress)| {
            let idleness = 1 + now.duration_since(*progress).as_secs().min(IDLE_SECONDS_MAX);
            let unit = if resource == Resource::Connections { USUAL_CONNECTIONS } else { 1 };
            (Reverse(of_clients[&self.open[*key].client].div_ceil(unit) * amount * u128::from(idleness)), *progress)
        });
        holders.into_iter().map(|(key, ..)| key).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{net::IpAddr, task::Waker, time::Duration};

    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::{Evicted, Slot};

    struct Client {
        slot: Slot,
        evicted: Evicted,
        reservation: Reservation,
    }

    impl Client {
        fn holding(table: &Arc<ConnectionTable>, host: u8, usage: Usage) -> Self {
            let (slot, evicted) = table.admit(IpAddr::from([10, 0, 0, host])).unwrap();
            Self { reservation: slot.account().reserve(usage), slot, evicted }
        }

        fn is_shed(&mut self) -> bool {
            self.evicted.try_recv() == Err(TryRecvError::Closed)
        }
    }

    fn table() -> Arc<ConnectionTable> {
        ConnectionTable::with_budget("connections-max", 1_000, Some(Usage { bytes: 800, requests: 8 }))
    }

    #[tokio::test(start_paused = true)]
    async fn of_one_client_the_largest_connection_is_shed() {
        let table = table();
        let mut clients = [100, 600, 150].map(|bytes| Client::holding(&table, 1, Usage::bytes(bytes)));
        assert_eq!(clients.each_mut().map(Client::is_shed), [false, true, false]);
        assert_eq!(table.load(Resource::Memory), Load { used: 250, budget: 800, shed: 1 });
        drop(clients);
        assert_eq!(table.load(Resource::Memory).used, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn many_small_connections_do_not_displace_a_larger_one_of_another_client() {
        let table = table();
        let mut browser = Client::holding(&table, 1, Usage::bytes(50));
        let _flood: Vec<_> = (0..500).map(|_| Client::holding(&table, 2, Usage::bytes(10))).collect();
        assert!(!browser.is_shed() && table.load(Resource::Memory).used <= 800);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_connection_is_shed_before_a_larger_one_that_makes_progress() {
        let table = table();
        let mut clients = [300, 450].map(|bytes| Client::holding(&table, 1, Usage::bytes(bytes)));
        tokio::time::advance(Duration::from_secs(3)).await;
        clients[1].reservation.resize(550);
        assert_eq!(clients.each_mut().map(Client::is_shed), [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_sheds_the_connection_with_the_oldest_progress() {
        let table = ConnectionTable::with_budget("connections-max", 2, Some(Usage::bytes(800)));
        let mut clients = [1, 1].map(|host| Client::holding(&table, host, Usage::bytes(1)));
        tokio::time::advance(Duration::from_millis(1)).await;
        clients[0].reservation.resize(2);
        let _new = Client::holding(&table, 1, Usage::bytes(1));
        assert_eq!(clients.each_mut().map(Client::is_shed), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connections_from_many_addresses_displace_no_request() {
        let table = ConnectionTable::with_budget("connections-max", 16, Some(Usage { bytes: 800, requests: 8 }));
        let mut working = [0; 4].map(|host| Client::holding(&table, host, Usage { bytes: 1, requests: 1 }));
        let _in_flight = working.each_ref().map(|client| client.slot.activity().begin());
        let _silent: Vec<_> = (1..100).map(|host| Client::holding(&table, host, Usage::bytes(1))).collect();
        assert_eq!(working.each_mut().map(Client::is_shed), [false; 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_others_yield_until_a_connection_that_has_too_many_requests_is_closed() {
        let table = table();
        let [idle, mut busy] = [0, 9].map(|requests| Client::holding(&table, 1, Usage { bytes: 1, requests }));
        let has_turn = || idle.slot.account().poll_turn(&mut Context::from_waker(Waker::noop())).is_ready();
        assert!(busy.is_shed() && !has_turn());
        drop(busy);
        assert!(has_turn());
    }
}
