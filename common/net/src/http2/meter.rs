//! Counts the frames of a connection on their way between the socket and `h2`, which does not report them.
//!
//! - A connection reads a bounded number of frames in one poll. Then the other tasks of its worker run.
//! - Small frames that wait for a slow reader are coalesced. This replaces `h2`'s limit on them, which closes the connection.
//! - A client's control frames take tokens from a bucket. Time refills it, and so does useful work: a request that starts,
//!   and data that the client has to acknowledge. A stream that is reset before it starts adds no tokens.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use h2::{Ping, PingPong};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    incoming::ReceiveBuffer,
    ping_relay::PingRelay,
    window::{WindowBudget, WindowChange, WindowSizer, Windows},
};

pub(super) const PREFACE_BYTES: usize = 24;
pub(super) const FRAME_HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
pub(super) const SETTINGS: u8 = 4;
const ACK: u8 = 1;

/// After this many frames, a connection reads no more in this poll.
const FRAMES_PER_POLL_MAX: u32 = 256;
/// A shorter DATA frame is small. Up to 256 of its bytes may be padding.
const SMALL_FRAME_BYTES: usize = 1 << 10;
/// Waiting frames are coalesced whenever this many small ones have arrived.
const SMALL_FRAMES_MAX: u32 = 256;
/// The bucket holds the tokens of this many seconds, so that frames may arrive together after a pause of the proxy.
const BURST_SECONDS: f64 = 5.0;
/// Tokens for a request that starts: for its HEADERS, PRIORITY, `WINDOW_UPDATE`, `END_STREAM` and `RST_STREAM`.
const TOKENS_PER_STREAM: f64 = 8.0;
/// Tokens for a DATA frame to the client. Source: Envoy's limit of inbound `WINDOW_UPDATE` frames.
const TOKENS_PER_DATA_FRAME: f64 = 20.0;

/// The counters of one connection. Clones share them.
#[derive(Clone)]
pub struct FrameMeter(Arc<Mutex<Counters>>);

/// A [`FrameMeter`] that does not keep its share of the [`WindowBudget`] after its connection has closed.
#[derive(Clone)]
pub(super) struct WeakFrameMeter(Weak<Mutex<Counters>>);

impl WeakFrameMeter {
    pub(super) fn new(meter: &FrameMeter) -> Self {
        Self(Arc::downgrade(&meter.0))
    }

    pub(super) fn upgrade(&self) -> Option<FrameMeter> {
        self.0.upgrade().map(FrameMeter)
    }
}

struct Counters {
    received: FrameScanner,
    sent: FrameScanner,
    opened: Instant,
    last_read: Instant,
    /// When the unacknowledged PING was sent.
    pinged: Option<Instant>,
    /// When the peer last sent DATA or acknowledged SETTINGS after the preface. A proxy does neither for a workload that hangs.
    responded: Option<Instant>,
    is_probe_wanted: bool,
    /// Since when a probe waits for that.
    probed: Option<Instant>,
    is_closed: bool,
    /// The waker of the connection's task.
    waker: Waker,
    /// When a client last got DATA.
    data_sent: Option<Instant>,
    /// The second one acknowledges ours, which gives the RTT without a PING.
    settings_frames: u32,
    round_trip: Duration,
    windows: WindowSizer,
    frames_in_poll: u32,
    small_frames: u32,
    bodies: Vec<Weak<Mutex<ReceiveBuffer>>>,
    /// Tokens a second. `None` for an upstream connection, which has no limit.
    rate: Option<f64>,
    tokens: f64,
}

impl FrameMeter {
    /// For a client that may send `control_frames_max` control frames a second without useful work.
    pub fn downstream(control_frames_max: u32, windows: Windows, budget: WindowBudget) -> Self {
        Self::new(PREFACE_BYTES, Some(control_frames_max.into()), WindowSizer::new(windows, budget))
    }

    /// For an upstream connection, whose control frames have no limit.
    pub fn upstream(windows: Windows, budget: WindowBudget) -> Self {
        Self::new(0, None, WindowSizer::new(windows, budget))
    }

    fn new(preface_bytes: usize, rate: Option<f64>, windows: WindowSizer) -> Self {
        Self(Arc::new(Mutex::new(Counters {
            received: FrameScanner::after(preface_bytes),
            sent: FrameScanner::default(),
            opened: Instant::now(),
            last_read: Instant::now(),
            pinged: None,
            responded: None,
            is_probe_wanted: false,
            probed: None,
            is_closed: false,
            waker: Waker::noop().clone(),
            data_sent: None,
            settings_frames: 0,
            round_trip: Duration::ZERO,
            windows,
            frames_in_poll: 0,
            small_frames: 0,
            bodies: Vec::new(),
            rate,
            tokens: rate.unwrap_or_default() * BURST_SECONDS,
        })))
    }

