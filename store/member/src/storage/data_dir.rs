//! The directories in a data directory, and how they are opened.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use engine::{Databases, Engine, EngineDir, EngineError, Options};
use tracing::warn;

use crate::{error::ServerError, state_machine};

/// The directory with the member's state.
pub(crate) const STATE: &str = "state";

/// Locks the directory with the member's state.
pub(crate) fn lock_state(path: &Path) -> Result<Databases, ServerError> {
    Databases::lock(path, &state_machine::keyspaces(), &Options::default()).map_err(engine_error(path))
}

/// Opens the database with the member's state, without the checks of a start.
pub(crate) fn open_state(path: &Path) -> Result<EngineDir, ServerError> {
    EngineDir::of(lock_state(path)?).map_err(engine_error(path))
}

/// Creates a function for `map_err` that adds the directory to an error of its engine.
pub(crate) fn engine_error(path: &Path) -> impl Fn(EngineError) -> ServerError {
    |source| ServerError::Engine { path: path.to_owned(), source }
}

pub(crate) fn open_log(path: &Path) -> Result<Engine, ServerError> {
    Engine::journal(path, raft::KEYSPACES).map_err(engine_error(path))
}

/// Creates a directory with mode 0700. An existing directory stays as it is.
pub(crate) fn make_private(path: &Path) -> Result<(), ServerError> {
    let dir = durable::create_dir(path, durable::PRIVATE_DIR).and_then(|()| fs::metadata(path));
    let mode = dir.map_err(|source| ServerError::DataDir { path: path.to_owned(), source })?.permissions().mode();
    if mode & 0o077 != 0 {
        warn!(path = %path.display(), mode = format!("{:03o}", mode & 0o777), "other users may open this directory: set its mode to 700");
    }
    Ok(())
}
