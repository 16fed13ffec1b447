//! Delays the acknowledgement of a client's PING until the servers of its open streams have responded. So the client's own keepalive
//! timeout detects a server that hangs. The proxy has no timeout for that, and resets no stream.
//!
//! - The next hop is probed by a SETTINGS frame that changes nothing. Every peer has to acknowledge it, and gRPC's `too_many_pings`
//!   policy does not count it. A proxy of the mesh relays that probe in the same way. It acknowledges the PINGs of
//!   other proxies immediately.
//! - Only a client's probe causes a probe, and at most one a second on each upstream connection. Servers such as Tomcat close a connection
//!   that has only control frames for long.
//! - A server also counts if its last stream was cancelled before its response, as by a deadline.
//! - `h2` acknowledges what it reads, so a probe is withheld from its input. All other frames pass meanwhile.

use std::{
    mem,
    pin::Pin,
    sync::{Arc, Weak},
    task::Context,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::ReadBuf,
    time::{Instant, Sleep, sleep},
};

use super::meter::{FRAME_HEADER_BYTES, FrameMeter, FrameScanner, PREFACE_BYTES, SETTINGS, WeakFrameMeter};

const HEADERS: u8 = 1;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
const SETTING_BYTES: usize = 6;
/// The identifier of `SETTINGS_INITIAL_WINDOW_SIZE`.
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const EMPTY_SETTINGS: [u8; FRAME_HEADER_BYTES] = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];

/// For this long, data or an acknowledgement proves that a server is alive. A PING right after data is a BDP probe.
const ALIVE_FOR: Duration = Duration::from_secs(1);
/// Further probes are acknowledged immediately.
const HELD_BYTES_MAX: usize = 1 << 10;
/// The bounds of the backoff between checks for the servers' responses.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(2);
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The upstream HTTP/2 connections that carry the open streams of one client connection. Clones share them.
#[derive(Clone, Default)]
pub struct ActiveUpstreams(Arc<Mutex<Upstreams>>);

#[derive(Default)]
struct Upstreams {
    of_open_streams: Vec<Weak<FrameMeter>>,
    /// That of the last stream that has closed without a response, and since when, until its server responds.
    suspected: Option<(WeakFrameMeter, Instant)>,
}

/// Guard of one stream in [`ActiveUpstreams`].
pub struct ActiveUpstreamGuard {
    meter: Arc<FrameMeter>,
    /// Until the response begins.
    waiting_in: Option<ActiveUpstreams>,
}

impl ActiveUpstreamGuard {
    /// Records that the stream's response has begun.
    #[must_use]
    pub fn responded(mut self) -> Self {
        self.waiting_in = None;
        self
    }
}

impl Drop for ActiveUpstreamGuard {
    fn drop(&mut self) {
        if let Some(upstreams) = &self.waiting_in {
            upstreams.0.lock().suspected = Some((WeakFrameMeter::new(&self.meter), Instant::now()));
        }
    }
}

impl ActiveUpstreams {
    /// Adds the upstream connection of a stream, until the guard is dropped.
    pub fn add(&self, upstream: &FrameMeter) -> ActiveUpstreamGuard {
        let meter = Arc::new(upstream.clone());
        let all = &mut self.0.lock().of_open_streams;
        // Before the list grows, the entries of finished streams are removed.
        if all.len() == all.capacity() {
            all.retain(|one| one.strong_count() > 0);
        }
        all.push(Arc::downgrade(&meter));
        ActiveUpstreamGuard { meter, waiting_in: Some(self.clone()) }
    }

    fn is_empty(&self) -> bool {
        let upstreams = self.0.lock();
        upstreams.suspected.is_none() && upstreams.of_open_streams.iter().all(|one| one.strong_count() == 0)
    }

    /// Probes those that have not responded to a client's probe of that time. Returns whether all have.
    fn probe(&self, arrived: Instant) -> bool {
        let is_recent = |responded| arrived.saturating_duration_since(responded) < ALIVE_FOR;
        let mut upstreams = self.0.lock();
        upstreams.suspected.take_if(|(upstream, since)| {
            upstream
                .upgrade()
                .is_none_or(|upstream| upstream.probe(|responded| responded > *since || is_recent(responded)))
        });
        let mut all_responded = upstreams.suspected.is_none();
        for upstream in upstreams.of_open_streams.iter().filter_map(Weak::upgrade) {
            all_responded &= upstream.probe(is_recent);
        }
        all_responded
    }
}

