//! The state directory, which holds the proxy's identity and its last configuration.
//!
//! - One proxy at a time uses a directory.
//! - No other user can replace the directory: see [`trusted_directory`]. It has mode 0700, and every file 0600.
//! - Files are replaced atomically: a reader sees the old or the new content, also after a crash. Only
//!   [`StateDir::append`] can leave a part of its bytes.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio_util::sync::CancellationToken;

use crate::{hot_restart::HotRestart, settings::Config, trusted_directory};

/// The parent of root's default state directories, if another user controls the working directory.
const ROOT_DEFAULT: &str = "/var/lib/meshstore-proxy";
const FLAG: &str = "--state-dir";
const MODE: u32 = 0o700;
const LOCK_FILE: &str = "lock";
const INSTANCE_FILE: &str = "instance";

/// The directory. Only its owner can read it.
#[derive(Clone, Debug)]
pub struct StateDir {
    path: PathBuf,
    /// Holds the directory's lock until the last clone is dropped.
    _lock: Arc<File>,
    /// Once it is cancelled, this handle changes no file.
    handed_over: CancellationToken,
}

impl StateDir {
    /// Creates the directory if necessary, sets its mode, and locks it. A proxy shares the lock with its child process.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if another proxy uses it, [`io::ErrorKind::PermissionDenied`] if another user
    /// controls it; otherwise the OS error.
    pub fn open(path: &Path, hot_restart: &HotRestart) -> io::Result<Self> {
        trusted_directory::create(path, MODE, FLAG)?;
        Self::lock(path, hot_restart)
    }

    /// As [`Self::open`], for the directory of a proxy, which may be in a pod's volume.
    pub fn of_proxy(config: &Config) -> io::Result<Self> {
        trusted_directory::create_for_proxy(config, &config.state_dir, MODE, FLAG)?;
        Self::lock(&config.state_dir, &config.hot_restart)
    }

    /// The directory of the proxy `name`, if no flag names one. `default` has the usual parent, below the working
    /// directory.
    pub fn default_path(default: &Config, name: &str) -> PathBuf {
        // A hot restart keeps the directory of its parent process, which has passed the lock file.
        let inherited = default.hot_restart.require::<File>(LOCK_FILE);
        if let Ok(lock) = inherited.and_then(|lock| fs::read_link(format!("/proc/self/fd/{}", lock.as_raw_fd()))) {
            return lock.parent().unwrap_or(&lock).to_owned();
        }
        let is_sudo = rustix::process::geteuid().is_root() && trusted_directory::check(Path::new(".")).is_err();
        let parent = if is_sudo { Path::new(ROOT_DEFAULT) } else { default.state_dir.as_path() };
        parent.join(name)
    }

