//! The directory of the member's log: in the data directory, or elsewhere with `--wal-dir`, for instance on another
//! disk.
//!
//! - `DATA_DIR/log` is the log, or a symbolic link to it. So the member finds its log with and without the flag.
//! - A member that has applied anything must have a log. If it is missing, its disk is not mounted or the flag is
//!   wrong. The member does not start with an empty log then.
//! - No files are moved at startup. To move the log, stop the member and move the directory.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use tracing::info;

use crate::{error::ServerError, storage::data_dir::make_private};

const LOG: &str = "log";
/// The temporary name of the symlink before it is renamed into place.
const LINKING: &str = "log.linking";
/// Files that an empty directory may contain: the lock of a database that was opened and never written, and a new file
/// system's own directory.
const IGNORED: [&str; 2] = ["lock", "lost+found"];

/// The directory of the log of the member in `data_dir`. `wal_dir`: the configured directory, if any. `is_new`: the
/// member has applied nothing yet.
///
/// # Errors
/// [`ServerError::LogMissing`], [`ServerError::LogElsewhere`] or [`ServerError::LogDirNotEmpty`]. Nothing was changed.
pub(crate) fn locate(data_dir: &Path, wal_dir: Option<&Path>, is_new: bool) -> Result<PathBuf, ServerError> {
    let default_dir = data_dir.join(LOG);
    let is_symlink = is_symlink(&default_dir).map_err(data_dir_error(&default_dir))?;
    let current = if is_symlink {
        fs::read_link(&default_dir).map_err(data_dir_error(&default_dir))?
    } else {
        default_dir.clone()
    };
    let Some(wanted) = wal_dir else { return require_log(current, is_new) };
    if is_new {
        make_private(wanted)?;
    }
    let wanted = fs::canonicalize(wanted).or_else(|_| std::path::absolute(wanted)).map_err(data_dir_error(wanted))?;
    if is_symlink && current == wanted {
        return require_log(wanted, is_new);
    }
    if !is_empty(&current)? {
        return Err(ServerError::LogElsewhere { current, wanted });
    }
    if is_new {
        check_empty(&wanted)?;
    }
    let wanted = require_log(wanted, is_new)?;
    link(data_dir, &wanted)?;
    info!(wal_dir = %wanted.display(), "the log is in another directory from now on");
    Ok(wanted)
}

/// Whether a new log may be created in `dir`.
///
/// # Errors
/// [`ServerError::LogDirNotEmpty`] if the directory is not empty.
pub(crate) fn check_empty(dir: &Path) -> Result<(), ServerError> {
    if is_empty(dir)? { Ok(()) } else { Err(ServerError::LogDirNotEmpty { path: dir.to_owned() }) }
}

/// Moves the log of a data directory that is not in use to the empty directory `dir`.
///
/// # Errors
/// [`ServerError::DataDir`]. A part of the log may have been copied.
pub(crate) fn move_log(data_dir: &Path, dir: &Path) -> Result<(), ServerError> {
    make_private(dir)?;
    let default_dir = data_dir.join(LOG);
    let copy = || {
        for entry in fs::read_dir(&default_dir)? {
            let entry = entry?;
            let copy = dir.join(entry.file_name());
            fs::copy(entry.path(), &copy)?;
            File::open(copy)?.sync_all()?;
        }
        durable::sync_dir(dir)?;
        fs::remove_dir_all(&default_dir)?;
        fs::canonicalize(dir)
    };
    let dir = copy().map_err(data_dir_error(dir))?;
    link(data_dir, &dir)
}

/// Rejects an empty directory, unless the member is new.
fn require_log(dir: PathBuf, is_new: bool) -> Result<PathBuf, ServerError> {
    if is_new || !is_empty(&dir)? { Ok(dir) } else { Err(ServerError::LogMissing { path: dir }) }
}

