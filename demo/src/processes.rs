//! All running processes of the demo.
//!
//! - If a process exits unexpectedly, the tour fails immediately, and prints the tail of its log. The demo without a
//!   tour only needs the server.
//! - The first process is the server, which the others need. It stops last.

use std::{future::Future, path::PathBuf, process::ExitStatus};

use anyhow::{Context, anyhow};
use futures_util::future::{join_all, select_all};

use super::process::{CommandLine, Process};

/// The running processes, in the order of their start.
#[derive(Debug)]
pub(crate) struct Processes {
    logs: PathBuf,
    processes: Vec<Process>,
}

impl Processes {
    /// Creates an empty list of processes, whose log files go into the directory `logs`.
    pub(crate) fn new(logs: PathBuf) -> Self {
        Self { logs, processes: Vec::new() }
    }

    /// Starts a process.
    pub(crate) fn start(&mut self, command: &CommandLine) -> anyhow::Result<()> {
        self.processes.push(Process::start(command, &self.logs)?);
        Ok(())
    }

    /// Runs `work`, and fails as soon as a process exits unexpectedly.
    pub(crate) async fn watch<T>(&mut self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        tokio::select! {
            done = work => done,
            (index, status) = self.first_exit() => Err(self.report(index, status)),
        }
    }

    /// Waits until a process other than the server exits unexpectedly. Returns its name, and stops tracking it.
    ///
    /// # Errors
    /// If the server exited.
    pub(crate) async fn next_exit(&mut self) -> anyhow::Result<String> {
        match self.first_exit().await {
            (0, status) => Err(self.report(0, status)),
            (index, _) => Ok(self.processes.remove(index).name),
        }
    }

    /// The index of the first process that exits, and its status. Cancel safe.
    async fn first_exit(&mut self) -> (usize, anyhow::Result<ExitStatus>) {
        if self.processes.is_empty() {
            return std::future::pending().await;
        }
        let exits = self.processes.iter_mut().map(|process| Box::pin(process.exited()));
        let (status, index, _) = select_all(exits).await;
        (index, status)
    }

    fn report(&self, index: usize, status: anyhow::Result<ExitStatus>) -> anyhow::Error {
        let process = &self.processes[index];
        let log = process.log_tail();
        status.map_or_else(
            |error| error,
            |status| anyhow!("{} exited unexpectedly ({status}). The end of its log:\n{log}", process.name),
        )
    }

    /// Kills a process with SIGKILL, and stops tracking it.
    pub(crate) async fn kill(&mut self, name: &str) -> anyhow::Result<()> {
        let index = self.processes.iter().position(|process| process.name == name);
        self.processes.remove(index.with_context(|| format!("{name} is not running"))?).kill().await
    }

    /// Kills the first process with SIGKILL, like a crash.
    pub(crate) async fn kill_first(&mut self) -> anyhow::Result<()> {
        self.processes.first_mut().context("no process is running")?.kill().await
    }

    /// Restarts the first process after [`Self::kill_first`].
    pub(crate) fn restart_first(&mut self, command: &CommandLine) -> anyhow::Result<()> {
        let first = self.processes.first_mut().context("no process is running")?;
        *first = Process::start(command, &self.logs)?;
        Ok(())
    }

    /// Stops all processes. Returns the first error, after it has tried all.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        let Some((first, others)) = self.processes.split_first_mut() else {
            return Ok(());
        };
        let stopped = join_all(others.iter_mut().map(Process::stop)).await;
        let first = first.stop().await;
        stopped.into_iter().collect::<anyhow::Result<()>>().and(first)
    }
}