/// Delays the probes of one client connection.
pub struct PingRelay {
    /// The frame type of the client's probes.
    probe_kind: u8,
    upstreams: ActiveUpstreams,
    scanner: FrameScanner,
    /// No other frame may come between HEADERS and its CONTINUATION.
    is_in_header_block: bool,
    /// The window setting in the client's last SETTINGS frame.
    window: Option<[u8; SETTING_BYTES]>,
    /// The frames that `h2` gets when the servers have responded.
    held: Vec<u8>,
    /// Until then: when the first of them arrived, and the timer of the next check.
    waiting: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl PingRelay {
    /// For an application, which probes by PING.
    pub fn for_application(upstreams: ActiveUpstreams) -> Self {
        Self::new(PING, upstreams)
    }

    /// For a proxy of the mesh, which probes by a SETTINGS frame that repeats its window size.
    pub fn for_proxy(upstreams: ActiveUpstreams) -> Self {
        Self::new(SETTINGS, upstreams)
    }

    fn new(probe_kind: u8, upstreams: ActiveUpstreams) -> Self {
        let scanner = FrameScanner::after(PREFACE_BYTES);
        Self {
            probe_kind,
            upstreams,
            scanner,
            is_in_header_block: false,
            window: None,
            held: Vec::new(),
            waiting: None,
        }
    }

    /// Takes a probe out of what was just read, from `start` on. `data_sent`: when the client last got data.
    ///
    /// A probe that is split between two reads passes. The client then detects a hanging server by its next one.
    pub(super) fn hold(&mut self, buffer: &mut ReadBuf<'_>, start: usize, data_sent: Option<Instant>) {
        let bytes = &mut buffer.filled_mut()[start..];
        let mut probe = None;
        self.scanner.scan(bytes, |head| {
            self.is_in_header_block = matches!(head.kind, HEADERS | CONTINUATION) && head.flags & END_HEADERS == 0;
            if head.kind != self.probe_kind || head.flags != 0 {
                return;
            }
            let frame = head.start.map(|at| at..at + FRAME_HEADER_BYTES + head.length);
            let frame = frame.filter(|frame| frame.end <= bytes.len());
            if head.kind == SETTINGS {
                let window = frame.clone().and_then(|frame| window_setting(&bytes[frame]));
                if mem::replace(&mut self.window, window) != window || window.is_none() || head.length != SETTING_BYTES
                {
                    return;
                }
            }
            probe = frame;
        });
        let Some(probe) = probe else { return };
        let has_data = self.held.is_empty() && data_sent.is_some_and(|sent| sent.elapsed() < ALIVE_FOR);
        if has_data || self.held.len() + probe.len() > HELD_BYTES_MAX || self.upstreams.is_empty() {
            return;
        }
        // An empty frame gets the same acknowledgement, and cannot undo the settings that pass meanwhile.
        let frame = if self.probe_kind == PING { &bytes[probe.clone()] } else { &EMPTY_SETTINGS[..] };
        self.held.extend_from_slice(frame);
        self.waiting.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(Duration::ZERO))));
        bytes.copy_within(probe.end.., probe.start);
        let filled = buffer.filled().len() - probe.len();
        buffer.set_filled(filled);
    }

    /// Puts the held probes into `buffer` once the servers have responded, or their streams have closed. Returns
    /// whether it has.
    pub(super) fn release(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> bool {
        while let Some((arrived, timer)) = &mut self.waiting {
            if timer.as_mut().poll(cx).is_pending() {
                return false;
            }
            if self.upstreams.probe(*arrived) {
                self.waiting = None;
            } else {
                let backoff = (arrived.elapsed() / 4).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
                timer.as_mut().reset(Instant::now() + backoff);
            }
        }
        if self.held.is_empty() || self.is_in_header_block || !self.scanner.is_between_frames() {
            return false;
        }
        let length = self.held.len().min(buffer.remaining());
        buffer.put_slice(self.held.drain(..length).as_slice());
        true
    }
}

