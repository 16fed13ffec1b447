//! The folder of the member's log: in the data directory, or elsewhere with `--wal-dir`, for instance on another disk.
//!
//! - `DATA_DIR/log` is the log, or a symbolic link to it. So the member finds its log with and without the flag.
//! - A member that has applied anything must have a log. If it is missing, its disk is not mounted or the flag is
//!   wrong. The member does not start with an empty log then.
//! - A start moves no files. To move the log, stop the member and move the folder.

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
/// The name of the link before it is renamed to its place.
const LINKING: &str = "log.linking";
/// Files that an empty folder may contain: the lock of a database that was opened and never written, and a new file
/// system's own folder.
const IGNORED: [&str; 2] = ["lock", "lost+found"];

/// The folder of the log of the member in `data_dir`. `wal_dir`: the configured folder, if any. `is_new`: the member
/// has applied nothing yet.
///
/// # Errors
/// [`ServerError::LogMissing`], [`ServerError::LogElsewhere`] or [`ServerError::LogTaken`]. Nothing was changed.
pub(crate) fn locate(data_dir: &Path, wal_dir: Option<&Path>, is_new: bool) -> Result<PathBuf, ServerError> {
    let own = data_dir.join(LOG);
    let is_link = is_link(&own).map_err(data_dir_error(&own))?;
    let now = if is_link { fs::read_link(&own).map_err(data_dir_error(&own))? } else { own.clone() };
    let Some(wanted) = wal_dir else { return require_log(now, is_new) };
    if is_new {
        make_private(wanted)?;
    }
    let wanted = fs::canonicalize(wanted).or_else(|_| std::path::absolute(wanted)).map_err(data_dir_error(wanted))?;
    if is_link && now == wanted {
        return require_log(wanted, is_new);
    }
    if !is_empty(&now)? {
        return Err(ServerError::LogElsewhere { now, wanted });
    }
    if is_new {
        check_empty(&wanted)?;
    }
    let wanted = require_log(wanted, is_new)?;
    link(data_dir, &wanted)?;
    info!(wal_dir = %wanted.display(), "the log is in another directory from now on");
    Ok(wanted)
}

/// Whether a new log may be created in `folder`.
///
/// # Errors
/// [`ServerError::LogTaken`] if the folder is not empty.
pub(crate) fn check_empty(folder: &Path) -> Result<(), ServerError> {
    if is_empty(folder)? { Ok(()) } else { Err(ServerError::LogTaken { path: folder.to_owned() }) }
}

/// Moves the log of a data directory that is not in use to the empty folder `folder`.
///
/// # Errors
/// [`ServerError::DataDir`]. A part of the log may have been copied.
pub(crate) fn move_log(data_dir: &Path, folder: &Path) -> Result<(), ServerError> {
    make_private(folder)?;
    let own = data_dir.join(LOG);
    let copy = || {
        for entry in fs::read_dir(&own)? {
            let entry = entry?;
            let copy = folder.join(entry.file_name());
            fs::copy(entry.path(), &copy)?;
            File::open(copy)?.sync_all()?;
        }
        File::open(folder)?.sync_all()?;
        fs::remove_dir_all(&own)?;
        fs::canonicalize(folder)
    };
    let folder = copy().map_err(data_dir_error(folder))?;
    link(data_dir, &folder)
}

/// Refuses an empty folder, unless the member is new.
fn require_log(folder: PathBuf, is_new: bool) -> Result<PathBuf, ServerError> {
    if is_new || !is_empty(&folder)? { Ok(folder) } else { Err(ServerError::LogMissing { path: folder }) }
}

