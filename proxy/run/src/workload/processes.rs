//! Which processes are the application, and how they are stopped.
//!
//! - The application is the process that was started and, after that has succeeded, the [`Orphans`] that it leaves. A
//!   daemon counts only if the [`DaemonPolicy`] says so.
//! - Signals go to these processes.
//! - Only the supervisor limits how long they take to stop, since a database may need minutes to save its data.

use std::{
    collections::HashSet,
    fs,
    future::pending,
    io,
    path::Path,
    process::ExitStatus,
    thread,
    time::{Duration, Instant},
};

use nix::{unistd, unistd::getsid};
use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::{process::Child, time::sleep_until};

use super::{
    orphans::Orphans,
    procfs::{has_signal, netns_of},
    signals::{StopSignal, is_from_terminal},
};

/// How long processes may take to exit after SIGTERM. Then they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long killed processes may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_millis(20);
/// The orphans are checked once more this long after an exit. No event reports that one has left the session, or has
/// opened a port.
const SETTLE_DELAY: Duration = Duration::from_secs(3);

/// Terminates all processes in a network namespace except this one: by SIGTERM, then by SIGKILL.
pub(super) fn terminate_all(netns: &Path) {
    for (signal, deadline) in [(Signal::TERM, STOP_TIMEOUT), (Signal::KILL, KILL_TIMEOUT)] {
        let end = Instant::now() + deadline;
        let mut signalled = Vec::new();
        loop {
            let left = processes_in(netns);
            if left.is_empty() {
                return;
            }
            for process in left.into_iter().filter(|process| !signalled.contains(process)).collect::<Vec<_>>() {
                // An error means that the process has just exited.
                let _exited = kill_process(process, signal);
                signalled.push(process);
            }
            if Instant::now() > end {
                break;
            }
            thread::sleep(INTERVAL);
        }
    }
}

fn processes_in(netns: &Path) -> Vec<Pid> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let others = names.filter_map(|name| Some((Pid::from_raw(name.parse().ok()?)?, name)));
    others
        .filter(|(process, name)| *process != getpid() && netns_of(name).is_ok_and(|other| other == netns))
        .map(|(process, _)| process)
        .collect()
}

/// Whether the daemons that an application leaves count as the application.
pub(super) enum DaemonPolicy {
    Ignore,
    Await,
    /// Daemons count, unless the function returns true after [`SETTLE_DELAY`]: the application has served in the
    /// foreground, and its ports are closed. Its daemons are then only helpers, such as Erlang's `epmd`.
    AwaitUnless(Box<dyn Fn() -> bool + Send + Sync>),
}

/// The processes of the application.
pub(super) struct ApplicationProcess {
    child: Child,
    /// The orphans that the application has left. `None` without a network namespace.
    orphans: Option<Orphans>,
    daemons: DaemonPolicy,
    pub(super) stop_signal: StopSignal,
    /// When the orphans have settled after the last exit.
    settled_at: Option<Instant>,
    /// The processes that have the stop signal. Many abort their graceful shutdown if they get it again. `None` until
    /// the application is stopped.
    signalled: Option<HashSet<Pid>>,
    /// The signals that all processes of the application have already.
    pub(super) sent_by_systemd: Vec<Signal>,
    has_warned: bool,
}

impl ApplicationProcess {
    pub(super) fn new(child: Child, orphans: Option<Orphans>, daemons: DaemonPolicy, stop_signal: StopSignal) -> Self {
        Self {
            child,
            orphans,
            daemons,
            stop_signal,
            settled_at: None,
            signalled: None,
            sent_by_systemd: Vec::new(),
            has_warned: false,
        }
    }

