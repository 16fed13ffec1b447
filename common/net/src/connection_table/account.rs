//! What a connection, or a task, holds of its table's budget.
//!
//! - Code that runs for a request finds its account by [`Account::current`], so it cannot charge the wrong one.
//! - New work may be refused, but a reservation for admitted work never fails. `budget` decides what is shed.
//! - A reservation counts until it is dropped, even if its connection has closed. Only shedding writes it off earlier.
//! - Each transfer has its own progress. So neither a connection's past nor its other streams hide a stalled one.
//! - A reservation reads no clock. Time is the number of calls of [`ConnectionTable::tick`].
//! - Only the task that was shed can free its memory. So the other tasks yield until it has: see
//!   [`Account::poll_turn`].

pub(super) mod reservation;

use std::{
    cell::Cell,
    future::poll_fn,
    mem::{self, ManuallyDrop},
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, Waker, ready},
};

use parking_lot::Mutex;
use slab::Slab;

pub use self::reservation::{Awaits, Reservation, Transfer};
use super::{ClientKey, ConnectionTable, shedding::Candidate, totals::Totals, usage::Usage};

/// The time that a reader has for its next part. A part has up to 128 KiB, so this allows about 4 KiB a second.
pub(super) const READER_TICKS_MAX: usize = 30;

thread_local! {
    /// The account of the task that is being polled. Tokio's `task_local!` would do the same, but costs a request one
    /// percent of its instructions.
    ///
    /// The value is empty between two polls, so it needs no destructor. With one, each access would have to check
    /// whether the destructor is registered.
    static CURRENT: ManuallyDrop<Cell<Account>> = const { ManuallyDrop::new(Cell::new(Account(None))) };
}

/// Swaps an account with the current one, until it is dropped.
struct Entered<'a> {
    current: &'a Cell<Account>,
    account: &'a mut Account,
}

impl<'a> Entered<'a> {
    #[inline]
    fn new(current: &'a Cell<Account>, account: &'a mut Account) -> Self {
        let mut entered = Self { current, account };
        entered.swap();
        entered
    }

    #[inline]
    fn swap(&mut self) {
        *self.account = self.current.replace(mem::take(self.account));
    }
}

impl Drop for Entered<'_> {
    #[inline]
    fn drop(&mut self) {
        self.swap();
    }
}

/// The namespace that some work belongs to. `None` before routing, and at a proxy that serves only one namespace.
pub type Namespace = Option<Arc<str>>;

/// What a connection or a [`Task`] holds of its table's budget. Clones share it. If the table has no budget, it counts
/// nothing.
#[derive(Clone, Default)]
pub struct Account(Option<Arc<Handle>>);

struct Handle {
    ledger: Arc<Ledger>,
    /// The key in [`Held::tasks`]. `None` for the account of the connection itself.
    task: Option<usize>,
}

/// The accounts of one connection and its streams, or of one task in the background.
pub(super) struct Ledger {
    table: Arc<ConnectionTable>,
    /// The client of the connection. `None` for a task in the background.
    pub(super) client: Option<ClientKey>,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    own: Part,
    tasks: Slab<Part>,
    /// The number of [`Task`]s. A part stays in `tasks` after its task, for as long as it has reservations.
    open_tasks: usize,
    /// Waits for the end of all tasks.
    owner: Option<Waker>,
    /// The sum of the parts that are not written off.
    usage: Usage,
    /// The connection was shed, so all parts are written off.
    is_evicted: bool,
    has_completed_request: bool,
    /// The progress of the connection's transfers, indexed by [`Awaits`].
    progress: [Progress; 2],
    /// The last tick in which a reader took data that had waited since an earlier tick.
    reader_resumed: Option<usize>,
}

/// The state of one [`Account`].
#[derive(Default)]
struct Part {
    usage: Usage,
    namespace: Namespace,
    task: TaskState,
    /// Its task waits in [`Account::released`].
    awaits_release: bool,
}

#[derive(Default)]
enum TaskState {
    /// The part is the connection's own, or its task has ended. Only closing the connection frees its memory.
    #[default]
    Absent,
    /// The task is running. It has no waker until its first poll.
    Running(Option<Waker>),
    /// The part is written off until its task has ended.
    Shed,
}

/// What one namespace holds of a [`Ledger`].
pub(super) struct Holding {
    pub(super) namespace: Namespace,
    pub(super) usage: Usage,
    /// Whether tasks hold it, which can end while the connection stays open.
    pub(super) has_tasks: bool,
}

