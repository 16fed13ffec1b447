//! One budget of memory and requests for all connections of a table, and load shedding when they exceed it.
//!
//! - New work may be refused, but a reservation for admitted work never fails. `shedding` chooses the connections to
//!   close.
//! - Each transfer has its own progress. So neither a connection's past nor its other streams hide a stalled one.
//! - A reservation reads no clock. Time is the number of calls of [`ConnectionTable::tick`].
//! - Only a connection's own task can free its memory. So the other tasks yield until it has: see
//!   [`Account::poll_turn`].

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    ClientKey, ConnectionTable, Table, shedding,
    shedding::{Candidate, Level},
    usage::{Resource, Usage},
};

/// A transfer has made progress when it has moved this many bytes. A trickle must not keep a connection safe.
const PROGRESS_BYTES: usize = 1 << 10;
/// The time that a reader has for its next part. A part has up to 128 KiB, so this allows about 4 KiB a second.
const READER_TICKS_MAX: usize = 30;
/// A client is heavy if it holds more than the budget divided by this.
const HEAVY_DIVISOR: usize = 64;
/// The resources that a [`Usage`] has.
const RESERVED: [Resource; 2] = [Resource::Memory, Resource::Requests];

/// The state of one resource of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// What the open connections hold now.
    pub used: usize,
    /// What they may hold.
    pub budget: usize,
    /// The connections and requests that were closed or refused for this resource, since the table was created.
    pub shed: u64,
}

/// The sums over all connections of a table.
#[derive(Debug, Default)]
pub(super) struct Totals {
    bytes: AtomicUsize,
    requests: AtomicUsize,
    ticks: AtomicUsize,
    /// By [`Resource`]: the usage up to which the connections are not ranked again before the next tick. Otherwise each
    /// reservation would sort all connections while none of them can be shed.
    ranked_up_to: [AtomicUsize; 3],
    /// The evicted connections whose tasks have not closed them yet.
    pub(super) closing: AtomicUsize,
}

/// What one connection holds of its table's budget. Clones share it. If the table has no budget, it counts nothing.
#[derive(Clone, Default)]
pub struct Account(Option<Arc<AccountState>>);

struct AccountState {
    table: Arc<ConnectionTable>,
    client: ClientKey,
    budget: Usage,
    /// `None` once the connection has left the table.
    held: Mutex<Option<Held>>,
}

#[derive(Debug, Default)]
struct Held {
    usage: Usage,
    has_completed_request: bool,
    /// By [`Awaits`].
    progress: [Progress; 2],
    /// The last tick in which a reader took data that had waited since an earlier tick.
    reader_resumed: Option<usize>,
}

/// The transfers of one connection that wait for the same kind of peer.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    transfers: usize,
    /// For the latest even and odd tick: that tick, and the transfers whose last progress was in it. All others are
    /// stalled.
    recent: [(usize, usize); 2],
}

/// A part of an [`Account`], until it is dropped.
pub struct Reservation {
    account: Account,
    usage: Usage,
}

/// What a [`Transfer`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaits {
    /// The client has to send more. The proxy sees each byte that arrives.
    Sender,
    /// A peer has to read more. Socket buffers hide its progress until it has read tens of kilobytes, so a reader gets
    /// more time.
    Reader,
}

/// A reservation for data that waits for a peer: an incomplete head, an upload, or a part of a response.
///
/// The transfer is stalled after a whole tick without progress. `shedding` decides what that means for its connection.
pub struct Transfer {
    reservation: Reservation,
    awaits: Awaits,
    /// The tick of its start, or of its last progress.
    tick: usize,
    /// The bytes that it has moved since then.
    moved_bytes: usize,
}

impl Account {
    pub(super) fn open(table: &Arc<ConnectionTable>, client: &ClientKey) -> Self {
        let state = |budget| AccountState {
            table: table.clone(),
            client: client.clone(),
            budget,
            held: Mutex::new(Some(Held::default())),
        };
        Self(table.budget.map(state).map(Arc::new))
    }

