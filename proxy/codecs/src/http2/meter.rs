//! Counts the frames of a connection on their way between the socket and `h2`, which does not report them.
//!
//! - A connection reads a bounded number of frames in one poll. Then the other tasks of its worker run.
//! - Small frames that wait for a slow reader are coalesced. This replaces `h2`'s limit on them, which closes the connection.
//! - A client's control frames have a [`ControlFrameLimit`].

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use h2::{Ping, PingPong};
use net::http2_frames::{ControlFrameLimit, DATA, FRAMES_PER_POLL_MAX, FrameHead, FrameScanner, PREFACE_BYTES};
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

pub(super) const SETTINGS: u8 = 4;
const ACK: u8 = 1;

/// A shorter DATA frame is small. Up to 256 of its bytes may be padding.
const SMALL_FRAME_BYTES: usize = 1 << 10;
/// Waiting frames are coalesced whenever this many small ones have arrived.
const SMALL_FRAMES_MAX: u32 = 256;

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
    /// `None` for an upstream connection, which has no limit.
    limit: Option<ControlFrameLimit>,
}

impl FrameMeter {
    /// For a client that may send `control_frames_max` control frames a second without useful work.
    pub fn downstream(control_frames_max: u32, windows: Windows, budget: WindowBudget) -> Self {
        Self::new(PREFACE_BYTES, Some(ControlFrameLimit::new(control_frames_max)), WindowSizer::new(windows, budget))
    }

    /// For an upstream connection, whose control frames have no limit.
    pub fn upstream(windows: Windows, budget: WindowBudget) -> Self {
        Self::new(0, None, WindowSizer::new(windows, budget))
    }

    fn new(preface_bytes: usize, limit: Option<ControlFrameLimit>, windows: WindowSizer) -> Self {
        Self(Arc::new(Mutex::new(Counters {
            received: FrameScanner::after(preface_bytes),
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
            limit,
        })))
    }

    /// The byte stream for `h2`. Without a `relay`, `h2` acknowledges each PING immediately.
    pub fn wrap<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: T,
        relay: Option<PingRelay>,
    ) -> impl AsyncRead + AsyncWrite + Unpin + use<T> {
        Metered { io, meter: self.clone(), relay }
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
        if let Some(limit) = &mut self.0.lock().limit {
            limit.stream_started();
        }
    }

    /// Whether the client has sent too many control frames.
    pub fn is_flooded(&self) -> bool {
        self.0.lock().limit.as_ref().is_some_and(ControlFrameLimit::is_exceeded)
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
        if let Some(limit) = &mut self.limit {
            limit.refill(elapsed);
        }
        self.received.scan(bytes, |head @ FrameHead { kind, flags, length, .. }| {
            self.frames_in_poll += 1;
            if kind == DATA || (kind == SETTINGS && flags & ACK != 0 && self.settings_frames != 1) {
                self.responded = Some(now);
                self.is_probe_wanted = false;
                self.probed = None;
            }
            if kind == DATA && length > 0 {
                self.small_frames += u32::from(length < SMALL_FRAME_BYTES);
                self.windows.received(length);
            }
            if let Some(limit) = &mut self.limit {
                limit.count_received(head);
            }
            if kind == SETTINGS && self.settings_frames < 2 {
                self.settings_frames += 1;
                self.round_trip = now - self.opened;
            }
        });
    }

    /// Counts the first `written` bytes of `parts`.
    fn count_sent(&mut self, parts: &[IoSlice<'_>], written: usize) {
        if self.limit.as_mut().is_some_and(|limit| limit.count_sent(parts, written)) {
            self.data_sent = Some(Instant::now());
        }
    }
}

struct Metered<T> {
    io: T,
    meter: FrameMeter,
    relay: Option<PingRelay>,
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
        if counters.frames_in_poll >= FRAMES_PER_POLL_MAX {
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
