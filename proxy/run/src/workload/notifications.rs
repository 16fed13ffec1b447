//! Relays an application's `sd_notify` messages. systemd accepts them only from the main process of a unit, which is
//! `meshstore run`.

use std::{fs, io, os::unix::fs::PermissionsExt, path::PathBuf};

use tasks::{
    TaskGroup,
    systemd::{self, NotifyState},
};
use tokio::net::UnixDatagram;

use super::{NamespaceSockets, NetworkNamespace, namespace_sockets::spawn};

/// The file name of the socket, in the same directory as that of the Workload API.
const SOCKET: &str = "notify.sock";
/// The `sd_notify` fields that are relayed. The others concern the main process or readiness, and a unit is ready when
/// its workload is ready in the mesh.
const RELAYED: [&str; 4] = ["WATCHDOG=", "WATCHDOG_USEC=", "STATUS=", "EXTEND_TIMEOUT_USEC="];
/// The longest `sd_notify` message. Source: systemd's `NOTIFY_BUFFER_MAX`.
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Starts the task that relays the messages. Returns the path of its socket, for the application.
pub(super) fn start(network: &NetworkNamespace, sockets: &NamespaceSockets, tasks: &TaskGroup) -> io::Result<PathBuf> {
    let path = sockets.workload_api().with_file_name(SOCKET);
    let socket = UnixDatagram::bind(&path)?;
    // The application may run as another user.
    fs::set_permissions(path, fs::Permissions::from_mode(0o666))?;
    spawn(tasks, "notifications", relay(socket));
    Ok(network.api_mount_point.path().join(SOCKET))
}

async fn relay(socket: UnixDatagram) -> io::Result<()> {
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
