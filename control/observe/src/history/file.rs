//! The format of the history's files.
//!
//! A file is a Snappy stream, whose frames have CRC-32C checksums. It contains one length-delimited protobuf message,
//! so truncation is detected too.

use std::io::{self, Read, Write};

use prost::Message;
use snap::{read::FrameDecoder, write::FrameEncoder};

/// Maximum size of a file's message. The limits on edges and calls keep real ones far below it.
const MESSAGE_BYTES_MAX: u64 = 512 << 20;

/// The content of the file with this message.
pub(crate) fn encode(message: &impl Message) -> io::Result<Vec<u8>> {
    let mut encoder = FrameEncoder::new(Vec::new());
    encoder.write_all(&message.encode_length_delimited_to_vec())?;
    encoder.into_inner().map_err(|error| io::Error::other(error.to_string()))
}

/// Fails with [`io::ErrorKind::InvalidData`] unless `content` is an intact file.
pub(crate) fn decode<M: Message + Default>(content: &[u8]) -> io::Result<M> {
    let invalid = |problem: String| io::Error::new(io::ErrorKind::InvalidData, problem);
    let mut message = Vec::new();
    let decompressed = FrameDecoder::new(content).take(MESSAGE_BYTES_MAX).read_to_end(&mut message);
    decompressed.map_err(|error| invalid(error.to_string()))?;
    M::decode_length_delimited(&*message).map_err(|error| invalid(error.to_string()))
}
