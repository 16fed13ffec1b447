//! Creates, locks and syncs directories.

use std::{
    fs::{File, TryLockError},
    path::Path,
};

use crate::{EngineError, error::io_error};

const LOCK: &str = "lock";

/// Locks a directory against other processes for as long as the returned file is open.
pub(crate) fn lock_dir(dir: &Path) -> Result<File, EngineError> {
    let path = dir.join(LOCK);
    let file = File::create(&path).map_err(io_error(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(EngineError::InUse(dir.to_owned())),
        Err(TryLockError::Error(error)) => Err(io_error(&path)(error)),
    }
}

/// Creates a directory that only its owner can access, if it does not exist, and syncs its parent.
pub(crate) fn create_dir(dir: &Path) -> Result<(), EngineError> {
    durable::create_dir(dir, durable::PRIVATE_DIR).map_err(io_error(dir))
}

/// Syncs a directory, so that its entries survive power loss.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), EngineError> {
    durable::sync_dir(dir).map_err(io_error(dir))
}
