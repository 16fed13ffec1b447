//! One client's stream of watchers.
//!
//! Owns: the stream's watchers, and the progress of each.
//!
//! - A stream has a single owner and shares only its queue. So a slow client delays only itself.
//! - A watcher's `next` is the first revision that it has not processed. Earlier revisions are never delivered, and all
//!   others always are: from the queue if the watcher is synced, otherwise from history.
//! - A watcher is unsynced while `next` is at most `unsynced_through`. It then ignores the queue, and
//!   `unsynced_through` advances instead.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use types::{Bug, KeyRange, Revision};

use super::{
    Events, Filter, RevisionEvents, WatchHub, WatchId, WatchRequest, WatchStart,
    batch::{EventBatch, EventRef},
    history,
    hub::{Dequeued, StreamQueue},
    watcher_index::WatcherIndex,
};
use crate::StoreError;

/// A revision that is never reached.
fn never() -> Revision {
    Revision::new(i64::MAX).expect("positive")
}

/// A client's watchers with their undelivered events. Dropping the stream cancels them.
#[derive(Debug)]
pub struct WatchStream {
    hub: WatchHub,
    queue: Arc<StreamQueue>,
    interest: WatcherIndex<GroupId>,
    groups: HashMap<GroupId, WatcherGroup>,
    group_ids: HashMap<GroupKey, GroupId>,
    last_group_id: GroupId,
    watchers: BTreeMap<WatchId, Watcher>,
    unsynced: BTreeSet<WatchId>,
    ready: VecDeque<WatchResponse>,
    /// The published revision when progress was requested.
    progress_requested: Option<Revision>,
    /// The permits for reading history, which several streams share: see [`WatchStream::share_history_reads`].
    history_reads: Option<Arc<Semaphore>>,
    /// The permit of `history_reads`, which the stream holds while `ready` has events from history.
    history_read: Option<OwnedSemaphorePermit>,
}

/// Identifies a group on its stream.
type GroupId = u64;

/// The request of a group's watchers: range, filter, and whether previous key-values are included.
type GroupKey = (KeyRange, Filter, bool);

/// Watchers with the same request. They share batches as long as they are at the same revision.
#[derive(Debug)]
struct WatcherGroup {
    filter: Filter,
    prev_kv: bool,
    watchers: BTreeSet<WatchId>,
}

#[derive(Debug)]
struct Watcher {
    group_key: GroupKey,
    start: WatchStart,
    next: Revision,
    /// The last revision that must come from history; `None` if the watcher is caught up.
    unsynced_through: Option<Revision>,
}

/// A message for the client.
#[derive(Clone, Debug)]
pub enum WatchResponse {
    /// Events for a watcher.
    Events(Events),
    /// The watcher needs a compacted revision, and is cancelled.
    Compacted {
        /// The watcher.
        watcher: WatchId,
        /// The oldest revision that can be watched.
        oldest: Revision,
    },
    /// The response to [`WatchStream::request_progress`]: all events up to this revision were delivered.
    Progress {
        /// The revision.
        revision: Revision,
        /// Whether this applies to every watcher. It does not if one starts at a later revision.
        all_started: bool,
    },
}

/// The stream already has a watcher with this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("watch id {} is in use on this stream", .0.0)]
pub struct DuplicateWatch(pub WatchId);

impl WatchHub {
    /// Starts a stream without watchers.
    pub fn stream(&self) -> WatchStream {
        WatchStream::new(self.clone(), self.add_queue())
    }
}

impl WatchStream {
    fn new(hub: WatchHub, queue: Arc<StreamQueue>) -> Self {
        Self {
            hub,
            queue,
            interest: WatcherIndex::default(),
            groups: HashMap::new(),
            group_ids: HashMap::new(),
            last_group_id: 0,
            watchers: BTreeMap::new(),
            unsynced: BTreeSet::new(),
            ready: VecDeque::new(),
            progress_requested: None,
            history_reads: None,
            history_read: None,
        }
    }

    /// Makes the stream hold one of these permits from reading a chunk of history until that chunk is delivered.
    ///
    /// Streams share new events, but each reads its own copy of old ones. So the permits bound the memory of many
    /// streams that catch up.
    pub fn share_history_reads(&mut self, permits: Arc<Semaphore>) {
        self.history_reads = Some(permits);
    }

