//! Files and directories that survive a power loss.
//!
//! - A file is written under a temporary name, synced, and renamed. So a crash leaves the old content or the new one.
//! - A name is durable only once its directory is synced. Every function here does that before it returns.

use std::{
    ffi::OsString,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use tempfile::{NamedTempFile, TempPath};

/// The mode of a file that only its owner can access.
pub const PRIVATE_FILE: u32 = 0o600;
/// The mode of a directory that only its owner can access.
pub const PRIVATE_DIR: u32 = 0o700;

/// Creates or replaces a file atomically. The umask applies to `mode`. The caller must be the only writer of `path`.
///
/// # Errors
/// The system's error. The file then has its old content or the new one.
pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let pending = PendingFile::create(path, mode)?;
    pending.file().write_all(content)?;
    pending.commit().map(drop)
}

/// A file that gets its name when it is complete, for content that is not in memory. Dropping it deletes it.
#[derive(Debug)]
pub struct PendingFile {
    temporary: NamedTempFile,
    path: PathBuf,
}

impl PendingFile {
    /// Begins the file `path` under the hidden name `.NAME.new`, and deletes what an interrupted attempt has left
    /// there. The caller must be the only writer of `path`.
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        let mut name = OsString::from(".");
        name.extend([path.file_name().unwrap_or_default(), ".new".as_ref()]);
        Self::create_as(path, &path.with_file_name(name), mode)
    }

    /// Like [`PendingFile::create`], under the name `temporary`.
    pub fn create_as(path: &Path, temporary: &Path, mode: u32) -> io::Result<Self> {
        match fs::remove_file(temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(temporary)?;
        Ok(Self {
            temporary: NamedTempFile::from_parts(file, TempPath::try_from_path(temporary)?),
            path: path.to_owned(),
        })
    }

    /// The open file, for writing and reading.
    pub fn file(&self) -> &File {
        self.temporary.as_file()
    }

    /// Syncs the file, and gives it its name. Returns it, still open.
    pub fn commit(self) -> io::Result<File> {
        self.file().sync_all()?;
        let file = self.temporary.persist(&self.path)?;
        sync_dir(parent(&self.path))?;
        Ok(file)
    }
}

/// Creates a directory and its missing ancestors with this mode. An existing directory keeps its mode.
pub fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.is_dir()).collect();
    if missing.is_empty() {
        // An operator or a process that has crashed may have created the directory a moment ago. The error is ignored,
        // because the parent of a mount point is often read-only or unreadable.
        drop(sync_dir(parent(path)));
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    missing.into_iter().try_for_each(|dir| sync_dir(parent(dir)))
}

/// Renames a file or directory whose content is synced already.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(parent(to))
}

/// Makes the creations, renames and deletions in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    match File::open(dir)?.sync_all() {
        // Some network file systems cannot sync a directory, and say so by EINVAL. Source: PostgreSQL, `fsync_fname`.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

/// The directory that has `path`, also if that is a bare name.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_file_keeps_its_old_content_until_the_commit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, b"old", 0o644).unwrap();
        let abandoned = PendingFile::create(&path, PRIVATE_FILE).unwrap();
        abandoned.file().write_all(b"half").unwrap();
        drop(abandoned);
        assert_eq!((fs::read(&path).unwrap(), names(dir.path())), (b"old".to_vec(), vec!["file".to_owned()]));
        write(&path, b"new", PRIVATE_FILE).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, PRIVATE_FILE);
    }

    #[test]
    fn a_leftover_under_the_temporary_name_is_replaced_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary, other] = ["file", "file.part", "other"].map(|name| dir.path().join(name));
        fs::write(&other, "other").unwrap();
        std::os::unix::fs::symlink(&other, &temporary).unwrap();
        let pending = PendingFile::create_as(&path, &temporary, PRIVATE_FILE).unwrap();
        pending.file().write_all(b"new").unwrap();
        pending.commit().unwrap();
        assert_eq!([&path, &other].map(|path| fs::read_to_string(path).unwrap()), ["new", "other"]);
        assert!(!temporary.exists());
    }

    #[test]
    fn missing_ancestors_are_created_and_a_file_is_no_directory() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/b/c");
        for _ in 0..2 {
            create_dir(&deep, PRIVATE_DIR).unwrap();
        }
        assert_eq!(fs::metadata(dir.path().join("a")).unwrap().permissions().mode() & 0o777, PRIVATE_DIR);
        fs::write(deep.join("file"), "").unwrap();
        assert!(create_dir(&deep.join("file"), PRIVATE_DIR).is_err());
    }
}