    /// The byte stream for `h2`. Without a `relay`, `h2` acknowledges each PING immediately.
    pub fn wrap<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: T,
        relay: Option<PingRelay>,
    ) -> impl AsyncRead + AsyncWrite + Unpin + use<T> {
        Metered { io, meter: self.clone(), relay, is_standalone: false }
    }

    /// The byte stream for a server that sizes its own windows, as hyper does. Reading it fails when the client floods it.
    pub(crate) fn with_flood_protection<T: AsyncRead + AsyncWrite + Unpin>(
        io: T,
        control_frames_max: u32,
    ) -> impl AsyncRead + AsyncWrite + Unpin {
        let unused = Windows { stream: 0, connection: 0 };
        Metered {
            io,
            meter: Self::downstream(control_frames_max, unused, WindowBudget::new(0)),
            relay: None,
            is_standalone: true,
        }
    }

    /// Call it with the number of open streams whenever the connection's task is about to poll `h2`. If the receive windows should
    /// change, or the peer be probed, it passes them to `set_windows`, which returns whether `h2` has applied them.
    pub fn begin_poll(&self, streams: usize, set_windows: impl FnOnce(WindowChange) -> bool) {
        let mut counters = self.0.lock();
        let Counters { windows, bodies, round_trip, is_probe_wanted, .. } = &mut *counters;
        let read = bodies.iter().filter_map(Weak::upgrade).map(|body| body.lock().read_bytes);
        windows.update(*round_trip, streams, || read.max().unwrap_or(0));
        windows.apply(std::mem::take(is_probe_wanted), set_windows);
        counters.frames_in_poll = 0;
        if counters.small_frames >= SMALL_FRAMES_MAX {
            counters.small_frames = 0;
            counters.bodies.retain(|body| body.upgrade().map(|body| body.lock().coalesce_frames()).is_some());
        }
    }

    /// Grows the connection's receive window, so that this many streams can stall without blocking each other. Returns false if it
    /// cannot grow that far.
    pub fn cover_streams(&self, streams: usize) -> bool {
        self.0.lock().windows.cover(streams)
    }

    /// As [`Self::cover_streams`], for the streams that are open now: it leaves no window for further ones.
    pub fn fits_streams(&self, streams: usize) -> bool {
        self.0.lock().windows.fits(streams)
    }

    pub(super) fn add(&self, body: &Arc<Mutex<ReceiveBuffer>>) {
        let bodies = &mut self.0.lock().bodies;
        // Before the list grows, the entries of finished streams are removed.
        if bodies.len() == bodies.capacity() {
            bodies.retain(|body| body.strong_count() > 0);
        }
        bodies.push(Arc::downgrade(body));
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    /// Whether the peer's last response `is_recent`. If not, the connection's task sends SETTINGS, unless some are unacknowledged.
    pub(super) fn probe(&self, is_recent: impl FnOnce(Instant) -> bool) -> bool {
        let mut counters = self.0.lock();
        if counters.is_closed || counters.responded.is_some_and(is_recent) {
            return true;
        }
        counters.is_probe_wanted = true;
        counters.probed.get_or_insert_with(Instant::now);
        counters.waker.wake_by_ref();
        false
    }

    /// Whether the application behind an open connection has left a probe of a [`PingRelay`] without a response for `limit`.
    pub fn is_hanging(&self, limit: Duration) -> bool {
        let counters = self.0.lock();
        !counters.is_closed && counters.probed.is_some_and(|probed| probed.elapsed() > limit)
    }

    /// Counts a request that the proxy serves.
    pub fn stream_started(&self) {
        self.0.lock().tokens += TOKENS_PER_STREAM;
    }

    /// Whether the client has sent too many control frames.
    pub fn is_flooded(&self) -> bool {
        self.0.lock().tokens < 0.0
    }

    /// Whether a ping has had no response for `limit`.
    pub fn is_unresponsive(&self, limit: Duration) -> bool {
        self.0.lock().pinged.is_some_and(|pinged| pinged.elapsed() > limit)
    }

    /// Pings a peer that has been idle for `interval`, if `is_wanted`. Returns when it does not respond within `limit`.
    pub async fn keep_alive(
        &self,
        pings: Option<PingPong>,
        (interval, limit): (Duration, Duration),
        is_wanted: impl Fn() -> bool,
    ) {
        let mut pings = pings.expect("a connection's pings are taken once");
        loop {
            let due = self.0.lock().last_read + interval;
            if due > Instant::now() {
                sleep_until(due).await;
            } else if !is_wanted() {
                sleep(interval).await;
            } else {
                self.0.lock().pinged = Some(Instant::now());
                if !matches!(timeout(limit, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
                    return;
                }
                self.0.lock().pinged = None;
            }
        }
    }
}

impl Counters {
    fn count_received(&mut self, bytes: &[u8]) {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.last_read, now);
        if let Some(rate) = self.rate {
            let refilled = (self.tokens + elapsed.as_secs_f64() * rate).min(rate * BURST_SECONDS);
            self.tokens = self.tokens.max(refilled);
        }
        self.received.scan(bytes, |FrameHead { kind, flags, length, .. }| {
            self.frames_in_poll += 1;
            if kind == DATA || (kind == SETTINGS && flags & ACK != 0 && self.settings_frames != 1) {
                self.responded = Some(now);
                self.is_probe_wanted = false;
                self.probed = None;
            }
            if kind == DATA && length > 0 {
                self.small_frames += u32::from(length < SMALL_FRAME_BYTES);
                self.windows.received(length);
            } else {
                self.tokens -= 1.0;
            }
            if kind == SETTINGS && self.settings_frames < 2 {
                self.settings_frames += 1;
                self.round_trip = now - self.opened;
            }
        });
    }

    /// Counts the first `written` bytes of `parts`.
    fn count_sent(&mut self, parts: &[IoSlice<'_>], mut written: usize) {
        for part in parts.iter().filter(|_| self.rate.is_some()) {
            let bytes = &part[..written.min(part.len())];
            written -= bytes.len();
            self.sent.scan(bytes, |head| {
                if head.kind == DATA {
                    self.tokens += TOKENS_PER_DATA_FRAME;
                    self.data_sent = Some(Instant::now());
                }
            });
        }
    }
}

/// The header of a frame.
#[derive(Clone, Copy)]
pub(super) struct FrameHead {
    pub(super) kind: u8,
    pub(super) flags: u8,
    /// The length of the payload.
    pub(super) length: usize,
    /// Its offset in the scanned bytes. `None` if it began in earlier ones.
    pub(super) start: Option<usize>,
}

/// The position in a sequence of frames.
#[derive(Default)]
pub(super) struct FrameScanner {
    /// Bytes that are still to come before the next frame.
    skipped: usize,
    head: [u8; FRAME_HEADER_BYTES],
    arrived: usize,
}

impl FrameScanner {
    /// For frames that follow a preface of this length.
    pub(super) fn after(preface_bytes: usize) -> Self {
        Self { skipped: preface_bytes, ..Self::default() }
    }

    pub(super) fn is_between_frames(&self) -> bool {
        self.skipped == 0 && self.arrived == 0
    }

    /// Calls `found` with each frame header that ends in `bytes`.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut found: impl FnMut(FrameHead)) {
        let total = bytes.len();
        while !bytes.is_empty() {
            let skipped = self.skipped.min(bytes.len());
            self.skipped -= skipped;
            let (head, rest) =
                bytes[skipped..].split_at((bytes.len() - skipped).min(FRAME_HEADER_BYTES - self.arrived));
            self.head[self.arrived..][..head.len()].copy_from_slice(head);
            self.arrived += head.len();
            bytes = rest;
            if self.arrived == FRAME_HEADER_BYTES {
                let [high, middle, low, kind, flags, ..] = self.head;
                self.skipped = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.arrived = 0;
                let start = (total - bytes.len()).checked_sub(FRAME_HEADER_BYTES);
                found(FrameHead { kind, flags, length: self.skipped, start });
            }
        }
    }
}

