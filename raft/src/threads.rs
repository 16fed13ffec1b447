//! The member's own threads: the log's writer and the apply thread.
//!
//! - In a simulation they are tasks of the member's runtime instead, so that everything runs on one thread.
//! - They exit when their queue is closed or when this is dropped, which waits for them. RocksDB's files are closed by
//!   the last thread that holds them. If the process exited during that, RocksDB's own static destructors would run
//!   first, and it would abort.

use std::thread::{self, Builder};

use engine::ExecutionMode;
use tokio::{runtime::Handle, sync::mpsc};
use tokio_util::sync::CancellationToken;

use crate::{RaftError, fatal::Fatal};

/// The running threads. Dropping this stops them after their current work, and waits.
pub(crate) struct Threads {
    execution_mode: ExecutionMode,
    handles: Vec<thread::JoinHandle<()>>,
    /// The tasks that replace the threads in a simulation.
    tasks: Vec<tokio::task::JoinHandle<()>>,
    stop: CancellationToken,
}

/// How a thread gets its next work item, until shutdown.
#[derive(Default)]
pub(crate) struct WorkLoop {
    stop: CancellationToken,
}

impl WorkLoop {
    /// The next request. `None` when the queue is closed or the thread must exit.
    pub(crate) async fn next<T>(&self, queue: &mut mpsc::Receiver<T>) -> Option<T> {
        self.stop.run_until_cancelled(queue.recv()).await.flatten()
    }
}

impl Threads {
    pub(crate) fn new(execution_mode: ExecutionMode) -> Self {
        Self { execution_mode, handles: Vec::new(), tasks: Vec::new(), stop: CancellationToken::new() }
    }

    /// Starts a thread for `body`, which may block it. If it panics, the member stops. Must be called in the member's
    /// runtime.
    pub(crate) fn start<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        name: &'static str,
        fatal: Fatal,
        body: impl FnOnce(WorkLoop) -> F,
    ) -> Result<(), RaftError> {
        let guarded = fatal.guard(name, body(WorkLoop { stop: self.stop.clone() }));
        match self.execution_mode {
            ExecutionMode::Threads => {
                let runtime = Handle::current();
                let spawned = Builder::new().name(name.to_owned()).spawn(move || runtime.block_on(guarded));
                let no_thread = |error| RaftError::Stopped { reason: format!("no thread for {name}: {error}") };
                self.handles.push(spawned.map_err(no_thread)?);
            }
            ExecutionMode::SingleThread => self.tasks.push(tokio::spawn(guarded)),
        }
        Ok(())
    }

    /// Waits until the threads have exited by themselves.
    pub(crate) async fn join(mut self) {
        let handles = std::mem::take(&mut self.handles);
        drop(self.execution_mode.run_blocking(|| join(handles)).await);
        for task in std::mem::take(&mut self.tasks) {
            drop(task.await);
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop.cancel();
        join(std::mem::take(&mut self.handles));
    }
}

/// Waits for the threads. Each catches its own panics, so joining it cannot fail.
fn join(handles: Vec<thread::JoinHandle<()>>) {
    let others = handles.into_iter().filter(|handle| handle.thread().id() != thread::current().id());
    others.for_each(|handle| drop(handle.join()));
}
