//! Receives a checkpoint from another member.
//!
//! Owns: the parts received so far, in a directory next to the database, until the checkpoint is installed or another
//!       one arrives.
//!
//! - Receiving does not touch the current engine.
//! - Received bytes survive a restart, so that the sender can resume. If a power loss corrupts them, the checksums
//!   detect it at the end, and only the corrupt part is sent again.
//! - Part names come from another member: only plain file names are accepted.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    EngineError, Keyspace, Options, Part,
    checkpoint::{CHECKSUMS, checksum_line, file_checksum},
    directory::sync_dir,
    error::io_error,
    rocks::Rocks,
};

/// Longest id of a checkpoint, and longest name of a part.
const NAME_BYTES_MAX: usize = 128;

/// A checkpoint that is being received. Dropping it keeps the received bytes.
#[derive(Debug)]
pub struct IncomingCheckpoint {
    pub(crate) target: Target,
    keyspaces: Arc<[Keyspace]>,
    options: Options,
    is_verified: bool,
}

#[derive(Debug)]
pub(crate) enum Target {
    Directory(PathBuf),
    Memory(Arc<Mutex<BTreeMap<String, Vec<u8>>>>),
}

/// Whether a string is a valid checkpoint id or part name.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(is_plain)
}

impl IncomingCheckpoint {
    pub(crate) fn new(target: Target, keyspaces: Arc<[Keyspace]>, options: Options) -> Self {
        Self { target, keyspaces, options, is_verified: false }
    }

    /// How many bytes of a part were received. The sender resumes there.
    pub fn received_bytes(&self, part: &Part) -> u64 {
        if !is_valid_name(&part.name) {
            return 0;
        }
        let received_bytes = match &self.target {
            Target::Directory(dir) => fs::metadata(dir.join(&part.name)).map_or(0, |file| file.len()),
            Target::Memory(parts) => parts.lock().get(&part.name).map_or(0, |bytes| bytes.len() as u64),
        };
        // A longer file belongs to another checkpoint.
        if received_bytes > part.bytes { 0 } else { received_bytes }
    }

    /// Writes bytes of a part at `offset`, which is at most [`Self::received_bytes`]. Blocks on the disk.
    ///
    /// # Errors
    /// [`EngineError::Checkpoint`] if the name or the offset is invalid; I/O errors.
    pub fn write(&mut self, part: &Part, offset: u64, data: &[u8]) -> Result<(), EngineError> {
        self.is_verified = false;
        if !is_valid_name(&part.name) {
            return Err(EngineError::checkpoint(&part.name, "invalid part name"));
        }
        let end = offset.checked_add(data.len() as u64).filter(|end| *end <= part.bytes);
        if end.is_none() || offset > self.received_bytes(part) {
            return Err(EngineError::checkpoint(&part.name, format!("unexpected bytes at offset {offset}")));
        }
        match &self.target {
            Target::Directory(dir) => {
                let path = dir.join(&part.name);
                write_file(&path, offset, data, offset == 0).map_err(io_error(&path))
            }
            Target::Memory(parts) => {
                let mut parts = parts.lock();
                let bytes = parts.entry(part.name.clone()).or_default();
                bytes.truncate(usize::try_from(offset).unwrap_or(usize::MAX));
                bytes.extend_from_slice(data);
                Ok(())
            }
        }
    }

