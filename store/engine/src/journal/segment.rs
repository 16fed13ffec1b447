//! A segment: one file of frames.
//!
//! ```text
//! magic  8  file type
//! number 8  the segment's number, also in its file name
//! first  8  sequence number of the first frame
//! salt   8  random; identifies this segment's frames
//! crc    4  CRC-32C of the above
//! zeros  28
//! frames    consecutive, followed by preallocated zeros
//! ```
//! Numbers are little-endian.
//!
//! - A segment is renamed from its temporary file after its header is synced. So a segment without a header is corrupt.
//! - Frames are written into zeros, and a disk writes each sector of 512 bytes atomically. So a frame that a power loss
//!   interrupted is the last one, and has more sectors of zeros than its header says. Any other incomplete frame is
//!   corrupt.

use std::{
    fs::{self, File, OpenOptions},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use bytes::{BufMut, Bytes};
use durable::{PRIVATE_FILE, PendingFile};
use rand::RngExt;

use super::frame::{self, ALIGNMENT, Frame, Header, blank_sectors, is_blank};
use crate::{EngineError, error::io_error};

pub(super) const HEADER_BYTES: usize = 64;
/// The header fields that the checksum covers.
const CHECKSUMMED_BYTES: usize = 32;
const MAGIC: &[u8; 8] = b"meshjrn1";
const EXTENSION: &str = "journal";
/// Segment and frame numbers start at 1 and grow by 1, so a larger number cannot be valid. The limit also rules out
/// overflows.
const NUMBER_MAX: u64 = u64::MAX >> 1;
/// The file name of a segment while it is being created.
const TEMP_FILE: &str = "next";

/// Why a value cannot be read.
#[derive(Clone, Debug)]
pub(super) enum ReadError {
    Corrupt(String),
    Storage(String),
}

impl From<ReadError> for EngineError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Corrupt(text) => Self::Corrupt(text),
            ReadError::Storage(text) => Self::Storage(text),
        }
    }
}

/// An open segment.
#[derive(Debug)]
pub(super) struct Segment {
    path: PathBuf,
    file: File,
    number: u64,
    first: u64,
    salt: u64,
}

