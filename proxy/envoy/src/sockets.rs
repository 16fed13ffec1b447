//! Resets TCP connections of another process. Envoy has no API for that.

use std::{
    collections::{HashMap, HashSet},
    fs, io,
};

use rustix::{
    fs::fstat,
    io::Errno,
    net::connect_unspec,
    process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};
use tokio::task::spawn_blocking;

/// A socket that a process has open.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProcessSocket {
    pub(super) process: Pid,
    pub(super) inode: u32,
}

/// Resets the connections of these sockets, unless they are closed already.
///
/// # Errors
/// This process may not ptrace the owner of a socket: see `pidfd_getfd(2)`.
pub(super) async fn reset(sockets: &[ProcessSocket]) -> io::Result<()> {
    let mut by_process = HashMap::<_, HashSet<_>>::new();
    for socket in sockets {
        by_process.entry(socket.process).or_default().insert(u64::from(socket.inode));
    }
    for (process, inodes) in by_process {
        spawn_blocking(move || reset_in(process, &inodes)).await??;
    }
    Ok(())
}

fn reset_in(process: Pid, inodes: &HashSet<u64>) -> io::Result<()> {
    let handle = match pidfd_open(process, PidfdFlags::empty()) {
        Err(Errno::SRCH) => return Ok(()),
        Err(Errno::NOSYS) => return Err(io::ErrorKind::PermissionDenied.into()),
        handle => handle?,
    };
    for entry in fs::read_dir(format!("/proc/{}/fd", process.as_raw_nonzero()))? {
        let Some(number) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // The copy is inspected, since the process may close the descriptor and reuse its number at any time.
        let copy = match pidfd_getfd(&handle, number, PidfdGetfdFlags::empty()) {
            Err(Errno::BADF) => continue,
            Err(Errno::NOSYS) => return Err(io::ErrorKind::PermissionDenied.into()),
            copy => copy?,
        };
        if inodes.contains(&fstat(&copy)?.st_ino) {
            // This sends a reset, and fails the process's next read. A file with the same inode number is not affected.
            let _reset = connect_unspec(&copy);
        }
    }
    Ok(())
}
