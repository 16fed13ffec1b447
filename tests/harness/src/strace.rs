//! Injects faults into the syncs of a process, by strace.

use std::{
    fs,
    process::{Child, Command, Stdio},
    time::Duration,
};

use super::{
    Requirement,
    commands::{or_skip, run},
    eventually, skip,
};

/// Whether strace is installed. If it is not, the test is reported as skipped.
pub fn has_strace() -> bool {
    let found = run("strace", &["--version"]).map_err(|error| format!("{error}; `scripts/setup.sh test` installs it"));
    or_skip(Requirement::STRACE, found).is_some()
}

/// A command prefix that kills the program at its `n`th sync. The program stays a direct child of this process.
pub fn killed_at_sync(n: u32) -> [String; 8] {
    let when = format!("inject=fdatasync:signal=KILL:when={n}");
    ["strace", "-D", "-f", "-qq", "-o/dev/null", "-etrace=fdatasync", "-e", &when].map(str::to_owned)
}

/// A fault in every sync of a process, until this is dropped.
pub struct SyncFault(Child);

impl SyncFault {
    /// Makes the syncs of a process fail with the named error. If strace is missing or may not attach, it reports the
    /// skipped test and returns `None`.
    pub async fn fail(process: u32, error: &str) -> Option<Self> {
        Self::inject(&format!("error={error}"), process).await
    }

    /// Makes each sync of a process take this much longer.
    pub async fn stall(process: u32, longer: Duration) -> Option<Self> {
        Self::inject(&format!("delay_enter={}", longer.as_micros()), process).await
    }

    async fn inject(fault: &str, process: u32) -> Option<Self> {
        if !has_strace() {
            return None;
        }
        let mut command = Command::new("strace");
        command.args(["-f", "-q", "-e", "trace=fdatasync,fsync", "-e", &format!("inject=fdatasync,fsync:{fault}")]);
        command.args(["-p", &process.to_string()]);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let fault = Self(child);
        let traced = || async { is_traced(process).then_some(()) };
        let attached = tokio::time::timeout(Duration::from_mins(1), eventually("strace attaches", traced)).await;
        if attached.is_err() {
            skip(Requirement::STRACE, "it cannot attach to a process");
        }
        attached.is_ok().then_some(fault)
    }
}

impl Drop for SyncFault {
    fn drop(&mut self) {
        // Killing and waiting fail only if strace has exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Whether all threads of a process are traced.
fn is_traced(process: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return false };
    threads.flatten().all(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        status.lines().any(|line| line.strip_prefix("TracerPid:").is_some_and(|tracer| tracer.trim() != "0"))
    })
}
