//! Receives a checkpoint from another member.
//!
//! Owns: the files received so far, in a directory next to the database, until the checkpoint is installed or another
//!       one arrives.
//!
//! - Receiving does not touch the current engine.
//! - Received bytes survive a restart, so that the sender can resume. If a power loss corrupts them, the checksums
//!   detect it at the end, and only the corrupt file is sent again.
//! - It never takes the disk's reserve.
//! - File names come from another member: only plain names are accepted.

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
    CheckpointFile, EngineError, Keyspace, Options,
    checkpoint::{CHECKSUMS, checksum_line, file_checksum},
    directory::sync_dir,
    error::io_error,
    free_bytes,
    rocks::Rocks,
};

/// Longest id of a checkpoint, and longest name of a file.
const NAME_BYTES_MAX: usize = 128;

/// A checkpoint that is being received. Dropping it keeps the received bytes.
#[derive(Debug)]
pub struct IncomingCheckpoint {
    target: CheckpointTarget,
    keyspaces: Arc<[Keyspace]>,
    options: Options,
    is_verified: bool,
}

#[derive(Debug)]
pub(crate) enum CheckpointTarget {
    Directory(PathBuf),
    Memory(Arc<Mutex<BTreeMap<String, Vec<u8>>>>),
}

/// Whether a string is a valid checkpoint id or file name.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(is_plain)
}

impl IncomingCheckpoint {
    pub(crate) fn new(target: CheckpointTarget, keyspaces: Arc<[Keyspace]>, options: Options) -> Self {
        Self { target, keyspaces, options, is_verified: false }
    }

    /// How many bytes of a file were received. The sender resumes there.
    pub fn received_bytes(&self, file: &CheckpointFile) -> u64 {
        if !is_valid_name(&file.name) {
            return 0;
        }
        let received_bytes = match &self.target {
            CheckpointTarget::Directory(dir) => fs::metadata(dir.join(&file.name)).map_or(0, |metadata| metadata.len()),
            CheckpointTarget::Memory(files) => files.lock().get(&file.name).map_or(0, |bytes| bytes.len() as u64),
        };
        // A file that is longer than announced belongs to another checkpoint, so its transfer starts again.
        if received_bytes > file.bytes { 0 } else { received_bytes }
    }

    /// Writes bytes of a file at `offset`, which is at most [`Self::received_bytes`]. Blocks on the disk.
    ///
    /// # Errors
    /// [`EngineError::Checkpoint`] if the name or the offset is invalid; [`EngineError::Full`]; I/O errors.
    pub fn write(&mut self, file: &CheckpointFile, offset: u64, data: &[u8]) -> Result<(), EngineError> {
        self.is_verified = false;
        if !is_valid_name(&file.name) {
            return Err(EngineError::checkpoint(&file.name, "invalid file name"));
        }
        let end = offset.checked_add(data.len() as u64).filter(|end| *end <= file.bytes);
        if end.is_none() || offset > self.received_bytes(file) {
            return Err(EngineError::checkpoint(&file.name, format!("unexpected bytes at offset {offset}")));
        }
        match &self.target {
            CheckpointTarget::Directory(dir) => {
                if free_bytes(dir).map_err(io_error(dir))? < data.len() as u64 {
                    return Err(EngineError::Full(format!(
                        "only the reserve is left for the snapshot in {}",
                        dir.display()
                    )));
                }
                let path = dir.join(&file.name);
                write_file(&path, offset, data, offset == 0).map_err(io_error(&path))
            }
            CheckpointTarget::Memory(files) => {
                let mut files = files.lock();
                let bytes = files.entry(file.name.clone()).or_default();
                bytes.truncate(usize::try_from(offset).unwrap_or(usize::MAX));
                bytes.extend_from_slice(data);
                Ok(())
            }
        }
    }

