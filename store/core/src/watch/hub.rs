//! Distributes events to watch streams.
//!
//! Owns: the open streams, the ranges that each of them watches, and their queues.
//!
//! - `dispatched` changes under the same lock as the queues and the set of streams. Revisions up to `dispatched` were
//!   queued or marked as missed. Later revisions will be.
//! - A queue has consecutive revisions. When it is full, later ones are marked as missed.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use types::{Bug, KeyRange, Revision};

use super::{RevisionEvents, WatchUpdate, history, pending::PendingUpdates, watcher_index::WatcherIndex};
use crate::{
    Limits, QueueLimits,
    state::{CurrentState, StoreState},
};

/// Number of revisions that are dispatched before the lock is released.
const REVISIONS_PER_LOCK: usize = 64;
/// Maximum number of queued revisions that are sent to a client in one response, and their maximum size unless a single
/// revision is larger. gRPC clients accept 4 MiB by default.
const BATCH_REVISIONS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 512 << 10;

/// Starts watch streams. Clones share it.
#[derive(Clone, Debug)]
pub struct WatchHub {
    core: Arc<HubState>,
}

#[derive(Debug)]
struct HubState {
    current: CurrentState,
    limits: Limits,
    registry: Mutex<Registry>,
    /// A copy of `Registry::dispatched`, for tasks that wait for it.
    dispatched: watch::Sender<Revision>,
    /// Number of watchers that requested previous key-values.
    prev_kv_watchers: AtomicUsize,
    streams_started: AtomicU64,
}

#[derive(Debug)]
struct Registry {
    interest: WatcherIndex<u64>,
    queues: HashMap<u64, Arc<StreamQueue>>,
    dispatched: Revision,
    closed: bool,
}

/// The queue of a stream.
#[derive(Debug)]
pub(super) struct StreamQueue {
    id: u64,
    watchers: AtomicUsize,
    state: Mutex<QueueState>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    revisions: VecDeque<Arc<RevisionEvents>>,
    bytes: usize,
    missed: Option<Revision>,
    closed: bool,
}

/// What a stream dequeues.
pub(super) enum Dequeued {
    /// Consecutive revisions in order; at least one.
    Revisions(Vec<Arc<RevisionEvents>>),
    /// The queue is empty, and later revisions were missed.
    Missed,
    Empty,
    Closed,
}

/// Statistics of watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStats {
    /// Open streams.
    pub streams: usize,
    /// Watchers on all streams.
    pub watchers: usize,
    /// Watchers on streams that missed revisions: etcd's slow watchers.
    pub unsynced: usize,
    /// Queued events.
    pub pending_events: usize,
}

/// The revisions at which a new watcher starts.
pub(super) struct StartRevisions {
    pub(super) published: Revision,
    /// The last revision that the hub has dispatched. Later revisions will be queued for the stream, or marked as
    /// missed.
    pub(super) dispatched: Revision,
}

/// Revisions that a stream missed.
pub(super) struct Gap {
    pub(super) from: Revision,
    pub(super) through: Revision,
}

impl WatchHub {
    pub(crate) fn new(current: CurrentState) -> Self {
        let (dispatched, limits) = {
            let shared = current.load();
            (shared.published().revision, shared.limits.clone())
        };
        let registry =
            Registry { interest: WatcherIndex::default(), queues: HashMap::new(), dispatched, closed: false };
        Self {
            core: Arc::new(HubState {
                current,
                limits,
                registry: Mutex::new(registry),
                dispatched: watch::Sender::new(dispatched),
                prev_kv_watchers: AtomicUsize::new(0),
                streams_started: AtomicU64::new(0),
            }),
        }
    }

    /// Registers the queue of a new stream.
    pub(super) fn add_queue(&self) -> Arc<StreamQueue> {
        let id = self.core.streams_started.fetch_add(1, Ordering::Relaxed);
        let queue = Arc::new(StreamQueue {
            id,
            watchers: AtomicUsize::new(0),
            state: Mutex::default(),
            arrived: Notify::new(),
        });
        let mut registry = self.core.registry.lock();
        queue.state.lock().closed = registry.closed;
        registry.queues.insert(id, Arc::clone(&queue));
        queue
    }

