//! Hot restart: replaces a running proxy by a new process of the installed binary, on SIGUSR2.
//!
//! The proxy re-executes its own command line, and sends its file descriptors to the new process, one message for each name. Both
//! accept connections until the new one reports that it is ready.
//!
//! - If the new process fails or takes too long, the old one continues as before.

use std::{
    env, io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail};
use proxy::{HotRestart, NamedFds};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use tasks::{
    exit_with_parent,
    systemd::{self, NotifyState},
};
use tokio::{
    process::{Child, Command},
    signal::unix::{Signal, SignalKind, signal},
    time::timeout,
};

use crate::fd_passing::{FDS_MAX, receive, send};

/// With this variable, standard input is a socket to the parent process.
const VARIABLE: &str = "MESHSTORE_UPGRADE";
/// The parent process's last message, and the child process's only one.
const END: &str = "end";
const READY: &str = "ready";
/// How long a child process may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// This process between its parent process and its child process.
pub struct HotRestarter {
    /// The file descriptors of the proxy, by name.
    pub hot_restart: HotRestart,
    has_parent: bool,
    /// Found at the start: once the file is replaced, the kernel no longer reports its path.
    binary: PathBuf,
    requests: Signal,
}

impl HotRestarter {
    /// Inherits the file descriptors of the parent process, if there is one.
    pub fn open() -> anyhow::Result<Self> {
        let has_parent = env::var_os(VARIABLE).is_some();
        let inherited = if has_parent { inherit()? } else { NamedFds::new() };
        // `argv[0]` may be a symlink that points to the next release later.
        let invoked = env::args_os().next().map(PathBuf::from).filter(|path| path.is_absolute());
        let binary = invoked.map_or_else(env::current_exe, Ok).context("cannot find the path of this binary")?;
        let requests = signal(SignalKind::user_defined2())?;
        Ok(Self { hot_restart: HotRestart::new(inherited), has_parent, binary, requests })
    }

    /// Logs, at each signal, the reason why this proxy cannot be replaced.
    pub async fn refuse(mut self, reason: &str) {
        while self.requests.recv().await.is_some() {
            tracing::error!(reason, "no hot restart: restart the proxy instead");
        }
    }

    /// Reports that the proxy is ready. Then handles the signal, until it is replaced.
    pub async fn run(mut self) {
        if !self.has_parent {
            systemd::notify(NotifyState::Ready);
        } else if let Err(error) = send(io::stdin(), READY, &[]) {
            tracing::warn!(%error, "the old process has exited");
        }
        while self.requests.recv().await.is_some() {
            match start_child(&self.binary, &self.hot_restart).await {
                Ok(pid) => {
                    tracing::info!(pid, "replaced by a new process, draining open connections");
                    systemd::notify(NotifyState::MainPid(pid));
                    return self.hot_restart.replaced.cancel();
                }
                Err(error) => {
                    tracing::error!(error = format!("{error:#}"), "hot restart failed, this process keeps serving");
                }
            }
        }
    }
}

fn inherit() -> anyhow::Result<NamedFds> {
    let mut all = NamedFds::new();
    loop {
        match receive(io::stdin()).context("cannot take the sockets of the running proxy")? {
            (name, _) if name.is_empty() => bail!("the running proxy exited during the hot restart"),
            (name, _) if name == END => return Ok(all),
            (name, files) => all.entry(name).or_default().extend(files),
        }
    }
}

/// Kills a process when dropped, unless it is `None`.
struct KillOnDrop(Option<Child>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // An error means that it has exited.
        let _exited = self.0.as_mut().map(Child::start_kill);
    }
}

/// Starts the new process, and returns its PID when it is ready.
async fn start_child(binary: &Path, hot_restart: &HotRestart) -> anyhow::Result<u32> {
    let (socket, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    let files = hot_restart.files()?;
    let started = Command::new(binary)
        .args(env::args_os().skip(1))
        .env(VARIABLE, "1")
        .env_remove(exit_with_parent::VARIABLE)
        .stdin(theirs)
        .spawn();
    let mut child = KillOnDrop(Some(started.with_context(|| format!("cannot run {}", binary.display()))?));
    let response = timeout(READY_TIMEOUT, tokio::task::spawn_blocking(move || hand_over(&socket, &files))).await;
    if !response.context("the new process did not become ready in time")??.is_ok_and(|response| response == READY) {
        bail!("the new process has exited: see its log");
    }
    child.0.take().and_then(|process| process.id()).context("the new process has exited")
}

/// Sends the file descriptors, and waits for the response.
fn hand_over(socket: &OwnedFd, all: &NamedFds) -> io::Result<String> {
    for (name, files) in all {
        for some in files.chunks(FDS_MAX) {
            send(socket, name, &some.iter().map(AsFd::as_fd).collect::<Vec<_>>())?;
        }
    }
    send(socket, END, &[])?;
    Ok(receive(socket)?.0)
}
