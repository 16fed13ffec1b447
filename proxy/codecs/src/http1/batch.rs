//! Batches the writes of a busy worker.

use std::{cell::Cell, future::poll_fn, mem, task::Poll};

thread_local! {
    static OPEN_REQUESTS: Cell<usize> = const { Cell::new(0) };
}

/// Counts a request of this thread until it is dropped, on the same thread.
pub struct OpenRequest(());

impl OpenRequest {
    /// From now on, the writes of the thread's other requests are batched.
    pub fn begin() -> Self {
        OPEN_REQUESTS.set(OPEN_REQUESTS.get() + 1);
        Self(())
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        OPEN_REQUESTS.set(OPEN_REQUESTS.get().saturating_sub(1));
    }
}

/// Moves the task to the back of its worker's run queue. Call it between preparing a message and writing it.
///
/// A busy worker then prepares all its messages first, and writes them back to back. The receiving process wakes up
/// once for many of them, and the kernel and the proxy do not evict each other's code from the CPU's caches. Unlike
/// `tokio::task::yield_now`, this does not poll for I/O events. A worker with only one [`OpenRequest`] has nothing to
/// batch, and saves the second poll of the task.
pub async fn yield_before_write() {
    let mut is_its_turn = OPEN_REQUESTS.get() <= 1;
    poll_fn(|cx| {
        if mem::replace(&mut is_its_turn, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
