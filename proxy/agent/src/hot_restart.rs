//! Hot restart: what a proxy passes to the process that replaces it: its listening sockets, and the lock of its state directory.
//!
//! - Both processes use the same sockets. So no connection is refused, and none is lost in the accept queue.
//! - The workload stays registered: the child process continues the registration.

use std::{collections::BTreeMap, io, os::fd::OwnedFd, sync::Arc};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// File descriptors by their purpose. Releases must agree on these names.
pub type NamedFds = BTreeMap<String, Vec<OwnedFd>>;

/// The file descriptors that a proxy would hand over. Clones share them. By default it keeps none, and cannot be replaced.
#[derive(Clone, Debug, Default)]
pub struct HotRestart {
    files: Option<Arc<Mutex<NamedFds>>>,
    /// Cancelled when a child process is ready. The proxy then drains and exits.
    pub replaced: CancellationToken,
}

impl HotRestart {
    /// For a proxy that can be replaced. `inherited`: the file descriptors of its parent process, if it has one.
    pub fn new(inherited: NamedFds) -> Self {
        Self { files: Some(Arc::new(Mutex::new(inherited))), replaced: CancellationToken::new() }
    }

    /// The parent process's file descriptors of this name, or else those that `open` returns.
    ///
    /// # Errors
    /// That of `open`, or the process is out of file descriptors.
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
