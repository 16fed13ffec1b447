//! A bounded queue of telemetry for the control plane.

use std::{mem, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

use super::Counter;

/// Delay after the first item, to batch more.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// The limits of one batch.
const BATCH_ITEMS: usize = 1_000;
const BATCH_BYTES: usize = 512 << 10;

/// A bounded queue. Requests never wait for it: when it is full, an item is dropped and counted.
pub(crate) struct ExportQueue<T> {
    waiting: Mutex<Vec<T>>,
    max: usize,
    /// The size of an item, bytes.
    size: fn(&T) -> usize,
    filled: Notify,
    dropped: Counter,
}

impl<T> ExportQueue<T> {
    pub(crate) fn new(max: usize, size: fn(&T) -> usize) -> Self {
        Self { waiting: Mutex::default(), max, size, filled: Notify::new(), dropped: Counter::default() }
    }

    pub(crate) fn push(&self, item: T) {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= self.max {
            return self.dropped.add();
        }
        waiting.push(item);
        if waiting.len() == 1 {
            self.filled.notify_one();
        }
    }

    /// Waits for items and returns the oldest, as many as fit into a message.
    pub(crate) async fn next(&self) -> Vec<T> {
        loop {
            let taken = self.take();
            if !taken.is_empty() {
                return taken;
            }
            self.filled.notified().await;
            sleep(BATCH_DELAY).await;
        }
    }

    fn take(&self) -> Vec<T> {
        let mut waiting = self.waiting.lock();
        let mut bytes = 0;
        let mut fits = |item| {
            bytes += (self.size)(item);
            bytes <= BATCH_BYTES
        };
        let fitting = waiting.iter().take(BATCH_ITEMS).take_while(|item| fits(item)).count();
        // An item that exceeds the size of a batch is sent alone.
        let taken = fitting.max(1).min(waiting.len());
        let rest = waiting.split_off(taken);
        mem::replace(&mut waiting, rest)
    }

    /// The items that were dropped so far.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.get()
    }

    /// Counts items that could not be sent.
    pub(crate) fn count_dropped(&self, items: usize) {
        self.dropped.inc_by(items as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_drops_new_items() {
        let export_queue = ExportQueue::new(4, |bytes| *bytes);
        for item in [200 << 10, 300 << 10, 600 << 10, 1, 2, 3] {
            export_queue.push(item);
        }
        assert_eq!(
            (export_queue.next().await, export_queue.next().await),
            (vec![200 << 10, 300 << 10], vec![600 << 10])
        );
        assert_eq!((export_queue.next().await, export_queue.dropped()), (vec![1], 2));
        let (next, ()) = tokio::join!(export_queue.next(), async { export_queue.push(7) });
        assert_eq!(next, [7]);
    }
}
