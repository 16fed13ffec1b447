//! Readiness notifications to systemd (`sd_notify`), for units of `Type=notify`.

use std::{
    io,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

pub use sd_notify::NotifyState;

/// Reports the state. Without systemd it does nothing.
pub fn notify(state: NotifyState<'_>) {
    let socket = std::env::var("NOTIFY_SOCKET").unwrap_or_default();
    let sent = match socket.strip_prefix('@') {
        Some(name) => notify_abstract(name, &state),
        None => sd_notify::notify(&[state]),
    };
    if let Err(error) = sent {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// The crate `sd-notify` supports only sockets with a path.
fn notify_abstract(name: &str, state: &NotifyState<'_>) -> io::Result<()> {
    let message = format!("{state}\n");
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &SocketAddr::from_abstract_name(name)?).map(drop)
}
