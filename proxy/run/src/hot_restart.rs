//! Hot restart: replaces a running proxy by a new process of the installed binary, on `meshstore proxy reload` or
//! SIGUSR2.
//!
//! The proxy re-executes its own command line, and sends its file descriptors to the new process, one message for each
//! name. Both accept connections until the new one reports that it is ready.
//!
//! - If the new process fails or times out, the old one continues as before.
//! - The old process drains: it keeps its connections until they close. At most [`PARENTS_MAX`] such processes run.

pub(crate) mod launcher;
pub(crate) mod node_proxy;
pub(crate) mod reload;

use std::{env, ffi::OsString, io, os::fd::OwnedFd, path::PathBuf, time::Duration};

use anyhow::{Context, anyhow, bail};
use proxy::{
    Egress, HotRestart, NamedFds,
    fd_passing::{into_async, pair, parent_socket, receive, receive_named, send, send_named},
};
use rustix::{
    io::ioctl_fionbio,
    net::{RecvFlags, recv},
};
use tasks::systemd::{self, NotifyState};
use tokio::{
    net::UnixDatagram,
    signal::unix::{Signal, SignalKind, signal},
    time::timeout,
};

use self::{
    launcher::NewProcess,
    reload::{ReloadListener, ReloadRequest, ReloadSummary},
};

/// With this variable, standard input is a socket to the parent process. Its value is the parent's version.
pub(crate) const VARIABLE: &str = "MESHSTORE_UPGRADE";
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The message of a new process that is ready, followed by its version. Any other message says why it has failed.
const READY: &str = "ready";
/// How long a new process may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of draining parent processes. One more hot restart terminates the oldest, as `mworker-max-reloads`
/// does in `HAProxy`.
const PARENTS_MAX: usize = 8;

/// This process between its parent process and its child process.
pub struct HotRestarter {
    /// The file descriptors of the proxy, by name.
    pub hot_restart: HotRestart,
    parent: Option<UnixDatagram>,
    /// The path of the binary. It is found at the start, because the kernel no longer reports it once the file is
    /// replaced.
    binary: PathBuf,
    arguments: Vec<OsString>,
    requests: ReloadListener,
    /// SIGUSR2, if the proxy is the main process of its service. `meshstore run` stays that process, and forwards the
    /// signal.
    signals: Option<Signal>,
}

impl HotRestarter {
    /// For a sidecar or a gateway. Inherits the file descriptors of the parent process, if there is one.
    pub async fn open() -> anyhow::Result<Self> {
        let signals = signal(SignalKind::user_defined2())?;
        Self::new(env::args_os().skip(1).collect(), Some(signals)).await
    }

    /// As [`Self::open`], for `meshstore run`. With `arguments`, the binary runs only the proxy.
    pub async fn open_for_application(arguments: Vec<OsString>) -> anyhow::Result<Self> {
        Self::new(arguments, None).await
    }

    async fn new(arguments: Vec<OsString>, signals: Option<Signal>) -> anyhow::Result<Self> {
        let parent = env::var_os(VARIABLE).map(|_| parent_socket()).transpose()?;
        let hot_restart = HotRestart::new(match &parent {
            Some(parent) => receive_named(parent).await.context("cannot take the sockets of the running proxy")?,
            None => NamedFds::new(),
        });
        // `argv[0]` may be a symlink that points to the next release later.
        let invoked = env::args_os().next().map(PathBuf::from).filter(|path| path.is_absolute());
        let binary = invoked.map_or_else(env::current_exe, Ok).context("cannot find the path of this binary")?;
        // Clients know a socket by the PID that has bound it, which has to be that of the main process.
        let socket = if signals.is_some() { reload::bind() } else { hot_restart.open("reload requests", reload::bind) };
        let requests =
            socket.and_then(ReloadListener::new).context("cannot open the socket for 'meshstore proxy reload'")?;
        Ok(Self { hot_restart, parent, binary, arguments, requests, signals })
    }

    /// Reports to the parent process why this one has failed, if that still waits for it.
    pub fn report_failure(reason: &str) {
        if env::var_os(VARIABLE).is_some() {
            let _not_waiting = send(io::stdin(), reason, &[]);
        }
    }

    /// Rejects each request, with the reason why this proxy cannot be replaced.
    pub async fn refuse(mut self, reason: &str) {
        loop {
            let request = self.next_request().await;
            tracing::error!(reason, "no hot restart: restart the proxy instead");
            if let Some(request) = request {
                request.respond(&Err(anyhow!("{reason}: restart the proxy instead"))).await;
            }
        }
    }

