//! Passes published revisions from the writer to the watch streams.
//!
//! Owns: the queue between `publish` and the hub, and the thread that drains it. In a simulation, the thread is a
//!       task.
//!
//! - `push` never waits. If the queue is full, later revisions are dropped, and all watchers read them from history.
//! - Without streams, publishing wakes no thread.
//! - If another state replaces the store's state, all watchers read the new revisions from history.
//! - The thread exits with the store, and closes all streams.

use std::{
    sync::Arc,
    thread::{Builder, JoinHandle},
};

use engine::ExecutionMode;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use types::Revision;

use super::{WatchHub, WatchUpdate, pending::PendingUpdates};
use crate::{QueueLimits, StoreError};

/// The writer's end of the queue. Dropping it stops the thread and closes all streams.
#[derive(Debug)]
pub(crate) struct DispatchQueue {
    hub: WatchHub,
    updates: Arc<Mutex<PendingUpdates>>,
    limits: QueueLimits,
    /// Wakes the dispatcher. `None` while shutting down.
    wake_up: Option<mpsc::Sender<()>>,
    /// The dispatcher's thread. `None` in a simulation, where the dispatcher is a task.
    dispatcher: Option<JoinHandle<()>>,
}

/// Passes queued revisions to the hub.
struct Dispatcher {
    updates: Arc<Mutex<PendingUpdates>>,
    wake_up: mpsc::Receiver<()>,
    hub: WatchHub,
}

impl DispatchQueue {
    /// Starts the dispatcher thread of `hub`.
    pub(crate) fn start(hub: WatchHub, mode: ExecutionMode) -> Result<Self, StoreError> {
        let limits = hub.limits().dispatch_queue;
        let (updates, (sender, wake_up)) = (Arc::default(), mpsc::channel(1));
        let task = Dispatcher { updates: Arc::clone(&updates), wake_up, hub: hub.clone() };
        let dispatcher = match mode {
            ExecutionMode::Threads => {
                let thread = Builder::new().name("store-watch".to_owned());
                Some(thread.spawn(move || task.run_blocking()).map_err(StoreError::Thread)?)
            }
            ExecutionMode::SingleThread => {
                // The task exits when the queue is dropped.
                drop(tokio::spawn(task.run()));
                None
            }
        };
        Ok(Self { hub, updates, limits, wake_up: Some(sender), dispatcher })
    }

    /// Queues published revisions. `through` is the store's revision.
    pub(crate) fn push(&self, revisions: impl Iterator<Item = WatchUpdate>, through: Revision) {
        let mut updates = self.updates.lock();
        if updates.through.is_none() && !updates.is_behind && self.hub.skip_if_no_streams(through) {
            return;
        }
        for revision in revisions {
            updates.add(revision, self.limits);
        }
        updates.through = Some(through);
        drop(updates);
        self.wake();
    }

    /// Makes all watchers read the revisions after `before` up to `through` from history.
    pub(crate) fn skip_to(&self, before: Revision, through: Revision) {
        if before == through {
            return;
        }
        let mut updates = self.updates.lock();
        updates.missed.get_or_insert(before.next());
        updates.through = Some(through);
        drop(updates);
        self.wake();
    }

    /// Wakes the dispatcher, unless a wake-up is already pending.
    fn wake(&self) {
        // Without the dispatcher, all watches would hang. This assertion panics the writer instead, which stops the
        // member.
        assert!(!self.dispatcher.as_ref().is_some_and(JoinHandle::is_finished), "the watch dispatcher has panicked");
        if let Some(wake_up) = &self.wake_up {
            wake_up.try_send(()).ok();
        }
    }
}

impl Dispatcher {
    fn run_blocking(mut self) {
        while self.wake_up.blocking_recv().is_some() {
            self.dispatch();
        }
        self.hub.close();
    }

    async fn run(mut self) {
        while self.wake_up.recv().await.is_some() {
            self.dispatch();
        }
        self.hub.close();
    }

    fn dispatch(&self) {
        let updates = std::mem::replace(
            &mut *self.updates.lock(),
            PendingUpdates { is_behind: true, ..PendingUpdates::default() },
        );
        if updates.through.is_some() {
            self.hub.dispatch(&updates);
        }
        self.updates.lock().is_behind = false;
    }
}

impl Drop for DispatchQueue {
    fn drop(&mut self) {
        drop(self.wake_up.take());
        if let Some(dispatcher) = self.dispatcher.take()
            && dispatcher.join().is_err()
        {
            tracing::error!("the watch dispatcher panicked");
        }
    }
}
