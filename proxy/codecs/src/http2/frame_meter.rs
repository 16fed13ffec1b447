//! Estimates the memory that `h2` holds for a client's frames before any request sees them. `h2` has no API for that,
//! so this reads the header of each frame (RFC 9113, section 4.1).

const PREFACE_BYTES: usize = 24;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
/// The estimated memory for each byte of a field block. One byte can name an indexed field, which then takes an entry
/// in a header map.
const FIELD_BYTES: usize = 128;
/// A header map with as many fields as fit into the default limit of a header list.
const FIELD_BLOCK_BYTES_MAX: usize = 384 << 10;
/// A slot in the queue of received frames. That queue grows by doubling, and never shrinks.
const QUEUED_FRAME_BYTES: usize = 640;
/// The DATA frames that may wait in the queue from one poll to the next. Each stream adds one, because coalescing
/// visits all streams.
const WAITING_FRAMES_MAX: usize = 16;

/// Follows the bytes that a server reads from one connection.
#[derive(Default)]
pub struct FrameMeter {
    read_bytes: u64,
    /// The bytes until the next frame's header.
    skipped: usize,
    header: [u8; 9],
    header_read: usize,
    last_stream: u32,
    /// The memory of the field block that still lacks its last frame.
    open_block: usize,
    is_block_ending: bool,
    is_trailers: bool,
    /// The memory of the trailers that may wait behind unread bodies.
    trailers: usize,
    waiting_frames: usize,
    queue_slots: usize,
}

impl FrameMeter {
    /// Takes the next bytes of the connection, beginning with its preface.
    pub fn read(&mut self, mut bytes: &[u8]) {
        if self.read_bytes == 0 {
            self.skipped = PREFACE_BYTES;
        }
        self.read_bytes += bytes.len() as u64;
        loop {
            let skipped = self.skipped.min(bytes.len());
            self.skipped -= skipped;
            if self.skipped == 0 && std::mem::take(&mut self.is_block_ending) {
                let block = std::mem::take(&mut self.open_block);
                self.trailers += if self.is_trailers { block } else { 0 };
            }
            let missing = &mut self.header[self.header_read..];
            let (part, rest) = bytes[skipped..].split_at(missing.len().min(bytes.len() - skipped));
            if part.is_empty() {
                return;
            }
            missing[..part.len()].copy_from_slice(part);
            bytes = rest;
            self.header_read = (self.header_read + part.len()) % self.header.len();
            if self.header_read == 0 {
                self.begin_frame();
            }
        }
    }

    fn begin_frame(&mut self) {
        let [high, middle, low, kind, flags, stream @ ..] = self.header;
        let stream = u32::from_be_bytes(stream) & (u32::MAX >> 1);
        self.skipped = u32::from_be_bytes([0, high, middle, low]) as usize;
        self.waiting_frames += usize::from(kind == DATA);
        if kind == HEADERS {
            self.is_trailers = stream <= self.last_stream;
            self.last_stream = self.last_stream.max(stream);
        }
        if matches!(kind, HEADERS | CONTINUATION) {
            self.open_block = (self.open_block + self.skipped * FIELD_BYTES).min(FIELD_BLOCK_BYTES_MAX);
            self.is_block_ending = flags & END_HEADERS != 0;
        }
    }

    /// Whether a field block has begun, and its end has not arrived.
    pub fn has_partial_head(&self) -> bool {
        self.open_block > 0
    }

    /// All bytes so far.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// The estimate in bytes after a poll of `h2` with this many open streams, and whether the caller has to coalesce
    /// the waiting frames now.
    pub fn end_poll(&mut self, streams: usize) -> (usize, bool) {
        self.trailers = self.trailers.min(streams * FIELD_BLOCK_BYTES_MAX);
        self.queue_slots = self.queue_slots.max(self.waiting_frames);
        let coalesces = self.waiting_frames > WAITING_FRAMES_MAX + streams;
        if coalesces {
            self.waiting_frames = 0;
        }
        (self.open_block + self.trailers + self.queue_slots * QUEUED_FRAME_BYTES, coalesces)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_waits_in_h2_counts_however_the_bytes_are_split() {
        let frame = |kind, flags, stream| vec![0, 0, 1, kind, flags, 0, 0, 0, stream, 0];
        let continued = [frame(HEADERS, 0, 3), frame(CONTINUATION, END_HEADERS, 3)].concat();
        for (frames, expected) in [
            (continued.clone(), (0, false)),
            (continued[..19].to_vec(), (2 * FIELD_BYTES, false)),
            (frame(HEADERS, END_HEADERS, 1), (FIELD_BYTES, false)),
            (frame(DATA, 0, 1).repeat(100), (100 * QUEUED_FRAME_BYTES, true)),
        ] {
            let bytes = [vec![0; PREFACE_BYTES], frame(HEADERS, END_HEADERS, 1), frames].concat();
            for size in 1..50 {
                let mut meter = FrameMeter::default();
                bytes.chunks(size).for_each(|chunk| meter.read(chunk));
                assert_eq!(meter.end_poll(1), expected);
            }
        }
    }
}
