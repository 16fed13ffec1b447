//! Runs seeds, each in a process of its own.

use std::{
    process::Command,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

/// A finished run.
pub(crate) struct RunResult {
    pub(crate) passed: bool,
    /// The standard output of the run.
    pub(crate) stdout: String,
}

/// Runs a seed, with or without an injected bug. With a log filter, the logs go to standard error.
pub(crate) fn run(seed: u64, bug: Option<&str>, log: Option<&str>) -> RunResult {
    let mut command = Command::new(env!("CARGO_BIN_EXE_meshstore-sim"));
    command.arg(seed.to_string()).args(bug).env_remove("RUST_LOG");
    if let Some(log) = log {
        command.env("RUST_LOG", log).stderr(std::process::Stdio::inherit());
    }
    let output = command.output().expect("the simulation is built with its tests");
    let mut stdout = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
    if !output.status.success() && log.is_none() {
        stdout.push_str(&String::from_utf8_lossy(&output.stderr));
        if stdout.is_empty() {
            // A run that fails without any output was killed by another process.
            stdout = format!("seed {seed}: {}", output.status);
        }
    }
    RunResult { passed: output.status.success(), stdout }
}

/// Runs `work` for each item, on all cores, and returns the results in order.
pub(crate) fn in_parallel<T: Sync, R: Send>(all: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(one) = all.get(at) else { return };
                    let result = work(one);
                    done.lock().expect("no panic").push((at, result));
                }
            });
        }
    });
    let mut done = done.into_inner().expect("no panic");
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}
