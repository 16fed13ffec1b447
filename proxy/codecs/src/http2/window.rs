//! Flow control windows that grow with the bandwidth-delay product of a connection, within a budget of the whole
//! process.
//!
//! - The window of streams grows while it limits the throughput: the peer sends a whole window in a few round trips.
//! - The connection's window grows with it and with the number of streams. While it covers them all, a stalled stream
//!   blocks no other.
//! - No window shrinks. That could not take back the data in flight, and Go's HTTP/2 client overruns a reduced window.
//! - A peer may use the window that it was once given at any time. So a connection returns its share only when it
//!   closes.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// The largest window of a stream. It carries 100 MB/s over a round trip of 40 ms.
const STREAM_BYTES_MAX: u32 = 4 << 20;
const GROWTH_FACTOR: u32 = 4;
/// The most that one connection takes from the budget. It covers eight streams with the largest window.
const CONNECTION_GROWTH_BYTES_MAX: usize = 32 << 20;
/// A window grows only if this many more streams could use it.
const SPARE_STREAMS: usize = 3;
/// A window that arrives within this many round trips is too small.
const ROUND_TRIPS: u32 = 3;
/// The largest flow control window of HTTP/2. Source: RFC 9113, section 6.9.1.
const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;

/// The bytes by which the windows of all connections may grow together. Clones share them.
#[derive(Clone, Debug)]
pub struct WindowBudget(Arc<Semaphore>);

impl WindowBudget {
    /// A budget of this many bytes. With 0, no window grows.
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

impl Windows {
    /// The initial windows of a connection on which `slow` streams can stall without blocking the others.
    pub fn initial(stream: u32, slow: u32) -> Self {
        Self { stream, connection: stream.saturating_mul(slow).min(WINDOW_BYTES_MAX) }
    }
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

    pub(super) fn received(&mut self, bytes: usize) {
        self.sample_bytes += bytes;
    }

    /// Follows the number of open `streams`, and decides on growth whenever a window of data has arrived.
    /// `most_read`: the most bytes that were read from one of them. `round_trip`: `None` while it is not known.
    pub(super) fn update(
        &mut self,
        streams: usize,
        most_read: impl FnOnce() -> usize,
        round_trip: impl FnOnce() -> Option<Duration>,
    ) {
        self.cover(streams);
        let window = self.wanted.stream as usize;
        if self.sample_bytes < window {
            return;
        }
        let sample_time = self.sample_start.elapsed();
        self.sample_start = Instant::now();
        self.sample_bytes = 0;
        let grown = self.wanted.stream.saturating_mul(GROWTH_FACTOR).min(STREAM_BYTES_MAX);
        // The window grows only if one stream has read much of it: neither many short bodies nor a slow reader would
        // gain from a larger one.
        if grown > self.wanted.stream
            && most_read() >= window / 2
            && round_trip().is_some_and(|round_trip| sample_time <= round_trip * ROUND_TRIPS)
            && self.reserve(streams + SPARE_STREAMS, grown)
        {
            self.wanted.stream = grown;
        }
    }

    /// Grows the connection's window towards covering this many streams. Returns false if that exceeds its limit or the
    /// budget.
    pub(super) fn cover(&mut self, streams: usize) -> bool {
        let growth = (self.wanted.stream - self.initial.stream) as usize;
        let streams_max = CONNECTION_GROWTH_BYTES_MAX.checked_div(growth).unwrap_or(usize::MAX);
        self.reserve(streams.min(streams_max), self.wanted.stream) && streams <= streams_max
    }

    /// The initial window of the connection covers the initial windows of all its streams. This adds their growth.
    fn reserve(&mut self, streams: usize, stream_window: u32) -> bool {
        let needed = streams.saturating_mul((stream_window - self.initial.stream) as usize);
        let granted = self.granted.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if needed <= granted {
            return true;
        }
        let missing = u32::try_from(needed - granted).ok().filter(|_| needed <= CONNECTION_GROWTH_BYTES_MAX);
        let Some(missing) = missing else { return false };
        let Ok(more) = self.budget.0.clone().try_acquire_many_owned(missing) else { return false };
        match &mut self.granted {
            Some(granted) => granted.merge(more),
            None => self.granted = Some(more),
        }
        self.wanted.connection = self.wanted.connection.saturating_add(missing).min(WINDOW_BYTES_MAX);
        true
    }

    /// Passes a change to `apply`, until that returns true: the connection's window, and the streams' window if it has
    /// changed.
    pub(super) fn apply(&mut self, apply: impl FnOnce(u32, Option<u32>) -> bool) {
        let Windows { stream, connection } = self.wanted;
        if self.wanted != self.applied && apply(connection, (stream != self.applied.stream).then_some(stream)) {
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
    async fn receive(sizer: &mut WindowSizer, time: Duration, streams: usize, most_read: usize) -> u32 {
        for _ in 0..10 {
            tokio::time::advance(time).await;
            sizer.received(sizer.wanted.stream as usize);
            sizer.update(streams, || most_read, || Some(ROUND_TRIP));
        }
        sizer.wanted.stream
    }

    #[tokio::test(start_paused = true)]
    async fn a_window_grows_only_while_it_is_the_limit() {
        let mut sizer = WindowSizer::new(INITIAL, WindowBudget::new(1 << 30));
        assert_eq!(receive(&mut sizer, 10 * ROUND_TRIP, 1, 1 << 30).await, INITIAL.stream, "a slow sender");
        assert_eq!(receive(&mut sizer, ROUND_TRIP, 1, 4 << 10).await, INITIAL.stream, "a slow reader");
        assert_eq!(receive(&mut sizer, ROUND_TRIP, 1, 1 << 30).await, STREAM_BYTES_MAX);
        assert_eq!(receive(&mut sizer, ROUND_TRIP, 100, 0).await, STREAM_BYTES_MAX, "it never shrinks");
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_window_covers_the_streams_that_it_allows() {
        for (open, window, allowed) in [(1, 4 << 20, 8), (20, 1 << 20, 34), (100, 256 << 10, 170)] {
            let mut sizer = WindowSizer::new(INITIAL, WindowBudget::new(1 << 30));
            assert_eq!(receive(&mut sizer, ROUND_TRIP, open, 1 << 30).await, window);
            assert!(!sizer.cover(allowed + 1), "{open} streams");
            let growth = (sizer.wanted.connection - INITIAL.connection) as usize;
            assert_eq!(growth, allowed * (window - INITIAL.stream) as usize);
            assert!(sizer.cover(allowed));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connections_share_the_budget() {
        let budget = WindowBudget::new(4 * STREAM_BYTES_MAX as usize);
        let mut first = WindowSizer::new(INITIAL, budget.clone());
        let mut second = WindowSizer::new(INITIAL, budget);
        assert_eq!(receive(&mut first, ROUND_TRIP, 1, 1 << 30).await, STREAM_BYTES_MAX);
        assert_eq!(receive(&mut second, ROUND_TRIP, 1, 1 << 30).await, INITIAL.stream);
        assert!(!first.cover(5) && second.cover(100));
        drop(first);
        assert_eq!(receive(&mut second, ROUND_TRIP, 1, 1 << 30).await, STREAM_BYTES_MAX);
    }
}
