//! Readiness notifications to systemd (`sd_notify`), for units of `Type=notify`.

pub use sd_notify::NotifyState;

/// Reports the state. Without systemd it does nothing.
pub fn notify(state: NotifyState<'_>) {
    let socket = std::env::var("NOTIFY_SOCKET").unwrap_or_default();
    let sent = match socket.strip_prefix('@') {
        #[cfg(target_os = "linux")]
        Some(name) => notify_abstract(name, &state),
        _ => sd_notify::notify(&[state]),
    };
    if let Err(error) = sent {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// The crate `sd-notify` supports only sockets with a path.
#[cfg(target_os = "linux")]
fn notify_abstract(name: &str, state: &NotifyState<'_>) -> std::io::Result<()> {
    use std::os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    };

    let message = format!("{state}\n");
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &SocketAddr::from_abstract_name(name)?).map(drop)
}
