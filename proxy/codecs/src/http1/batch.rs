//! Batches the writes of a busy worker.

use std::{future::poll_fn, mem, task::Poll};

/// Moves the task to the back of its worker's run queue. Call it between preparing a message and writing it.
///
/// A busy worker then prepares all its messages first, and writes them back to back. The receiving process wakes up once for many
/// of them, and the kernel and the proxy do not evict each other's code from the CPU's caches. An idle worker continues
/// immediately: unlike `tokio::task::yield_now`, this does not poll for I/O events.
pub async fn yield_before_write() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