    /// Waits until the application has exited. The status is that of the process that was started. Cancel-safe.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        while self.child.id().is_some() {
            self.reap();
            tokio::select! {
                status = self.child.wait() => {
                    status?;
                    self.settled_at = Some(Instant::now() + SETTLE_DELAY);
                    if self.signalled.is_some() {
                        // The process has shut down on the stop signal, so what it leaves is no longer the application.
                        self.orphans = None;
                    }
                }
                () = changed(self.orphans.as_mut()) => {}
            }
        }
        let status = self.child.wait().await?;
        if status.success() {
            self.wait_for_orphans().await;
        }
        Ok(status)
    }

    async fn wait_for_orphans(&mut self) {
        while !self.processes().is_empty() {
            if self.signalled.is_some() {
                // The process that has exited may have left a successor, such as the new master of nginx.
                self.terminate();
            }
            tokio::select! {
                () = changed(self.orphans.as_mut()) => {
                    self.settled_at.get_or_insert_with(|| Instant::now() + SETTLE_DELAY);
                }
                () = reached(self.settled_at), if self.signalled.is_none() => self.settle(),
            }
        }
        if self.reap().into_iter().any(is_daemon) {
            tracing::warn!(
                "the application has exited, so its daemon is terminated: --wait-for-daemon keeps it running"
            );
        }
    }

    /// Decides [`DaemonPolicy::AwaitUnless`], and tells the user once why `meshstore run` has not exited.
    fn settle(&mut self) {
        self.settled_at = None;
        if let DaemonPolicy::AwaitUnless(has_served) = &self.daemons {
            self.daemons = if has_served() { DaemonPolicy::Ignore } else { DaemonPolicy::Await };
        }
        if !self.has_warned && !self.reap().into_iter().all(is_daemon) {
            self.has_warned = true;
            tracing::warn!("the application has exited, waiting for its child processes: SIGTERM terminates them");
        }
    }

    /// Forwards a signal to the application. A signal from the terminal has reached all its processes but the daemons.
    pub(super) fn signal(&mut self, signal: Signal) {
        for process in self.processes().into_iter().filter(|process| !is_from_terminal(signal) || is_daemon(*process)) {
            // An error means that the process has just exited.
            let _exited = kill_process(process, signal);
        }
    }

    /// Sends each process of the application the stop signal, once. A process that does not handle it gets SIGTERM.
    pub(super) fn terminate(&mut self) {
        let stop_signal = self.stop_signal.into();
        let processes = self.processes();
        let signalled = self.signalled.get_or_insert_default();
        for process in processes {
            // A blocked signal is read by `sigwait` or `signalfd`.
            let is_handled = ["SigCgt:", "SigBlk:"].iter().any(|mask| has_signal(process, mask, stop_signal));
            let signal = if is_handled { stop_signal } else { Signal::TERM };
            if signalled.insert(process) && !self.sent_by_systemd.contains(&signal) {
                let _exited = kill_process(process, signal);
            }
        }
    }

    /// The processes that are the application now, without their children.
    fn processes(&mut self) -> Vec<Pid> {
        if let Some(started) = self.started() {
            return vec![started];
        }
        let ignores_daemons = matches!(self.daemons, DaemonPolicy::Ignore);
        self.reap().into_iter().filter(|orphan| !(ignores_daemons && is_daemon(*orphan))).collect()
    }

    /// See [`Orphans::reap`].
    fn reap(&mut self) -> Vec<Pid> {
        let started = self.started();
        self.orphans.as_mut().map_or_default(|orphans| orphans.reap(started))
    }

    /// The process that was started, until it is reaped.
    fn started(&self) -> Option<Pid> {
        Pid::from_raw(self.child.id()?.try_into().ok()?)
    }
}

async fn changed(orphans: Option<&mut Orphans>) {
    match orphans {
        Some(orphans) => orphans.changed().await,
        None => pending().await,
    }
}

async fn reached(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline.into()).await,
        None => pending().await,
    }
}

/// Whether a process has left the session of this process.
fn is_daemon(process: Pid) -> bool {
    getsid(Some(unistd::Pid::from_raw(process.as_raw_pid()))) != getsid(None)
}