    /// Current statistics.
    pub fn stats(&self) -> WatchStats {
        let mut stats = WatchStats::default();
        for queue in self.core.registry.lock().queues.values() {
            let watchers = queue.watchers.load(Ordering::Relaxed);
            let queued = queue.state.lock();
            stats.streams += 1;
            stats.watchers += watchers;
            stats.unsynced += if queued.missed.is_some() { watchers } else { 0 };
            stats.pending_events += queued.revisions.iter().map(|revision| revision.events.len()).sum::<usize>();
        }
        stats
    }

    /// Whether any watcher requested previous key-values.
    pub(crate) fn wants_prev_kv(&self) -> bool {
        self.core.prev_kv_watchers.load(Ordering::Relaxed) > 0
    }

    pub(super) fn limits(&self) -> &Limits {
        &self.core.limits
    }

    /// The current state of the store.
    pub(super) fn shared(&self) -> Arc<StoreState> {
        self.core.current.load_full()
    }

    pub(super) fn published(&self) -> Revision {
        self.core.current.load().published().revision
    }

    /// Yields to other tasks. Then waits until the engine has the first revision that watchers still need.
    pub(super) async fn history(&self, missing: Option<(Revision, Revision)>) {
        tokio::task::yield_now().await;
        if let Some((from, _)) = missing {
            // If another state has replaced this one, the caller reads from the new state.
            let _replaced = self.shared().history_is_complete(from).await;
        }
    }

    /// The compacted revision; -1 before the first compaction.
    pub(super) fn compacted(&self) -> i64 {
        self.core.current.load().published().compacted.0
    }

    /// Marks revisions up to `through` as dispatched if there are no streams. Returns whether that is so. All earlier
    /// revisions must be dispatched.
    pub(super) fn skip_if_no_streams(&self, through: Revision) -> bool {
        let mut registry = self.core.registry.lock();
        let has_no_streams = registry.queues.is_empty();
        if has_no_streams {
            registry.dispatched = through;
            self.core.dispatched.send_replace(through);
        }
        has_no_streams
    }

    /// Queues published revisions for the streams that watch their keys.
    pub(super) fn dispatch(&self, updates: &PendingUpdates) {
        for update in updates.revisions.chunks(REVISIONS_PER_LOCK) {
            let events: Vec<_> = update.iter().map(|update| self.events(update)).collect();
            let mut registry = self.core.registry.lock();
            for (update, events) in update.iter().zip(events) {
                match events {
                    Some(events) => registry.dispatch(&events, self.core.limits.watch_queue),
                    None => registry.miss(update.revision()),
                }
            }
        }
        let mut registry = self.core.registry.lock();
        if let Some(missed) = updates.missed {
            registry.miss(missed);
        }
        registry.dispatched = updates.through.map_or(registry.dispatched, |through| through.max(registry.dispatched));
        self.core.dispatched.send_replace(registry.dispatched);
    }

    /// The events of a revision. `None` if the streams have to read them from history.
    fn events(&self, update: &WatchUpdate) -> Option<Arc<RevisionEvents>> {
        match update {
            WatchUpdate::Events(events) => Some(Arc::clone(events)),
            WatchUpdate::LeaseRevoked { .. } if self.core.registry.lock().queues.is_empty() => None,
            WatchUpdate::LeaseRevoked { revision, lease } => {
                match history::lease_delete_events(&self.shared(), *revision, *lease) {
                    Ok(events) => events,
                    Err(error) => {
                        tracing::error!(%error, %revision, "cannot read the delete events of a revoked lease for watchers");
                        None
                    }
                }
            }
        }
    }

    /// Closes all streams, including future ones.
    pub(super) fn close(&self) {
        let mut registry = self.core.registry.lock();
        registry.closed = true;
        registry.queues.values().for_each(|queue| queue.close());
    }

    /// Registers a watcher. `new_range` is its range if the stream did not watch it before.
    pub(super) fn subscribe(&self, queue: &StreamQueue, new_range: Option<&KeyRange>, prev_kv: bool) -> StartRevisions {
        if prev_kv {
            self.core.prev_kv_watchers.fetch_add(1, Ordering::Relaxed);
        }
        queue.watchers.fetch_add(1, Ordering::Relaxed);
        let mut registry = self.core.registry.lock();
        if let Some(keys) = new_range {
            registry.interest.insert(keys, queue.id);
        }
        StartRevisions { published: self.published(), dispatched: registry.dispatched }
    }

