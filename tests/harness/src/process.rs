//! A child process. It is killed on drop, and its log is printed if the test fails.

use std::{
    ffi::OsStr,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
};

use rustix::process::{Pid, Signal};

/// Bytes of the log that a failed test prints.
const TAIL_BYTES: usize = 4_000;

pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `program`. Its output replaces the file `FOLDER/NAME.log`.
    pub fn start<A: AsRef<OsStr>>(
        name: &str,
        program: impl AsRef<OsStr>,
        arguments: impl IntoIterator<Item = A>,
        folder: &Path,
    ) -> Self {
        let log = folder.join(format!("{name}.log"));
        let output = File::create(&log).unwrap();
        let mut command = Command::new(program.as_ref());
        command.args(arguments).stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Self { child, log }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits until it exits.
    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }

    /// The exit status, if it has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends a signal. Has no effect if the process has exited.
    pub fn signal(&self, signal: Signal) {
        // The kernel keeps an exited child until it is waited for, so this does not fail.
        rustix::process::kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// SIGKILL. Waits until the process has exited.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Its output so far.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let started = children(self.child.id());
        // Both fail only if the process has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        // An Envoy of a killed proxy would go on.
        for child in started {
            let _ = rustix::process::kill_process(child, Signal::KILL);
        }
        if thread::panicking() {
            let log = self.log();
            let start = log.floor_char_boundary(log.len().saturating_sub(TAIL_BYTES));
            eprintln!("---- end of {}:\n{}", self.log.display(), &log[start..]);
        }
    }
}

/// The processes that all threads of a process have started. Empty on systems without `/proc`.
fn children(id: u32) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{id}/task")).into_iter().flatten().flatten();
    let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    lists
        .flat_map(|list| list.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)).collect::<Vec<_>>())
        .collect()
}
