//! Finds the frames in the bytes of an HTTP/2 connection, and limits a client's control frames. Both the control plane's ports
//! and the proxy use it, because `h2` does not report frames.
//!
//! - A client's control frames take tokens from a bucket. Time refills it, and so does useful work: a request that starts,
//!   and data that the client has to acknowledge. A stream that is reset before it starts adds no tokens.

use std::{io::IoSlice, time::Duration};

/// The length of a client's connection preface.
pub const PREFACE_BYTES: usize = 24;
/// The length of a [`FrameHead`] on the wire.
pub const FRAME_HEADER_BYTES: usize = 9;
/// The type of a DATA frame.
pub const DATA: u8 = 0;

/// After this many frames, a connection reads no more in this poll.
pub const FRAMES_PER_POLL_MAX: u32 = 256;
/// The bucket holds the tokens of this many seconds, so that frames may arrive together after a pause of the proxy.
const BURST_SECONDS: f64 = 5.0;
/// Tokens for a request that starts: for its HEADERS, PRIORITY, `WINDOW_UPDATE`, `END_STREAM` and `RST_STREAM`.
const TOKENS_PER_STREAM: f64 = 8.0;
/// Tokens for a DATA frame to the client. Source: Envoy's limit of inbound `WINDOW_UPDATE` frames.
const TOKENS_PER_DATA_FRAME: f64 = 20.0;

/// The header of a frame.
#[derive(Clone, Copy)]
pub struct FrameHead {
    /// The frame type.
    pub kind: u8,
    /// The flags, whose meaning depends on the type.
    pub flags: u8,
    /// The length of the payload.
    pub length: usize,
    /// Its offset in the scanned bytes. `None` if it began in earlier ones.
    pub start: Option<usize>,
}

/// The position in a sequence of frames.
#[derive(Default)]
pub struct FrameScanner {
    /// Bytes that are still to come before the next frame.
    skipped: usize,
    head: [u8; FRAME_HEADER_BYTES],
    arrived: usize,
}

impl FrameScanner {
    /// For frames that follow a preface of this length.
    pub fn after(preface_bytes: usize) -> Self {
        Self { skipped: preface_bytes, ..Self::default() }
    }

    /// Whether the last scan has ended at the end of a frame.
    pub fn is_between_frames(&self) -> bool {
        self.skipped == 0 && self.arrived == 0
    }

    /// Calls `found` with each frame header that ends in `bytes`.
    pub fn scan(&mut self, mut bytes: &[u8], mut found: impl FnMut(FrameHead)) {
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

/// The token bucket for the control frames of one client.
pub struct ControlFrameLimit {
    sent: FrameScanner,
    /// Tokens a second.
    rate: f64,
    tokens: f64,
}

impl ControlFrameLimit {
    /// For a client that may send `control_frames_max` control frames a second without useful work.
    pub fn new(control_frames_max: u32) -> Self {
        let rate = f64::from(control_frames_max);
        Self { sent: FrameScanner::default(), rate, tokens: rate * BURST_SECONDS }
    }

    /// Adds the tokens for the time since the last read.
    #[inline]
    pub fn refill(&mut self, elapsed: Duration) {
        let refilled = (self.tokens + elapsed.as_secs_f64() * self.rate).min(self.rate * BURST_SECONDS);
        self.tokens = self.tokens.max(refilled);
    }

    /// Counts a frame from the client. All but DATA with a payload are control frames.
    #[inline]
    pub fn count_received(&mut self, head: FrameHead) {
        if head.kind != DATA || head.length == 0 {
            self.tokens -= 1.0;
        }
    }

    /// Counts the first `written` bytes of `parts`. Returns whether they have the header of a DATA frame.
    #[inline]
    pub fn count_sent(&mut self, parts: &[IoSlice<'_>], mut written: usize) -> bool {
        let mut has_data = false;
        for part in parts {
            let bytes = &part[..written.min(part.len())];
            written -= bytes.len();
            self.sent.scan(bytes, |head| {
                if head.kind == DATA {
                    self.tokens += TOKENS_PER_DATA_FRAME;
                    has_data = true;
                }
            });
        }
        has_data
    }

    /// Counts a request that is served.
    #[inline]
    pub fn stream_started(&mut self) {
        self.tokens += TOKENS_PER_STREAM;
    }

    /// Whether the client has sent too many control frames.
    #[inline]
    pub fn is_exceeded(&self) -> bool {
        self.tokens < 0.0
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
