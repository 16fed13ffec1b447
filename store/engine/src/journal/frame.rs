//! The encoding of one batch in a segment.
//!
//! ```text
//! salt     8  the segment's salt: distinguishes its frames from old data of other files
//! sequence 8  consecutive
//! bytes    4  length of the rows
//! crc      4  CRC-32C of the rows
//! check    4  CRC-32C of the four fields above
//! blank    4  how many sectors of the rows were written as zeros. Releases before 0.6 write 0 and ignore it.
//! rows        each: kind (1 byte), then length-prefixed: name of the keyspace, key, and the fields of that kind
//! zeros       padding to a multiple of 32, so that a header never crosses a sector boundary
//! ```
//! Numbers are little-endian.

use bytes::BufMut;

use crate::{EngineError, batch::Write};

pub(super) const HEADER_BYTES: usize = 32;
/// The header fields that `check` covers.
const CHECKED_BYTES: usize = 24;
/// Frames start at multiples of this.
pub(super) const ALIGNMENT: usize = 32;

/// A disk writes this many bytes atomically.
const SECTOR_BYTES: usize = 512;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;

/// A decoded frame whose checksums are valid.
#[derive(Debug)]
pub(super) struct Frame<'a> {
    rows: &'a [u8],
    /// Where the rows start in the file.
    offset: u64,
}

/// One row of a frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Row<'a> {
    /// `offset` is the value's position, relative to [`Frame::offset`].
    Put {
        keyspace: &'a [u8],
        key: &'a [u8],
        value: &'a [u8],
        offset: u64,
    },
    Delete {
        keyspace: &'a [u8],
        key: &'a [u8],
    },
    DeleteRange {
        keyspace: &'a [u8],
        from: &'a [u8],
        to: &'a [u8],
    },
}

impl Row<'_> {
    pub(super) fn keyspace(&self) -> &[u8] {
        match self {
            Self::Put { keyspace, .. } | Self::Delete { keyspace, .. } | Self::DeleteRange { keyspace, .. } => keyspace,
        }
    }
}

/// A frame's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) salt: u64,
    pub(super) sequence: u64,
    pub(super) bytes: u32,
    crc: u32,
    /// What [`blank_sectors`] returned when the frame was written.
    pub(super) blank_sectors: u32,
}

impl Header {
    /// Returns `None` if `from` does not start with a valid header.
    pub(super) fn read(from: &[u8]) -> Option<Self> {
        let fields = from.get(..HEADER_BYTES)?;
        let (salt, rest) = fields.split_first_chunk()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        let (bytes, rest) = rest.split_first_chunk()?;
        let (crc, rest) = rest.split_first_chunk()?;
        let (check, rest) = rest.split_first_chunk()?;
        let (blank_sectors, _) = rest.split_first_chunk()?;
        let checksum_matches = crc32c::crc32c(&fields[..CHECKED_BYTES]) == u32::from_le_bytes(*check);
        checksum_matches.then_some(Self {
            salt: u64::from_le_bytes(*salt),
            sequence: u64::from_le_bytes(*sequence),
            bytes: u32::from_le_bytes(*bytes),
            crc: u32::from_le_bytes(*crc),
            blank_sectors: u32::from_le_bytes(*blank_sectors),
        })
    }
}

/// Decodes the frame at the start of `from`, which is at `offset` in its file. Returns `None` if it is incomplete or
/// corrupt.
pub(super) fn read(from: &[u8], offset: u64) -> Option<(Header, Frame<'_>)> {
    let header = Header::read(from)?;
    let rows = from.get(HEADER_BYTES..)?.get(..usize::try_from(header.bytes).ok()?)?;
    (crc32c::crc32c(rows) == header.crc).then_some((header, Frame { rows, offset: offset + HEADER_BYTES as u64 }))
}

/// The length of a frame whose rows take this many bytes.
pub(super) fn length(bytes: u32) -> usize {
    (HEADER_BYTES + bytes as usize).next_multiple_of(ALIGNMENT)
}

/// Counts the sectors of a frame that are all zeros, except for that of its header. `frame` is at `offset` in its file,
/// and has no padding.
pub(super) fn blank_sectors(frame: &[u8], offset: u64) -> u32 {
    let in_first_sector = SECTOR_BYTES - usize::try_from(offset % SECTOR_BYTES as u64).expect("less than a sector");
    let others = frame.get(in_first_sector..).unwrap_or_default();
    others.chunks(SECTOR_BYTES).map(|sector| u32::from(is_blank(sector))).sum()
}