    /// Syncs and verifies the checkpoint, after which it can be installed. `files` are the sender's
    /// [`Checkpoint::files`](crate::Checkpoint::files). Reads everything, and blocks for that long.
    ///
    /// # Errors
    /// [`EngineError::Checkpoint`] if a file is missing or corrupt. The named file was deleted and must be sent again.
    /// If no file is named, the checkpoint was corrupt at the sender and all files were deleted. I/O errors.
    pub fn finish(&mut self, files: &[CheckpointFile]) -> Result<(), EngineError> {
        if let Some(file) = files.iter().find(|file| self.received_bytes(file) != file.bytes) {
            return Err(EngineError::checkpoint(&file.name, "the file is incomplete"));
        }
        for empty in files.iter().filter(|file| file.bytes == 0) {
            self.write(empty, 0, &[])?;
        }
        let checksums = files.last().filter(|last| last.name == CHECKSUMS);
        let checksums = self.read(
            checksums.ok_or_else(|| EngineError::checkpoint(CHECKSUMS, "the checksums must be the last file"))?,
        )?;
        let mut expected = Vec::new();
        for file in &files[..files.len() - 1] {
            expected.push((file, checksum_line(file, self.checksum(file)?)));
        }
        if let Some(differs) =
            expected.iter().zip(lines(&checksums)).find(|((_, ours), theirs)| ours.as_bytes() != *theirs)
        {
            let file = differs.0.0;
            self.delete(file)?;
            return Err(EngineError::checkpoint(&file.name, "checksum mismatch"));
        }
        if expected.iter().map(|(_, line)| line.len()).sum::<usize>() != checksums.len() {
            return Err(EngineError::checkpoint(CHECKSUMS, "the checksums belong to other files"));
        }
        if let CheckpointTarget::Directory(dir) = &self.target {
            sync_files(dir, files)?;
            if let Err(error) = Rocks::open_verified(dir, &self.keyspaces, &self.options) {
                files.iter().filter(|file| file.name != CHECKSUMS).try_for_each(|file| self.delete(file))?;
                // The sender's disk is corrupt, not this member's.
                return Err(match error {
                    EngineError::Corrupt(what) => EngineError::checkpoint("", what),
                    newer @ EngineError::NewerKeyspace(_) => EngineError::checkpoint("", newer.to_string()),
                    other => other,
                });
            }
        }
        self.is_verified = true;
        Ok(())
    }

    /// Where the files are. Fails unless [`IncomingCheckpoint::finish`] has verified them.
    pub(crate) fn verified_target(&self) -> Result<&CheckpointTarget, EngineError> {
        self.is_verified
            .then_some(&self.target)
            .ok_or_else(|| EngineError::checkpoint("", "the checkpoint was not verified"))
    }

    fn read(&self, file: &CheckpointFile) -> Result<Bytes, EngineError> {
        match &self.target {
            CheckpointTarget::Directory(dir) => {
                let path = dir.join(&file.name);
                fs::read(&path).map(Bytes::from).map_err(io_error(&path))
            }
            CheckpointTarget::Memory(files) => Ok(files.lock().get(&file.name).cloned().unwrap_or_default().into()),
        }
    }

    fn checksum(&self, file: &CheckpointFile) -> Result<u32, EngineError> {
        match &self.target {
            CheckpointTarget::Directory(dir) => file_checksum(&dir.join(&file.name), file.bytes),
            CheckpointTarget::Memory(_) => self.read(file).map(|bytes| crc32c::crc32c(&bytes)),
        }
    }

    /// Deletes what was received of a file.
    fn delete(&self, file: &CheckpointFile) -> Result<(), EngineError> {
        match &self.target {
            CheckpointTarget::Directory(dir) => {
                let path = dir.join(&file.name);
                fs::remove_file(&path).map_err(io_error(&path))
            }
            CheckpointTarget::Memory(files) => {
                files.lock().remove(&file.name);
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

/// Syncs the checkpoint's files, and deletes all other files but the checksums.
fn sync_files(dir: &Path, files: &[CheckpointFile]) -> Result<(), EngineError> {
    for entry in fs::read_dir(dir).map_err(io_error(dir))? {
        let path = entry.map_err(io_error(dir))?.path();
        let is_checkpoint_file =
            |file: &CheckpointFile| file.name != CHECKSUMS && path.file_name().is_some_and(|name| *name == *file.name);
        if files.iter().any(is_checkpoint_file) {
            if let Err(error) = File::open(&path).and_then(|file| file.sync_all()) {
                // The page cache keeps what the disk has not taken, so a second attempt would verify and sync it.
                fs::remove_file(&path).map_err(io_error(&path))?;
                return Err(io_error(&path)(error));
            }
        } else if path.file_name().is_some_and(|name| name != CHECKSUMS) {
            fs::remove_file(&path).map_err(io_error(&path))?;
        }
    }
    sync_dir(dir)
}