    /// Starts a watcher. Returns the currently published revision.
    ///
    /// If the start revision is compacted, the watcher gets [`WatchResponse::Compacted`].
    ///
    /// # Errors
    /// [`DuplicateWatch`] if the id is in use on this stream.
    pub fn watch(&mut self, request: WatchRequest) -> Result<Revision, DuplicateWatch> {
        let id = request.id;
        if self.watchers.contains_key(&id) {
            return Err(DuplicateWatch(id));
        }
        let group_key = (request.keys, request.filter, request.prev_kv);
        let is_new_range = self.join(&group_key, id);
        let subscribed = self.hub.subscribe(&self.queue, is_new_range.then_some(&group_key.0), request.prev_kv);
        let next = match request.start {
            WatchStart::Next => subscribed.published.next(),
            WatchStart::At(start) => start,
        };
        let unsynced_through = (next <= subscribed.dispatched).then_some(subscribed.dispatched);
        if unsynced_through.is_some() {
            self.unsynced.insert(id);
        }
        self.watchers.insert(id, Watcher { group_key, start: request.start, next, unsynced_through });
        self.cancel_if_compacted(id);
        Ok(subscribed.published)
    }

    /// Adds a watcher to its group. Returns whether the stream did not watch the range before.
    fn join(&mut self, group_key: &GroupKey, id: WatchId) -> bool {
        if let Some(group) = self.group_ids.get(group_key).and_then(|group| self.groups.get_mut(group)) {
            group.watchers.insert(id);
            return false;
        }
        self.last_group_id += 1;
        let (keys, filter, prev_kv) = group_key.clone();
        self.groups.insert(self.last_group_id, WatcherGroup { filter, prev_kv, watchers: BTreeSet::from([id]) });
        self.group_ids.insert(group_key.clone(), self.last_group_id);
        self.interest.insert(&keys, self.last_group_id)
    }

    /// Removes a watcher from its group. Returns whether the stream does not watch the range any more.
    fn leave_group(&mut self, group_key: &GroupKey, id: WatchId) -> bool {
        let Some(&group_id) = self.group_ids.get(group_key) else { return false };
        let Some(group) = self.groups.get_mut(&group_id) else { return false };
        group.watchers.remove(&id);
        if !group.watchers.is_empty() {
            return false;
        }
        self.groups.remove(&group_id);
        self.group_ids.remove(group_key);
        self.interest.remove(&group_key.0, group_id)
    }

    /// Cancels a watcher and drops its undelivered messages. Returns whether it existed.
    pub fn cancel(&mut self, id: WatchId) -> bool {
        self.ready.retain(|response| response.watcher() != Some(id));
        self.remove(id)
    }

    /// Whether a watcher exists.
    pub fn contains(&self, id: WatchId) -> bool {
        self.watchers.contains_key(&id)
    }

