//! Reads the certificates, keys and CRLs in the files that the configuration names, for listeners and for clusters.
//!
//! The configuration may name any path, and even a regular file can block forever, as on a lost NFS server.
//!
//! - Files are read on threads of their own, so neither a change of the configuration nor a worker waits for them.
//! - Only regular files of a bounded size are read.
//! - Files are checked for changes when their content is needed, at most twice a second. While they are unusable, their
//!   last valid content is used. Without such content, the connections that need them fail.

use std::{
    collections::BTreeMap,
    fs::{self, File, Metadata},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use tokio::{
    sync::{Mutex as AsyncMutex, Semaphore},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use zeroize::Zeroizing;

/// How often, at most, files are checked for changes.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A check that takes longer is logged, and connections use the last valid content meanwhile.
pub(crate) const SLOW_CHECK: Duration = Duration::from_secs(2);
const FILE_BYTES_MAX: u64 = 16 << 20;

/// One permit for each thread that checks files. Further checks wait.
static THREADS: Semaphore = Semaphore::const_new(64);
/// The checks of the same paths run one at a time. So paths that hang take one thread for all their clusters.
static LOCKS: Mutex<BTreeMap<Vec<PathBuf>, Arc<AsyncMutex<()>>>> = Mutex::new(BTreeMap::new());

/// Why files are unusable.
pub(crate) type LoadError = Box<dyn std::error::Error + Send + Sync>;

/// A value that is loaded from files, such as a certificate with its key.
pub(crate) struct TlsFiles<T> {
    loader: Arc<Loader<T>>,
    /// The last check. `None` without files.
    check: Option<Mutex<Check>>,
}

/// What the thread of a check needs.
struct Loader<T> {
    paths: Vec<PathBuf>,
    load: Box<dyn Fn() -> Result<T, LoadError> + Send + Sync>,
    /// The loaded content. This lock is never held during a system call, which may block forever.
    state: Mutex<LoadState<T>>,
}

struct LoadState<T> {
    /// The last valid content.
    content: Option<T>,
    /// The mtime and size of each file before `content` was loaded.
    versions: Vec<Option<(SystemTime, u64)>>,
    /// Why the last attempt has failed.
    error: Option<String>,
}

struct Check {
    started: Instant,
    done: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

impl<T: Clone + Send + 'static> TlsFiles<T> {
    /// Starts to `load` the value, which must use [`read`] and no other files than `paths`. Without any path, `load`
    /// cannot block, and runs at once.
    pub(crate) fn new(paths: Vec<PathBuf>, load: impl Fn() -> Result<T, LoadError> + Send + Sync + 'static) -> Self {
        let state = Mutex::new(LoadState { content: None, versions: Vec::new(), error: None });
        let loader = Arc::new(Loader { paths, load: Box::new(load), state });
        if loader.paths.is_empty() {
            loader.load_if_changed();
            return Self { loader, check: None };
        }
        Self { check: Some(Mutex::new(loader.start_check())), loader }
    }

    /// The last valid content, without waiting. If the files have changed, a later call returns their new content.
    pub(crate) fn last_content(&self) -> Option<T> {
        self.check_if_due();
        self.loader.state.lock().content.clone()
    }

    /// The content after a check for changes. The caller needs a timeout, because the first read may never finish.
    ///
    /// # Errors
    /// The reason why the files have never been usable.
    pub(crate) async fn content(&self) -> Result<T, String> {
        if let Some((started, done)) = self.check_if_due() {
            let is_slow = timeout_at(started + SLOW_CHECK, done.cancelled()).await.is_err();
            if is_slow && self.loader.state.lock().content.is_none() {
                done.cancelled().await;
            }
        }
        let state = self.loader.state.lock();
        state.content.clone().ok_or_else(|| state.error.clone().unwrap_or_default())
    }

    /// Returns when the last check has started, and the token of its end.
    fn check_if_due(&self) -> Option<(Instant, CancellationToken)> {
        let mut check = self.check.as_ref()?.lock();
        if check.done.is_cancelled() && check.started.elapsed() >= CHECK_INTERVAL {
            *check = self.loader.start_check();
        }
        Some((check.started, check.done.clone()))
    }
}

impl<T: Send + 'static> Loader<T> {
    fn start_check(self: &Arc<Self>) -> Check {
        let done = CancellationToken::new();
        let guard = done.clone().drop_guard();
        let finished = done.clone();
        let loader = self.clone();
        let task = tokio::spawn(async move {
            let guards = (lock_of(&loader.paths).lock_owned().await, THREADS.acquire().await, guard);
            let for_thread = loader.clone();
            // A stopping runtime waits for its blocking tasks, so one that hangs would keep the proxy from exiting.
            let spawned = thread::Builder::new().name("tls-files".to_owned()).spawn(move || {
                for_thread.load_if_changed();
                drop(guards);
            });
            if let Err(error) = spawned {
                loader.record_error(format!("cannot start a thread: {error}"));
            } else if timeout(SLOW_CHECK, finished.cancelled()).await.is_err() {
                tracing::warn!(files = ?loader.paths, "reading TLS files takes long. Does their file system respond?");
            }
        });
        Check { started: Instant::now(), done, _task: AbortOnDropHandle::new(task) }
    }

    fn load_if_changed(&self) {
        let version = |path| fs::metadata(path).and_then(|file| Ok((file.modified()?, file.len()))).ok();
        let versions: Vec<_> = self.paths.iter().map(version).collect();
        let is_loaded = |state: &LoadState<T>| state.content.is_some() && state.versions == versions;
        if is_loaded(&self.state.lock()) {
            return;
        }
        match (self.load)() {
            Ok(content) => *self.state.lock() = LoadState { content: Some(content), versions, error: None },
            Err(error) => self.record_error(error.to_string()),
        }
    }

    /// Logs an error only once, although each check repeats it.
    fn record_error(&self, error: String) {
        if self.state.lock().error.as_ref() != Some(&error) {
            tracing::warn!(files = ?self.paths, error, "cannot load the certificates of a TLS context");
            self.state.lock().error = Some(error);
        }
    }
}

fn lock_of(paths: &[PathBuf]) -> Arc<AsyncMutex<()>> {
    let mut locks = LOCKS.lock();
    locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    locks.entry(paths.to_vec()).or_default().clone()
}

/// Reads a file that the configuration names, or the target of that symlink. Call it only while [`TlsFiles`] loads.
///
/// # Errors
/// The file cannot be read, is too large, or is not a regular file. The message has its path.
pub(crate) fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, LoadError> {
    read_regular(path).map_err(|error| format!("cannot read {}: {error}", path.display()).into())
}

fn read_regular(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let unusable = || io::Error::other(format!("it must be a regular file of at most {FILE_BYTES_MAX} bytes"));
    let length_of = |file: Metadata| {
        usize::try_from(file.len()).ok().filter(|_| file.is_file() && file.len() <= FILE_BYTES_MAX).ok_or_else(unusable)
    };
    // Merely opening a device can have an effect, such as starting a watchdog.
    length_of(fs::metadata(path)?)?;
    // The path may have been replaced since, so the open must not block, and the open file is checked again.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    // A buffer that grows would leave parts of a key in freed memory.
    let mut content = Zeroizing::new(Vec::with_capacity(length_of(file.metadata()?)? + 1));
    // The files below /proc have more content than their length says.
    let length = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content)?;
    if length as u64 > FILE_BYTES_MAX { Err(unusable()) } else { Ok(content) }
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, process::Command, sync::mpsc};

    use futures_util::FutureExt;

    use super::*;

    fn text_of(path: &Path) -> TlsFiles<String> {
        let path = path.to_owned();
        TlsFiles::new(vec![path.clone()], move || Ok(String::from_utf8(read(&path)?.to_vec())?))
    }

    /// Makes the last check as old as `age`.
    fn backdate<T>(files: &TlsFiles<T>, age: Duration) {
        files.check.as_ref().unwrap().lock().started -= age;
    }

    #[test]
    fn only_regular_files_of_a_bounded_size_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name| directory.path().join(name);
        assert!(Command::new("mkfifo").arg(at("fifo")).status().unwrap().success());
        File::create(at("large")).unwrap().set_len(FILE_BYTES_MAX + 1).unwrap();
        for path in [at("fifo"), at("large"), at(""), "/dev/ptmx".into(), "/dev/zero".into()] {
            let expected = format!("cannot read {}: it must be a regular file", path.display());
            assert!(read(&path).unwrap_err().to_string().starts_with(&expected), "{expected}");
        }
        fs::write(at("target"), "text").unwrap();
        symlink("target", at("link")).unwrap();
        assert_eq!(*read(&at("link")).unwrap(), b"text");
    }

    #[tokio::test]
    async fn a_file_is_reloaded_and_its_last_valid_content_stays() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let files = text_of(&path);
        assert!(files.content().await.unwrap_err().contains("file: No such file"));
        for (written, expected) in [(&b"old"[..], "old"), (b"\xff", "old"), (b"newer", "newer")] {
            fs::write(&path, written).unwrap();
            backdate(&files, CHECK_INTERVAL);
            assert_eq!(files.content().await.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn a_file_that_hangs_delays_only_its_own_first_content() {
        let directory = tempfile::tempdir().unwrap();
        let [slow, other] = ["slow", "other"].map(|name| directory.path().join(name));
        let (responses, received) = mpsc::channel();
        let received = Arc::new(Mutex::new(received));
        let hanging = || {
            let received = received.clone();
            TlsFiles::new(vec![slow.clone()], move || Ok(received.lock().recv()?))
        };
        let more_than_threads: Vec<_> = (0..100).map(|_| hanging()).collect();
        fs::write(&other, "text").unwrap();
        assert_eq!(text_of(&other).content().await.unwrap(), "text");

        let first = &more_than_threads[0];
        backdate(first, SLOW_CHECK);
        assert_eq!((first.last_content(), first.content().now_or_never()), (None, None));
        responses.send("old").unwrap();
        assert_eq!(first.content().await, Ok("old"));

        fs::write(&slow, "changed").unwrap();
        assert_eq!(first.last_content(), Some("old"));
        backdate(first, SLOW_CHECK);
        assert_eq!(first.content().await, Ok("old"), "the second check hangs");
    }
}
