//! Hot restart: what a proxy passes to the process that replaces it: its listening sockets, and the lock of its state
//! directory.
//!
//! - Both processes use the same sockets. So no connection is refused, and none is lost in the accept queue.
//! - The workload stays registered: the child process continues the registration.
//! - A replaced process keeps its connections. It has a socket to the current process, whose end each hot restart
//!   passes on. It exits when that end is closed.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::{fd::OwnedFd, unix::fs::FileExt},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Serialize, de::DeserializeOwned};
use tokio::net::UnixDatagram;
use tokio_util::sync::CancellationToken;

/// File descriptors by their purpose. Releases must agree on these names.
pub type NamedFds = BTreeMap<String, Vec<OwnedFd>>;

/// The file descriptors that a proxy would hand over. Clones share them. By default it keeps none, and cannot be
/// replaced.
#[derive(Clone, Debug, Default)]
pub struct HotRestart {
    files: Option<Arc<Mutex<NamedFds>>>,
    is_taking_over: Arc<AtomicBool>,
    child_socket: Arc<Mutex<Option<UnixDatagram>>>,
    /// Cancelled when a child process is ready. The proxy then stops accepting, and exits after its last connection.
    pub replaced: CancellationToken,
}

impl HotRestart {
    /// The name of the sockets to the replaced processes, the oldest first.
    pub const PARENTS: &str = "predecessors";

    /// For a proxy that can be replaced. `inherited`: the file descriptors of its parent process, if it has one.
    pub fn new(inherited: NamedFds) -> Self {
        let is_taking_over = Arc::new(AtomicBool::new(!inherited.is_empty()));
        Self { files: Some(Arc::new(Mutex::new(inherited))), is_taking_over, ..Self::default() }
    }

    /// Whether a parent process still serves, and continues if this one fails.
    pub fn is_taking_over(&self) -> bool {
        self.is_taking_over.load(Relaxed)
    }

    /// Records that the parent process has stopped accepting.
    pub fn mark_taken_over(&self) {
        self.is_taking_over.store(false, Relaxed);
    }

    /// Whether this process is responsible for the workload, and neither its parent nor its child.
    pub fn is_current(&self) -> bool {
        !self.is_taking_over() && !self.replaced.is_cancelled()
    }

    /// Hands all file descriptors over to the child process, to which `child_socket` is connected.
    pub fn mark_replaced(&self, child_socket: UnixDatagram) {
        *self.child_socket.lock() = Some(child_socket);
        self.replaced.cancel();
        self.close(|_| true);
    }

    /// The socket of a replaced proxy to the current process.
    pub fn take_child_socket(&self) -> Option<UnixDatagram> {
        self.child_socket.lock().take()
    }

    /// Whether it keeps file descriptors of this name.
    pub fn contains(&self, name: &str) -> bool {
        self.files.as_ref().is_some_and(|files| files.lock().contains_key(name))
    }

    /// Duplicates of the file descriptors of this name, if there are any.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn get<T: From<OwnedFd>>(&self, name: &str) -> io::Result<Vec<T>> {
        let Some(files) = &self.files else { return Ok(Vec::new()) };
        duplicate(files.lock().get(name).map_or(&[], Vec::as_slice))
    }

    /// A duplicate of the first file descriptor of this name.
    ///
    /// # Errors
    /// There is none, or the process is out of file descriptors.
    pub fn require<T: From<OwnedFd>>(&self, name: &str) -> io::Result<T> {
        let first = self.get(name)?.into_iter().next();
        first.ok_or_else(|| io::Error::other(format!("the proxy has not received the file descriptor {name:?}")))
    }

    /// Keeps more file descriptors for a child process.
    pub fn keep(&self, more: NamedFds) {
        if let Some(files) = &self.files {
            files.lock().extend(more);
        }
    }

    /// Keeps a value for a child process, as JSON in a memfd that both share.
    ///
    /// # Errors
    /// The process is out of file descriptors or of memory.
    pub fn save(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let file = self.open(name, || Ok(File::from(memfd_create(name, MemfdFlags::CLOEXEC)?)))?;
        let json = serde_json::to_vec(value)?;
        file.write_all_at(&json, 0)?;
        file.set_len(json.len() as u64)
    }

    /// The value that this process or an earlier one has [saved](Self::save).
    ///
    /// # Errors
    /// It is not a `T`, or the process is out of file descriptors.
    pub fn load<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let Some(file) = self.get::<File>(name)?.pop() else { return Ok(None) };
        let mut json = vec![0; file.metadata()?.len().try_into().map_err(io::Error::other)?];
        file.read_exact_at(&mut json, 0)?;
        Ok(Some(serde_json::from_slice(&json)?))
    }

    /// The parent process's file descriptors of this name, or else those that `open` returns.
    ///
    /// # Errors
    /// The error of `open`, or the process is out of file descriptors.
    pub fn open_all<T>(&self, name: &str, open: impl FnOnce() -> io::Result<Vec<T>>) -> io::Result<Vec<T>>
    where
        T: From<OwnedFd> + Into<OwnedFd>,
    {
        let Some(files) = &self.files else { return open() };
        let mut files = files.lock();
        if !files.contains_key(name) {
            files.insert(name.to_owned(), open()?.into_iter().map(Into::into).collect());
        }
        duplicate(&files[name])
    }

    /// As [`open_all`](Self::open_all), for one file descriptor.
    pub fn open<T>(&self, name: &str, open: impl FnOnce() -> io::Result<T>) -> io::Result<T>
    where
        T: From<OwnedFd> + Into<OwnedFd>,
    {
        self.open_all(name, || Ok(vec![open()?]))?.pop().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Duplicates of all file descriptors, for a child process.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn files(&self) -> io::Result<NamedFds> {
        let Some(files) = &self.files else { return Ok(NamedFds::new()) };
        files.lock().iter().map(|(name, files)| Ok((name.clone(), duplicate(files)?))).collect()
    }

    /// Closes the kept file descriptors whose names `is_closed` accepts.
    pub fn close(&self, is_closed: impl Fn(&str) -> bool) {
        if let Some(files) = &self.files {
            files.lock().retain(|name, _| !is_closed(name));
        }
    }
}

fn duplicate<T: From<OwnedFd>>(files: &[OwnedFd]) -> io::Result<Vec<T>> {
    files.iter().map(|file| file.try_clone().map(T::from)).collect()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_child_accepts_the_backlog_of_its_parent() {
        let first = HotRestart::new(NamedFds::new());
        let bind = || TcpListener::bind("127.0.0.1:0");
        let address = first.open("port", bind).expect("a port").local_addr().expect("bound");
        let client = TcpStream::connect(address).expect("queued");
        let second = HotRestart::new(first.files().expect("copied"));
        drop(first);
        let (_, peer) = second.open("port", bind).expect("inherited").accept().expect("accepted");
        assert_eq!(peer, client.local_addr().expect("bound"));
        second.close(|name| name == "port");
        assert!(second.files().expect("copied").is_empty());
    }
}
