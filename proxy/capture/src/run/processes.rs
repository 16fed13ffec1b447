//! The processes in a program's network namespace.

use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::process::Child;

/// How long processes may take to exit after SIGTERM. Then they are killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// How long killed processes may take to disappear.
const KILL_DEADLINE: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_millis(20);

/// The identity of a process's network namespace. `process`: its PID, or `self`.
pub(super) fn network_of(process: &str) -> std::io::Result<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/net"))
}

/// Terminates all processes in a network namespace except this one: by SIGTERM, then by SIGKILL.
pub(super) fn terminate_all(network: &Path) {
    for (signal, deadline) in [(Signal::TERM, STOP_DEADLINE), (Signal::KILL, KILL_DEADLINE)] {
        let end = Instant::now() + deadline;
        let mut signalled = Vec::new();
        loop {
            let left = members(network);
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

fn members(network: &Path) -> Vec<Pid> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let others = names.filter_map(|name| Some((Pid::from_raw(name.parse().ok()?)?, name)));
    others
        .filter(|(process, name)| *process != getpid() && network_of(name).is_ok_and(|other| other == network))
        .map(|(process, _)| process)
        .collect()
}

/// Sends a signal to a child, unless it has exited.
pub(super) fn signal(child: &Child, signal: Signal) {
    if let Some(process) = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw) {
        // An error means that it has just exited.
        let _exited = kill_process(process, signal);
    }
}
