//! The worker threads, which carry all traffic. Each has a runtime of its own.
//!
//! - A connection stays on the worker that accepted it, and so do the connections to endpoints that it uses.
//! - A worker owns every task that its connections start. Dropping its runtime ends them.

use std::{io, sync::Arc, thread, time::Duration};

use arc_swap::ArcSwap;
use tls::Credentials;
use tokio::{runtime, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    ads::{AwaitedHosts, Snapshot},
    capture::Captured,
    http::MirrorBudget,
    resolve::RequestedHosts,
    settings::Limits,
    telemetry::Telemetry,
};

/// The state that all workers share.
pub(crate) struct Shared {
    pub(crate) snapshot: ArcSwap<Snapshot>,
    pub(crate) awaited_hosts: AwaitedHosts,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) credentials: Credentials,
    /// Client connections of all listeners.
    pub(crate) connections: Arc<net::ConnectionTable>,
    pub(crate) limits: Limits,
    pub(crate) mirrors: MirrorBudget,
    /// Hosts outside of the mesh.
    pub(crate) requested_hosts: RequestedHosts,
    /// This proxy's SPIFFE ID.
    pub(crate) own_id: String,
    /// The program's network, if it has one of its own.
    pub(crate) captured: Option<Arc<Captured>>,
}

/// A thread and its runtime.
pub(crate) struct Worker {
    pub(crate) runtime: runtime::Handle,
    /// Client connections.
    pub(crate) connections: TaskTracker,
    thread: Option<thread::JoinHandle<()>>,
}

/// All workers.
pub(crate) struct Workers {
    pub(crate) all: Vec<Worker>,
    stop: CancellationToken,
}

impl Workers {
    pub(crate) fn start(count: usize) -> io::Result<Self> {
        let stop = CancellationToken::new();
        let all = (0..count).map(|index| Worker::start(index, stop.clone())).collect::<io::Result<_>>()?;
        Ok(Self { all, stop })
    }

    /// Waits until all connections have finished, at most for `limit`. Returns the number of the others.
    pub(crate) async fn finish(&self, limit: Duration) -> usize {
        let finished = async {
            for worker in &self.all {
                worker.connections.close();
                worker.connections.wait().await;
            }
        };
        match timeout(limit, finished).await {
            Ok(()) => 0,
            Err(_) => self.all.iter().map(|worker| worker.connections.len()).sum(),
        }
    }

    /// Closes all connections and ends the threads.
    pub(crate) async fn stop(mut self) {
        self.stop.cancel();
        let threads: Vec<_> = self.all.iter_mut().filter_map(|worker| worker.thread.take()).collect();
        let joined = tokio::task::spawn_blocking(move || threads.into_iter().all(|thread| thread.join().is_ok())).await;
        if !joined.unwrap_or(false) {
            tracing::error!("a worker thread panicked");
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Worker {
    fn start(index: usize, stop: CancellationToken) -> io::Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let thread = thread::Builder::new()
            .name(format!("proxy-{index}"))
            .spawn(move || runtime.block_on(stop.cancelled_owned()))?;
        Ok(Self { runtime: handle, connections: TaskTracker::new(), thread: Some(thread) })
    }
}