    /// Reports that the proxy is ready. Then handles requests, until it is replaced. `egress`: that of a captured
    /// workload.
    pub async fn run(mut self, egress: Option<&Egress>) {
        self.take_over(egress).await;
        loop {
            let request = self.next_request().await;
            let outcome = self.replace(egress).await;
            if let Err(error) = &outcome {
                tracing::error!(error = format!("{error:#}"), "hot restart failed, this process keeps serving");
            }
            if let Some(request) = request {
                request.respond(&outcome).await;
            }
            if outcome.is_ok() {
                return;
            }
        }
    }

    /// Waits for the next request for a hot restart. `None` if that request is a signal, which gets no response.
    async fn next_request(&mut self) -> Option<ReloadRequest> {
        tokio::select! {
            request = self.requests.accept() => Some(request),
            Some(()) = async { self.signals.as_mut()?.recv().await } => None,
        }
    }

    async fn take_over(&mut self, egress: Option<&Egress>) {
        let Some(parent) = self.parent.take() else { return self.notify(NotifyState::Ready) };
        if let Err(error) = send(&parent, &format!("{READY} {VERSION}"), &[]) {
            tracing::warn!(%error, "the old process has exited");
        }
        finish_taking_over(&parent, &self.hot_restart, egress).await;
    }

    async fn replace(&self, egress: Option<&Egress>) -> anyhow::Result<ReloadSummary> {
        let start_child = |files| async move {
            let mut child = NewProcess::start(&self.binary, &self.arguments).await?;
            let version = pass_files(&child.socket, files).await?;
            child.orphan().await?;
            Ok((child, version))
        };
        let started = hand_over(&self.hot_restart, egress, start_child).await;
        let (child, new_version) = started.with_context(|| format!("the new {} has failed", self.binary.display()))?;
        let pid = child.release();
        self.notify(NotifyState::MainPid(pid));
        tracing::info!(pid, "replaced by a new process, keeping open connections until they close");
        Ok(ReloadSummary { old_version: VERSION.to_owned(), new_version, proxy_pid: pid })
    }

    fn notify(&self, state: NotifyState<'_>) {
        if self.signals.is_some() {
            systemd::notify(state);
        }
    }
}

/// Gives the proxy's file descriptors to `start_child`. Stops accepting if that returns a process that is ready.
async fn hand_over<T, F>(
    hot_restart: &HotRestart,
    egress: Option<&Egress>,
    start_child: impl FnOnce(NamedFds) -> F,
) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let save_names = || egress.map_or(Ok(()), Egress::save_names).context("cannot save the resolved names");
    save_names()?;
    let mut files = hot_restart.files()?;
    let parents = files.entry(HotRestart::PARENTS.to_owned()).or_default();
    parents.retain(is_connected);
    let (child_socket, own) = pair()?;
    let child_socket = into_async(child_socket)?;
    ioctl_fionbio(&own, true)?;
    parents.push(own);
    let evicted = parents.drain(..parents.len().saturating_sub(PARENTS_MAX)).count();

    let started = timeout(READY_TIMEOUT, start_child(files)).await;
    let child = started.map_err(|_| anyhow!("it is not ready after {READY_TIMEOUT:?}: see the proxy's log"))??;
    // The DNS names are saved again, because the application may have resolved more while the new process started.
    save_names()?;
    hot_restart.mark_replaced(child_socket);
    if evicted > 0 {
        tracing::warn!(max = PARENTS_MAX, "too many replaced processes, the oldest closes its connections");
    }
    Ok(child)
}

/// Sends file descriptors to a new process, and returns its version when it is ready.
pub(crate) async fn pass_files(child: &UnixDatagram, files: NamedFds) -> anyhow::Result<String> {
    match send_named(child, &files).await {
        // The process has exited, and the next message says why.
        Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {}
        sent => sent.context("cannot pass the sockets")?,
    }
    let (response, _) = receive(child).await?;
    match response.strip_prefix(READY) {
        Some(version) => Ok(version.trim().to_owned()),
        None if response.is_empty() => bail!("it was killed"),
        None => bail!(response),
    }
}

/// In a new process that has reported that it is ready: waits until the parent has stopped accepting, and closed the
/// socket.
async fn finish_taking_over(parent: &UnixDatagram, hot_restart: &HotRestart, egress: Option<&Egress>) {
    let _closed = receive(parent).await;
    hot_restart.mark_taken_over();
    if let Some(Err(error)) = egress.map(Egress::load_names) {
        tracing::warn!(%error, "cannot take over the names that were resolved during the hot restart");
    }
}

/// Whether the process at the other end may still run.
fn is_connected(socket: &OwnedFd) -> bool {
    !matches!(recv(socket, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT), Ok((0, _)))
}
