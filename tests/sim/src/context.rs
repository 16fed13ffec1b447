//! State that everything in a run shares: the time, the recorded history, and whether faults are still injected.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use client::{Client, Config, User};
use history::Recorder;
use raft::{ClusterId, MemberId};

use crate::{
    lease_tracker::LeaseTracker,
    machine::Machine,
    network::client_channel,
    permissions::{self, PermissionTracker},
    plan::Plan,
};

/// How long a client waits for a response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client waits for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The shared state of a run. Clones share it.
#[derive(Clone)]
pub(crate) struct RunContext(Rc<Inner>);

struct Inner {
    plan: Plan,
    clock: Arc<AtomicU64>,
    recorder: Recorder,
    leases: RefCell<LeaseTracker>,
    permissions: RefCell<PermissionTracker>,
    /// The machines of all members that clients may call.
    machines: RefCell<Vec<Machine>>,
    /// No more faults are injected.
    are_faults_over: Cell<bool>,
    /// Number of clients that act during the faults and are not finished.
    active_clients: Cell<usize>,
    /// Revisions at which a compaction was requested.
    compactions: RefCell<BTreeSet<i64>>,
    /// The last revision that a permanent watcher received.
    observed: Cell<i64>,
    /// The store's last revision, set after the last write.
    last: Cell<Option<i64>>,
    /// Added members that are not started yet.
    added: RefCell<Vec<(usize, ClusterId, MemberId)>>,
    /// Violations that were found during the run.
    violations: RefCell<Vec<String>>,
}

impl RunContext {
    pub(crate) fn new(plan: &Plan, machines: &[Machine]) -> Self {
        let clock = Arc::new(AtomicU64::new(0));
        let recorder = {
            let clock = Arc::clone(&clock);
            Recorder::new(move || clock.load(Ordering::Relaxed))
        };
        Self(Rc::new(Inner {
            plan: plan.clone(),
            clock,
            recorder,
            leases: RefCell::default(),
            permissions: RefCell::default(),
            machines: RefCell::new(machines.to_vec()),
            are_faults_over: Cell::new(false),
            active_clients: Cell::new(0),
            compactions: RefCell::default(),
            observed: Cell::new(0),
            last: Cell::new(None),
            added: RefCell::default(),
            violations: RefCell::default(),
        }))
    }

    pub(crate) fn plan(&self) -> &Plan {
        &self.0.plan
    }

    pub(crate) fn recorder(&self) -> &Recorder {
        &self.0.recorder
    }

    pub(crate) fn leases(&self) -> &RefCell<LeaseTracker> {
        &self.0.leases
    }

    pub(crate) fn permissions(&self) -> &RefCell<PermissionTracker> {
        &self.0.permissions
    }

    /// Time since the run began.
    pub(crate) fn now(&self) -> Duration {
        Duration::from_nanos(self.0.clock.load(Ordering::Relaxed))
    }

    pub(crate) fn set_now(&self, now: Duration) {
        self.0.clock.store(u64::try_from(now.as_nanos()).expect("a run ends within centuries"), Ordering::Relaxed);
    }

    pub(crate) fn hosts(&self) -> Vec<String> {
        self.0.machines.borrow().iter().map(|machine| machine.name().to_owned()).collect()
    }

    pub(crate) fn set_machines(&self, machines: &[Machine]) {
        self.0.machines.replace(machines.to_vec());
    }

    /// Whether a member on one of these hosts reports an unfinished membership change.
    pub(crate) fn is_in_joint_consensus(&self, hosts: &[String]) -> bool {
        self.0
            .machines
            .borrow()
            .iter()
            .any(|machine| hosts.iter().any(|host| host == machine.name()) && machine.is_in_joint_consensus())
    }

    /// All hosts, beginning with the one at position `preferred`.
    pub(crate) fn hosts_from(&self, preferred: usize) -> Vec<String> {
        let mut hosts = self.hosts();
        let hosts_count = hosts.len();
        hosts.rotate_left(preferred % hosts_count);
        hosts
    }

    /// A client of all members, which prefers the one at position `preferred`.
    pub(crate) fn client(&self, preferred: usize) -> Client {
        self.client_of(self.hosts_from(preferred))
    }

    /// A client of these members, with all permissions.
    pub(crate) fn client_of(&self, hosts: Vec<String>) -> Client {
        dialed(hosts, self.plan().has_users.then(permissions::root))
    }

    /// A client of these members for `user`.
    pub(crate) fn client_as(user: User, hosts: Vec<String>) -> Client {
        dialed(hosts, Some(user))
    }

    pub(crate) fn are_faults_over(&self) -> bool {
        self.0.are_faults_over.get()
    }

    pub(crate) fn end_faults(&self) {
        self.0.are_faults_over.set(true);
    }

    /// Runs a client that acts until the faults end, and counts it as active meanwhile.
    pub(crate) async fn during_faults<T>(self, act: impl Future<Output = T>) -> T {
        self.0.active_clients.set(self.0.active_clients.get() + 1);
        let done = act.await;
        self.0.active_clients.set(self.0.active_clients.get() - 1);
        done
    }

    /// Whether a client that acts during the faults is still running.
    pub(crate) fn has_active_clients(&self) -> bool {
        self.0.active_clients.get() > 0
    }

    /// Records that a compaction is requested.
    pub(crate) fn compact(&self, revision: i64) {
        self.0.compactions.borrow_mut().insert(revision);
    }

    pub(crate) fn compactions(&self) -> BTreeSet<i64> {
        self.0.compactions.borrow().clone()
    }

    /// Records that a permanent watcher has received everything up to `revision`.
    pub(crate) fn observe(&self, revision: i64) {
        self.0.observed.set(self.0.observed.get().max(revision));
    }

    pub(crate) fn observed(&self) -> i64 {
        self.0.observed.get()
    }

    /// Records the last revision: there are no more writes.
    pub(crate) fn finish_at(&self, last: i64) {
        self.0.last.set(Some(last));
    }

    /// Whether the permanent watchers have received everything up to the last revision.
    pub(crate) fn is_fully_observed(&self) -> bool {
        self.0.last.get().is_some_and(|last| self.observed() >= last)
    }

    pub(crate) fn add(&self, number: usize, ids: (ClusterId, MemberId)) {
        self.0.added.borrow_mut().push((number, ids.0, ids.1));
    }

    pub(crate) fn take_added(&self) -> Vec<(usize, ClusterId, MemberId)> {
        self.0.added.take()
    }

    /// Reports a violation that the history does not show.
    pub(crate) fn report(&self, what: impl Into<String>) {
        self.0.violations.borrow_mut().push(what.into());
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.0.violations.borrow().clone()
    }
}

fn dialed(hosts: Vec<String>, user: Option<User>) -> Client {
    let config =
        Config { request_timeout: REQUEST_TIMEOUT, connect_timeout: CONNECT_TIMEOUT, user, ..Config::new(hosts) };
    Client::with_dialer(&config, |host| client_channel(host, CONNECT_TIMEOUT)).expect("there is an endpoint")
}
