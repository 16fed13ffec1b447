//! The abstract Unix sockets by which commands find the proxies of their host.
//!
//! - They leave no file behind, and a program in its own network namespace cannot reach them.
//! - A name is a prefix and a random number, so no other user can take it. Any user can bind a name with that prefix,
//!   so only peer credentials identify the two sides.

use std::{
    collections::BTreeSet,
    fs, io,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener as StdListener},
    },
};

use anyhow::Context;

/// Binds a non-blocking socket whose name starts with `prefix`.
pub(crate) fn bind(prefix: &str) -> io::Result<StdListener> {
    let address = SocketAddr::from_abstract_name(format!("{prefix}{:016x}", rand::random::<u64>()))?;
    let socket = StdListener::bind_addr(&address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// The addresses in this network namespace whose names start with `prefix`, each with the NUL byte that makes it
/// abstract.
pub(crate) fn addresses(prefix: &str) -> anyhow::Result<BTreeSet<String>> {
    let sockets = fs::read("/proc/net/unix").context("cannot list the proxies by /proc/net/unix")?;
    let sockets = String::from_utf8_lossy(&sockets);
    let names = sockets.split_whitespace().filter_map(|word| word.strip_prefix('@'));
    Ok(names.filter(|name| name.starts_with(prefix)).map(|name| format!("\0{name}")).collect())
}
