//! The directories in a data directory, and how they are opened.

use std::{
    fs,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
};

use ca::CaLog;
use engine::{Engine, EngineDir, Options};
use store::Store;
use tracing::warn;

use crate::{error::ServerError, state_machine};

/// The directory with the member's state.
pub(crate) const STATE: &str = "state";

/// The keyspaces of the member's state.
pub(crate) fn state_keyspaces() -> Vec<engine::Keyspace> {
    [Store::KEYSPACES, CaLog::KEYSPACES, &[state_machine::RAFT]].concat()
}

/// Opens the database with the member's state.
pub(crate) fn open_state(path: PathBuf) -> Result<EngineDir, ServerError> {
    let keyspaces = state_keyspaces();
    EngineDir::open(&path, &keyspaces, &Options::default()).map_err(|source| ServerError::Engine { path, source })
}

pub(crate) fn open_log(path: PathBuf) -> Result<Engine, ServerError> {
    Engine::journal(&path, raft::KEYSPACES).map_err(|source| ServerError::Engine { path, source })
}

/// Creates a directory with mode 0700. An existing directory stays as it is.
pub(crate) fn make_private(path: &Path) -> Result<(), ServerError> {
    let dir = fs::DirBuilder::new().recursive(true).mode(0o700).create(path).and_then(|()| fs::metadata(path));
    let mode = dir.map_err(|source| ServerError::DataDir { path: path.to_owned(), source })?.permissions().mode();
    if mode & 0o077 != 0 {
        warn!(path = %path.display(), mode = format!("{:03o}", mode & 0o777), "other users may open this directory: set its mode to 700");
    }
    Ok(())
}