pub(super) fn is_blank(bytes: &[u8]) -> bool {
    bytes.chunks(SECTOR_BYTES).all(|chunk| *chunk == [0; SECTOR_BYTES][..chunk.len()])
}

/// Encodes writes into `buffer`, as the frame at `offset` of its file. Returns the offset of each write's value in the
/// frame; 0 if it has none.
///
/// # Errors
/// A batch of 4 GiB or more.
pub(super) fn encode(
    buffer: &mut Vec<u8>,
    salt: u64,
    sequence: u64,
    offset: u64,
    writes: &[Write],
) -> Result<Vec<u64>, EngineError> {
    buffer.clear();
    buffer.resize(HEADER_BYTES, 0);
    let mut offsets = Vec::with_capacity(writes.len());
    for write in writes {
        let (kind, first, second) = match write {
            Write::Put(_, key, value) => (PUT, key, Some(value)),
            Write::Delete(_, key) => (DELETE, key, None),
            Write::DeleteRange(_, from, to) => (DELETE_RANGE, from, Some(to)),
        };
        let name = write.keyspace().name().as_bytes();
        buffer.put_u8(kind);
        buffer.put_u8(u8::try_from(name.len()).map_err(|_| too_large())?);
        buffer.put_slice(name);
        put_length_prefixed(buffer, first)?;
        let value = second.map_or(Ok(0), |second| put_length_prefixed(buffer, second))?;
        offsets.push(value);
    }
    let bytes = u32::try_from(buffer.len() - HEADER_BYTES).map_err(|_| too_large())?;
    let (mut header, rows) = buffer.split_at_mut(HEADER_BYTES);
    header.put_u64_le(salt);
    header.put_u64_le(sequence);
    header.put_u32_le(bytes);
    header.put_u32_le(crc32c::crc32c(rows));
    let check = crc32c::crc32c(&buffer[..CHECKED_BYTES]);
    buffer[CHECKED_BYTES..CHECKED_BYTES + 4].copy_from_slice(&check.to_le_bytes());
    let blank = blank_sectors(buffer, offset);
    buffer[CHECKED_BYTES + 4..HEADER_BYTES].copy_from_slice(&blank.to_le_bytes());
    buffer.resize(length(bytes), 0);
    Ok(offsets)
}

/// Appends a length and then the bytes. Returns the offset at which the bytes start.
fn put_length_prefixed(buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<u64, EngineError> {
    buffer.put_u32_le(u32::try_from(bytes.len()).map_err(|_| too_large())?);
    let at = buffer.len() as u64;
    buffer.put_slice(bytes);
    Ok(at)
}

/// Corrects the checksums of the frame at the start of `content`. Returns its length; `None` if it is longer than
/// `content`.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn fix_checksums(content: &mut [u8]) -> Option<usize> {
    let (header, rest) = content.split_at_mut_checked(HEADER_BYTES)?;
    let bytes = u32::from_le_bytes(header.get(16..20)?.try_into().ok()?);
    let rows = rest.get(..usize::try_from(bytes).ok()?)?;
    header[20..24].copy_from_slice(&crc32c::crc32c(rows).to_le_bytes());
    let check = crc32c::crc32c(&header[..CHECKED_BYTES]);
    header[CHECKED_BYTES..CHECKED_BYTES + 4].copy_from_slice(&check.to_le_bytes());
    Some(length(bytes))
}

fn too_large() -> EngineError {
    EngineError::Storage("the batch is too large: a journal frame must be smaller than 4 GiB".to_owned())
}

impl<'a> Frame<'a> {
    /// Where the rows start in the file.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Decodes the rows; `None` if they are malformed.
    pub(super) fn rows(&self) -> Option<Vec<Row<'a>>> {
        let mut rows = Vec::new();
        let mut rest = self.rows;
        while !rest.is_empty() {
            let (&[kind, name], after) = rest.split_first_chunk()?;
            let (keyspace, after) = after.split_at_checked(name.into())?;
            let (key, after) = take(after)?;
            let (row, after) = match kind {
                PUT => {
                    let (value, after) = take(after)?;
                    let offset = (self.rows.len() - after.len() - value.len()) as u64;
                    (Row::Put { keyspace, key, value, offset }, after)
                }
                DELETE => (Row::Delete { keyspace, key }, after),
                DELETE_RANGE => {
                    let (to, after) = take(after)?;
                    (Row::DeleteRange { keyspace, from: key, to }, after)
                }
                _ => return None,
            };
            rows.push(row);
            rest = after;
        }
        Some(rows)
    }
}

fn take(from: &[u8]) -> Option<(&[u8], &[u8])> {
    let (bytes, rest) = from.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_le_bytes(*bytes)).ok()?)
}
