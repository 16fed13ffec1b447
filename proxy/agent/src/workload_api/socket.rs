//! The Unix socket: its file, and the connections on it.
//!
//! - Every user of this host may connect. Workload attestation decides which identities a caller gets.
//! - One user cannot exhaust the connection limit of others.

use std::{
    collections::HashMap,
    fs::{self, Permissions},
    io,
    os::unix::{
        fs::{FileTypeExt, PermissionsExt},
        net::{UnixListener as BlockingListener, UnixStream as BlockingStream},
    },
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{Stream, stream};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, ReadBuf},
    net::{UnixListener, UnixStream},
};
use tonic::transport::server::Connected;

use super::caller::Caller;
use crate::authority_rewriter::AuthorityRewriter;
use crate::hot_restart::HotRestart;

/// The socket. Its file is removed with it, unless the other process of a hot restart serves on it.
pub(crate) struct Socket {
    listener: UnixListener,
    path: PathBuf,
    hot_restart: HotRestart,
    open: OpenByUser,
}

/// The number of open connections of each user.
type OpenByUser = Arc<Mutex<HashMap<u32, usize>>>;

impl Socket {
    /// Takes over the socket of a parent process, or creates it. No other user may be able to write to its directory.
    pub(crate) fn bind(path: &Path, hot_restart: &HotRestart) -> io::Result<Self> {
        let listener = UnixListener::from_std(hot_restart.open("workload-api", || Self::create(path))?)?;
        Ok(Self { listener, path: path.to_owned(), hot_restart: hot_restart.clone(), open: OpenByUser::default() })
    }

    /// Creates the socket. Replaces the file that a killed proxy left.
    fn create(path: &Path) -> io::Result<BlockingListener> {
        if let Ok(found) = fs::symlink_metadata(path) {
            if !found.file_type().is_socket() {
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the file exists and is not a socket"));
            }
            if BlockingStream::connect(path).is_ok() {
                return Err(io::Error::new(io::ErrorKind::AddrInUse, "another process listens on it"));
            }
            fs::remove_file(path)?;
        }
        let listener = BlockingListener::bind(path)?;
        listener.set_nonblocking(true)?;
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
        Ok(listener)
    }

    /// The accepted connections. `per_user`: the limit of concurrent connections for each user; more are closed.
    pub(crate) fn connections(self, per_user: usize) -> impl Stream<Item = io::Result<Connection>> {
        stream::unfold(self, move |socket| async move {
            loop {
                let (stream, _) = net::accept_with_backoff(|| socket.listener.accept()).await;
                if let Some(connection) = Connection::open(stream, &socket.open, per_user) {
                    return Some((Ok(connection), socket));
                }
            }
        })
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // Without the file, clients see immediately that the API is down. It may have been removed already.
        if self.hot_restart.is_current() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// A connection of a known caller.
pub(crate) struct Connection {
    stream: UnixStream,
    caller: Caller,
    rewriter: AuthorityRewriter,
    open: OpenByUser,
}

impl Connection {
    /// The caller's user.
    pub(crate) fn uid(&self) -> u32 {
        self.caller.uid
    }

    /// Admits a connection to the socket. `None` if the caller is unknown, or has too many connections.
    fn open(stream: UnixStream, open: &OpenByUser, per_user: usize) -> Option<Self> {
        let caller = Caller::of(&stream);
        let caller =
            caller.inspect_err(|error| tracing::warn!(%error, "cannot read the caller's peer credentials")).ok()?;
        {
            let mut users = open.lock();
            let count = users.entry(caller.uid).or_default();
            if *count >= per_user {
                return None;
            }
            *count += 1;
        }
        Some(Self { stream, caller, rewriter: AuthorityRewriter::default(), open: open.clone() })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut users = self.open.lock();
        if let Some(count) = users.get_mut(&self.caller.uid) {
            *count -= 1;
            if *count == 0 {
                users.remove(&self.caller.uid);
            }
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.rewriter.rewrite(&mut buffer.filled_mut()[before..]);
        read
    }
}

net::forward_write!(Connection, stream);

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::StreamExt;

    use super::*;

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_a_served_one_is_not() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("run/spiffe.sock");
        let left = std::os::unix::net::UnixListener::bind({
            fs::create_dir(dir.path().join("run")).expect("made");
            &path
        });
        drop(left.expect("bound"));
        let socket = Socket::bind(&path, &HotRestart::default()).expect("the file is stale");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o666);
        let error = Socket::bind(&path, &HotRestart::default()).err().expect("in use");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(socket);
        assert!(!path.exists());
        fs::write(&path, "x").expect("written");
        assert!(Socket::bind(&path, &HotRestart::default()).is_err() && path.exists());
    }

    #[tokio::test]
    async fn connections_are_limited_per_user() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("spiffe.sock");
        let mut connections = pin!(Socket::bind(&path, &HotRestart::default()).expect("bound").connections(1));
        let _first = UnixStream::connect(&path).await.expect("connected");
        let accepted = connections.next().await.expect("endless").expect("accepted");
        let rejected = UnixStream::connect(&path).await.expect("connected");
        let next = UnixStream::connect(&path);
        let mut closed = pin!(rejected.readable());
        tokio::select! {
            _ = connections.next() => panic!("accepted too many"),
            _ = &mut closed => {}
        }
        drop(accepted);
        let _next = next.await.expect("connected");
        connections.next().await.expect("endless").expect("accepted");
    }
}