/// Work with an account of its own, which ends when that account is shed: a stream of HTTP/2, or a call in the
/// background.
///
/// Pass the work to [`Account::run`] without delay. Once the task is shed, all other work yields until it is dropped.
pub struct Task(Account);

/// The transfers of one connection that wait for the same kind of peer.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    transfers: usize,
    /// For the latest even and odd tick: that tick, and the transfers whose last progress was in it. All others are
    /// stalled.
    recent: [(usize, usize); 2],
}

impl Account {
    /// `client` is `None` for a task in the background.
    pub(super) fn open(table: &Arc<ConnectionTable>, client: Option<ClientKey>) -> Self {
        let ledger = || Arc::new(Ledger { table: table.clone(), client, held: Mutex::default() });
        Self(table.has_budget.then(ledger).map(|ledger| Arc::new(Handle { ledger, task: None })))
    }

    /// The account whose [`Self::run`] polls the caller. Outside of any, the result counts nothing.
    #[inline]
    pub fn current() -> Self {
        CURRENT.with(|current| {
            let account = current.take();
            current.set(account.clone());
            account
        })
    }

    /// Runs `work` with this account as the [current](Self::current) one. `None` if the account is that of a [`Task`],
    /// and is shed first. Drop `work` then, and afterwards the task.
    #[inline]
    pub fn run<F: Future>(&self, mut work: Pin<&mut F>) -> impl Future<Output = Option<F::Output>> {
        let mut is_first_poll = true;
        let mut account = self.clone();
        poll_fn(move |cx| {
            if mem::take(&mut is_first_poll) {
                self.with_part(|part| {
                    if let TaskState::Running(waker) = &mut part.task {
                        *waker = Some(cx.waker().clone());
                    }
                });
            }
            // No task has its turn while one is shed, so only then does a task have to look at its own state.
            let turn = self.poll_turn(cx);
            if turn.is_pending() && self.with_part(|part| matches!(part.task, TaskState::Shed)) == Some(true) {
                return Poll::Ready(None);
            }
            ready!(turn);
            CURRENT.with(|current| {
                let _entered = Entered::new(current, &mut account);
                work.as_mut().poll(cx).map(Some)
            })
        })
    }

    #[inline]
    pub(super) fn ledger(&self) -> Option<&Arc<Ledger>> {
        self.0.as_ref().map(|handle| &handle.ledger)
    }

    /// Whether the connection may begin a request, whose namespace is not known yet. Above the budget, this may shed
    /// other work. A refusal counts as shed.
    #[inline]
    pub fn admits_request(&self) -> bool {
        self.ledger().is_none_or(|ledger| ledger.admits(&None))
    }

    /// An account for one stream of this connection. The stream is shed when the connection leaves its table.
    #[inline]
    pub fn begin_stream(&self) -> Task {
        self.begin_task(None)
    }

    #[inline]
    pub(super) fn begin_task(&self, namespace: Namespace) -> Task {
        let part = Part { namespace, task: TaskState::Running(None), ..Part::default() };
        let handle = |ledger: &Arc<Ledger>| {
            let mut held = ledger.held.lock();
            held.open_tasks += 1;
            Handle { task: Some(held.tasks.insert(part)), ledger: ledger.clone() }
        };
        Task(Self(self.ledger().map(handle).map(Arc::new)))
    }

