//! The bounded queue of a telemetry backend.
//!
//! - The bytes are bounded. If there are more, the oldest are dropped.
//! - A batch that was not delivered returns to the front.

use std::{collections::VecDeque, sync::Arc};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::exporter::Signal;

/// The queued entries, by signal.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<QueueState>,
    /// The bytes that are queued or in flight.
    bytes: watch::Sender<usize>,
}

#[derive(Default)]
struct QueueState {
    bytes_max: usize,
    last_sequence: u64,
    traces: VecDeque<QueueEntry>,
    metrics: VecDeque<QueueEntry>,
    logs: VecDeque<QueueEntry>,
    sent: u64,
    dropped: u64,
}

struct QueueEntry {
    /// The sequence number.
    number: u64,
    /// Spans, metrics or log entries.
    count: u64,
    bytes: Bytes,
}

/// The statistics of a queue.
pub(super) struct QueueStats {
    pub(super) bytes: usize,
    pub(super) bytes_max: usize,
    pub(super) sent: u64,
    pub(super) dropped: u64,
}

impl Queue {
    /// Changes the capacity.
    pub(super) fn resize(&self, bytes_max: usize) {
        let mut state = self.state.lock();
        state.bytes_max = bytes_max;
        self.shrink(&mut state, 0);
    }

    pub(super) fn push(&self, signal: Signal, count: u64, bytes: Bytes) {
        let mut state = self.state.lock();
        let length = bytes.len();
        self.shrink(&mut state, length);
        if *self.bytes.borrow() + length > state.bytes_max {
            state.dropped += count;
            return;
        }
        state.last_sequence += 1;
        let number = state.last_sequence;
        state.entries(signal).push_back(QueueEntry { number, count, bytes });
        self.bytes.send_modify(|bytes| *bytes += length);
    }

    /// Drops the oldest entries until `more` bytes fit, or until the queue is empty.
    fn shrink(&self, state: &mut QueueState, more: usize) {
        while *self.bytes.borrow() + more > state.bytes_max {
            let Some(oldest) = state.oldest().and_then(|signal| state.entries(signal).pop_front()) else { return };
            state.dropped += oldest.count;
            self.bytes.send_modify(|bytes| *bytes -= oldest.bytes.len());
        }
    }

    /// Waits until there is something to send.
    pub(super) async fn wait_for_data(&self) {
        self.wait_for(|bytes| bytes > 0).await;
    }

    /// Waits until everything is sent.
    pub(super) async fn wait_until_empty(&self) {
        self.wait_for(|bytes| bytes == 0).await;
    }

    async fn wait_for(&self, wanted: impl Fn(usize) -> bool) {
        let mut bytes = self.bytes.subscribe();
        // The sender lives as long as `self`.
        let _always = bytes.wait_for(|bytes| wanted(*bytes)).await;
    }

    /// The bytes that are queued or in flight.
    pub(super) fn bytes(&self) -> usize {
        *self.bytes.borrow()
    }

    pub(super) fn stats(&self) -> QueueStats {
        let state = self.state.lock();
        QueueStats { bytes: self.bytes(), bytes_max: state.bytes_max, sent: state.sent, dropped: state.dropped }
    }

    /// Takes the oldest entry, with others of the same signal as long as they have at most `batch_bytes`.
    pub(super) fn take(self: &Arc<Self>, batch_bytes: usize) -> Option<Batch> {
        let mut state = self.state.lock();
        let signal = state.oldest()?;
        let queued = state.entries(signal);
        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some(entry) =
            queued.pop_front_if(|entry| entries.is_empty() || bytes + entry.bytes.len() <= batch_bytes)
        {
            bytes += entry.bytes.len();
            entries.push(entry);
        }
        Some(Batch { queue: Arc::clone(self), signal, entries })
    }
}

impl QueueState {
    fn entries(&mut self, signal: Signal) -> &mut VecDeque<QueueEntry> {
        match signal {
            Signal::Traces => &mut self.traces,
            Signal::Metrics => &mut self.metrics,
            Signal::Logs | Signal::Audit | Signal::Alerts => &mut self.logs,
        }
    }

    /// The signal of the oldest entry.
    fn oldest(&self) -> Option<Signal> {
        let fronts = [(Signal::Traces, &self.traces), (Signal::Metrics, &self.metrics), (Signal::Logs, &self.logs)];
        let numbers = fronts.into_iter().filter_map(|(signal, entries)| Some((entries.front()?.number, signal)));
        numbers.min_by_key(|(number, _)| *number).map(|(_, signal)| signal)
    }
}

/// Entries that are in flight. Dropping the batch requeues them.
pub(super) struct Batch {
    queue: Arc<Queue>,
    pub(super) signal: Signal,
    entries: Vec<QueueEntry>,
}

impl Batch {
    pub(super) fn body(&self) -> Bytes {
        if let [one] = &self.entries[..] {
            return one.bytes.clone();
        }
        let mut body = BytesMut::new();
        self.entries.iter().for_each(|entry| body.extend_from_slice(&entry.bytes));
        body.freeze()
    }

    /// The backend has accepted all but `rejected` spans, metrics or log entries.
    pub(super) fn ack(mut self, rejected: u64) {
        let count: u64 = self.entries.iter().map(|entry| entry.count).sum();
        let bytes: usize = self.entries.iter().map(|entry| entry.bytes.len()).sum();
        self.entries.clear();
        let mut state = self.queue.state.lock();
        state.dropped += rejected.min(count);
        state.sent += count.saturating_sub(rejected);
        self.queue.bytes.send_modify(|all| *all -= bytes);
    }

    /// The backend has rejected the batch permanently.
    pub(super) fn rejected(self) {
        self.ack(u64::MAX);
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if self.entries.is_empty() {
            return;
        }
        let mut state = self.queue.state.lock();
        let queued = state.entries(self.signal);
        self.entries.drain(..).rev().for_each(|entry| queued.push_front(entry));
        self.queue.shrink(&mut state, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(bytes_max: usize) -> Arc<Queue> {
        let queue = Arc::new(Queue::default());
        queue.resize(bytes_max);
        queue
    }

    #[test]
    fn the_oldest_entries_are_evicted_for_new_ones() {
        let queue = queue(6);
        for (signal, text) in
            [(Signal::Traces, "aa"), (Signal::Logs, "bb"), (Signal::Traces, "cc"), (Signal::Logs, "dd")]
        {
            queue.push(signal, 1, Bytes::from_static(text.as_bytes()));
        }
        let batches: Vec<_> = std::iter::from_fn(|| queue.take(100)).collect();
        assert_eq!(batches.iter().map(Batch::body).collect::<Vec<_>>(), ["bbdd", "cc"]);
        queue.push(Signal::Logs, 1, Bytes::from_static(b"e"));
        assert_eq!(queue.stats().dropped, 2, "the batch in flight fills the queue");
    }

    #[test]
    fn an_undelivered_batch_is_retried_in_order() {
        let queue = queue(100);
        for text in ["a", "b"] {
            queue.push(Signal::Logs, 1, Bytes::from_static(text.as_bytes()));
        }
        drop(queue.take(100).expect("a batch"));
        queue.push(Signal::Logs, 1, Bytes::from_static(b"c"));
        let batch = queue.take(100).expect("a batch");
        assert_eq!(batch.body(), "abc");
        batch.ack(1);
        let stats = queue.stats();
        assert_eq!((stats.bytes, stats.sent, stats.dropped), (0, 2, 1));
    }
}
