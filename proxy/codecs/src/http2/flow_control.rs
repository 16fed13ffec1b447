//! The receiving side of one connection: its flow control windows, and the frames that wait for slow readers.
//!
//! `h2` spends some hundred bytes on each waiting frame, whatever the frame's size. A window of small gRPC messages
//! would cost megabytes. So the connection's task regularly moves the waiting frames of each body into one buffer.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{
    Pinger,
    receive_buffer::ReceiveBuffer,
    window::{WindowBudget, WindowSizer, Windows},
};

/// Waiting frames are coalesced whenever this many bytes have arrived.
const COALESCING_INTERVAL_BYTES: usize = 64 << 10;

/// The flow control of one connection. Clones share it.
#[derive(Clone)]
pub struct FlowControl(Arc<Mutex<State>>);

struct State {
    windows: WindowSizer,
    /// Measures the round-trip time, which decides whether the windows grow.
    pinger: Pinger,
    bodies: Vec<Weak<Mutex<ReceiveBuffer>>>,
    bytes_since_coalescing: usize,
    /// What the bodies held when they were last counted, plus all that has arrived since.
    buffered_bytes: usize,
    polls_since_counting: usize,
}

impl FlowControl {
    /// For a connection that begins with these `windows`. Their growth is charged to `budget` until the last clone is
    /// dropped.
    pub fn new(windows: Windows, budget: WindowBudget, pinger: Pinger) -> Self {
        let windows = WindowSizer::new(windows, budget);
        Self(Arc::new(Mutex::new(State {
            windows,
            pinger,
            bodies: Vec::new(),
            bytes_since_coalescing: 0,
            buffered_bytes: 0,
            polls_since_counting: 0,
        })))
    }

    /// The connection's task calls this before each poll of `h2`, with the bytes that it has read since the last call,
    /// and the number of open streams. If the windows should grow, `set_windows` gets the connection's window, and the
    /// streams' window if that has changed. `set_windows` returns whether `h2` has applied them.
    pub fn begin_poll(&self, read_bytes: usize, streams: usize, set_windows: impl FnOnce(u32, Option<u32>) -> bool) {
        let mut state = self.0.lock();
        let State { windows, pinger, bodies, bytes_since_coalescing, buffered_bytes, .. } = &mut *state;
        *buffered_bytes = buffered_bytes.saturating_add(read_bytes);
        let read_by_body = bodies.iter().filter_map(Weak::upgrade).map(|body| body.lock().read_bytes);
        windows.received(read_bytes);
        windows.update(streams, || read_by_body.max().unwrap_or(0), || pinger.round_trip());
        windows.apply(set_windows);
        *bytes_since_coalescing += read_bytes;
        if *bytes_since_coalescing >= COALESCING_INTERVAL_BYTES {
            drop(state);
            self.coalesce();
        }
    }

    /// Moves the waiting frames of each body into one buffer.
    pub fn coalesce(&self) {
        let mut state = self.0.lock();
        state.bytes_since_coalescing = 0;
        state.bodies.retain(|body| body.upgrade().map(|body| body.lock().coalesce_frames()).is_some());
    }

    /// Grows the connection's receive window, so that this many streams can stall without blocking each other. Returns
    /// false if it cannot grow that far.
    pub fn cover_streams(&self, streams: usize) -> bool {
        self.0.lock().windows.cover(streams)
    }

    /// Estimates the memory of the payloads that wait for slow readers. The connection's task calls this after each
    /// poll.
    ///
    /// A connection may have thousands of quiet streams. So the more bodies it has, the more rarely they are counted.
    pub fn buffered_bytes(&self) -> usize {
        let mut state = self.0.lock();
        state.polls_since_counting += 1;
        if state.polls_since_counting > state.bodies.len() / 4 {
            state.polls_since_counting = 0;
            state.buffered_bytes =
                state.bodies.iter().filter_map(Weak::upgrade).map(|body| body.lock().buffered_bytes()).sum();
        }
        state.buffered_bytes
    }

    pub(super) fn add(&self, body: &Arc<Mutex<ReceiveBuffer>>) {
        let bodies = &mut self.0.lock().bodies;
        // Before the list grows, the entries of finished streams are removed.
        if bodies.len() == bodies.capacity() {
            bodies.retain(|body| body.strong_count() > 0);
        }
        bodies.push(Arc::downgrade(body));
    }
}
