//! One budget of memory for each caller of a server, whatever methods it calls and on whatever port.
//!
//! Owns: what each caller holds, and the calls that are open. `call` charges a call.
//!
//! - A caller may hold at most as much as is still free for all others, so many identities gain nothing. Source:
//!   dynamic thresholds, Choudhury and Hahne, IEEE/ACM Transactions on Networking 6(2), 1998.
//! - When large responses take half of a caller's limit, its next ones wait until those are sent. They wait only while
//!   those make progress. At the limit, a large message fails.
//! - A request never waits while it arrives. Its unread body would fill the flow-control window of its connection.
//! - Small messages have a quarter more. So a lease is still renewed while another client of the same service account
//!   does not read. A caller's first few small calls always pass.
//! - Only closing a connection frees all that its client holds. When the callers together come near their total, the
//!   connections are closed that have held most for two seconds.

mod call;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use slab::Slab;
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, sleep, timeout_at},
};
use tonic::Status;
use tracing::warn;
use types::prometheus::Exposition;

use self::call::Call;
pub use self::call::CallKind;
use crate::ConnectionBudget;

/// A message or a frame of at least this size is large.
const LARGE_BYTES: usize = 16 << 10;
/// What a caller may hold even if the others have taken the total. The limits of connections bound the sum.
const GUARANTEED_BYTES: usize = 32 << 10;
/// A caller is stuck if none of its large responses was sent for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a caller is reported after its last refusal.
const REPORT_TIME: Duration = Duration::from_mins(5);
/// The callers of one total that are reported at the same time. Clients without an identity can have any number of
/// addresses.
const REPORTED_MAX: usize = 100;

types::limits! {
    /// What the callers of a server may hold.
    #[derive(Clone, Copy, Debug)]
    pub struct CallerLimits {
        /// Bytes of one caller's requests and unsent responses. A caller is a user, a service account, a joined host or
        /// a peer cluster. Administrators have no limit.
        pub caller_bytes_max: usize = 48 << 20,
        /// The same for all callers together. The signing of certificates, and clients without a certificate, each have
        /// a total of twice `caller-bytes-max` beside it.
        pub callers_bytes_max: usize = 512 << 20,
        /// Calls of one caller that build a response at the same time. Watches and other long-lived calls do not count.
        pub caller_calls_max: usize = 8,
        /// The same for a user. One response to a user can have the configuration of the whole mesh.
        pub user_calls_max: usize = 3,
        /// How long a response may wait for its client. After that its stream ends.
        pub response_timeout: Duration = Duration::from_secs(30),
    }
}

/// The budgets of all callers. Clones share them. Run [`Self::supervise`] beside them.
#[derive(Clone, Debug)]
pub struct CallerBudgets(Arc<Pool>);

#[derive(Debug, Default)]
struct Pool {
    limits: CallerLimits,
    held: AtomicUsize,
    callers: Mutex<HashMap<Arc<str>, Weak<Caller>>>,
    connections: Mutex<Vec<Weak<Connection>>>,
    refusals: Mutex<Refusals>,
    /// Each reserve has refusals of its own. So a flood of addresses in one of them hides no caller of another.
    reserves: Mutex<Vec<CallerBudgets>>,
}

/// How often each caller was refused, and when that last happened.
type Refusals = BTreeMap<Arc<str>, (u64, Instant)>;

/// The budget of one caller, as one of its connections uses it. Clones share it.
#[derive(Clone, Debug)]
pub struct CallerBudget(Arc<Connection>);

#[derive(Debug)]
struct Connection {
    pool: Arc<Pool>,
    caller: Arc<Caller>,
    /// The handle by which the connection can be closed.
    socket: Option<Arc<ConnectionBudget>>,
    /// The bytes that the connection holds in large charges.
    held_large: AtomicUsize,
    /// The lowest value of `held_large` since the supervisor has last looked.
    held_throughout: AtomicUsize,
    responding: Mutex<Slab<Weak<Call>>>,
}

#[derive(Debug)]
struct Caller {
    name: Arc<str>,
    is_user: bool,
    held: AtomicUsize,
    /// The part of `held` that is in large frames of responses.
    unsent: AtomicUsize,
    /// When such a frame was last sent, or charged without congestion.
    progress: Mutex<Instant>,
    released: Notify,
    building: Arc<Semaphore>,
}

/// A part of a caller's budget, until it is dropped.
#[derive(Debug)]
struct Charge {
    budget: CallerBudget,
    bytes: usize,
}

