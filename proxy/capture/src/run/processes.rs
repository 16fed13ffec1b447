//! The processes in a program's network namespace.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::ExitStatus,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::{process::Child, time::sleep};

use super::signals::is_from_terminal;

/// How long processes may take to exit after SIGTERM. Then they are killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// How long killed processes may take to exit.
const KILL_DEADLINE: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_millis(20);
/// How often a daemon is checked, which is no child of this process.
const DAEMON_INTERVAL: Duration = Duration::from_millis(100);

/// The identity of a process's network namespace. `process`: its PID, or `self`.
pub(super) fn netns_of(process: &str) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/net"))
}

/// Terminates all processes in a network namespace except this one: by SIGTERM, then by SIGKILL.
pub(super) fn terminate_all(netns: &Path) {
    for (signal, deadline) in [(Signal::TERM, STOP_DEADLINE), (Signal::KILL, KILL_DEADLINE)] {
        let end = Instant::now() + deadline;
        let mut signalled = Vec::new();
        loop {
            let left = members(netns);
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

fn members(netns: &Path) -> Vec<Pid> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let others = names.filter_map(|name| Some((Pid::from_raw(name.parse().ok()?)?, name)));
    others
        .filter(|(process, name)| *process != getpid() && netns_of(name).is_ok_and(|other| other == netns))
        .map(|(process, _)| process)
        .collect()
}

/// The program: the process that was started, and after that has exited, the daemon that it has forked.
pub(super) struct ProgramProcess {
    child: Child,
    /// The network namespace, while a daemon there matters.
    netns: Option<PathBuf>,
    /// Whether a daemon counts as the program.
    waits_for_daemon: bool,
    daemons: Vec<Pid>,
}

impl ProgramProcess {
    /// `netns`: where to look for a daemon.
    pub(super) fn new(child: Child, netns: Option<PathBuf>, waits_for_daemon: bool) -> Self {
        Self { child, netns, waits_for_daemon, daemons: Vec::new() }
    }

    /// Waits until the program has exited. A daemon's status is unknown, so it is that of its parent. Cancel-safe.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        let Some(netns) = self.netns.as_ref().filter(|_| status.success()) else { return Ok(status) };
        if !self.waits_for_daemon {
            if !daemons(netns).is_empty() {
                tracing::warn!(
                    "the program has exited, so its daemon is terminated: --wait-for-daemon keeps it running"
                );
            }
            return Ok(status);
        }
        loop {
            // A parent may exit before its child has called `setsid`.
            sleep(DAEMON_INTERVAL).await;
            self.daemons.retain(|daemon| is_in(*daemon, netns));
            if self.daemons.is_empty() {
                self.daemons = daemons(netns);
            }
            if self.daemons.is_empty() {
                return Ok(status);
            }
        }
    }

    /// Sends a signal, unless the program has exited, or has received it from the terminal.
    pub(super) fn signal(&self, signal: Signal) {
        let child = self.child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let daemons = self.netns.iter().filter(|_| child.is_none()).flat_map(|netns| daemons(netns));
        for process in child.filter(|_| !is_from_terminal(signal)).into_iter().chain(daemons) {
            // An error means that it has just exited.
            let _exited = kill_process(process, signal);
        }
    }

    /// Sends SIGTERM. The orphans of a foreground program then do not count as daemons.
    pub(super) fn terminate(&mut self) {
        self.signal(Signal::TERM);
        if self.child.id().is_some() {
            self.netns = None;
        }
    }
}

fn is_in(process: Pid, netns: &Path) -> bool {
    netns_of(&process.as_raw_nonzero().to_string()).is_ok_and(|other| other == netns)
}

/// The processes of a namespace that have left our session, without their children.
fn daemons(netns: &Path) -> Vec<Pid> {
    let mut detached = members(netns);
    let session = status_field(getpid(), "NSsid:");
    detached.retain(|process| status_field(*process, "NSsid:").is_some_and(|other| Some(other) != session));
    let is_top = |process: &Pid| parent_of(*process).is_none_or(|parent| !detached.contains(&parent));
    detached.iter().copied().filter(is_top).collect()
}

fn parent_of(process: Pid) -> Option<Pid> {
    Pid::from_raw(status_field(process, "PPid:")?.parse().ok()?)
}

/// The first value of a field of `/proc/PID/status`. It also has sessions and groups whose leader is in another PID namespace, whose ID is 0 here.
pub(super) fn status_field(process: Pid, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero())).ok()?;
    Some(status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.to_owned())
}