fn is_link(path: &Path) -> io::Result<bool> {
    match path.symlink_metadata() {
        Ok(found) => Ok(found.is_symlink()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_empty(folder: &Path) -> Result<bool, ServerError> {
    match fs::read_dir(folder) {
        Ok(entries) => {
            let names = entries.map(|entry| entry.map(|entry| entry.file_name())).collect::<io::Result<Vec<_>>>();
            let names = names.map_err(data_dir_error(folder))?;
            Ok(names.iter().all(|name| IGNORED.iter().any(|idle| name == OsStr::new(idle))))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(data_dir_error(folder)(error)),
    }
}

/// Replaces the empty folder `DATA_DIR/log` by a link to `folder`.
fn link(data_dir: &Path, folder: &Path) -> Result<(), ServerError> {
    let (own, linking) = (data_dir.join(LOG), data_dir.join(LINKING));
    let make = || {
        if own.is_dir() && !is_link(&own)? {
            ignore_missing(fs::remove_file(own.join(IGNORED[0])))?;
            fs::remove_dir(&own)?;
        }
        // A crash may have left a link.
        ignore_missing(fs::remove_file(&linking))?;
        symlink(folder, &linking)?;
        fs::rename(&linking, &own)?;
        File::open(data_dir)?.sync_all()
    };
    make().map_err(data_dir_error(&own))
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

    /// A data directory, and the path of another folder.
    fn folders() -> (TempDir, PathBuf, PathBuf) {
        let folder = tempfile::tempdir().expect("a folder");
        let root = fs::canonicalize(folder.path()).expect("there");
        let (data, wal) = (root.join("data"), root.join("wal"));
        fs::create_dir(&data).expect("made");
        (folder, data, wal)
    }

    fn fill(folder: &Path) {
        fs::create_dir_all(folder).expect("made");
        fs::write(folder.join("1.journal"), "").expect("written");
    }

    #[test]
    fn a_new_member_creates_its_log_in_the_configured_folder() {
        let (_folder, data, wal) = folders();
        assert_eq!(locate(&data, Some(&wal), true).expect("free"), wal);
        assert_eq!(locate(&data, Some(&wal), true).expect("a crash before the log was made"), wal);
        fill(&wal);
        for wal_dir in [Some(wal.as_path()), None] {
            assert_eq!(locate(&data, wal_dir, false).expect("there"), wal);
        }
        assert_eq!(fs::read_link(data.join(LOG)).expect("a link"), wal);
        let other = wal.with_file_name("other");
        let error = locate(&data, Some(&other), false).expect_err("it is elsewhere");
        assert!(matches!(&error, ServerError::LogElsewhere { now, .. } if *now == wal), "{error}");
        assert!(!other.exists());
    }

    #[test]
    fn a_missing_log_is_an_error() {
        let (_folder, data, wal) = folders();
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
        let (_folder, data, wal) = folders();
        let own = data.join(LOG);
        fill(&own);
        assert_eq!(locate(&data, None, false).expect("there"), own);
        let error = locate(&data, Some(&wal), false).expect_err("it is in the data directory");
        assert!(matches!(&error, ServerError::LogElsewhere { now, .. } if *now == own), "{error}");
        fs::rename(&own, &wal).expect("moved");
        assert_eq!(locate(&data, Some(&wal), false).expect("there"), wal);

        // Moved on to another disk, files only.
        let other = wal.with_file_name("other");
        fill(&other);
        fs::remove_file(wal.join("1.journal")).expect("moved");
        fs::write(wal.join("lock"), "").expect("left");
        assert_eq!(locate(&data, Some(&other), false).expect("there"), other);
        // Moved back.
        fs::remove_file(&own).expect("a link");
        fs::rename(&other, &own).expect("moved");
        assert_eq!(locate(&data, None, false).expect("there"), own);
        fs::remove_file(own.join("1.journal")).expect("moved");
        fs::write(own.join("lock"), "").expect("left");
        fill(&wal);
        assert_eq!(locate(&data, Some(&wal), false).expect("there"), wal);
    }

    #[test]
    fn a_restored_log_can_be_moved_to_another_folder() {
        let (_folder, data, wal) = folders();
        fill(&data.join(LOG));
        check_empty(&wal).expect("nothing is there");
        move_log(&data, &wal).expect("moved");
        assert_eq!(locate(&data, None, false).expect("there"), wal);
        assert!(wal.join("1.journal").exists() && check_empty(&wal).is_err());
    }

    #[test]
    fn a_new_member_refuses_a_folder_with_another_log() {
        let (_folder, data, wal) = folders();
        fill(&wal);
        let error = locate(&data, Some(&wal), true).expect_err("taken");
        assert!(matches!(error, ServerError::LogTaken { .. }), "{error}");
        assert!(!data.join(LOG).exists());
    }
}
