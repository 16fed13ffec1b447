//! Finds the frames in the bytes of an HTTP/2 connection, because `h2` does not report them, and limits a client's
//! control frames.
//!
//! A client's control frames take tokens from a bucket. Time refills the bucket, and so does data that the client has
//! to acknowledge.

use std::time::Duration;

/// The length of a client's connection preface.
pub(super) const PREFACE_BYTES: usize = 24;
/// The length of a [`FrameHead`] on the wire.
const FRAME_HEADER_BYTES: usize = 9;
/// The type of a DATA frame.
const DATA: u8 = 0;

/// After this many frames, a connection reads no more in this poll.
pub(super) const FRAMES_PER_POLL_MAX: u32 = 256;
/// The bucket holds the tokens of this many seconds, so that frames may arrive together after a pause of the proxy.
const BURST_SECONDS: f64 = 5.0;
/// Tokens for a DATA frame to the client. Source: Envoy's limit of inbound `WINDOW_UPDATE` frames.
const TOKENS_PER_DATA_FRAME: f64 = 20.0;

/// The header of a frame.
#[derive(Clone, Copy)]
pub(super) struct FrameHead {
    /// The frame type.
    pub(super) kind: u8,
    /// The length of the payload.
    pub(super) length: usize,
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

    /// Calls `found` with each frame header that ends in `bytes`.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut found: impl FnMut(FrameHead)) {
        while !bytes.is_empty() {
            let skipped = self.skipped.min(bytes.len());
            self.skipped -= skipped;
            let (head, rest) =
                bytes[skipped..].split_at((bytes.len() - skipped).min(FRAME_HEADER_BYTES - self.arrived));
            self.head[self.arrived..][..head.len()].copy_from_slice(head);
            self.arrived += head.len();
            bytes = rest;
            if self.arrived == FRAME_HEADER_BYTES {
                let [high, middle, low, kind, ..] = self.head;
                self.skipped = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.arrived = 0;
                found(FrameHead { kind, length: self.skipped });
            }
        }
    }
}

/// The token bucket for the control frames of one client.
pub(super) struct ControlFrameLimit {
    sent: FrameScanner,
    /// Tokens a second.
    rate: f64,
    tokens: f64,
}

impl ControlFrameLimit {
    /// For a client that may send `control_frames_max` control frames a second without useful work.
    pub(super) fn new(control_frames_max: u32) -> Self {
        let rate = f64::from(control_frames_max);
        Self { sent: FrameScanner::default(), rate, tokens: rate * BURST_SECONDS }
    }

    /// Adds the tokens for the time since the last read.
    pub(super) fn refill(&mut self, elapsed: Duration) {
        let refilled = (self.tokens + elapsed.as_secs_f64() * self.rate).min(self.rate * BURST_SECONDS);
        self.tokens = self.tokens.max(refilled);
    }

    /// Counts a frame from the client. All but DATA with a payload are control frames.
    pub(super) fn count_received(&mut self, head: FrameHead) {
        if head.kind != DATA || head.length == 0 {
            self.tokens -= 1.0;
        }
    }

    /// Counts the frames in bytes that the server has written.
    pub(super) fn count_sent(&mut self, bytes: &[u8]) {
        self.sent.scan(bytes, |head| {
            if head.kind == DATA {
                self.tokens += TOKENS_PER_DATA_FRAME;
            }
        });
    }

    /// Whether the client has sent too many control frames.
    pub(super) fn is_exceeded(&self) -> bool {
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
