//! A process of the demo: this same binary with other arguments.
//!
//! Owns: the child process and its log file.
//!
//! - A child has its own process group. So Ctrl-C only reaches the demo, which stops its children in order.
//! - A child stops when the demo exits, even by SIGKILL: see [`exit_with_parent`].

use std::{
    ffi::OsString,
    fs::{File, OpenOptions},
    io::{Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    process::{ExitStatus, Output, Stdio},
    time::Duration,
};

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};
use tasks::exit_with_parent;
use tokio::process::{Child, ChildStdin, Command};

/// Timeout of a graceful shutdown.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How much of the log of a failed process is printed.
const TAIL_BYTES: u64 = 2_000;

/// Arguments of this binary, and a name for the process.
#[derive(Clone, Debug)]
pub(crate) struct CommandLine {
    /// The name in messages, and of the log file.
    pub(crate) name: String,
    /// Arguments after the program's name.
    arguments: Vec<OsString>,
}

impl CommandLine {
    pub(crate) fn new(name: impl Into<String>, args: &[&str]) -> Self {
        Self { name: name.into(), arguments: args.iter().map(OsString::from).collect() }
    }

    pub(crate) fn flag(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.arguments.extend([format!("--{name}").into(), value.into()]);
        self
    }

    fn command(&self) -> anyhow::Result<Command> {
        let mut command = Command::new(std::env::current_exe().context("cannot find the path of this binary")?);
        command.args(&self.arguments);
        Ok(command)
    }

    /// Runs the command and returns its standard output. If it fails, the error has its standard error.
    pub(crate) async fn run(&self) -> anyhow::Result<String> {
        let output = self.output().await?;
        if !output.status.success() {
            bail!("{} failed: {}", self.name, String::from_utf8_lossy(&output.stderr).trim_end());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs the command, and returns its exit code and its output.
    pub(crate) async fn output(&self) -> anyhow::Result<Output> {
        let mut command = self.command()?;
        command.stdin(Stdio::null()).kill_on_drop(true);
        command.output().await.with_context(|| format!("cannot run {}", self.name))
    }
}

/// A running child.
#[derive(Debug)]
pub(crate) struct Process {
    /// The name in messages.
    pub(crate) name: String,
    log: PathBuf,
    child: Child,
    /// The child's standard input, which is never written to. The child stops when it closes.
    _stdin: Option<ChildStdin>,
}

impl Process {
    /// Starts a process. Its output is appended to `LOGS/NAME.log`.
    pub(crate) fn start(command_line: &CommandLine, logs: &Path) -> anyhow::Result<Self> {
        let log = logs.join(format!("{}.log", command_line.name));
        let output = OpenOptions::new().create(true).append(true).open(&log);
        let output = output.with_context(|| format!("cannot write {}", log.display()))?;
        let mut command = command_line.command()?;
        command
            .env(exit_with_parent::VARIABLE, exit_with_parent::STDIN)
            .stdin(Stdio::piped())
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("cannot start {}", command_line.name))?;
        // The standard input is taken out of the child, because `Child::wait` would close it, which stops the child.
        let stdin = child.stdin.take();
        Ok(Self { name: command_line.name.clone(), log, child, _stdin: stdin })
    }

    /// Waits until the process exits. Cancel safe.
    pub(crate) async fn exited(&mut self) -> anyhow::Result<ExitStatus> {
        self.child.wait().await.with_context(|| format!("cannot wait for {}", self.name))
    }

    /// Sends SIGTERM and waits. Kills the process after [`STOP_GRACE_PERIOD`].
    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        let id = self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        if let Some(id) = id {
            // An error means that it has exited already.
            let _ = kill_process(id, Signal::TERM);
        }
        match tokio::time::timeout(STOP_GRACE_PERIOD, self.child.wait()).await {
            Ok(_) => Ok(()),
            Err(_) => self.kill().await,
        }
    }

    /// Sends SIGKILL and waits.
    pub(crate) async fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill().await.with_context(|| format!("cannot kill {}", self.name))
    }

    /// The tail of the process's log, for an error message.
    pub(crate) fn log_tail(&self) -> String {
        tail(&self.log).unwrap_or_default()
    }
}

fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