    fn lock(path: &Path, hot_restart: &HotRestart) -> io::Result<Self> {
        if !hot_restart.is_taking_over() {
            fs::set_permissions(path, fs::Permissions::from_mode(MODE))?;
        }
        let mut options = OpenOptions::new();
        options.create(true).truncate(false).write(true).mode(0o600);
        let lock = hot_restart.open(LOCK_FILE, || options.open(path.join(LOCK_FILE)))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: Arc::new(lock), handed_over: CancellationToken::new() }),
            Err(TryLockError::Error(error)) => Err(error),
            Err(TryLockError::WouldBlock) => {
                let text = format!(
                    "another proxy uses {}: give this one another --name, or its own --state-dir",
                    path.display()
                );
                Err(io::Error::new(io::ErrorKind::ResourceBusy, text))
            }
        }
    }

    /// A handle that ignores writes and removals once the proxy is replaced. The files belong to the child process
    /// then.
    #[must_use]
    pub fn until_replaced(&self, hot_restart: &HotRestart) -> Self {
        Self { handed_over: hot_restart.replaced.clone(), ..self.clone() }
    }

    /// The directory's path, for messages.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A random string that stays the same as long as the directory exists. It distinguishes workloads with the same
    /// name.
    pub fn instance(&self) -> io::Result<String> {
        if let Some(saved) = self.read(INSTANCE_FILE)?.and_then(|saved| String::from_utf8(saved).ok()) {
            return Ok(saved);
        }
        let instance = format!("{:032x}", rand::random::<u128>());
        self.write(INSTANCE_FILE, instance.as_bytes())?;
        Ok(instance)
    }

    /// The content of a file; `None` if it does not exist.
    pub fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.path.join(name)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The names of its files, in any order.
    pub fn names(&self) -> io::Result<Vec<String>> {
        fs::read_dir(&self.path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// Removes a file, if it exists.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        if self.handed_over.is_cancelled() {
            return Ok(());
        }
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Replaces a file. This blocks, so never call it on a worker.
    pub fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.write_with(name, |file| file.write_all(bytes)).map(drop)
    }

    /// As [`Self::write`], for content that is produced in parts. Returns the new file, open for reading, or `None` if
    /// this handle ignores writes.
    pub fn write_with(
        &self,
        name: &str,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<Option<File>> {
        // During a hot restart, two processes write.
        let dir = File::open(&self.path)?;
        dir.lock()?;
        if self.handed_over.is_cancelled() {
            return Ok(None);
        }
        let pending = durable::PendingFile::create(&self.path.join(name), durable::PRIVATE_FILE)?;
        let mut buffered = io::BufWriter::new(pending.file());
        write(&mut buffered)?;
        buffered.into_inner().map_err(io::IntoInnerError::into_error)?;
        pending.commit().map(Some)
    }

    /// Appends to a `file` that [`Self::write_with`] has returned, and syncs it. Writes nothing and returns `false` if
    /// `name` is now another file, if the file no longer has `length` bytes, or if this handle ignores writes.
    pub fn append(&self, name: &str, file: &File, length: u64, bytes: &[u8]) -> io::Result<bool> {
        // The lock keeps the other process of a hot restart from replacing the file meanwhile.
        let dir = File::open(&self.path)?;
        dir.lock()?;
        let own = file.metadata()?;
        let is_own = |named: fs::Metadata| (named.dev(), named.ino(), named.len()) == (own.dev(), own.ino(), length);
        if self.handed_over.is_cancelled() || !fs::metadata(self.path.join(name)).is_ok_and(is_own) {
            return Ok(false);
        }
        if !bytes.is_empty() {
            file.write_all_at(bytes, length)?;
            file.sync_data()?;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_and_only_its_owner_reads_it() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("state");
        let dir = StateDir::open(&path, &HotRestart::default()).expect("made");
        assert_eq!(dir.read("config").expect("readable"), None);
        for bytes in [b"one", b"two"] {
            dir.write("config", bytes).expect("written");
            assert_eq!(dir.read("config").expect("readable").as_deref(), Some(&bytes[..]));
        }
        let mode = |path: &Path| fs::metadata(path).expect("there").permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(&path.join("config"))), (0o700, 0o600));
    }

    #[test]
    fn one_proxy_at_a_time_uses_a_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let first = StateDir::open(root.path(), &HotRestart::default()).expect("opened");
        let instance = first.instance().expect("written");
        let error = StateDir::open(root.path(), &HotRestart::default()).expect_err("it is in use");
        assert!(error.to_string().ends_with("or its own --state-dir"), "{error}");
        drop(first);
        assert_eq!(
            StateDir::open(root.path(), &HotRestart::default()).expect("free").instance().expect("readable"),
            instance
        );
    }

    #[test]
    fn a_replaced_proxy_changes_no_file() {
        let root = tempfile::tempdir().expect("a directory");
        let hot_restart = HotRestart::default();
        let dir = StateDir::open(root.path(), &hot_restart).expect("opened").until_replaced(&hot_restart);
        dir.write("crl", b"one").expect("written");
        hot_restart.replaced.cancel();
        dir.write("crl", b"two").expect("ignored");
        dir.remove("crl").expect("ignored");
        assert_eq!(dir.read("crl").expect("readable").as_deref(), Some(&b"one"[..]));
    }
}
