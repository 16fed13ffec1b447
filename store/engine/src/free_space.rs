//! How much space is left on a disk.
//!
//! - A part is reserved. Without it, a member with a full disk could not even write deletions or the alarm, and would
//!   have to stop.

use std::{io, path::Path};

/// Maximum number of bytes in reserve.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// The reserve is at most this fraction of the disk: a tenth.
const RESERVE_DIVISOR: u64 = 10;

/// Bytes that may be written to the disk of `dir` before only the reserve is left.
///
/// # Errors
/// The system's error.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(dir)?;
    let free = disk.f_bavail * disk.f_frsize;
    let size = disk.f_blocks * disk.f_frsize;
    Ok(free.saturating_sub(reserve(size)))
}

fn reserve(size: u64) -> u64 {
    (size / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_disk_has_a_small_reserve() {
        assert_eq!((reserve(100 << 20), reserve(10 << 40)), (10 << 20, 256 << 20));
    }

    #[test]
    fn a_missing_directory_is_an_error() {
        let here = tempfile::tempdir().expect("a temporary directory");
        assert!(free_bytes(here.path()).is_ok());
        assert!(free_bytes(&here.path().join("absent")).is_err());
    }
}