impl CallerBudgets {
    /// Budgets of which nothing is in use.
    pub fn new(limits: CallerLimits) -> Self {
        Self(Arc::new(Pool { limits, ..Pool::default() }))
    }

    /// Further budgets with a small total of their own, for calls that must not compete with these. They need a
    /// supervisor of their own.
    #[must_use]
    pub fn new_reserve(&self) -> Self {
        let limits =
            CallerLimits { callers_bytes_max: self.0.limits.caller_bytes_max.saturating_mul(2), ..self.0.limits };
        let reserve = Self::new(limits);
        self.0.reserves.lock().push(reserve.clone());
        reserve
    }

    /// The budget for one connection of the caller with this name, which also appears in errors, metrics and problems.
    pub fn open(&self, name: &str, is_user: bool, socket: Option<Arc<ConnectionBudget>>) -> CallerBudget {
        let mut callers = self.0.callers.lock();
        let caller = callers.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let calls_max = if is_user { self.0.limits.user_calls_max } else { self.0.limits.caller_calls_max };
            Arc::new(Caller {
                name: name.into(),
                is_user,
                held: AtomicUsize::new(0),
                unsent: AtomicUsize::new(0),
                progress: Mutex::new(Instant::now()),
                released: Notify::new(),
                building: Arc::new(Semaphore::new(calls_max.clamp(1, Semaphore::MAX_PERMITS))),
            })
        });
        callers.insert(caller.name.clone(), Arc::downgrade(&caller));
        let connection = Arc::new(Connection {
            pool: self.0.clone(),
            caller,
            socket,
            held_large: AtomicUsize::new(0),
            held_throughout: AtomicUsize::new(0),
            responding: Mutex::default(),
        });
        self.0.connections.lock().push(Arc::downgrade(&connection));
        CallerBudget(connection)
    }

    /// The callers that were refused in the last five minutes.
    pub fn refused(&self) -> Vec<String> {
        self.refusal_counts().keys().map(ToString::to_string).collect()
    }

    /// How often each caller was refused, by these budgets and by their reserves.
    fn refusal_counts(&self) -> BTreeMap<Arc<str>, u64> {
        let mut counts = BTreeMap::new();
        for budgets in self.0.reserves.lock().iter().chain([self]) {
            for (caller, (count, _)) in &*budgets.0.refusals.lock() {
                *counts.entry(caller.clone()).or_default() += count;
            }
        }
        counts
    }

    /// Writes what the callers hold, and which of them were refused.
    pub fn write_metrics(&self, exposition: &mut Exposition) {
        let help = "Bytes of requests and unsent responses that all callers together hold.";
        exposition.gauge("meshstore_server_callers_bytes", help).with(&[], self.0.held.load(Relaxed));
        let help =
            "Calls of a caller that were refused or ended at its budget. A series ends five minutes after the last.";
        let mut shed = exposition.counter("meshstore_server_shed_total", help);
        for (caller, count) in &self.refusal_counts() {
            shed.with(&[("caller", caller)], count);
        }
    }

    /// Ends the streams whose clients do not read, and forgets the callers that have left. It never returns.
    pub async fn supervise(self) {
        let Pool { callers, connections, refusals, .. } = &*self.0;
        for is_even_second in [false, true].into_iter().cycle() {
            sleep(Duration::from_secs(1)).await;
            refusals.lock().retain(|_, (_, time)| time.elapsed() < REPORT_TIME);
            callers.lock().retain(|_, caller| caller.strong_count() > 0);
            connections.lock().retain(|connection| connection.strong_count() > 0);
            let open: Vec<_> = connections.lock().iter().filter_map(Weak::upgrade).map(CallerBudget).collect();
            let now = Instant::now();
            for CallerBudget(connection) in &open {
                let calls: Vec<_> =
                    connection.responding.lock().iter().filter_map(|(_, call)| call.upgrade()).collect();
                for call in calls {
                    call.check_delivery(now);
                }
            }
            if is_even_second {
                self.close_largest(&open);
            }
        }
    }

    /// Closes connections until the callers hold at most half of their total. Only what a connection has held since the
    /// last call counts, so a client that reads promptly is safe.
    fn close_largest(&self, open: &[CallerBudget]) {
        let held = |CallerBudget(one): &CallerBudget| one.held_throughout.swap(one.held_large.load(Relaxed), Relaxed);
        let mut largest: Vec<_> = open.iter().map(|one| (held(one), one)).filter(|(bytes, _)| *bytes > 0).collect();
        largest.sort_unstable_by_key(|(bytes, _)| Reverse(*bytes));
        let mut excess = self.0.held.load(Relaxed).saturating_sub(self.0.limits.callers_bytes_max / 2);
        for (bytes, budget) in largest {
            if let Some(socket) = budget.0.socket.as_ref().filter(|_| excess > 0) {
                socket.close();
                budget.refuse("holds memory while the callers are near their total (callers-bytes-max)");
                excess = excess.saturating_sub(bytes);
            }
        }
    }
}

