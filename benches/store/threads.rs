//! The clients' threads.

use std::thread;

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// One thread for each core, each with its own runtime. Requests of one thread on a connection go out in one write.
pub(crate) struct Threads(Vec<Thread>);

struct Thread {
    runtime: Handle,
    /// Dropping this stops the thread.
    _running: oneshot::Sender<()>,
}

impl Threads {
    pub(crate) fn start() -> anyhow::Result<Self> {
        let count = thread::available_parallelism().map_or(1, usize::from);
        (0..count).map(|_| Thread::start()).collect::<Result<_, _>>().map(Self)
    }

    /// The thread of a connection.
    pub(crate) fn of(&self, connection: usize) -> &Handle {
        &self.0[connection % self.0.len()].runtime
    }
}

impl Thread {
    fn start() -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (running, stopped) = oneshot::channel();
        let handle = runtime.handle().clone();
        thread::spawn(move || runtime.block_on(stopped).ok());
        Ok(Self { runtime: handle, _running: running })
    }
}