struct Metered<T> {
    io: T,
    meter: FrameMeter,
    relay: Option<PingRelay>,
    /// Nothing else has the meter, to begin a poll or to check for a flood.
    is_standalone: bool,
}

impl<T> Drop for Metered<T> {
    fn drop(&mut self) {
        self.meter.0.lock().is_closed = true;
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Metered<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.relay.as_mut().is_some_and(|relay| relay.release(cx, buffer)) {
            return Poll::Ready(Ok(()));
        }
        let mut counters = this.meter.0.lock();
        counters.waker.clone_from(cx.waker());
        if this.is_standalone && counters.tokens < 0.0 {
            return Poll::Ready(Err(io::Error::other("the client has sent too many control frames")));
        }
        if counters.frames_in_poll >= FRAMES_PER_POLL_MAX {
            if this.is_standalone {
                counters.frames_in_poll = 0;
            }
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
        counters.count_received(&buffer.filled()[before..]);
        if let Some(relay) = this.relay.as_mut().filter(|_| buffer.filled().len() > before) {
            let data_sent = counters.data_sent;
            // The relay locks the meters of other connections.
            drop(counters);
            relay.hold(buffer, before, data_sent);
            // An empty read would mean EOF.
            if buffer.filled().len() == before {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Metered<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, bytes))?;
        self.meter.0.lock().count_sent(&[IoSlice::new(bytes)], written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, parts))?;
        self.meter.0.lock().count_sent(parts, written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_found_however_they_are_split() {
        let frame = |kind, length: u8| [&[0, 0, length, kind, 0, 0, 0, 0, 1][..], &vec![7; length.into()]].concat();
        let bytes = [vec![7; PREFACE_BYTES], frame(4, 0), frame(0, 200), frame(6, 8)].concat();
        for size in [1, 2, 9, 10, 1_000] {
            let mut scanner = FrameScanner::after(PREFACE_BYTES);
            let mut found = Vec::new();
            bytes.chunks(size).for_each(|part| scanner.scan(part, |head| found.push((head.kind, head.length))));
            assert_eq!(found, [(4, 0), (0, 200), (6, 8)], "{size}");
        }
    }
}