    /// Syncs and verifies the checkpoint, after which it can be installed. `parts` are the sender's
    /// [`Checkpoint::parts`](crate::Checkpoint::parts). Reads everything, and blocks for that long.
    ///
    /// # Errors
    /// [`EngineError::Checkpoint`] if a part is missing or corrupt. The named part was deleted and must be sent again.
    /// If no part is named, the checkpoint was corrupt at the sender and all parts were deleted. I/O errors.
    pub fn finish(&mut self, parts: &[Part]) -> Result<(), EngineError> {
        if let Some(part) = parts.iter().find(|part| self.received_bytes(part) != part.bytes) {
            return Err(EngineError::checkpoint(&part.name, "the part is incomplete"));
        }
        for empty in parts.iter().filter(|part| part.bytes == 0) {
            self.write(empty, 0, &[])?;
        }
        let checksums = parts.last().filter(|last| last.name == CHECKSUMS);
        let checksums = self.read(
            checksums.ok_or_else(|| EngineError::checkpoint(CHECKSUMS, "the checksums must be the last part"))?,
        )?;
        let mut expected = Vec::new();
        for part in &parts[..parts.len() - 1] {
            expected.push((part, checksum_line(part, self.checksum(part)?)));
        }
        if let Some(differs) =
            expected.iter().zip(lines(&checksums)).find(|((_, ours), theirs)| ours.as_bytes() != *theirs)
        {
            let part = differs.0.0;
            self.delete(part)?;
            return Err(EngineError::checkpoint(&part.name, "checksum mismatch"));
        }
        if expected.iter().map(|(_, line)| line.len()).sum::<usize>() != checksums.len() {
            return Err(EngineError::checkpoint(CHECKSUMS, "the checksums belong to other parts"));
        }
        if let Target::Directory(dir) = &self.target {
            sync_parts(dir, parts)?;
            if let Err(error) = Rocks::verify(dir, &self.keyspaces, &self.options) {
                parts.iter().filter(|part| part.name != CHECKSUMS).try_for_each(|part| self.delete(part))?;
                // The sender's disk is corrupt, not this member's.
                return Err(if let EngineError::Corrupt(what) = error {
                    EngineError::checkpoint("", what)
                } else {
                    error
                });
            }
        }
        self.is_verified = true;
        Ok(())
    }

    /// Whether [`IncomingCheckpoint::finish`] verified the checkpoint.
    pub(crate) fn is_verified(&self) -> bool {
        self.is_verified
    }

    fn read(&self, part: &Part) -> Result<Bytes, EngineError> {
        match &self.target {
            Target::Directory(dir) => {
                let path = dir.join(&part.name);
                fs::read(&path).map(Bytes::from).map_err(io_error(&path))
            }
            Target::Memory(parts) => Ok(parts.lock().get(&part.name).cloned().unwrap_or_default().into()),
        }
    }

    fn checksum(&self, part: &Part) -> Result<u32, EngineError> {
        match &self.target {
            Target::Directory(dir) => file_checksum(&dir.join(&part.name), part.bytes),
            Target::Memory(_) => self.read(part).map(|bytes| crc32c::crc32c(&bytes)),
        }
    }

    /// Deletes what was received of a part.
    fn delete(&self, part: &Part) -> Result<(), EngineError> {
        match &self.target {
            Target::Directory(dir) => {
                let path = dir.join(&part.name);
                fs::remove_file(&path).map_err(io_error(&path))
            }
            Target::Memory(parts) => {
                parts.lock().remove(&part.name);
                Ok(())
            }
        }
    }
}

fn lines(checksums: &Bytes) -> impl Iterator<Item = &[u8]> {
    checksums.split_inclusive(|&byte| byte == b'\n').chain(std::iter::repeat(&[][..]))
}

fn write_file(path: &Path, offset: u64, data: &[u8], truncate: bool) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create(true).truncate(truncate).mode(0o600).open(path)?;
    file.write_all_at(data, offset)
}

/// Syncs the parts, and deletes all other files but the checksums.
fn sync_parts(dir: &Path, parts: &[Part]) -> Result<(), EngineError> {
    for entry in fs::read_dir(dir).map_err(io_error(dir))? {
        let path = entry.map_err(io_error(dir))?.path();
        let is_part = |part: &Part| part.name != CHECKSUMS && path.file_name().is_some_and(|name| *name == *part.name);
        if parts.iter().any(is_part) {
            File::open(&path).and_then(|file| file.sync_all()).map_err(io_error(&path))?;
        } else if path.file_name().is_some_and(|name| name != CHECKSUMS) {
            fs::remove_file(&path).map_err(io_error(&path))?;
        }
    }
    sync_dir(dir)
}