    /// Waits for the next message. Returns `None` once the store is closed.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// [`StoreError`] if history cannot be read. The stream cannot be used afterwards.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, StoreError> {
        loop {
            if let Some(response) = self.ready() {
                return Ok(Some(response));
            }
            self.history_read = None;
            match self.queue.take() {
                Dequeued::Revisions(revisions) => self.offer(&revisions, EventSource::Queue)?,
                Dequeued::Missed => self.resync(),
                Dequeued::Closed => return Ok(None),
                Dequeued::Empty if !self.unsynced.is_empty() => {}
                Dequeued::Empty => match self.due_progress() {
                    Some(progress) => return Ok(Some(progress)),
                    None => self.wait().await,
                },
            }
            if self.ready.is_empty() && !self.unsynced.is_empty() {
                if let Some(permits) = self.history_reads.clone() {
                    self.history_read = permits.acquire_owned().await.ok();
                }
                self.catch_up()?;
                self.hub.history(self.missing()).await;
            }
        }
    }

    /// The next message, if there is one already.
    pub fn ready(&mut self) -> Option<WatchResponse> {
        let response = self.ready.pop_front()?;
        if let WatchResponse::Compacted { watcher, .. } = response {
            self.remove(watcher);
        }
        Some(response)
    }

    /// The revision up to which a watcher got all events, for a progress notification.
    ///
    /// `None` while the watcher is unsynced, while messages are undelivered, and before its start revision.
    pub fn progress(&self, id: WatchId) -> Option<Revision> {
        let watcher = self.watchers.get(&id)?;
        let revision = self.reached()?;
        (watcher.unsynced_through.is_none() && watcher.has_started(revision)).then_some(revision)
    }

    /// Requests a [`WatchResponse::Progress`]. It is sent after all events that are published now.
    ///
    /// Does nothing if the stream has no watchers.
    pub fn request_progress(&mut self) {
        self.progress_requested = Some(self.hub.published());
    }

    /// Whether a watcher can be notified of progress up to `revision`, which must not be before its start revision.
    pub fn has_started(&self, id: WatchId, revision: Revision) -> bool {
        self.watchers.get(&id).is_some_and(|watcher| watcher.has_started(revision))
    }

    fn due_progress(&mut self) -> Option<WatchResponse> {
        let progress_requested = self.progress_requested?;
        let revision = self.reached().filter(|&revision| revision >= progress_requested)?;
        self.progress_requested = None;
        let all_started = self.watchers.values().all(|watcher| watcher.has_started(revision));
        (!self.watchers.is_empty()).then_some(WatchResponse::Progress { revision, all_started })
    }

    /// The revision up to which synced watchers got all events.
    fn reached(&self) -> Option<Revision> {
        if self.ready.is_empty() { self.hub.reached(&self.queue) } else { None }
    }

    async fn wait(&self) {
        let dispatched = self.progress_requested.map(|progress_requested| self.hub.dispatched(progress_requested));
        tokio::select! {
            () = self.queue.arrived() => {}
            () = async { dispatched.expect("checked by the branch's condition").await }, if dispatched.is_some() => {}
        }
    }

    /// Passes consecutive revisions to the matching watchers.
    fn offer(&mut self, revisions: &[Arc<RevisionEvents>], source: EventSource) -> Result<(), StoreError> {
        for (group, events) in self.matching_events(revisions) {
            let group = &self.groups[&group];
            let batch = Arc::new(EventBatch::new(events, group.prev_kv));
            let mut recipients = Vec::with_capacity(group.watchers.len());
            for &id in &group.watchers {
                let watcher = self.watchers.get_mut(&id).expect("groups have only existing watchers");
                recipients.extend(watcher.accept(batch.events(), source).map(|skipped| (id, skipped)));
            }
            if recipients.is_empty() {
                continue;
            }
            batch.read_previous(&self.hub.shared())?;
            let events = |(watcher, skipped)| WatchResponse::Events(Events { watcher, batch: batch.after(skipped) });
            self.ready.extend(recipients.into_iter().map(events));
        }
        Ok(())
    }

    /// Finds the matching events for each group.
    fn matching_events(&self, revisions: &[Arc<RevisionEvents>]) -> BTreeMap<GroupId, Vec<EventRef>> {
        let mut matching: BTreeMap<GroupId, Vec<EventRef>> = BTreeMap::new();
        for revision in revisions {
            for (index, event) in (0..).zip(&revision.events) {
                self.interest.matches(event.change().key(), |group| {
                    if event.change().passes(self.groups[&group].filter) {
                        matching.entry(group).or_default().push(EventRef { of: Arc::clone(revision), event: index });
                    }
                });
            }
        }
        matching
    }

    /// Makes watchers read from history what the queue missed.
    fn resync(&mut self) {
        let Some(gap) = self.hub.resync(&self.queue) else { return };
        for (&id, watcher) in &mut self.watchers {
            if watcher.unsynced_through.is_none() {
                watcher.next = watcher.next.max(gap.from);
            }
            if watcher.next <= gap.through {
                watcher.unsynced_through = watcher.unsynced_through.max(Some(gap.through));
                self.unsynced.insert(id);
            }
        }
    }

    /// Reads the next chunk of history for unsynced watchers.
    fn catch_up(&mut self) -> Result<(), StoreError> {
        for id in self.unsynced.clone() {
            self.cancel_if_compacted(id);
        }
        let Some((from, to)) = self.missing() else { return Ok(()) };
        let shared = self.hub.shared();
        let Some(to) = shared.last_complete_revision(to).filter(|to| from <= *to) else { return Ok(()) };
        let chunk = history::read(&shared, from, to, |key| self.interest.has_match(key))?;
        if shared.published().compacted.0 > from.get() {
            return Ok(()); // A physical compaction may have deleted rows during the read. The next call cancels the affected watchers.
        }
        self.offer(&chunk.revisions, EventSource::History)?;
        let next = chunk.through.next();
        let watchers = &mut self.watchers;
        self.unsynced.retain(|id| watchers.get_mut(id).is_some_and(|watcher| !watcher.caught_up(next)));
        Ok(())
    }

    /// The range of revisions that unsynced watchers need from history.
    fn missing(&self) -> Option<(Revision, Revision)> {
        let unsynced = || self.unsynced.iter().filter_map(|id| self.watchers.get(id));
        let from = unsynced().map(|watcher| watcher.next).min()?;
        let to = unsynced().filter_map(|watcher| watcher.unsynced_through).max()?;
        Some((from, to))
    }

    /// Cancels a watcher that needs a compacted revision. It is removed when the message is delivered.
    fn cancel_if_compacted(&mut self, id: WatchId) {
        let Some(oldest) = Revision::new(self.hub.compacted()) else { return };
        if let Some(watcher) = self.watchers.get_mut(&id).filter(|watcher| watcher.next < oldest) {
            if Bug::CompactedEventsSkipped.is_injected() {
                watcher.next = oldest;
                return;
            }
            watcher.cancel();
            self.unsynced.remove(&id);
            self.ready.push_back(WatchResponse::Compacted { watcher: id, oldest });
        }
    }

    fn remove(&mut self, id: WatchId) -> bool {
        let Some(Watcher { group_key, .. }) = self.watchers.remove(&id) else { return false };
        self.unsynced.remove(&id);
        let last_of_range = self.leave_group(&group_key, id).then_some(&group_key.0);
        self.hub.unsubscribe(&self.queue, last_of_range, group_key.2);
        true
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let prev_kv_watchers = self.watchers.values().filter(|watcher| watcher.group_key.2).count();
        self.hub.remove_stream(&self.queue, self.interest.ranges(), prev_kv_watchers);
    }
}

