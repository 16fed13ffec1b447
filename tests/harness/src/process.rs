//! A child process. It is killed on drop, and the test fails if it has logged a panic.

use std::{
    ffi::{OsStr, OsString},
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
};

use rustix::process::{Pid, Signal};

use super::log::{Log, assert_no_panic_below};

/// A running program, with its [`Log`].
pub struct Process {
    pub(crate) name: String,
    child: Child,
    log: Log,
    /// The directory of a demo, whose processes have log files of their own.
    demo: Option<PathBuf>,
}

impl Process {
    /// Starts `program`. Its output replaces the file `DIR/NAME.log`.
    pub fn start<A: AsRef<OsStr>>(
        name: &str,
        program: impl AsRef<OsStr>,
        arguments: impl IntoIterator<Item = A>,
        dir: &Path,
    ) -> Self {
        let arguments: Vec<OsString> = arguments.into_iter().map(|word| word.as_ref().to_owned()).collect();
        let demo = arguments.iter().skip_while(|word| *word != "demo").skip_while(|word| *word != "--dir").nth(1);
        let log = Log::create(dir.join(format!("{name}.log")));
        let mut command = Command::new(program.as_ref());
        command.envs(crate::commands::NO_CONTEXTS);
        command.args(&arguments).stdin(Stdio::null()).stdout(log.stdio()).stderr(log.stdio());
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Self { name: name.to_owned(), child, log, demo: demo.map(PathBuf::from) }
    }

    /// Allows the process to log panics, for a test that injects one.
    #[must_use]
    pub fn expecting_panic(mut self) -> Self {
        self.log.expect_panic();
        self
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the process exits.
    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }

    /// The exit status, if it has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Sends SIGTERM to the process.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends a signal. Has no effect if the process has exited.
    pub fn signal(&self, signal: Signal) {
        // An exited child stays a zombie until it is reaped, so this does not fail.
        rustix::process::kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Kills the process with SIGKILL, and waits until it has exited.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// The output of the process so far.
    pub fn log(&self) -> String {
        self.log.text()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let started = children(self.child.id());
        // Killing and waiting fail only if the process has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The children are killed too, because the Envoy of a killed proxy would keep running.
        for child in started {
            let _ = rustix::process::kill_process(child, Signal::KILL);
        }
        if let Some(dir) = self.demo.as_ref().filter(|_| !thread::panicking()) {
            assert_no_panic_below(dir);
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