    /// Whether the connection may begin a request. Above the budget, this may shed connections. A refusal counts in
    /// [`Load::shed`].
    #[inline]
    pub fn admits_request(&self) -> bool {
        self.0.as_ref().is_none_or(|state| !state.is_over_budget() || state.admits_over_budget())
    }

    /// Adds to what the connection holds. That may shed any connection, also this one.
    #[inline]
    pub fn reserve(&self, usage: Usage) -> Reservation {
        self.update(Usage::default(), usage, |_, _| ());
        Reservation { account: self.clone(), usage }
    }

    /// As [`Self::reserve`], for this many bytes of memory that wait for a peer.
    #[inline]
    pub fn begin_transfer(&self, awaits: Awaits, bytes: usize) -> Transfer {
        let usage = Usage::bytes(bytes);
        let mut tick = 0;
        self.update(Usage::default(), usage, |held, totals| tick = held.begin_transfer(awaits, totals));
        Transfer { reservation: Reservation { account: self.clone(), usage }, awaits, tick, moved_bytes: 0 }
    }

    /// The number of transfers that wait for a reader.
    #[inline]
    pub fn unread_transfers(&self) -> usize {
        let count = |held: &Held| held.progress[Awaits::Reader as usize].transfers;
        self.0.as_ref().and_then(|state| state.held.lock().as_ref().map(count)).unwrap_or_default()
    }

    /// Records that the connection's own task closes it to save memory.
    pub fn count_as_shed(&self) {
        if let Some(state) = &self.0 {
            state.table.table.lock().shed[Resource::Memory as usize] += 1;
        }
    }

    /// Yields while evicted connections wait for their tasks. Each task of a connection calls this before it does any
    /// work.
    ///
    /// A runtime may have thousands of runnable tasks ahead of an evicted one. Without this, all of them would allocate
    /// first.
    #[inline]
    pub fn poll_turn(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.0.as_ref().is_none_or(|state| state.table.totals.closing.load(Relaxed) == 0) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Replaces `old` by `new`, and applies `change` under the same lock.
    #[inline]
    fn update(&self, old: Usage, new: Usage, change: impl FnOnce(&mut Held, &Totals)) {
        let Some(state) = &self.0 else { return };
        {
            let mut guard = state.held.lock();
            let Some(held) = guard.as_mut() else { return };
            held.usage.bytes = held.usage.bytes - old.bytes + new.bytes;
            held.usage.requests = held.usage.requests - old.requests + new.requests;
            held.has_completed_request |= new.requests < old.requests;
            state.table.totals.replace(old, new);
            change(held, &state.table.totals);
        }
        if (new.bytes > old.bytes || new.requests > old.requests) && state.is_over_budget() {
            for resource in RESERVED {
                state.table.make_room(resource);
            }
        }
    }

    fn candidate(&self) -> Option<Candidate> {
        self.0.as_ref()?.candidate()
    }

    /// Returns all that it holds to the budget. Its reservations have no effect from now on.
    pub(super) fn close(&self) {
        let Some(state) = &self.0 else { return };
        if let Some(Held { usage, .. }) = state.held.lock().take() {
            state.table.totals.replace(usage, Usage::default());
        }
    }
}

impl std::fmt::Debug for Account {
    /// Leaves out the table, which has this account in turn.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.candidate().fmt(f)
    }
}

impl AccountState {
    #[inline]
    fn is_over_budget(&self) -> bool {
        let totals = &self.table.totals;
        totals.bytes.load(Relaxed) > self.budget.bytes || totals.requests.load(Relaxed) > self.budget.requests
    }

    #[cold]
    fn admits_over_budget(&self) -> bool {
        let is_well_behaved = self.candidate().is_some_and(|own| own.is_well_behaved(self.budget.bytes));
        for resource in RESERVED {
            let budget = self.budget.of(resource);
            let used = self.table.make_room(resource);
            let mut table = self.table.table.lock();
            let limit = match (is_well_behaved, table.heavy.contains(&self.client)) {
                (true, _) => Level::RefuseAll.of(budget),
                (false, false) => Level::RefuseRequests.of(budget),
                (false, true) => budget,
            };
            if used > limit {
                table.count_shed(resource, &self.client, resource.name());
                return false;
            }
        }
        true
    }

