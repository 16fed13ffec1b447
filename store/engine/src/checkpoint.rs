//! Checkpoints: an engine's complete content at one point in time, ready to be sent to another member.
//!
//! Owns: the transfer format: named files. The last file has the checksums of the others.
//!
//! - A checkpoint never changes. It is read from disk in chunks and takes no memory.
//! - On disk, a checkpoint shares RocksDB's files with the database through hard links. Dropping the checkpoint removes
//!   the links.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tracing::warn;

use crate::{EngineError, error::io_error};

/// The name of the file that has the checksums of all other files.
pub(crate) const CHECKSUMS: &str = "checksums";
/// Buffer size for computing a file's checksum.
const BUFFER_BYTES: usize = 256 << 10;

/// One file of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointFile {
    /// Unique within the checkpoint. Consists of letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// The length of the file.
    pub bytes: u64,
}

/// An engine's complete content at one point in time.
#[derive(Debug)]
pub struct Checkpoint {
    id: String,
    files: Vec<CheckpointFile>,
    source: CheckpointSource,
    /// The content of the checksums file. Computed on first use.
    checksums: Mutex<Option<Bytes>>,
}

#[derive(Debug)]
pub(crate) enum CheckpointSource {
    /// A directory that belongs to this checkpoint and has its files.
    Directory(OwnedDir),
    /// The content of the only file.
    Memory(Bytes),
}

/// A directory that is deleted when this value is dropped.
#[derive(Debug)]
pub(crate) struct OwnedDir(pub(crate) PathBuf);

impl Drop for OwnedDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            // A warning is enough, because the next start deletes the directory.
            warn!(path = %self.0.display(), %error, "cannot remove a checkpoint directory");
        }
    }
}

impl Checkpoint {
    /// Lists the files that `source` holds now.
    pub(crate) fn new(id: String, source: CheckpointSource) -> Result<Self, EngineError> {
        let mut files = match &source {
            CheckpointSource::Directory(dir) => list_files(&dir.0)?,
            CheckpointSource::Memory(bytes) => {
                vec![CheckpointFile { name: "memory".to_owned(), bytes: bytes.len() as u64 }]
            }
        };
        let bytes = files.iter().map(|file| checksum_line(file, 0).len() as u64).sum();
        files.push(CheckpointFile { name: CHECKSUMS.to_owned(), bytes });
        Ok(Self { id, files, source, checksums: Mutex::new(None) })
    }

    /// A globally unique id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The files, in the order in which to send them.
    pub fn files(&self) -> &[CheckpointFile] {
        &self.files
    }

    /// Reads up to `bytes` bytes of a file, starting at `offset`. `index` is its position in [`Checkpoint::files`].
    /// Returns nothing past the end. Blocks on the disk.
    ///
    /// # Errors
    /// I/O errors.
    pub fn read(&self, index: usize, offset: u64, bytes: usize) -> Result<Bytes, EngineError> {
        let Some(CheckpointFile { name, bytes: end }) = self.files.get(index) else { return Ok(Bytes::new()) };
        let left = usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX);
        match &self.source {
            _ if name == CHECKSUMS => Ok(slice(&self.checksums()?, offset, bytes)),
            CheckpointSource::Memory(whole) => Ok(slice(whole, offset, bytes)),
            CheckpointSource::Directory(dir) => {
                let path = dir.0.join(name);
                let mut chunk = vec![0; bytes.min(left)];
                let file = File::open(&path).map_err(io_error(&path))?;
                file.read_exact_at(&mut chunk, offset).map_err(io_error(&path))?;
                Ok(chunk.into())
            }
        }
    }

    /// The content of the checksums file. The first call reads the whole checkpoint to compute it.
    fn checksums(&self) -> Result<Bytes, EngineError> {
        let mut checksums = self.checksums.lock();
        if let Some(checksums) = &*checksums {
            return Ok(checksums.clone());
        }
        let mut text = String::new();
        for file in self.files.iter().filter(|file| file.name != CHECKSUMS) {
            let crc = match &self.source {
                CheckpointSource::Memory(whole) => crc32c::crc32c(whole),
                CheckpointSource::Directory(dir) => file_checksum(&dir.0.join(&file.name), file.bytes)?,
            };
            text.push_str(&checksum_line(file, crc));
        }
        Ok(checksums.insert(text.into()).clone())
    }
}

fn slice(whole: &Bytes, offset: u64, bytes: usize) -> Bytes {
    let from = usize::try_from(offset).unwrap_or(usize::MAX).min(whole.len());
    whole.slice(from..from.saturating_add(bytes).min(whole.len()))
}

/// One line of the checksums file. Its length does not depend on the checksum.
pub(crate) fn checksum_line(file: &CheckpointFile, crc: u32) -> String {
    format!("{crc:08x} {}\n", file.name)
}

/// CRC-32C of the first `bytes` bytes of a file.
pub(crate) fn file_checksum(path: &Path, bytes: u64) -> Result<u32, EngineError> {
    let file = File::open(path).map_err(io_error(path))?;
    let mut crc = 0;
    let mut at = 0;
    let mut chunk = vec![0; BUFFER_BYTES];
    while at < bytes {
        let length = usize::try_from(bytes - at).map_or(BUFFER_BYTES, |left| left.min(BUFFER_BYTES));
        file.read_exact_at(&mut chunk[..length], at).map_err(io_error(path))?;
        crc = crc32c::crc32c_append(crc, &chunk[..length]);
        at += length as u64;
    }
    Ok(crc)
}

/// Lists the files of a directory, sorted by name.
fn list_files(dir: &Path) -> Result<Vec<CheckpointFile>, EngineError> {
    let file = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        Ok(CheckpointFile { name: entry.file_name().to_string_lossy().into_owned(), bytes: entry.metadata()?.len() })
    };
    let files: io::Result<Vec<CheckpointFile>> = fs::read_dir(dir).and_then(|entries| entries.map(file).collect());
    let mut files = files.map_err(io_error(dir))?;
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}
