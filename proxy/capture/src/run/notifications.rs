//! Relays a program's `sd_notify` messages. systemd accepts them only from the main process of a unit, which is `meshstore run`.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use tasks::systemd::{self, NotifyState};
use tokio::net::UnixDatagram;

/// The others concern the main process, or readiness, which is that of the workload in the mesh.
const RELAYED: [&str; 4] = ["WATCHDOG=", "WATCHDOG_USEC=", "STATUS=", "EXTEND_TIMEOUT_USEC="];
/// Source: systemd's `NOTIFY_BUFFER_MAX`.
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Binds the socket. The program may change its user before it sends.
pub(super) fn open(path: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o666))?;
    Ok(socket)
}

pub(super) async fn relay(socket: UnixDatagram) -> io::Result<()> {
    let mut message = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let length = socket.recv(&mut message).await?;
        for line in String::from_utf8_lossy(&message[..length]).lines() {
            if RELAYED.iter().any(|name| line.starts_with(name)) {
                systemd::notify(NotifyState::Custom(line));
            }
        }
    }
}