    /// The fields that the account knows. The table has the others.
    fn candidate(&self) -> Option<Candidate> {
        let guard = self.held.lock();
        let &Held { usage, has_completed_request, progress: [senders, readers], reader_resumed } = guard.as_ref()?;
        let now = self.table.totals.ticks.load(Relaxed);
        let is_recent = |tick: usize| tick + READER_TICKS_MAX >= now;
        let has_dead_reader =
            !readers.recent.iter().any(|(tick, _)| is_recent(*tick)) && !reader_resumed.is_some_and(is_recent);
        Some(Candidate {
            usage,
            transfers: senders.transfers + readers.transfers,
            stalled: senders.stalled(now) + if has_dead_reader { readers.transfers } else { 0 },
            unread: readers.stalled(now),
            is_slow_reader: reader_resumed.is_some_and(is_recent),
            has_completed_request,
            ..Candidate::default()
        })
    }
}

impl Progress {
    fn stalled(&self, now: usize) -> usize {
        self.transfers - self.recent.iter().filter(|(tick, _)| tick + 1 >= now).map(|(_, count)| count).sum::<usize>()
    }
}

impl Held {
    /// Returns the current tick. It is read under the account's lock, so the ticks in `recent` never go back.
    #[inline]
    fn begin_transfer(&mut self, awaits: Awaits, totals: &Totals) -> usize {
        let now = totals.ticks.load(Relaxed);
        let progress = &mut self.progress[awaits as usize];
        let (tick, count) = &mut progress.recent[now % 2];
        *count = if *tick == now { *count + 1 } else { 1 };
        *tick = now;
        progress.transfers += 1;
        now
    }

    #[inline]
    fn end_transfer(&mut self, awaits: Awaits, began: usize, totals: &Totals) {
        let progress = &mut self.progress[awaits as usize];
        let (tick, count) = &mut progress.recent[began % 2];
        *count -= usize::from(*tick == began);
        progress.transfers -= 1;
        let now = totals.ticks.load(Relaxed);
        if awaits == Awaits::Reader && began < now {
            self.reader_resumed = Some(now);
        }
    }
}

impl Reservation {
    /// Its memory in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.usage.bytes
    }

    /// Changes its memory, for a buffer that grows and shrinks.
    #[inline]
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.usage.bytes {
            let resized = Usage { bytes, ..self.usage };
            self.account.update(std::mem::replace(&mut self.usage, resized), resized, |_, _| ());
        }
    }
}

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        if self.usage != Usage::default() {
            self.account.update(self.usage, Usage::default(), |_, _| ());
        }
    }
}

impl Transfer {
    /// Changes its memory. That is no progress.
    pub fn resize(&mut self, bytes: usize) {
        self.reservation.resize(bytes);
    }

    /// Whether a whole tick has passed without progress.
    pub fn is_stalled(&self) -> bool {
        self.reservation.account.0.as_ref().is_some_and(|state| self.tick + 1 < state.table.totals.ticks.load(Relaxed))
    }

    /// Records that this many bytes have moved.
    pub fn advance(&mut self, bytes: usize) {
        self.moved_bytes += bytes;
        if self.moved_bytes >= PROGRESS_BYTES {
            self.moved_bytes = 0;
            self.reservation.account.update(Usage::default(), Usage::default(), |held, totals| {
                held.end_transfer(self.awaits, self.tick, totals);
                self.tick = held.begin_transfer(self.awaits, totals);
            });
        }
    }
}

impl Drop for Transfer {
    #[inline]
    fn drop(&mut self) {
        let usage = std::mem::take(&mut self.reservation.usage);
        self.reservation
            .account
            .update(usage, Usage::default(), |held, totals| held.end_transfer(self.awaits, self.tick, totals));
    }
}