/// The `SETTINGS_INITIAL_WINDOW_SIZE` of a SETTINGS frame, with its identifier.
fn window_setting(frame: &[u8]) -> Option<[u8; SETTING_BYTES]> {
    let (settings, _) = frame[FRAME_HEADER_BYTES..].as_chunks::<SETTING_BYTES>();
    settings.iter().rfind(|setting| setting.starts_with(&INITIAL_WINDOW_SIZE)).copied()
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
        time::timeout,
    };

    use super::*;
    use crate::http2::{WindowBudget, Windows};

    const WINDOWS: Windows = Windows { stream: 1 << 16, connection: 1 << 16 };

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, 0][..], payload].concat()
    }

    /// A client's socket, and the input of `h2`.
    struct Connection {
        client: DuplexStream,
        input: Box<dyn AsyncRead + Unpin>,
    }

    impl Connection {
        async fn new(relay: PingRelay) -> Self {
            let (client, socket) = duplex(1 << 10);
            let meter = FrameMeter::downstream(100, WINDOWS, WindowBudget::new(0));
            let mut connection = Self { client, input: Box::new(meter.wrap(socket, Some(relay))) };
            connection.pass(&[0; PREFACE_BYTES]).await;
            connection
        }

        /// Sends `bytes`, and returns what `h2` then reads within a minute.
        async fn pass(&mut self, bytes: &[u8]) -> Vec<u8> {
            self.client.write_all(bytes).await.unwrap();
            let mut read = Vec::with_capacity(1 << 10);
            while timeout(Duration::from_mins(1), self.input.read_buf(&mut read)).await.is_ok() {}
            read
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_ping_waits_for_the_server_while_other_frames_pass() {
        let upstreams = ActiveUpstreams::default();
        let server = FrameMeter::upstream(WINDOWS, WindowBudget::new(0));
        let mut connection = Connection::new(PingRelay::for_application(upstreams.clone())).await;
        let ping = frame(PING, 0, &[7; 8]);
        assert_eq!(connection.pass(&ping).await, ping, "without a stream");

        let _stream = upstreams.add(&server);
        let headers = frame(HEADERS, 0, b"a");
        assert_eq!(connection.pass(&[&ping[..], &headers[..]].concat()).await, headers);
        let mut probed = None;
        server.begin_poll(1, |change| probed.replace(change.stream).is_none());
        assert_eq!(probed, Some(Some(WINDOWS.stream)));

        let ack = frame(SETTINGS, 1, &[]);
        let (mut far, near) = duplex(1 << 10);
        far.write_all(&ack).await.unwrap();
        let mut socket = server.wrap(near, None);
        assert!(server.is_hanging(ALIVE_FOR));
        socket.read_exact(&mut [0; FRAME_HEADER_BYTES]).await.unwrap();
        assert!(!server.is_hanging(Duration::ZERO));
        assert!(connection.pass(&[]).await.is_empty(), "inside a header block");
        let rest = frame(CONTINUATION, END_HEADERS, b"b");
        assert_eq!(connection.pass(&rest).await, [rest, ping].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_proxys_repeated_settings_wait_and_only_while_a_stream_is_open() {
        let upstreams = ActiveUpstreams::default();
        let stream = upstreams.add(&FrameMeter::upstream(WINDOWS, WindowBudget::new(0))).responded();
        let mut connection = Connection::new(PingRelay::for_proxy(upstreams)).await;
        let window = |size| frame(SETTINGS, 0, &[0, 4, 0, size, 0, 0]);
        assert_eq!(connection.pass(&window(1)).await, window(1));
        assert!(connection.pass(&window(1)).await.is_empty());
        for other in [window(2), frame(PING, 0, &[7; 8])] {
            assert_eq!(connection.pass(&other).await, other);
        }
        drop(stream);
        assert_eq!(connection.pass(&[]).await, EMPTY_SETTINGS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_ping_waits_for_the_server_of_a_cancelled_stream_until_its_connection_closes() {
        let upstreams = ActiveUpstreams::default();
        let server = FrameMeter::upstream(WINDOWS, WindowBudget::new(0));
        let socket = server.wrap(duplex(1).0, None);
        let mut connection = Connection::new(PingRelay::for_application(upstreams.clone())).await;
        drop(upstreams.add(&server));
        let ping = frame(PING, 0, &[7; 8]);
        assert!(connection.pass(&ping).await.is_empty());
        assert!(server.is_hanging(ALIVE_FOR));
        drop(socket);
        assert_eq!(connection.pass(&[]).await, ping);
        assert!(!server.is_hanging(ALIVE_FOR));
    }
}