impl Segment {
    /// The numbers of the segments in a directory, sorted.
    pub(super) fn numbers(dir: &Path) -> Result<Vec<u64>, EngineError> {
        let mut numbers = Vec::new();
        for entry in fs::read_dir(dir).map_err(io_error(dir))? {
            let path = entry.map_err(io_error(dir))?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION) {
                let number = path.file_stem().and_then(|stem| u64::from_str_radix(stem.to_str()?, 16).ok());
                numbers.push(number.ok_or_else(|| corrupt(&path, "the file name is not a number"))?);
            }
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Creates an empty segment and syncs its directory.
    pub(super) fn create(dir: &Path, number: u64, first: u64) -> Result<Self, EngineError> {
        let path = path_of(dir, number);
        let salt: u64 = rand::rng().random_range(1..=u64::MAX);
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.put_slice(MAGIC);
        header.put_u64_le(number);
        header.put_u64_le(first);
        header.put_u64_le(salt);
        header.put_u32_le(crc32c::crc32c(&header));
        header.resize(HEADER_BYTES, 0);
        let create = || {
            let pending = PendingFile::create_as(&path, &dir.join(TEMP_FILE), PRIVATE_FILE)?;
            pending.file().write_all_at(&header, 0)?;
            pending.commit()
        };
        let file = create().map_err(io_error(&path))?;
        Ok(Self { path, file, number, first, salt })
    }

    /// Opens a segment, to read its frames and then to append more.
    pub(super) fn open(dir: &Path, number: u64) -> Result<(Self, FrameReader), EngineError> {
        let path = path_of(dir, number);
        let file = OpenOptions::new().read(true).write(true).open(&path).map_err(io_error(&path))?;
        let bytes = fs::read(&path).map_err(io_error(&path))?;
        let Some((first, salt)) = header(&bytes, number) else {
            return Err(corrupt(&path, "the header is missing or corrupt"));
        };
        if number.max(first) > NUMBER_MAX || first == 0 {
            return Err(corrupt(&path, "the header has an out-of-range number"));
        }
        let reader = FrameReader { path: path.clone(), bytes, salt, last: HEADER_BYTES, at: HEADER_BYTES };
        Ok((Self { path, file, number, first, salt }, reader))
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    pub(super) fn salt(&self) -> u64 {
        self.salt
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Writes bytes and syncs them.
    pub(super) fn write(&self, bytes: &[u8], at: u64) -> Result<(), EngineError> {
        self.file.write_all_at(bytes, at).and_then(|()| self.file.sync_data()).map_err(io_error(&self.path))
    }

    /// Makes the disk hold what recovery has read, and nothing after it.
    ///
    /// After a failed sync, Linux keeps the pages in its cache and marks them clean. So a restart reads a last frame
    /// that the disk may lack, and a mere sync would not write it.
    pub(super) fn restore_tail(&self, tail: &Tail) -> Result<(), EngineError> {
        let restore = || {
            self.file.write_all_at(&tail.last_frame, tail.end - tail.last_frame.len() as u64)?;
            self.file.set_len(tail.end)?;
            self.file.sync_all()?;
            durable::sync_dir(durable::parent(&self.path))
        };
        restore().map_err(io_error(&self.path))
    }

    /// Reads a value and verifies its checksum.
    pub(super) fn value(&self, offset: u64, bytes: usize, crc: u32) -> Result<Bytes, ReadError> {
        let mut value = vec![0; bytes];
        let read = self.file.read_exact_at(&mut value, offset);
        read.map_err(|error| ReadError::Storage(format!("{}: {error}", self.path.display())))?;
        if crc32c::crc32c(&value) == crc {
            Ok(value.into())
        } else {
            Err(ReadError::Corrupt(format!("{}: checksum mismatch of the value at byte {offset}", self.path.display())))
        }
    }

    pub(super) fn corrupt(&self, what: impl AsRef<str>) -> EngineError {
        corrupt(&self.path, what)
    }
}

fn path_of(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.{EXTENSION}"))
}

fn corrupt(path: &Path, what: impl AsRef<str>) -> EngineError {
    EngineError::Corrupt(format!("{}: {}", path.display(), what.as_ref()))
}

/// Corrects the checksum of a segment's header.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn fix_checksum(content: &mut [u8]) {
    let crc = crc32c::crc32c(&content[..CHECKSUMMED_BYTES]);
    content[CHECKSUMMED_BYTES..CHECKSUMMED_BYTES + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Decodes the header: the first sequence number and the salt.
fn header(bytes: &[u8], number: u64) -> Option<(u64, u64)> {
    let (fields, rest) = bytes.get(..HEADER_BYTES)?.split_at(CHECKSUMMED_BYTES);
    let (crc, _) = rest.split_first_chunk()?;
    let (magic, fields_after) = fields.split_first_chunk::<8>()?;
    let (found, fields_after) = fields_after.split_first_chunk()?;
    let (first, fields_after) = fields_after.split_first_chunk()?;
    let (salt, _) = fields_after.split_first_chunk()?;
    let checksum_matches = crc32c::crc32c(fields) == u32::from_le_bytes(*crc);
    let is_valid = checksum_matches && magic == MAGIC && u64::from_le_bytes(*found) == number;
    is_valid.then(|| (u64::from_le_bytes(*first), u64::from_le_bytes(*salt)))
}

/// Reads a segment's frames in order.
#[derive(Debug)]
pub(super) struct FrameReader {
    path: PathBuf,
    bytes: Vec<u8>,
    salt: u64,
    /// The offset of the last frame that was read; `at` if there was none.
    last: usize,
    at: usize,
}

/// The end of the last segment, as recovery has read it.
#[derive(derive_more::Debug)]
pub(super) struct Tail {
    #[debug(skip)]
    last_frame: Vec<u8>,
    /// The offset after that frame.
    end: u64,
    /// A part of a further frame follows.
    pub(super) is_torn: bool,
}

impl FrameReader {
    /// The offset of the next frame.
    pub(super) fn at(&self) -> u64 {
        self.at as u64
    }

    /// The file's length.
    pub(super) fn len(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Decodes the next frame. Returns `None` if there is no complete frame.
    ///
    /// # Errors
    /// The frame has another sequence number than expected.
    pub(super) fn next(&mut self, sequence: u64) -> Result<Option<Frame<'_>>, EngineError> {
        let at = self.at;
        let rest = self.bytes.get(at..).unwrap_or_default();
        let Some((header, frame)) = frame::read(rest, at as u64).filter(|(header, _)| header.salt == self.salt) else {
            return Ok(None);
        };
        if header.sequence != sequence {
            let what = format!("found frame {} at byte {at}, expected frame {sequence}", header.sequence);
            return Err(corrupt(&self.path, what));
        }
        self.last = at;
        self.at += frame::length(header.bytes);
        Ok(Some(frame))
    }

    /// What ends the last segment, after all complete frames were read. `sequence` is that of the next frame.
    ///
    /// # Errors
    /// The segment is corrupt, because no torn write can have left the bytes after those frames.
    pub(super) fn tail(&self, sequence: u64) -> Result<Tail, EngineError> {
        let rest = self.bytes.get(self.at..).unwrap_or_default();
        let is_torn = !is_blank(rest);
        if is_torn {
            self.check_torn_write(rest, sequence)?;
        }
        // The file may end within the padding of its last frame.
        let mut last_frame = self.bytes[self.last..self.at.min(self.bytes.len())].to_vec();
        last_frame.resize(self.at - self.last, 0);
        Ok(Tail { last_frame, end: self.at(), is_torn })
    }

    fn check_torn_write(&self, rest: &[u8], sequence: u64) -> Result<(), EngineError> {
        if !self.may_be_torn_write(rest, sequence) {
            return Err(corrupt(&self.path, format!("frame {sequence} at byte {} is corrupt", self.at)));
        }
        for at in (ALIGNMENT..rest.len()).step_by(ALIGNMENT) {
            let follows = |header: Header| header.salt == self.salt && frame::read(&rest[at..], 0).is_some();
            if Header::read(&rest[at..]).is_some_and(follows) {
                let what = format!("frame {sequence} at byte {} is missing, but later frames exist", self.at);
                return Err(corrupt(&self.path, what));
            }
        }
        Ok(())
    }

    /// Whether a torn write can have left these bytes: its header or another of its sectors is still zero.
    fn may_be_torn_write(&self, rest: &[u8], sequence: u64) -> bool {
        if is_blank(&rest[..rest.len().min(frame::HEADER_BYTES)]) {
            return true;
        }
        let Some(header) = Header::read(rest).filter(|header| (header.salt, header.sequence) == (self.salt, sequence))
        else {
            return false;
        };
        let Some(frame) = rest.get(..frame::HEADER_BYTES + header.bytes as usize) else { return true };
        blank_sectors(frame, self.at()) > header.blank_sectors
    }
}
