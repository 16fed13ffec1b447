//! The file `end`, which has the number of a frame that was synced.
//!
//! A journal that was truncated, or has lost its last segment, looks like one that a crash has interrupted. This number
//! tells them apart.
//!
//! - The file is overwritten after each sync, and is never synced itself. So it is exact after a crash of the process,
//!   and at worst too low after a power loss.
//! - A file that is missing or corrupt proves nothing, and is no error. Releases before 0.6 ignore it.

use std::{
    fs::{self, File, OpenOptions},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use crate::{EngineError, error::io_error};

pub(super) const FILE: &str = "end";

/// The open file.
#[derive(Debug)]
pub(super) struct EndMark {
    path: PathBuf,
    file: File,
}

impl EndMark {
    /// The frame that the journal in `dir` must have reached; 0 if that is not known.
    pub(super) fn read(dir: &Path) -> u64 {
        let content = fs::read(dir.join(FILE)).unwrap_or_default();
        let sequence = content.first_chunk().copied().map_or(0, u64::from_le_bytes);
        if content.starts_with(&encode(sequence)) { sequence } else { 0 }
    }

    pub(super) fn open(dir: &Path) -> Result<Self, EngineError> {
        let path = dir.join(FILE);
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(durable::PRIVATE_FILE).open(&path);
        Ok(Self { file: file.map_err(io_error(&path))?, path })
    }

    /// Records that the frame `sequence` is on stable storage.
    pub(super) fn write(&self, sequence: u64) -> Result<(), EngineError> {
        self.file.write_all_at(&encode(sequence), 0).map_err(io_error(&self.path))
    }
}

/// The number and its CRC-32C, little-endian.
fn encode(sequence: u64) -> Vec<u8> {
    let number = sequence.to_le_bytes();
    [&number[..], &crc32c::crc32c(&number).to_le_bytes()].concat()
}
