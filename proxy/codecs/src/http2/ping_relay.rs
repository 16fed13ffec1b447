//! Delays the acknowledgement of a PING until the other ends of the connection's open streams have responded. So a client's own keepalive
//! timeout detects a server that hangs, and a server's detects a dead client. The proxy has no timeout for that, and resets no stream.
//!
//! - The next hop is probed by a SETTINGS frame that changes nothing. Every peer has to acknowledge it, and gRPC's `too_many_pings`
//!   policy does not count it. A proxy of the mesh relays that probe in the same way. It acknowledges the PINGs of
//!   other proxies immediately.
//! - Only an application's probe causes a probe, and at most one a second on each connection. Servers such as Tomcat close a connection
//!   that has only control frames for long.
//! - A client waits for all its servers, also for one whose last stream was cancelled before its response, as by a deadline. A server waits
//!   for any of the clients that share its connection.
//! - `h2` acknowledges what it reads, so a probe is withheld from its input. All other frames pass meanwhile.

use std::{mem, pin::Pin, task::Context, time::Duration};

use net::http2_frames::{FRAME_HEADER_BYTES, FrameScanner, PREFACE_BYTES};
use tokio::{
    io::ReadBuf,
    time::{Instant, Sleep, sleep},
};

use super::{
    active_streams::{ALIVE_FOR, ActiveStreams},
    meter::SETTINGS,
};

const HEADERS: u8 = 1;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
const SETTING_BYTES: usize = 6;
/// The identifier of `SETTINGS_INITIAL_WINDOW_SIZE`.
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const EMPTY_SETTINGS: [u8; FRAME_HEADER_BYTES] = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];

/// Further probes are acknowledged immediately.
const HELD_BYTES_MAX: usize = 1 << 10;
/// The bounds of the backoff between checks for the responses.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(2);
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Delays the probes of the peer of one connection.
pub struct PingRelay {
    /// The frame type of the peer's probes.
    probe_kind: u8,
    streams: ActiveStreams,
    /// Probes the other ends of the streams. Returns whether they have responded.
    probe_other_side: fn(&ActiveStreams, Instant) -> bool,
    scanner: FrameScanner,
    /// No other frame may come between HEADERS and its CONTINUATION.
    is_in_header_block: bool,
    /// The window setting in the peer's last SETTINGS frame.
    window: Option<[u8; SETTING_BYTES]>,
    /// The frames that `h2` gets when the other side has responded.
    held: Vec<u8>,
    /// Until then: when the first of them arrived, and the timer of the next check.
    waiting: Option<(Instant, Pin<Box<Sleep>>)>,
}

/// The peer of a connection.
#[derive(Clone, Copy, Debug)]
pub enum PeerKind {
    /// It probes by PING.
    Application,
    /// A proxy of the mesh probes by a SETTINGS frame that repeats its window size.
    Proxy,
}

impl PingRelay {
    /// For the client of a connection with these `streams`.
    pub fn downstream(peer: PeerKind, streams: ActiveStreams) -> Self {
        Self {
            probe_other_side: ActiveStreams::probe_servers,
            scanner: FrameScanner::after(PREFACE_BYTES),
            ..Self::upstream(peer, streams)
        }
    }

    /// For the server of a connection with these `streams`.
    pub fn upstream(peer: PeerKind, streams: ActiveStreams) -> Self {
        Self {
            probe_kind: match peer {
                PeerKind::Application => PING,
                PeerKind::Proxy => SETTINGS,
            },
            streams,
            probe_other_side: ActiveStreams::probe_clients,
            scanner: FrameScanner::default(),
            is_in_header_block: false,
            window: None,
            held: Vec::new(),
            waiting: None,
        }
    }

