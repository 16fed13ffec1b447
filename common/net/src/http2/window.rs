//! Flow control windows that grow with the bandwidth-delay product of a connection, within a budget of the whole process.
//!
//! - The window of streams grows while it limits the throughput: the peer sends a whole window in a few round trips.
//! - It returns to its initial size when streams are not read. So the connection's window stays larger than what all streams hold,
//!   and a stalled stream blocks no other.
//! - A peer may use the window that it was once given at any time. So a connection returns its share only when it closes.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// The largest window of a stream. It carries 100 MB/s over a round trip of 40 ms.
const STREAM_BYTES_MAX: u32 = 4 << 20;
const GROWTH_FACTOR: u32 = 4;
/// A connection's window grows by this many windows of a stream. Half of that may wait for slow readers.
const STREAM_WINDOWS: u32 = 4;
/// A window that arrives within this many round trips is too small.
const ROUND_TRIPS: u32 = 3;
/// Source: RFC 9113, section 6.9.1.
pub const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;

/// The bytes by which the windows of all connections may grow together. Clones share them.
#[derive(Clone, Debug)]
pub struct WindowBudget(Arc<Semaphore>);

impl WindowBudget {
    /// With 0, no window grows.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS))))
    }
}

/// The receive windows of a connection, bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Windows {
    /// The stream-level window.
    pub stream: u32,
    /// The connection-level window.
    pub connection: u32,
}

/// Sizes the windows of one connection.
pub(super) struct WindowSizer {
    initial: Windows,
    wanted: Windows,
    applied: Windows,
    budget: WindowBudget,
    granted: Option<OwnedSemaphorePermit>,
    sample_start: Instant,
    sample_bytes: usize,
}

impl WindowSizer {
    pub(super) fn new(initial: Windows, budget: WindowBudget) -> Self {
        let sample_start = Instant::now();
        Self { initial, wanted: initial, applied: initial, budget, granted: None, sample_start, sample_bytes: 0 }
    }

    pub(super) fn has_grown(&self) -> bool {
        self.granted.is_some()
    }

    pub(super) fn received(&mut self, bytes: usize) {
        self.sample_bytes += bytes;
    }

    /// Decides again whenever a window of data has arrived. `unread`: the bytes that wait for readers.
    pub(super) fn update(&mut self, round_trip: Duration, unread: impl FnOnce() -> usize) {
        let window = self.wanted.stream as usize;
        if self.sample_bytes < window {
            return;
        }
        let is_limited = self.sample_start.elapsed() <= round_trip * ROUND_TRIPS;
        (self.sample_start, self.sample_bytes) = (Instant::now(), 0);
        if !is_limited && self.wanted.stream == self.initial.stream {
            return;
        }
        let unread = unread();
        if unread > window * STREAM_WINDOWS as usize / 2 {
            self.wanted.stream = self.initial.stream;
        } else if is_limited && unread <= window / 2 && self.wanted.stream < STREAM_BYTES_MAX {
            self.grow((self.wanted.stream * GROWTH_FACTOR).min(STREAM_BYTES_MAX));
        }
    }

    fn grow(&mut self, stream: u32) {
        let granted = self.granted.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = (stream * STREAM_WINDOWS).saturating_sub(u32::try_from(granted).unwrap_or(u32::MAX));
        let Ok(more) = self.budget.0.clone().try_acquire_many_owned(missing) else { return };
        match &mut self.granted {
            Some(granted) => granted.merge(more),
            None => self.granted = Some(more),
        }
        let connection = self.wanted.connection.saturating_add(missing).min(WINDOW_BYTES_MAX);
        self.wanted = Windows { stream, connection };
    }

    /// Passes a change to `apply`, until that returns true. `is_forced`: also if nothing has changed.
    pub(super) fn apply(&mut self, is_forced: bool, apply: impl FnOnce(Windows) -> bool) {
        if (is_forced || self.wanted != self.applied) && apply(self.wanted) {
            self.applied = self.wanted;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INITIAL: Windows = Windows { stream: 64 << 10, connection: 1 << 20 };
    const ROUND_TRIP: Duration = Duration::from_millis(40);

    /// Receives ten windows, each in `time`. Returns the last window of a stream.
    async fn receive(sizer: &mut WindowSizer, time: Duration, unread: usize) -> u32 {
        for _ in 0..10 {
            tokio::time::advance(time).await;
            sizer.received(sizer.wanted.stream as usize);
            sizer.update(ROUND_TRIP, || unread);
        }
        sizer.wanted.stream
    }

    #[tokio::test(start_paused = true)]
    async fn a_window_grows_only_while_it_is_the_limit() {
        let mut sizer = WindowSizer::new(INITIAL, WindowBudget::new(1 << 30));
        assert_eq!(receive(&mut sizer, 10 * ROUND_TRIP, 0).await, INITIAL.stream, "a slow sender");
        assert_eq!(receive(&mut sizer, ROUND_TRIP, 60 << 10).await, INITIAL.stream, "a slow reader");
        assert_eq!(receive(&mut sizer, ROUND_TRIP, 0).await, STREAM_BYTES_MAX);
        assert_eq!(receive(&mut sizer, ROUND_TRIP, 9 << 20).await, INITIAL.stream, "stalled streams");
        assert_eq!(sizer.wanted.connection, INITIAL.connection + STREAM_BYTES_MAX * STREAM_WINDOWS);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_share_the_budget() {
        let budget = WindowBudget::new((STREAM_BYTES_MAX * STREAM_WINDOWS) as usize);
        let mut first = WindowSizer::new(INITIAL, budget.clone());
        let mut second = WindowSizer::new(INITIAL, budget);
        assert_eq!(receive(&mut first, ROUND_TRIP, 0).await, STREAM_BYTES_MAX);
        assert_eq!(receive(&mut second, ROUND_TRIP, 0).await, INITIAL.stream);
        drop(first);
        assert_eq!(receive(&mut second, ROUND_TRIP, 0).await, STREAM_BYTES_MAX);
    }
}