impl Totals {
    #[inline]
    fn replace(&self, old: Usage, new: Usage) {
        self.bytes.fetch_add(new.bytes.wrapping_sub(old.bytes), Relaxed);
        if new.requests != old.requests {
            self.requests.fetch_add(new.requests.wrapping_sub(old.requests), Relaxed);
        }
    }

    fn of(&self, resource: Resource) -> usize {
        Usage { bytes: self.bytes.load(Relaxed), requests: self.requests.load(Relaxed) }.of(resource)
    }
}

impl ConnectionTable {
    /// The current state of one resource.
    pub fn load(&self, resource: Resource) -> Load {
        let table = self.table.lock();
        let used = if resource == Resource::Connections { table.open.len() } else { self.totals.of(resource) };
        Load { used, budget: self.budget_of(resource), shed: table.shed[resource as usize] }
    }

    /// Advances the clock by which a [`Transfer`] stalls. The owner of a table with a budget calls this once a second.
    pub fn tick(&self) {
        self.totals.ticks.fetch_add(1, Relaxed);
        for usage in &self.totals.ranked_up_to {
            usage.store(0, Relaxed);
        }
    }

    fn budget_of(&self, resource: Resource) -> usize {
        match resource {
            Resource::Connections => self.max,
            _ => self.budget.map_or(usize::MAX, |budget| budget.of(resource)),
        }
    }

    /// Sheds connections for a new one. Returns whether there is memory for it.
    pub(super) fn make_room_for_connection(&self, table: &mut Table, client: &ClientKey) -> bool {
        let connections = table.open.len() + 1;
        self.shed(table, Resource::Connections, connections);
        let bytes = self.shed(table, Resource::Memory, self.totals.of(Resource::Memory));
        let level = if table.heavy.contains(client) { Level::RefuseHeavyConnections } else { Level::RefuseConnections };
        bytes <= level.of(self.budget_of(Resource::Memory))
    }

    /// As [`Self::shed`], but it locks the table only if that is needed.
    #[cold]
    fn make_room(&self, resource: Resource) -> usize {
        let used = self.totals.of(resource);
        if !self.needs_ranking(resource, used) {
            return used;
        }
        let mut table = self.table.lock();
        // Another worker may have shed connections meanwhile.
        self.shed(&mut table, resource, self.totals.of(resource))
    }

    fn needs_ranking(&self, resource: Resource, used: usize) -> bool {
        used > self.budget_of(resource).max(self.totals.ranked_up_to[resource as usize].load(Relaxed))
    }

    /// Sheds connections if `used` exceeds the budget. Returns the usage that remains.
    fn shed(&self, table: &mut Table, resource: Resource, used: usize) -> usize {
        if !self.needs_ranking(resource, used) {
            return used;
        }
        let budget = self.budget_of(resource);
        let (keys, remaining) = shedding::choose(&table.candidates(), resource, used, budget);
        for key in keys {
            let client = table.open[key].client.clone();
            table.count_shed(resource, &client, resource.name());
            self.evict(table, key);
        }
        table.heavy = table.heavy_clients(self.budget.unwrap_or_default());
        self.totals.ranked_up_to[resource as usize].store(remaining + budget.div_ceil(32), Relaxed);
        remaining
    }
}

impl Table {
    fn heavy_clients(&self, budget: Usage) -> HashSet<ClientKey> {
        let mut by_client = HashMap::<_, Usage>::new();
        for (_, connection) in &self.open {
            let usage = connection.account.candidate().unwrap_or_default().usage;
            let sum = by_client.entry(&connection.client).or_default();
            sum.bytes += usage.bytes;
            sum.requests += usage.requests;
        }
        by_client
            .retain(|_, sum| RESERVED.iter().any(|&resource| sum.of(resource) > budget.of(resource) / HEAVY_DIVISOR));
        by_client.into_keys().cloned().collect()
    }

