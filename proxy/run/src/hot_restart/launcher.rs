//! Starts the new process of a hot restart through a short-lived launcher, which has the effect of a daemon's double
//! fork.
//!
//! systemd waits for a main process to drain, and gets its exit status, only if that process is its own child. The old
//! proxy may run for days, so it must not be the parent.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::anyhow;
use proxy::fd_passing::{into_async, pair, receive, send};
use rustix::process::{Pid, Signal, kill_process};
use tasks::exit_with_parent;
use tokio::{net::UnixDatagram, process::Child};

use super::{VARIABLE, VERSION};
use crate::subprocess;

/// The arguments of the launcher.
#[derive(Debug, clap::Args)]
pub struct Args {
    binary: PathBuf,
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

/// Runs the binary. Sends its PID over standard input, and then its exit status.
pub(crate) fn run(args: &Args) -> io::Result<()> {
    let mut child = match Command::new(&args.binary).args(&args.arguments).spawn() {
        Ok(child) => child,
        Err(error) => return send(io::stdin(), &error.to_string(), &[]),
    };
    send(io::stdin(), &child.id().to_string(), &[])?;
    // A failed send is ignored: the new process may have sent a better reason, after which the socket is closed.
    let _closed = send(io::stdin(), &format!("it has exited ({}): see the proxy's log", child.wait()?), &[]);
    Ok(())
}

/// The new process. It is killed when dropped, unless it was released.
pub(super) struct NewProcess {
    /// The other end of its standard input.
    pub(super) socket: UnixDatagram,
    launcher: Child,
    pid: Pid,
    is_released: bool,
}

impl NewProcess {
    pub(super) async fn start(binary: &Path, arguments: &[OsString]) -> anyhow::Result<Self> {
        let (socket, theirs) = pair()?;
        let socket = into_async(socket)?;
        let launcher = subprocess::helper("launcher")
            .arg(binary)
            .arg("--")
            .args(arguments)
            .env(VARIABLE, VERSION)
            .env_remove(exit_with_parent::VARIABLE)
            .stdin(theirs)
            .spawn()?;
        let (message, _) = receive(&socket).await?;
        let pid = message.parse().ok().and_then(Pid::from_raw).ok_or_else(|| anyhow!("cannot run it: {message}"))?;
        Ok(Self { socket, launcher, pid, is_released: false })
    }

    /// Kills the launcher, so that the service manager adopts the process.
    pub(super) async fn orphan(&mut self) -> io::Result<()> {
        self.launcher.kill().await
    }

    /// Lets the process run, closes its socket, and returns its PID.
    pub(super) fn release(mut self) -> u32 {
        self.is_released = true;
        self.pid.as_raw_pid().cast_unsigned()
    }
}

impl Drop for NewProcess {
    fn drop(&mut self) {
        if !self.is_released {
            // An error means that the process has just exited.
            let _exited = kill_process(self.pid, Signal::KILL);
        }
    }
}
