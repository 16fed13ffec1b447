//! The checksum at the end of a snapshot: the SHA-256 of everything before it.
//!
//! - The pages of the file are multiples of [`SECTOR_BYTES`]. So the length shows whether a file has a checksum.
//!   Source: etcd `etcdutl/snapshot`.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
};

use aws_lc_rs::digest::{Context, Digest, SHA256};

use crate::snapshot::SnapshotError;

/// Length of the checksum.
pub(crate) const DIGEST_BYTES: usize = 32;
const SECTOR_BYTES: u64 = 512;
/// Bytes that are read at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// Whether a file of this length ends with a checksum.
pub(crate) fn has_checksum(bytes: u64) -> bool {
    bytes % SECTOR_BYTES == DIGEST_BYTES as u64
}

/// Compares the checksum with the file. `on_progress` gets the number of bytes read so far.
pub(crate) fn verify(file: &File, mut on_progress: impl FnMut(u64)) -> Result<(), SnapshotError> {
    let bytes = file.metadata().map_err(bbolt::Error::Io)?.len();
    if !has_checksum(bytes) {
        return Err(SnapshotError::NoDigest);
    }
    let same = compare(file, bytes - DIGEST_BYTES as u64, &mut on_progress).map_err(bbolt::Error::Io)?;
    if same { Ok(()) } else { Err(SnapshotError::ChecksumMismatch) }
}

fn compare(mut file: &File, bytes: u64, on_progress: &mut impl FnMut(u64)) -> io::Result<bool> {
    file.seek(SeekFrom::Start(0))?;
    let digest = digest(file.take(bytes), on_progress)?;
    let mut expected = [0; DIGEST_BYTES];
    file.read_exact(&mut expected)?;
    Ok(digest.as_ref() == expected)
}

/// Computes the checksum of everything that `from` returns.
fn digest(mut from: impl Read, on_progress: &mut impl FnMut(u64)) -> io::Result<Digest> {
    let mut sha = Context::new(&SHA256);
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut total = 0;
    loop {
        let read = from.read(&mut chunk)?;
        if read == 0 {
            return Ok(sha.finish());
        }
        sha.update(&chunk[..read]);
        total += read as u64;
        on_progress(total);
    }
}