    /// Removes a watcher. `last_of_range` is its range if no other watcher of the stream has it.
    pub(super) fn unsubscribe(&self, queue: &StreamQueue, last_of_range: Option<&KeyRange>, prev_kv: bool) {
        queue.watchers.fetch_sub(1, Ordering::Relaxed);
        self.core.prev_kv_watchers.fetch_sub(usize::from(prev_kv), Ordering::Relaxed);
        if let Some(keys) = last_of_range {
            self.core.registry.lock().interest.remove(keys, queue.id);
        }
    }

    /// Removes a stream with its remaining ranges and watchers.
    pub(super) fn remove_stream(&self, queue: &StreamQueue, ranges: Vec<KeyRange>, prev_kv_watchers: usize) {
        self.core.prev_kv_watchers.fetch_sub(prev_kv_watchers, Ordering::Relaxed);
        let mut registry = self.core.registry.lock();
        for keys in ranges {
            registry.interest.remove(&keys, queue.id);
        }
        registry.queues.remove(&queue.id);
    }

    /// Queues revisions for a stream again after it missed some. Returns the missed revisions, to be read from history.
    pub(super) fn resync(&self, queue: &StreamQueue) -> Option<Gap> {
        let registry = self.core.registry.lock();
        let from = queue.state.lock().missed.take()?;
        Some(Gap { from, through: registry.dispatched })
    }

    /// The revision up to which a stream has dequeued everything. `None` if it missed revisions.
    pub(super) fn reached(&self, queue: &StreamQueue) -> Option<Revision> {
        let registry = self.core.registry.lock();
        let queued = queue.state.lock();
        match queued.revisions.front() {
            Some(first) => first.revision.previous(),
            None if queued.missed.is_some() => None,
            None => Some(registry.dispatched),
        }
    }

    /// Waits until `revision` is dispatched.
    pub(super) fn dispatched(&self, revision: Revision) -> impl Future<Output = ()> + Send + 'static {
        let mut dispatched = self.core.dispatched.subscribe();
        async move {
            // An error means that the hub was dropped. It needs no handling, because the stream then finds its queue
            // closed.
            let _is_dropped = dispatched.wait_for(|&dispatched| dispatched >= revision).await.is_err();
        }
    }
}

impl Registry {
    fn dispatch(&mut self, revision: &Arc<RevisionEvents>, limits: QueueLimits) {
        let mut streams = BTreeSet::new();
        for event in &revision.events {
            self.interest.matches(event.change().key(), |stream| {
                streams.insert(stream);
            });
        }
        for queue in streams.iter().filter_map(|stream| self.queues.get(stream)) {
            queue.push(revision, limits);
        }
        self.dispatched = revision.revision;
    }

    /// Makes all streams read from history, starting at this revision.
    fn miss(&mut self, revision: Revision) {
        self.queues.values().for_each(|queue| queue.miss(revision));
        self.dispatched = self.dispatched.max(revision);
    }
}

impl StreamQueue {
    /// Takes the next queued revisions, as many as fit into one response.
    pub(super) fn take(&self) -> Dequeued {
        let mut queued = self.state.lock();
        let mut revisions = Vec::new();
        let mut bytes = 0;
        while revisions.len() < BATCH_REVISIONS_MAX
            && let Some(next) =
                queued.revisions.pop_front_if(|next| bytes == 0 || bytes + next.bytes <= BATCH_BYTES_MAX)
        {
            bytes += next.bytes;
            revisions.push(next);
        }
        queued.bytes -= bytes;
        match revisions.is_empty() {
            false => Dequeued::Revisions(revisions),
            true if queued.closed => Dequeued::Closed,
            true if queued.missed.is_some() => Dequeued::Missed,
            true => Dequeued::Empty,
        }
    }

    /// Waits until something may be queued.
    pub(super) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    fn push(&self, revision: &Arc<RevisionEvents>, limits: QueueLimits) {
        let mut queued = self.state.lock();
        let full = queued.revisions.len() >= limits.revisions || (queued.bytes >= limits.bytes && queued.bytes > 0);
        if queued.missed.is_none() && full && !Bug::EventLost.is_injected() {
            queued.missed = Some(revision.revision);
        }
        if queued.missed.is_none() && !(full && Bug::EventLost.is_injected()) {
            queued.bytes += revision.bytes;
            queued.revisions.push_back(Arc::clone(revision));
        }
        drop(queued);
        self.arrived.notify_one();
    }

    fn miss(&self, from: Revision) {
        self.state.lock().missed.get_or_insert(from);
        self.arrived.notify_one();
    }

    fn close(&self) {
        self.state.lock().closed = true;
        self.arrived.notify_one();
    }
}
