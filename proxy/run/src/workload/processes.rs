//! The processes in an application's network namespace.

use std::{
    collections::{HashMap, hash_map::Entry},
    fs, io,
    iter::successors,
    path::{Path, PathBuf},
    process::ExitStatus,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::{process::Child, time::sleep};

use super::signals::{StopSignal, is_from_terminal};

/// In the environment of a command of `meshstore exec` and of its descendants, which do not count as the application.
pub(super) const EXEC_VARIABLE: &str = "MESHSTORE_EXEC";
/// How long processes may take to exit after SIGTERM. Then they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long killed processes may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_millis(20);
/// How often the orphans of an application are checked. They are no children of this process.
const ORPHAN_INTERVAL: Duration = Duration::from_millis(100);
/// How long the processes in the application's session may take to finish, after its failure or after SIGTERM.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The ID of a process's network namespace (`net:[INODE]`). `process`: its PID, or `self`.
pub(super) fn netns_of(process: &str) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/net"))
}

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
                // An error means that it has just exited.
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
    /// Unless the function still holds after the grace period: the application has served in the foreground, and its ports are closed.
    /// Its daemons are then helpers, such as Erlang's `epmd`.
    AwaitUnless(Box<dyn Fn() -> bool + Send + Sync>),
}

/// The application: the process that was started, and after that has exited, the rest of its session and the daemon that it has forked.
pub(super) struct ApplicationProcess {
    child: Child,
    /// The network namespace, while the other processes there matter.
    netns: Option<PathBuf>,
    /// The namespace holder, which is in the same namespace and session.
    holder: Option<Pid>,
    daemons: DaemonPolicy,
    pub(super) stop_signal: StopSignal,
    awaited: Vec<Pid>,
    /// When the daemons that are left get the stop signal. `None` until the application is stopped.
    next_stop: Option<Instant>,
    /// The processes that were signalled to stop, and whether each handles the stop signal.
    signalled: HashMap<Pid, bool>,
    exited_at: Option<Instant>,
    /// The deadline of the wait for the session.
    deadline: Option<Instant>,
    has_warned: bool,
    /// The signals that all of its processes have already. Many abort their graceful shutdown if they get one again.
    pub(super) sent_by_systemd: Vec<Signal>,
}

impl ApplicationProcess {
    /// `netns`: where to look for the application's orphans.
    pub(super) fn new(
        child: Child,
        netns: Option<PathBuf>,
        holder: Option<Pid>,
        daemons: DaemonPolicy,
        stop_signal: StopSignal,
    ) -> Self {
        Self {
            child,
            netns,
            holder,
            daemons,
            stop_signal,
            awaited: Vec::new(),
            next_stop: None,
            signalled: HashMap::new(),
            exited_at: None,
            deadline: None,
            has_warned: false,
            sent_by_systemd: Vec::new(),
        }
    }

