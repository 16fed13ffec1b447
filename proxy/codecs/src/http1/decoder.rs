//! Decodes a body from the bytes of a connection.

use bytes::{Buf, Bytes, BytesMut};
use http::HeaderMap;

use super::{
    framing::{BodyLength, Malformed},
    head::{head_length, parse_trailers},
};

/// Bytes of the chunk-size line, with its extensions.
const CHUNK_LINE_MAX: usize = 4 << 10;
/// Bytes of all trailers.
const TRAILERS_MAX: usize = 16 << 10;

/// What follows the data of a body without trailers: CR LF, the zero-size last chunk, and the empty line.
const CHUNKED_BODY_END: &[u8] = b"\r\n0\r\n\r\n";

/// The rest of a body.
#[derive(Debug)]
pub enum Decoder {
    /// This many bytes are left of a body with a known length.
    Exact(u64),
    /// All bytes until the connection closes.
    UntilClose,
    /// The size of the next chunk comes next.
    ChunkLine,
    /// This many bytes are left of the current chunk.
    Chunk(u64),
    /// The CR LF after a chunk comes next.
    ChunkEnd,
    /// The number of bytes that were searched for the end of the trailers.
    Trailers(usize),
    /// After an error, nothing can be known about the bytes that follow.
    Failed(Malformed),
}

/// What the buffered bytes contain next.
#[derive(Debug, PartialEq)]
pub enum Decoded {
    /// A part of the body.
    Data(Bytes),
    /// The trailers, which end it.
    Trailers(HeaderMap),
    /// The end of a body without trailers.
    End,
    /// More bytes must be read first.
    Incomplete,
}

impl From<BodyLength> for Decoder {
    fn from(length: BodyLength) -> Self {
        match length {
            BodyLength::Exact(length) => Self::Exact(length),
            BodyLength::Chunked => Self::ChunkLine,
            BodyLength::UntilClose => Self::UntilClose,
        }
    }
}

impl Decoder {
    /// Whether the body was read completely.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Exact(0))
    }

    /// The bytes that are left, if that is known.
    pub fn left(&self) -> Option<u64> {
        match self {
            Self::Exact(left) => Some(*left),
            _ => None,
        }
    }

    /// Consumes the next part of the body from `input`.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Decoded, Malformed> {
        self.decode_next(input).inspect_err(|why| *self = Self::Failed(*why))
    }

    fn decode_next(&mut self, input: &mut BytesMut) -> Result<Decoded, Malformed> {
        loop {
            match self {
                Self::Failed(why) => return Err(*why),
                Self::Exact(0) => return Ok(Decoded::End),
                Self::Exact(left) => return Ok(take(input, left)),
                Self::UntilClose if input.is_empty() => return Ok(Decoded::Incomplete),
                Self::UntilClose => return Ok(Decoded::Data(input.split().freeze())),
                Self::ChunkLine => match chunk_line(input)? {
                    None => return Ok(Decoded::Incomplete),
                    Some(0) => *self = Self::Trailers(0),
                    Some(length) => *self = Self::Chunk(length),
                },
                Self::Chunk(0) => *self = Self::ChunkEnd,
                Self::Chunk(left) => {
                    let data = take(input, left);
                    // The final data chunk often arrives together with the zero-size last chunk.
                    if *left == 0 && input.starts_with(CHUNKED_BODY_END) {
                        input.advance(CHUNKED_BODY_END.len());
                        *self = Self::Exact(0);
                    }
                    return Ok(data);
                }
                Self::ChunkEnd => {
                    let known = input.len().min(2);
                    if input[..known] != b"\r\n"[..known] {
                        return Err(Malformed::Chunk);
                    }
                    if known < 2 {
                        return Ok(Decoded::Incomplete);
                    }
                    input.advance(2);
                    *self = Self::ChunkLine;
                }
                Self::Trailers(searched) => {
                    if input.starts_with(b"\r\n") {
                        input.advance(2);
                        *self = Self::Exact(0);
                        return Ok(Decoded::End);
                    }
                    let length = head_length(input, searched, true)?;
                    if length.unwrap_or(input.len()) > TRAILERS_MAX {
                        return Err(Malformed::HeadTooLong);
                    }
                    let Some(length) = length else { return Ok(Decoded::Incomplete) };
                    let trailers = parse_trailers(&input.split_to(length))?;
                    *self = Self::Exact(0);
                    return Ok(Decoded::Trailers(trailers));
                }
            }
        }
    }
}

fn take(input: &mut BytesMut, left: &mut u64) -> Decoded {
    if input.is_empty() {
        return Decoded::Incomplete;
    }
    let bytes = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
    *left -= bytes as u64;
    Decoded::Data(input.split_to(bytes).freeze())
}