    /// Takes a probe out of what was just read, from `start` on. `data_sent`: when the peer last got data, if it is a client.
    ///
    /// A probe that is split between two reads passes. Its sender then detects a failure by the next one.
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
        let now = Instant::now();
        let has_data = data_sent.is_some_and(|sent| now - sent < ALIVE_FOR);
        let may_pass = self.held.is_empty() && (has_data || (self.probe_other_side)(&self.streams, now));
        if may_pass || self.held.len() + probe.len() > HELD_BYTES_MAX {
            return;
        }
        // An empty frame gets the same acknowledgement, and cannot undo the settings that pass meanwhile.
        let frame = if self.probe_kind == PING { &bytes[probe.clone()] } else { &EMPTY_SETTINGS[..] };
        self.held.extend_from_slice(frame);
        self.waiting.get_or_insert_with(|| (now, Box::pin(sleep(CHECK_INTERVAL_MIN))));
        bytes.copy_within(probe.end.., probe.start);
        let filled = buffer.filled().len() - probe.len();
        buffer.set_filled(filled);
    }

    /// Puts the held probes into `buffer` once the other side has responded, or its streams have closed. Returns
    /// whether it has.
    pub(super) fn release(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> bool {
        while let Some((arrived, timer)) = &mut self.waiting {
            if timer.as_mut().poll(cx).is_pending() {
                return false;
            }
            if (self.probe_other_side)(&self.streams, *arrived) {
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
    use crate::http2::{ActiveStreamGuard, FrameMeter, WindowBudget, Windows};

    const WINDOWS: Windows = Windows { stream: 1 << 16, connection: 1 << 16 };

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, 0][..], payload].concat()
    }

    /// Opens a stream of a client's connection to a server.
    fn open(client: &ActiveStreams, server: &FrameMeter) -> ActiveStreamGuard {
        ActiveStreams::default().add(server, Some(client))
    }

    /// The peer's socket, and the input of `h2`.
    struct Connection {
        peer: DuplexStream,
        meter: FrameMeter,
        input: Box<dyn AsyncRead + Unpin>,
    }

    impl Connection {
        fn new(meter: FrameMeter, relay: PingRelay) -> Self {
            let (peer, socket) = duplex(1 << 10);
            Self { peer, input: Box::new(meter.wrap(socket, Some(relay))), meter }
        }

        async fn downstream(peer: PeerKind, streams: &ActiveStreams) -> Self {
            let meter = FrameMeter::downstream(100, WINDOWS, WindowBudget::new(0));
            streams.set_downstream(&meter);
            let mut connection = Self::new(meter, PingRelay::downstream(peer, streams.clone()));
            connection.pass(&[0; PREFACE_BYTES]).await;
            connection
        }

        /// Sends `bytes`, and returns what `h2` then reads within a minute.
        async fn pass(&mut self, bytes: &[u8]) -> Vec<u8> {
            self.peer.write_all(bytes).await.unwrap();
            let mut read = Vec::with_capacity(1 << 10);
            while timeout(Duration::from_mins(1), self.input.read_buf(&mut read)).await.is_ok() {}
            read
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_ping_waits_for_the_server_while_other_frames_pass() {
        let streams = ActiveStreams::default();
        let server = FrameMeter::upstream(WINDOWS, WindowBudget::new(0));
        let mut connection = Connection::downstream(PeerKind::Application, &streams).await;
        let ping = frame(PING, 0, &[7; 8]);
        assert_eq!(connection.pass(&ping).await, ping, "without a stream");

        let _stream = open(&streams, &server);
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
        let streams = ActiveStreams::default();
        let stream = open(&streams, &FrameMeter::upstream(WINDOWS, WindowBudget::new(0))).responded();
        let mut connection = Connection::downstream(PeerKind::Proxy, &streams).await;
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
        let streams = ActiveStreams::default();
        let server = FrameMeter::upstream(WINDOWS, WindowBudget::new(0));
        let socket = server.wrap(duplex(1).0, None);
        let mut connection = Connection::downstream(PeerKind::Application, &streams).await;
        drop(open(&streams, &server));
        let ping = frame(PING, 0, &[7; 8]);
        assert!(connection.pass(&ping).await.is_empty());
        assert!(server.is_hanging(ALIVE_FOR));
        drop(socket);
        assert_eq!(connection.pass(&[]).await, ping);
        assert!(!server.is_hanging(ALIVE_FOR));
    }

    #[tokio::test(start_paused = true)]
    async fn a_servers_ping_waits_for_one_of_its_clients() {
        let shared = ActiveStreams::default();
        let meter = FrameMeter::upstream(WINDOWS, WindowBudget::new(0));
        let mut server = Connection::new(meter.clone(), PingRelay::upstream(PeerKind::Application, shared.clone()));
        let ping = frame(PING, 0, &[7; 8]);
        let mut clients = Vec::new();
        for _ in 0..2 {
            let streams = ActiveStreams::default();
            let client = Connection::downstream(PeerKind::Application, &streams).await;
            clients.push((client, shared.add(&meter, Some(&streams))));
        }
        assert_eq!(server.pass(&ping).await, ping, "right after a request");

        assert!(server.pass(&ping).await.is_empty());
        assert!(clients.iter().all(|(client, _)| client.meter.is_hanging(ALIVE_FOR)), "each is probed");
        clients[1].0.pass(&frame(SETTINGS, 1, &[])).await;
        assert_eq!(server.pass(&[]).await, ping, "one has responded");

        assert!(server.pass(&ping).await.is_empty());
        let http1_request = shared.add(&meter, None);
        assert_eq!(server.pass(&[]).await, ping, "after another request");
        assert_eq!(server.pass(&ping).await, ping, "with a client that cannot be probed");

        drop(http1_request);
        assert!(server.pass(&ping).await.is_empty());
        drop(clients);
        assert_eq!(server.pass(&[]).await, ping, "without a stream");
    }
}
