//! Wakes the tasks of a thread in batches.
//!
//! Owns: for each thread that runs [`batch_wakeups`], the tasks that other threads have woken since it was last polled.
//!
//! - Waking a task of another thread costs a system call, even if that thread is running. A batch of log entries wakes
//!   hundreds of callers at once: the first one wakes the thread, and the thread then wakes its other tasks itself.

use std::{
    cell::OnceCell,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

thread_local! {
    static THREAD_WOKEN: OnceCell<Arc<WokenTasks>> = const { OnceCell::new() };
}

/// The woken tasks of one thread.
#[derive(Debug, Default)]
struct WokenTasks {
    tasks: Mutex<Vec<Waker>>,
    dispatcher: AtomicWaker,
}

impl WokenTasks {
    fn add(&self, task: Waker) {
        let is_first = {
            let mut tasks = self.tasks.lock();
            tasks.push(task);
            tasks.len() == 1
        };
        if is_first {
            self.dispatcher.wake();
        }
    }

    /// Wakes all tasks that were added, and registers `cx` for the next ones.
    fn wake_all(&self, ready: &mut Vec<Waker>, cx: &Context<'_>) {
        self.dispatcher.register(cx.waker());
        std::mem::swap(&mut *self.tasks.lock(), ready);
        ready.drain(..).for_each(Waker::wake);
    }
}

/// The waker of a task that waits for another thread.
struct BatchedWaker {
    thread: Arc<WokenTasks>,
    /// The task's own waker, which the first wake-up takes.
    waker: AtomicWaker,
}

impl Wake for BatchedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if let Some(waker) = self.waker.take() {
            self.thread.add(waker);
        }
    }
}

/// Wakes the tasks of this thread that other threads have woken. Spawn it once on each single-threaded runtime; it runs
/// until the runtime shuts down.
pub async fn batch_wakeups() {
    let here = THREAD_WOKEN.with(|here| Arc::clone(here.get_or_init(Arc::default)));
    let mut ready = Vec::new();
    poll_fn(|cx| {
        here.wake_all(&mut ready, cx);
        Poll::<()>::Pending
    })
    .await;
}

/// Runs a future whose wake-ups are batched, if this thread runs [`batch_wakeups`].
pub(crate) async fn batched<F: Future>(future: F) -> F::Output {
    let Some(thread) = THREAD_WOKEN.with(|here| here.get().cloned()) else { return future.await };
    let task = Arc::new(BatchedWaker { thread, waker: AtomicWaker::new() });
    let batched = Waker::from(Arc::clone(&task));
    let mut future = pin!(future);
    poll_fn(|cx| {
        task.waker.register(cx.waker());
        future.as_mut().poll(&mut Context::from_waker(&batched))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        thread,
    };

    use futures_util::future::join_all;
    use tokio::{runtime, sync::oneshot};

    use super::*;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_batch_of_tasks_wakes_the_thread_once() {
        let woken = WokenTasks::default();
        let dispatcher = Arc::new(WakeCounter::default());
        let task = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&dispatcher));
        let cx = Context::from_waker(&waker);
        let mut ready = Vec::new();
        woken.wake_all(&mut ready, &cx);
        for round in 1..=3 {
            for _ in 0..10 {
                woken.add(Arc::clone(&task).into());
            }
            assert_eq!(dispatcher.0.load(Ordering::Relaxed), round);
            woken.wake_all(&mut ready, &cx);
            assert_eq!(task.0.load(Ordering::Relaxed), round * 10);
        }
    }

    #[test]
    fn a_task_that_waits_for_another_thread_is_woken() {
        for is_batched in [true, false] {
            let (senders, receivers): (Vec<_>, Vec<_>) = (0..1_000).map(|_| oneshot::channel()).unzip();
            let sending = thread::spawn(move || {
                for (number, sender) in senders.into_iter().enumerate() {
                    sender.send(number).unwrap();
                }
            });
            // The test needs a thread of its own, because the thread-local list of woken tasks outlives the runtime.
            let waiting = thread::spawn(move || {
                let runtime = runtime::Builder::new_current_thread().build().unwrap();
                runtime.block_on(async {
                    if is_batched {
                        tokio::spawn(batch_wakeups());
                        tokio::task::yield_now().await;
                    }
                    let waiting = receivers.into_iter().map(|receiver| tokio::spawn(batched(receiver)));
                    join_all(waiting).await.into_iter().map(|response| response.unwrap().unwrap()).collect::<Vec<_>>()
                })
            });
            sending.join().unwrap();
            assert_eq!(waiting.join().unwrap(), (0..1_000).collect::<Vec<_>>());
        }
    }
}