    /// Waits until the application has exited. The status is that of the process that was started. Cancel-safe.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        let Some(netns) = &self.netns.clone() else { return Ok(status) };
        let grace_end = *self.exited_at.get_or_insert_with(Instant::now) + GRACE_PERIOD;
        if !status.success() {
            self.deadline = self.deadline.or(Some(grace_end));
        }
        let awaits_daemons = status.success() && self.awaits_daemons(netns, grace_end).await;
        loop {
            if awaits_daemons {
                self.stop_remaining_daemons(netns);
            }
            self.update_awaited(netns, awaits_daemons);
            if self.awaited.is_empty() {
                self.warn_of_remaining(netns, status);
                return Ok(status);
            }
            if !self.has_warned && self.deadline.is_none() && Instant::now() > grace_end {
                self.has_warned = true;
                if !self.awaited.iter().copied().all(is_detached) {
                    tracing::warn!(
                        "the application has exited, waiting for its child processes: SIGTERM terminates them"
                    );
                }
            }
            sleep(ORPHAN_INTERVAL).await;
        }
    }

    /// Whether the daemons of an application that has succeeded count as the application. Decides [`DaemonPolicy::AwaitUnless`], by `grace_end` at the latest.
    async fn awaits_daemons(&mut self, netns: &Path, grace_end: Instant) -> bool {
        if let DaemonPolicy::AwaitUnless(has_served) = &self.daemons {
            // A successor may be about to open the ports again.
            while Instant::now() < grace_end && !orphans(netns, self.holder).is_empty() && has_served() {
                sleep(ORPHAN_INTERVAL).await;
            }
            self.daemons =
                if Instant::now() >= grace_end && has_served() { DaemonPolicy::Ignore } else { DaemonPolicy::Await };
        }
        matches!(self.daemons, DaemonPolicy::Await)
    }

    /// Signals the daemons that a stopped one has left, [`STOP_TIMEOUT`] after that has exited. Until then they may be cleaning up.
    /// One that remains is a successor, such as nginx's new master.
    fn stop_remaining_daemons(&mut self, netns: &Path) {
        let is_stopping =
            |(process, is_handled): (&Pid, &bool)| is_in(*process, netns) && (*is_handled || is_detached(*process));
        if self.signalled.iter().any(is_stopping) {
            self.next_stop = Some(Instant::now() + STOP_TIMEOUT);
        } else if self.next_stop.is_some_and(|due| Instant::now() >= due) {
            self.stop(self.recipients(false));
        }
    }

    /// Finds the orphans that still count as the application. It scans all processes only when the known ones have exited.
    fn update_awaited(&mut self, netns: &Path, awaits_daemons: bool) {
        let awaits_session = self.deadline.is_none_or(|deadline| Instant::now() < deadline);
        // A successor in the session, such as gunicorn's new master after SIGUSR2, may take as long as the application to stop.
        let is_successor = |process: &Pid| awaits_daemons && self.signalled.get(process) == Some(&true);
        let is_awaited = |process: &Pid| {
            if is_detached(*process) { awaits_daemons } else { awaits_session || is_successor(process) }
        };
        self.awaited.retain(|process| is_in(*process, netns) && is_awaited(process));
        if self.awaited.is_empty() {
            self.awaited = orphans(netns, self.holder).into_iter().filter(is_awaited).collect();
        }
    }

    /// Warns of the processes that are terminated with the namespace, and that the user may have expected to continue.
    fn warn_of_remaining(&self, netns: &Path, status: ExitStatus) {
        if status.success() && orphans(netns, self.holder).into_iter().any(is_detached) {
            tracing::warn!(
                "the application has exited, so its daemon is terminated: --wait-for-daemon keeps it running"
            );
        }
        if processes_in(netns).into_iter().any(|process| is_from_exec(process, netns)) {
            tracing::warn!("the application has exited, so the processes of 'meshstore exec' are terminated");
        }
    }

    /// Forwards a signal to the application, or to its orphans. Skips those that have received it from the terminal.
    pub(super) fn signal(&self, signal: Signal) {
        for process in self.recipients(!is_from_terminal(signal)) {
            // An error means that it has just exited.
            let _exited = kill_process(process, signal);
        }
    }

    fn recipients(&self, includes_session: bool) -> Vec<Pid> {
        let child = self.child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let left = self.netns.iter().filter(|_| child.is_none()).flat_map(|netns| orphans(netns, self.holder));
        let (daemons, session): (Vec<_>, Vec<_>) = left.partition(|process| is_detached(*process));
        let attached = child.into_iter().chain(without_children(&session)).filter(|_| includes_session);
        attached.chain(without_children(&daemons)).collect()
    }

    /// Sends each process the stop signal, once. One that does not handle that gets SIGTERM.
    fn stop(&mut self, processes: Vec<Pid>) {
        self.next_stop = Some(Instant::now() + STOP_TIMEOUT);
        let signal = self.stop_signal.into();
        let sent = std::mem::take(&mut self.sent_by_systemd);
        for process in processes {
            let Entry::Vacant(entry) = self.signalled.entry(process) else { continue };
            // A blocked signal is read by `sigwait` or `signalfd`.
            let is_handled = *entry.insert(["SigCgt:", "SigBlk:"].iter().any(|mask| has_signal(process, mask, signal)));
            let signal = if is_handled { signal } else { Signal::TERM };
            if !sent.contains(&signal) {
                let _exited = kill_process(process, signal);
            }
        }
    }

    /// Stops the application. The orphans of a foreground application then do not count as the application.
    pub(super) fn terminate(&mut self) {
        self.stop(self.recipients(true));
        self.deadline = self.deadline.or(Some(Instant::now() + GRACE_PERIOD));
        if self.child.id().is_some() {
            self.netns = None;
        }
    }
}

/// The processes that the application has left in its network namespace.
fn orphans(netns: &Path, holder: Option<Pid>) -> Vec<Pid> {
    processes_in(netns)
        .into_iter()
        .filter(|process| Some(*process) != holder && !is_from_exec(*process, netns))
        .collect()
}

/// Its ancestors in the namespace count too, since `su` and `sudo` clear the environment.
fn is_from_exec(process: Pid, netns: &Path) -> bool {
    let prefix = format!("{EXEC_VARIABLE}=");
    let has_variable = |process: Pid| {
        let environment = fs::read(format!("/proc/{}/environ", process.as_raw_nonzero())).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|variable| variable.starts_with(prefix.as_bytes()))
    };
    successors(Some(process), |child| parent_of(*child).filter(|parent| is_in(*parent, netns))).any(has_variable)
}

fn is_in(process: Pid, netns: &Path) -> bool {
    netns_of(&process.as_raw_nonzero().to_string()).is_ok_and(|other| other == netns)
}

/// Whether a process has left our session, as a daemon does.
fn is_detached(process: Pid) -> bool {
    status_field(process, "NSsid:").is_some_and(|session| Some(session) != status_field(getpid(), "NSsid:"))
}

fn without_children(processes: &[Pid]) -> Vec<Pid> {
    let is_top = |process: &Pid| parent_of(*process).is_none_or(|parent| !processes.contains(&parent));
    processes.iter().copied().filter(is_top).collect()
}

fn parent_of(process: Pid) -> Option<Pid> {
    Pid::from_raw(status_field(process, "PPid:")?.parse().ok()?)
}

/// Whether a signal is in one of the masks of `/proc/PID/status`.
pub(super) fn has_signal(process: Pid, mask: &str, signal: Signal) -> bool {
    let mask = status_field(process, mask).and_then(|mask| u64::from_str_radix(&mask, 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

/// The first value of a field of `/proc/PID/status`. It also has sessions and groups whose leader is in another PID namespace, whose ID is 0 here.
fn status_field(process: Pid, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero())).ok()?;
    Some(status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.to_owned())
}