fn is_symlink(path: &Path) -> io::Result<bool> {
    match path.symlink_metadata() {
        Ok(found) => Ok(found.is_symlink()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_empty(dir: &Path) -> Result<bool, ServerError> {
    match fs::read_dir(dir) {
        Ok(entries) => {
            let names = entries.map(|entry| entry.map(|entry| entry.file_name())).collect::<io::Result<Vec<_>>>();
            let names = names.map_err(data_dir_error(dir))?;
            Ok(names.iter().all(|name| IGNORED.iter().any(|ignored| name == OsStr::new(ignored))))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(data_dir_error(dir)(error)),
    }
}

/// Replaces the empty directory `DATA_DIR/log` by a link to `dir`.
fn link(data_dir: &Path, dir: &Path) -> Result<(), ServerError> {
    let default_dir = data_dir.join(LOG);
    let linking = data_dir.join(LINKING);
    let make = || {
        if default_dir.is_dir() && !is_symlink(&default_dir)? {
            ignore_missing(fs::remove_file(default_dir.join(IGNORED[0])))?;
            fs::remove_dir(&default_dir)?;
        }
        // A crash may have left a link.
        ignore_missing(fs::remove_file(&linking))?;
        symlink(dir, &linking)?;
        durable::rename(&linking, &default_dir)
    };
    make().map_err(data_dir_error(&default_dir))
}

fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn data_dir_error(path: &Path) -> impl FnOnce(io::Error) -> ServerError {
    let path = path.to_owned();
    |source| ServerError::DataDir { path, source }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    /// A data directory, and the path of another directory.
    fn dirs() -> (TempDir, PathBuf, PathBuf) {
        let dir = tempfile::tempdir().expect("a directory");
        let root = fs::canonicalize(dir.path()).expect("there");
        let data = root.join("data");
        let wal = root.join("wal");
        fs::create_dir(&data).expect("made");
        (dir, data, wal)
    }

    fn fill(dir: &Path) {
        fs::create_dir_all(dir).expect("made");
        fs::write(dir.join("1.journal"), "").expect("written");
    }

    #[test]
    fn a_new_member_creates_its_log_in_the_configured_directory() {
        let (_dir, data, wal) = dirs();
        assert_eq!(locate(&data, Some(&wal), true).expect("free"), wal);
        assert_eq!(locate(&data, Some(&wal), true).expect("a crash before the log was made"), wal);
        fill(&wal);
        for wal_dir in [Some(wal.as_path()), None] {
            assert_eq!(locate(&data, wal_dir, false).expect("there"), wal);
        }
        assert_eq!(fs::read_link(data.join(LOG)).expect("a link"), wal);
        let other = wal.with_file_name("other");
        let error = locate(&data, Some(&other), false).expect_err("it is elsewhere");
        assert!(matches!(&error, ServerError::LogElsewhere { current, .. } if *current == wal), "{error}");
        assert!(!other.exists());
    }

    #[test]
    fn a_missing_log_is_an_error() {
        let (_dir, data, wal) = dirs();
        for wal_dir in [Some(wal.as_path()), None] {
            let error = locate(&data, wal_dir, false).expect_err("nowhere");
            assert!(matches!(error, ServerError::LogMissing { .. }), "{error}");
        }
        assert!(!wal.exists());
        locate(&data, Some(&wal), true).expect("free");
        fill(&wal);
        // A disk that is not mounted, without and with a mount point.
        fs::rename(&wal, wal.with_file_name("away")).expect("moved");
        for empty in [false, true] {
            if empty {
                fs::create_dir_all(wal.join("lost+found")).expect("made");
            }
            for wal_dir in [Some(wal.as_path()), None] {
                let error = locate(&data, wal_dir, false).expect_err("nowhere");
                assert!(matches!(&error, ServerError::LogMissing { path } if *path == wal), "{error}");
            }
        }
    }

    #[test]
    fn a_moved_log_is_found() {
        let (_dir, data, wal) = dirs();
        let default_dir = data.join(LOG);
        fill(&default_dir);
        assert_eq!(locate(&data, None, false).expect("there"), default_dir);
        let error = locate(&data, Some(&wal), false).expect_err("it is in the data directory");
        assert!(matches!(&error, ServerError::LogElsewhere { current, .. } if *current == default_dir), "{error}");
        fs::rename(&default_dir, &wal).expect("moved");
        assert_eq!(locate(&data, Some(&wal), false).expect("there"), wal);

        // The operator moves only the log's files to another disk.
        let other = wal.with_file_name("other");
        fill(&other);
        fs::remove_file(wal.join("1.journal")).expect("moved");
        fs::write(wal.join("lock"), "").expect("left");
        assert_eq!(locate(&data, Some(&other), false).expect("there"), other);
        // The operator moves the log back into the data directory.
        fs::remove_file(&default_dir).expect("a link");
        fs::rename(&other, &default_dir).expect("moved");
        assert_eq!(locate(&data, None, false).expect("there"), default_dir);
        fs::remove_file(default_dir.join("1.journal")).expect("moved");
        fs::write(default_dir.join("lock"), "").expect("left");
        fill(&wal);
        assert_eq!(locate(&data, Some(&wal), false).expect("there"), wal);
    }

    #[test]
    fn a_restored_log_can_be_moved_to_another_directory() {
        let (_dir, data, wal) = dirs();
        fill(&data.join(LOG));
        check_empty(&wal).expect("nothing is there");
        move_log(&data, &wal).expect("moved");
        assert_eq!(locate(&data, None, false).expect("there"), wal);
        assert!(wal.join("1.journal").exists() && check_empty(&wal).is_err());
    }

    #[test]
    fn a_new_member_rejects_a_directory_with_another_log() {
        let (_dir, data, wal) = dirs();
        fill(&wal);
        let error = locate(&data, Some(&wal), true).expect_err("taken");
        assert!(matches!(error, ServerError::LogDirNotEmpty { .. }), "{error}");
        assert!(!data.join(LOG).exists());
    }
}