    /// The bytes that this account holds, without those of the connection's other accounts.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.with_part(|part| part.usage.bytes).unwrap_or_default()
    }

    /// Waits until the account of a task holds nothing. Call it inside [`Self::run`].
    pub fn released(&self) -> impl Future<Output = ()> {
        self.with_part(|part| part.awaits_release = true);
        poll_fn(|_| if self.bytes() == 0 { Poll::Ready(()) } else { Poll::Pending })
    }

    /// The number of the connection's streams that have not ended.
    #[inline]
    pub fn open_streams(&self) -> usize {
        self.ledger().map_or(0, |ledger| ledger.held.lock().open_tasks)
    }

    /// Wakes all streams of the connection. So a stream needs no subscription of its own to notice a new policy.
    pub fn wake_streams(&self) {
        let Some(ledger) = self.ledger() else { return };
        for (_, part) in &ledger.held.lock().tasks {
            if let TaskState::Running(Some(waker)) = &part.task {
                waker.wake_by_ref();
            }
        }
    }

    /// Waits until all streams of the connection have ended.
    pub fn poll_streams_ended(&self, cx: &Context<'_>) -> Poll<()> {
        let Some(mut held) = self.ledger().map(|ledger| ledger.held.lock()) else { return Poll::Ready(()) };
        held.owner = (held.open_tasks > 0).then(|| cx.waker().clone());
        if held.owner.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// An account in the same namespace, for work that no client waits for. That work may outlive the connection.
    pub fn begin_background(&self) -> Task {
        self.ledger().map_or_else(|| Task(Self(None)), |ledger| ledger.table.begin_background(self.namespace()))
    }

    /// The namespace that the account works for at the moment.
    pub fn namespace(&self) -> Namespace {
        let handle = self.0.as_ref()?;
        handle.ledger.held.lock().part(handle.task).namespace.clone()
    }

    /// The number of the connection's transfers that wait for a reader.
    #[inline]
    pub fn unread_transfers(&self) -> usize {
        self.ledger().map_or(0, |ledger| ledger.held.lock().progress[Awaits::Reader as usize].transfers)
    }

    /// Records that the connection's own task closes it to save memory.
    pub fn count_as_shed(&self) {
        if let Some(ledger) = self.ledger() {
            ledger.table.table.lock().count_shed(super::Resource::Memory, &None, ledger.client.as_ref());
        }
    }

    /// Ends the account's work, because its namespace holds too much of a resource that the table does not count
    /// itself. `resource` is the label of that resource in metrics and messages.
    pub fn shed(&self, resource: &'static str) {
        let Some(Handle { ledger, task }) = self.0.as_deref() else { return };
        let namespace = self.namespace();
        let mut table = ledger.table.table.lock();
        table.count_for_namespace(resource, &namespace);
        if task.is_some() {
            ledger.shed_tasks(|key, _| Some(key) == *task);
        } else if let Some(key) = table.key_of(ledger) {
            ledger.table.evict(&mut table, key);
        }
    }

    /// Yields while work that was shed waits for its tasks. [`Self::run`] calls this before each poll.
    ///
    /// A runtime may have thousands of runnable tasks ahead of one that was shed. Without this, all of them would
    /// allocate first.
    #[inline]
    pub fn poll_turn(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.ledger().is_none_or(|ledger| ledger.table.totals.may_work()) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Replaces `old` by `new`, and applies `change` under the same lock.
    #[expect(clippy::inline_always, reason = "each request calls it with constants, which remove half of it")]
    #[inline(always)]
    fn update(&self, old: Usage, new: Usage, change: impl FnOnce(&mut Held, &Totals)) {
        let Some(Handle { ledger, task }) = self.0.as_deref() else { return };
        let totals = &ledger.table.totals;
        {
            let mut held = ledger.held.lock();
            let part = held.part(*task);
            part.usage.replace(old, new);
            // A task may wait for its bytes to be released. Most callers pass a constant for `old` or `new`, so the
            // compiler keeps this check only where bytes can shrink.
            if new.bytes < old.bytes
                && part.awaits_release
                && let TaskState::Running(Some(waker)) = &part.task
            {
                waker.wake_by_ref();
            }
            if !matches!(part.task, TaskState::Shed) {
                held.count(old, new, totals);
            }
            change(&mut held, totals);
        }
        if (new.bytes > old.bytes || new.requests > old.requests) && totals.is_over_budget() {
            ledger.table.shed_excess();
        }
    }

    #[inline]
    fn with_part<T>(&self, change: impl FnOnce(&mut Part) -> T) -> Option<T> {
        self.0.as_ref().map(|handle| change(handle.ledger.held.lock().part(handle.task)))
    }
}

impl std::fmt::Debug for Account {
    /// Leaves out the table, which has this account in turn.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.ledger().map(|ledger| ledger.candidate()).fmt(f)
    }
}

impl Drop for Handle {
    #[inline]
    fn drop(&mut self) {
        if let Some(key) = self.task {
            self.ledger.held.lock().tasks.remove(key);
        }
    }
}

impl Task {
    /// The account to which the task's work is charged.
    #[inline]
    pub fn account(&self) -> &Account {
        &self.0
    }
}

