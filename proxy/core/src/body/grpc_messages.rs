//! Counts the messages of a gRPC stream while its bytes pass.

/// The prefix of each message: its compressed flag and its length.
const PREFIX_BYTES: usize = 5;

/// The position in a stream of messages.
#[derive(Debug, Default)]
pub(crate) struct GrpcMessages {
    /// Bytes of the current message that are still to come.
    left: usize,
    /// The part of the next message's prefix that has arrived.
    prefix: [u8; PREFIX_BYTES],
    arrived: usize,
    count: u64,
}

impl GrpcMessages {
    /// The messages that have begun.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Whether all messages that have begun are complete.
    pub(crate) fn is_between_messages(&self) -> bool {
        self.left == 0 && self.arrived == 0
    }

    pub(crate) fn read(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let skipped = self.left.min(bytes.len());
            self.left -= skipped;
            bytes = &bytes[skipped..];
            let taken = bytes.len().min(PREFIX_BYTES - self.arrived);
            self.prefix[self.arrived..self.arrived + taken].copy_from_slice(&bytes[..taken]);
            self.arrived += taken;
            bytes = &bytes[taken..];
            if self.arrived == PREFIX_BYTES {
                let [_, length @ ..] = self.prefix;
                self.left = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                self.arrived = 0;
                self.count += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_however_they_are_split() {
        let stream = [&[0, 0, 0, 0, 3][..], b"abc", &[0, 0, 0, 0, 0], &[1, 0, 0, 1, 0], &[7; 256]].concat();
        for size in [1, 2, 5, 7, 1_000] {
            let mut messages = GrpcMessages::default();
            stream.chunks(size).for_each(|part| messages.read(part));
            assert_eq!((messages.count(), messages.left, messages.arrived), (3, 0, 0), "{size}");
        }
    }
}