    fn candidates(&self) -> Vec<Candidate> {
        let now = Instant::now();
        let all = self.open.iter().filter_map(|(key, connection)| {
            Some(Candidate {
                key,
                has_identity: connection.has_identity,
                age: now.duration_since(connection.activity.epoch),
                idle: now.duration_since(connection.activity.idle_since().unwrap_or(now)),
                ..connection.account.candidate()?
            })
        });
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{net::IpAddr, task::Waker};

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

    fn table(connections: usize) -> Arc<ConnectionTable> {
        ConnectionTable::with_budget("connections-max", connections, Some(Usage { bytes: 1_600, requests: 16 }))
    }

    fn request(bytes: usize) -> Usage {
        Usage { bytes, requests: 1 }
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickle_is_shed_even_beside_a_lively_stream_and_the_others_yield_until_it_is_closed() {
        let table = table(100);
        let [mut slow, mut fast] = [500, 900].map(|bytes| Client::holding(&table, 1, request(bytes)));
        let mut transfers =
            [&slow, &slow, &fast].map(|client| client.slot.account().begin_transfer(Awaits::Sender, 10));
        for _ in 0..3 {
            table.tick();
            for (transfer, bytes) in transfers.iter_mut().zip([1, PROGRESS_BYTES, PROGRESS_BYTES]) {
                transfer.advance(bytes);
            }
        }
        fast.reservation.resize(1_100);
        assert!(slow.is_shed() && !fast.is_shed());
        let has_turn = || fast.slot.account().poll_turn(&mut Context::from_waker(Waker::noop())).is_ready();
        assert!(!has_turn());
        drop((slow, transfers));
        assert!(has_turn());
        assert_eq!(table.load(Resource::Memory), Load { used: 1_100, budget: 1_600, shed: 1 });
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_is_shed_only_when_it_has_stopped() {
        let table = table(100);
        let mut clients = [1, 2].map(|host| Client::holding(&table, host, request(300)));
        let [mut slow, _unread] = clients.each_ref().map(|one| one.slot.account().begin_transfer(Awaits::Reader, 0));
        let mut other = Client::holding(&table, 3, request(1));
        table.tick();
        slow.advance(PROGRESS_BYTES);
        for (ticks, bytes, expected) in [(READER_TICKS_MAX, 1_400, [false, true]), (1, 1_401, [true, true])] {
            (0..ticks).for_each(|_| table.tick());
            other.reservation.resize(bytes);
            assert_eq!(clients.each_mut().map(Client::is_shed), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_work_is_refused_in_stages_before_a_stream_is_closed() {
        let table = table(100);
        let [regular, new] = [1, 2].map(|host| Client::holding(&table, host, Usage::bytes(1)));
        drop(regular.slot.account().reserve(request(1)));
        let mut stream = Client::holding(&table, 3, request(1));
        for (bytes, refusals) in [(1_500, 0), (1_620, 1), (1_700, 2), (1_770, 3), (1_820, 4)] {
            stream.reservation.resize(bytes);
            let connects = |host| table.admit(IpAddr::from([10, 0, 0, host])).is_some();
            let requests = |client: &Client| client.slot.account().admits_request();
            let admitted = [requests(&stream), connects(3), requests(&new), connects(4), requests(&regular)];
            assert_eq!(admitted, std::array::from_fn(|stage| stage >= refusals), "{bytes} bytes");
            assert!(!stream.is_shed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_refuses_connections_until_one_has_stalled() {
        let table = table(2);
        let mut clients = [1, 1].map(|host| Client::holding(&table, host, request(1)));
        let _upload = clients[1].slot.account().begin_transfer(Awaits::Sender, 0);
        for is_admitted in [false, false, true] {
            assert_eq!(table.admit(IpAddr::from([10, 0, 0, 1])).is_some(), is_admitted);
            table.tick();
        }
        assert_eq!(clients.each_mut().map(Client::is_shed), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connections_from_many_addresses_displace_no_request() {
        for (connections, bytes) in [(16, 1), (1_000, 50)] {
            let table = table(connections);
            let mut office = [0; 4].map(|host| Client::holding(&table, host, request(100)));
            let _silent: Vec<_> = (1..100).map(|host| Client::holding(&table, host, Usage::bytes(bytes))).collect();
            assert_eq!(office.each_mut().map(Client::is_shed), [false; 4]);
        }
    }
}
