//! The tasks of an HTTP/2 connection's streams.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use futures_util::FutureExt;
use parking_lot::Mutex;
use slab::Slab;

/// Owns one task for each stream. Dropping it cancels the tasks.
///
/// Unlike a `JoinSet`, it can wake all its tasks. So a stream needs no subscription of its own to notice a new policy.
#[derive(Default)]
pub(super) struct StreamTasks(Arc<Shared>);

#[derive(Default)]
struct Shared {
    wakers: Mutex<Wakers>,
    is_cancelled: AtomicBool,
}

#[derive(Default)]
struct Wakers {
    /// A task has none until its first poll.
    tasks: Slab<Option<Waker>>,
    /// Waits for the end of all tasks.
    owner: Option<Waker>,
}

/// The entry of one task, until the task has ended or panicked.
struct Entry {
    shared: Arc<Shared>,
    key: usize,
}

impl StreamTasks {
    pub(super) fn spawn(&self, mut task: impl Future<Output = ()> + Send + Unpin + 'static) {
        let entry = Entry { key: self.0.wakers.lock().tasks.insert(None), shared: self.0.clone() };
        let mut is_first_poll = true;
        tokio::spawn(poll_fn(move |cx| {
            // The closure must own the whole entry, and not only the fields that it reads.
            let entry = &entry;
            if std::mem::take(&mut is_first_poll) {
                entry.shared.wakers.lock().tasks[entry.key] = Some(cx.waker().clone());
            }
            if entry.shared.is_cancelled.load(Relaxed) { Poll::Ready(()) } else { task.poll_unpin(cx) }
        }));
    }

    /// The number of tasks that have not ended.
    pub(super) fn len(&self) -> usize {
        self.0.wakers.lock().tasks.len()
    }

    pub(super) fn wake_all(&self) {
        let wakers: Vec<_> = self.0.wakers.lock().tasks.iter().filter_map(|(_, waker)| waker.clone()).collect();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Waits until all tasks have ended.
    pub(super) fn poll_ended(&self, cx: &Context<'_>) -> Poll<()> {
        let mut wakers = self.0.wakers.lock();
        wakers.owner = Some(cx.waker().clone());
        if wakers.tasks.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for StreamTasks {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Relaxed);
        self.wake_all();
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut wakers = self.shared.wakers.lock();
        wakers.tasks.remove(self.key);
        if let Some(owner) = wakers.owner.take() {
            drop(wakers);
            owner.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::oneshot, task::yield_now};

    use super::*;

    #[tokio::test]
    async fn a_task_that_has_subscribed_to_nothing_is_woken() {
        let tasks = StreamTasks::default();
        let mut polls = [Poll::Pending, Poll::Ready(())].into_iter();
        tasks.spawn(poll_fn(move |_| polls.next().unwrap()));
        yield_now().await;
        assert_eq!(tasks.len(), 1);
        tasks.wake_all();
        poll_fn(|cx| tasks.poll_ended(cx)).await;
    }

    #[tokio::test]
    async fn dropping_the_owner_cancels_a_task_before_and_after_its_first_poll() {
        for has_started in [false, true] {
            let tasks = StreamTasks::default();
            let (mut sender, receiver) = oneshot::channel::<()>();
            tasks.spawn(receiver.map(drop));
            if has_started {
                yield_now().await;
            }
            drop(tasks);
            sender.closed().await;
        }
    }
}