/// Parses a chunk-size line: the length in hexadecimal digits, then perhaps extensions. Some servers pad it with
/// spaces. That cannot smuggle a request, since the next hop gets chunks of our own.
fn chunk_line(input: &mut BytesMut) -> Result<Option<u64>, Malformed> {
    let Some(end) = memchr::memchr(b'\n', input) else {
        return if input.len() > CHUNK_LINE_MAX { Err(Malformed::Chunk) } else { Ok(None) };
    };
    let line = input[..end].strip_suffix(b"\r").ok_or(Malformed::Chunk)?;
    let digits = line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
    let extension = line[digits..].trim_ascii_start();
    let plain = line[digits..].iter().all(|byte| b" \t".contains(byte)) || extension.starts_with(b";");
    let control = extension.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t');
    if digits == 0 || !plain || control || end > CHUNK_LINE_MAX {
        return Err(Malformed::Chunk);
    }
    let length = std::str::from_utf8(&line[..digits]).ok().and_then(|digits| u64::from_str_radix(digits, 16).ok());
    input.advance(end + 1);
    length.map(Some).ok_or(Malformed::Chunk)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A body, its trailers, and what follows it.
    type DecodedBody = (Vec<u8>, HeaderMap, Vec<u8>);

    /// The body of `bytes`, which arrive in parts of `size`; `None` if it is not complete.
    fn decode(bytes: &[u8], size: usize) -> Result<Option<DecodedBody>, Malformed> {
        let mut decoder = Decoder::ChunkLine;
        let mut input = BytesMut::new();
        let mut body = Vec::new();
        let mut trailers = HeaderMap::new();
        let mut parts = bytes.chunks(size);
        loop {
            match decoder.decode(&mut input)? {
                Decoded::Data(data) => body.extend_from_slice(&data),
                Decoded::Trailers(found) => trailers = found,
                Decoded::End => {
                    let rest = input.iter().copied().chain(parts.flatten().copied()).collect();
                    return Ok(Some((body, trailers, rest)));
                }
                Decoded::Incomplete => match parts.next() {
                    Some(part) => input.extend_from_slice(part),
                    None => return Ok(None),
                },
            }
        }
    }

    #[test]
    fn chunks_are_concatenated() {
        let bytes = b"5\r\nhello\r\n00A;x=\"y\"\r\n, the world\r\n0\r\nx-sum: 7\r\n\r\nGET";
        assert_eq!(decode(bytes, 100), Err(Malformed::Chunk), "the second chunk is longer than it says");
        let bytes = b"5\r\nhello\r\n00B;x=\"y\"\r\n, the world\r\n0\r\nx-sum: 7\r\n\r\nGET";
        for size in 1..bytes.len() {
            let (body, trailers, rest) = decode(bytes, size).expect("well formed").expect("complete");
            assert_eq!((&body[..], &rest[..]), (&b"hello, the world"[..], &b"GET"[..]));
            assert_eq!(trailers["x-sum"], "7");
        }
    }

    #[test]
    fn long_trailers_are_rejected_in_reads_of_any_size() {
        let bytes = format!("0\r\nx: {}\r\n\r\n", "a".repeat(2 * TRAILERS_MAX));
        for size in [100, bytes.len()] {
            assert_eq!(decode(bytes.as_bytes(), size).err(), Some(Malformed::HeadTooLong), "{size}");
        }
    }

    #[test]
    fn malformed_chunks_are_rejected() {
        for bytes in [
            "\r\nhello\r\n",
            "5\nhello\r\n",
            "+5\r\nhello\r\n",
            "0x5\r\nhello\r\n",
            "5 5\r\nhello\r\n",
            " 5\r\nhello\r\n",
            "5 \r\r\nhello\r\n",
            "5 \nhello\r\n",
            "5;a\rb\r\nhello\r\n",
            "5\r\nhelloXX0\r\n\r\n",
            "5\r\nhello\n0\r\n\r\n",
            "10000000000000000\r\n",
            "0\r\nx y: 1\r\n\r\n",
            "0\r\n x: 1\r\n\r\n",
            "0\r\nx: 1\n\r\n",
        ] {
            assert!(decode(bytes.as_bytes(), 100).is_err(), "{bytes:?}");
        }
    }

    proptest! {
            #[test]
            fn any_split_of_any_bytes_gives_the_same(bytes in proptest::collection::vec(prop_oneof![Just(b'\r'), Just(b'\n'), Just(b'0'), Just(b'1'), Just(b';'), any::<u8>()], 0..60), size in 1_usize..9) {
                // Splitting the input may move the point at which decoding fails, but not whether it fails.
    let whole = decode(&bytes, 100);
    let parts = decode(&bytes, size);
                prop_assert_eq!(whole.is_err(), parts.is_err());
                if whole.is_ok() {
                    prop_assert_eq!(whole, parts);
                }
            }
        }
}
