//! The thread of the Raft log.
//!
//! Owns: one thread with its own runtime, for the member's tasks and its peer port.
//!
//! - A log entry passes through several of these tasks. On one thread, that wakes no other thread.

use std::thread::{self, JoinHandle};

use tokio::{
    runtime::{self, Handle},
    sync::oneshot,
};

/// Runs the tasks that are spawned on `runtime`. Dropping it cancels them, and waits for the thread to exit.
pub(super) struct RaftThread {
    pub(super) runtime: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl RaftThread {
    pub(super) fn start() -> anyhow::Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        // Nothing is ever sent: the thread exits when `stop` is dropped.
        let body = move || drop(runtime.block_on(stopped));
        let thread = thread::Builder::new().name("raft".to_owned()).spawn(body)?;
        Ok(Self { runtime: handle, stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for RaftThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        // An error means that the thread panicked, which was logged.
        drop(self.thread.take().map(JoinHandle::join));
    }
}