impl Drop for Task {
    #[inline]
    fn drop(&mut self) {
        let Some(Handle { ledger, task }) = self.0.0.as_deref() else { return };
        let mut held = ledger.held.lock();
        let part = held.part(*task);
        if matches!(mem::take(&mut part.task), TaskState::Shed) {
            // What the end of the task has not freed counts again.
            let left = part.usage;
            held.count(Usage::default(), left, &ledger.table.totals);
            ledger.table.totals.end_closing();
        }
        held.open_tasks -= 1;
        held.owner.take().into_iter().for_each(Waker::wake);
    }
}

impl Ledger {
    #[inline]
    fn admits(&self, namespace: &Namespace) -> bool {
        !self.table.totals.is_over_budget() || self.table.admits_over_budget(self, namespace)
    }

    /// The whole connection, with the fields that the ledger knows. The table has the others.
    pub(super) fn candidate(&self) -> Candidate {
        let Held { usage, has_completed_request, progress: [senders, readers], reader_resumed, .. } = *self.held.lock();
        let now = self.table.totals.ticks.load(Relaxed);
        let is_recent = |tick: usize| tick + READER_TICKS_MAX >= now;
        let has_dead_reader =
            !readers.recent.iter().any(|(tick, _)| is_recent(*tick)) && !reader_resumed.is_some_and(is_recent);
        Candidate {
            usage,
            transfers: senders.transfers + readers.transfers,
            stalled: senders.stalled(now) + if has_dead_reader { readers.transfers } else { 0 },
            unread: readers.stalled(now),
            is_slow_reader: reader_resumed.is_some_and(is_recent),
            has_completed_request,
            ..Candidate::default()
        }
    }

    /// What each namespace holds. The first element is the connection itself, which only closing it frees.
    ///
    /// `is_open`: the connection can still be closed. It then also holds what its ended streams have left, and the
    /// namespaces of its open streams divide its own bytes.
    pub(super) fn holdings(&self, is_open: bool) -> Vec<Holding> {
        let held = self.held.lock();
        let mut all = vec![Holding { namespace: held.own.namespace.clone(), usage: held.own.usage, has_tasks: false }];
        for (_, part) in &held.tasks {
            let has_task = match part.task {
                TaskState::Absent => false,
                TaskState::Running(_) => true,
                TaskState::Shed => continue,
            };
            let namespace = if is_open && !has_task { &held.own.namespace } else { &part.namespace };
            match all.iter_mut().find(|holding| holding.namespace == *namespace) {
                Some(holding) => {
                    holding.usage.replace(Usage::default(), part.usage);
                    holding.has_tasks |= has_task;
                }
                None => all.push(Holding { namespace: namespace.clone(), usage: part.usage, has_tasks: has_task }),
            }
        }
        if let [own, routed @ ..] = &mut all[..]
            && let Some(each) = held.own.usage.bytes.checked_div(routed.len())
        {
            own.usage.bytes -= each * routed.len();
            for holding in routed {
                holding.usage.bytes += each;
            }
        }
        all
    }

    /// Ends the tasks that `selects` chooses by their key and their namespace.
    pub(super) fn shed_tasks(&self, selects: impl Fn(usize, &Namespace) -> bool) {
        let totals = &self.table.totals;
        let mut held = self.held.lock();
        let mut freed = Usage::default();
        for (_, part) in held.tasks.iter_mut().filter(|(key, part)| selects(*key, &part.namespace)) {
            let TaskState::Running(waker) = &mut part.task else { continue };
            totals.begin_closing();
            waker.take().into_iter().for_each(Waker::wake);
            part.task = TaskState::Shed;
            freed.replace(Usage::default(), part.usage);
        }
        held.count(freed, Usage::default(), totals);
    }

    /// Returns all that the connection holds to the budget. Its reservations have no effect from now on.
    pub(super) fn write_off(&self) {
        let mut held = self.held.lock();
        let usage = held.usage;
        held.count(usage, Usage::default(), &self.table.totals);
        held.is_evicted = true;
    }
}

impl Progress {
    fn stalled(&self, now: usize) -> usize {
        self.transfers - self.recent.iter().filter(|(tick, _)| tick + 1 >= now).map(|(_, count)| count).sum::<usize>()
    }
}

impl Held {
    #[inline]
    fn part(&mut self, task: Option<usize>) -> &mut Part {
        match task {
            Some(key) => &mut self.tasks[key],
            None => &mut self.own,
        }
    }

    #[inline]
    fn count(&mut self, old: Usage, new: Usage, totals: &Totals) {
        if !self.is_evicted {
            self.usage.replace(old, new);
            totals.replace(old, new);
        }
    }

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