impl CallerBudget {
    /// What the caller may hold at the moment, in quarters.
    fn limit(&self, quarters: usize) -> usize {
        let CallerLimits { caller_bytes_max, callers_bytes_max, .. } = self.0.pool.limits;
        let [own, total] = [caller_bytes_max, callers_bytes_max].map(|bytes| (bytes / 4).saturating_mul(quarters));
        own.min(total.saturating_sub(self.0.pool.held.load(Relaxed)))
    }

    fn is_congested(&self) -> bool {
        let unsent = self.0.caller.unsent.load(Relaxed);
        unsent > 0 && unsent > self.limit(4) / 2
    }

    /// Counts a large frame of a response until [`Self::end_sending`].
    fn begin_sending(&self, bytes: usize) {
        if !self.is_congested() {
            *self.0.caller.progress.lock() = Instant::now();
        }
        self.0.caller.unsent.fetch_add(bytes, Relaxed);
    }

    fn end_sending(&self, bytes: usize) {
        self.0.caller.unsent.fetch_sub(bytes, Relaxed);
        *self.0.caller.progress.lock() = Instant::now();
        self.0.caller.released.notify_one();
    }

    /// Waits for as long as the caller is congested, and its large responses make progress.
    async fn wait_while_congested(&self) {
        let Caller { progress, released, .. } = &*self.0.caller;
        while self.is_congested() {
            let stuck = *progress.lock() + PROGRESS_TIMEOUT;
            if stuck <= Instant::now() {
                return;
            }
            if timeout_at(stuck, released.notified()).await.is_ok() && !self.is_congested() {
                // One release may have ended the congestion for several waiters.
                released.notify_one();
            }
        }
    }

    fn charge(&self, bytes: usize) -> Result<Charge, Status> {
        let mut charge = Charge { budget: self.clone(), bytes: 0 };
        charge.grow(bytes)?;
        Ok(charge)
    }

    /// Counts a refusal, and returns its message.
    fn refuse(&self, why: &str) -> String {
        let caller = &self.0.caller.name;
        let mut refusals = self.0.pool.refusals.lock();
        if let Some((count, time)) = refusals.get_mut(caller) {
            *count += 1;
            *time = Instant::now();
        } else if refusals.len() < REPORTED_MAX {
            refusals.insert(caller.clone(), (1, Instant::now()));
            warn!(%caller, why, "a caller is at its budget");
        }
        format!("{caller} {why}: read the open responses, or make fewer calls at once")
    }
}

impl Charge {
    /// One message may exceed the caller's limit, because it could never pass otherwise. But it leaves as much of
    /// the total free as it takes.
    fn grow(&mut self, more: usize) -> Result<(), Status> {
        let Connection { pool, caller, held_large, .. } = &*self.budget.0;
        let bytes = self.bytes + more;
        let is_large = bytes >= LARGE_BYTES;
        let of_others = caller.held.load(Relaxed) - self.bytes;
        let fits_total = !is_large || pool.held.load(Relaxed) + more + bytes <= pool.limits.callers_bytes_max;
        let fits = of_others < self.budget.limit(if is_large { 4 } else { 5 }) && fits_total;
        if !fits && of_others + bytes > GUARANTEED_BYTES {
            let why = "holds too much of this server's memory (caller-bytes-max, callers-bytes-max)";
            return Err(Status::resource_exhausted(self.budget.refuse(why)));
        }
        if is_large {
            held_large.fetch_add(if self.bytes >= LARGE_BYTES { more } else { bytes }, Relaxed);
        }
        caller.held.fetch_add(more, Relaxed);
        pool.held.fetch_add(more, Relaxed);
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let Connection { pool, caller, held_large, .. } = &*self.budget.0;
        caller.held.fetch_sub(self.bytes, Relaxed);
        pool.held.fetch_sub(self.bytes, Relaxed);
        if self.bytes >= LARGE_BYTES {
            self.budget.0.held_throughout.fetch_min(held_large.fetch_sub(self.bytes, Relaxed) - self.bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
