//! The abstract Unix sockets by which commands find the proxies of their host.
//!
//! - They leave no file behind, and a program in its own network namespace cannot reach them.
//! - A name is a prefix and a random number, so no other user can take it. Any user can bind a name with that prefix, so only peer
//!   credentials identify the two sides.

use std::{
    collections::BTreeSet,
    fs, io,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener as StdListener},
    },
    time::Duration,
};

use anyhow::Context;
use tokio::{
    net::{UnixListener, UnixStream},
    time::sleep,
};

/// Backoff after an accept that failed, for example for lack of file descriptors.
const ACCEPT_BACK_OFF: Duration = Duration::from_millis(50);

/// Binds a non-blocking socket whose name starts with `prefix`.
pub(crate) fn bind(prefix: &str) -> io::Result<StdListener> {
    let address = SocketAddr::from_abstract_name(format!("{prefix}{:016x}", rand::random::<u64>()))?;
    let socket = StdListener::bind_addr(&address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// The next connection. Cancel-safe.
pub(crate) async fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(_) => sleep(ACCEPT_BACK_OFF).await,
        }
    }
}

/// The addresses in this network namespace whose names start with `prefix`, each with the NUL byte that makes it abstract.
pub(crate) fn addresses(prefix: &str) -> anyhow::Result<BTreeSet<String>> {
    let sockets = fs::read("/proc/net/unix").context("cannot list the proxies by /proc/net/unix")?;
    let sockets = String::from_utf8_lossy(&sockets);
    let names = sockets.split_whitespace().filter_map(|word| word.strip_prefix('@'));
    Ok(names.filter(|name| name.starts_with(prefix)).map(|name| format!("\0{name}")).collect())
}