/// Where revisions come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EventSource {
    Queue,
    History,
}

impl Watcher {
    /// Accepts events and marks them as processed. Returns how many events at the start to skip, or `None` to skip all.
    fn accept(&mut self, events: &[EventRef], source: EventSource) -> Option<usize> {
        let skipped = events.partition_point(|event| event.revision() < self.next);
        let last = events[skipped..].last()?.revision();
        match (source, &mut self.unsynced_through) {
            (EventSource::History, None) => return None,
            (EventSource::Queue, Some(unsynced_through)) => {
                *unsynced_through = last.max(*unsynced_through);
                return None;
            }
            (EventSource::History, Some(_)) | (EventSource::Queue, None) => {}
        }
        self.next = last.next();
        Some(skipped)
    }

    /// Marks revisions before `next` as read from history. Returns whether the watcher is caught up.
    fn caught_up(&mut self, next: Revision) -> bool {
        self.next = self.next.max(next);
        self.unsynced_through = self.unsynced_through.filter(|&unsynced_through| self.next <= unsynced_through);
        self.unsynced_through.is_none()
    }

    /// Cancels the watcher: it needs no more revisions.
    fn cancel(&mut self) {
        self.next = never();
        self.unsynced_through = None;
    }

    /// Whether `revision` is not before the watcher's start revision.
    fn has_started(&self, revision: Revision) -> bool {
        match self.start {
            WatchStart::Next => true,
            WatchStart::At(start) => start <= revision,
        }
    }
}

impl WatchResponse {
    fn watcher(&self) -> Option<WatchId> {
        match self {
            Self::Events(events) => Some(events.watcher()),
            Self::Compacted { watcher, .. } => Some(*watcher),
            Self::Progress { .. } => None,
        }
    }
}
