//! Detects when a long-running task panics or returns early.
//!
//! Each way to spawn a task first boxes the future. Otherwise each type of future would get its own copy of tokio's
//! code for tasks, which is slow to compile.

use std::{
    any::Any,
    collections::BTreeMap,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{sync::SetOnce, task::JoinHandle, time::Instant};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use types::prometheus::Exposition;

use crate::Backoff;

/// The delays before a task is restarted.
const RESTART: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// A task has exited although its group was not stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskFailure {
    /// The task panicked.
    #[error("task {task} panicked: {message}")]
    Panicked {
        /// The name of the task.
        task: &'static str,
        /// The message of the panic.
        message: String,
    },
    /// The task returned an error.
    #[error("task {task} failed: {message}")]
    Failed {
        /// The name of the task.
        task: &'static str,
        /// The error, with its causes.
        message: String,
    },
    /// The task returned early, without an error.
    #[error("task {0} exited early")]
    Exited(&'static str),
}

/// The long-running tasks of one process. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Supervisor {
    /// The status of the tasks, by name. Names are constants, so this table and the metrics are bounded.
    tasks: Arc<Mutex<BTreeMap<&'static str, TaskStatus>>>,
    fatal: Arc<SetOnce<TaskFailure>>,
}

/// The state of all tasks with one name.
#[derive(Debug, Default)]
struct TaskStatus {
    failures: u64,
    /// The tasks that have failed, and have not been restarted.
    down: usize,
}

impl Supervisor {
    /// Tasks that run until `stop` is cancelled.
    pub fn group(&self, stop: CancellationToken) -> TaskGroup {
        TaskGroup { supervisor: self.clone(), stop, tracker: TaskTracker::new() }
    }

    /// Runs a [restarting](TaskGroup::spawn_restarting) task that belongs to one value, such as an endpoint, until the
    /// guard is dropped.
    pub fn spawn_guarded<F>(&self, name: &'static str, start: impl FnMut() -> F + Send + 'static) -> DropGuard
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let stop = CancellationToken::new();
        self.group(stop.clone()).spawn_restarting(name, start);
        stop.drop_guard()
    }

    /// Waits until a task has failed that cannot be restarted. The caller then shuts the process down, with this error.
    pub async fn fatal(&self) -> TaskFailure {
        self.fatal.wait().await.clone()
    }

    /// The names of the tasks that have failed and are not running again yet. The process is healthy only without any.
    pub fn down(&self) -> Vec<&'static str> {
        self.tasks.lock().iter().filter(|(_, status)| status.down > 0).map(|(name, _)| *name).collect()
    }

    /// Writes `meshstore_task_up` and `meshstore_task_failures_total`.
    pub fn write_metrics(&self, exposition: &mut Exposition) {
        let tasks = self.tasks.lock();
        let mut up =
            exposition.gauge("meshstore_task_up", "0 while a long-running task is down after a failure, else 1.");
        for (name, status) in tasks.iter() {
            up.with(&[("task", name)], u8::from(status.down == 0));
        }
        let help = "Times that a long-running task panicked or exited early.";
        let mut failures = exposition.counter("meshstore_task_failures_total", help);
        for (name, status) in tasks.iter() {
            failures.with(&[("task", name)], status.failures);
        }
    }

    fn update(&self, name: &'static str, change: impl FnOnce(&mut TaskStatus)) {
        change(self.tasks.lock().entry(name).or_default());
    }
}

/// Supervised tasks that stop together. Clones share them. All `spawn` methods must be called in a tokio runtime.
#[derive(Clone, Debug)]
pub struct TaskGroup {
    supervisor: Supervisor,
    stop: CancellationToken,
    tracker: TaskTracker,
}

impl TaskGroup {
    /// Is cancelled when the group's tasks have to stop.
    pub fn stop_token(&self) -> &CancellationToken {
        &self.stop
    }

    /// Runs a task without which the process must not continue: its failure is [fatal](Supervisor::fatal). It is
    /// dropped when the group stops.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(task));
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.spawn_graceful(name, self.stop.clone().run_until_cancelled_owned(task));
    }

    /// Runs a task whose failure is fatal, and that has work to finish when the group stops. It watches the
    /// [stop token](Self::stop_token) itself, and is never dropped. The handle yields its output, or `None` on a panic.
    pub fn spawn_graceful<T: Send + 'static>(
        &self,
        name: &'static str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        // Each async function that wraps a future reserves room for further copies of it, on the heap and on the stack.
        self.spawn_graceful_boxed(name, Box::pin(task))
    }

    fn spawn_graceful_boxed<T: Send + 'static>(
        &self,
        name: &'static str,
        task: BoxFuture<'static, T>,
    ) -> JoinHandle<Option<T>> {
        let group = self.clone();
        self.supervisor.update(name, |_| ());
        self.tracker.spawn(async move {
            let (output, failure) = group.run(name, task).await;
            if let Some(failure) = failure {
                // Later failures usually follow from the first.
                let _first_wins = group.supervisor.fatal.set(failure);
            }
            output
        })
    }

    /// Like [`spawn_graceful`](Self::spawn_graceful), for a task whose error is the reason of the fatal failure.
    pub fn spawn_fallible<E: fmt::Display>(
        &self,
        name: &'static str,
        task: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let fatal = Arc::clone(&self.supervisor.fatal);
        self.spawn_graceful(name, async move {
            if let Err(error) = task.await {
                let _first_wins = fatal.set(TaskFailure::Failed { task: name, message: format!("{error:#}") });
            }
        });
    }

    /// Runs the future that `start` makes, and a new one after each failure, with backoff. For tasks whose state
    /// survives a panic, and whose absence for a while harms no traffic. The task is dropped when the group stops.
    pub fn spawn_restarting<F>(&self, name: &'static str, mut start: impl FnMut() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_restarting_boxed(name, Box::new(move || Box::pin(start())));
    }

    fn spawn_restarting_boxed(&self, name: &'static str, mut start: Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>) {
        let group = self.clone();
        self.supervisor.update(name, |_| ());
        self.tracker.spawn(async move {
            let mut backoff = RESTART;
            while !group.stop.is_cancelled() {
                let started = Instant::now();
                let run = group.run(name, async { start().await });
                let Some((_, Some(failure))) = group.stop.run_until_cancelled(run).await else { return };
                backoff.reset_if_stable(started.elapsed());
                let delay = backoff.next_delay();
                tracing::error!(task = name, error = %failure, delay_ms = delay.as_millis(), "restarting a failed task");
                // A task that is stopped meanwhile is not down either: other groups may continue for long.
                group.stop.run_until_cancelled(tokio::time::sleep(delay)).await;
                group.supervisor.update(name, |status| status.down -= 1);
            }
        });
    }

    /// Runs blocking `work` on a new thread. It must not return before the group stops: its failure is
    /// [fatal](Supervisor::fatal). This needs no runtime, and [`shutdown`](Self::shutdown) does not wait for the
    /// thread.
    pub fn spawn_thread(
        &self,
        name: &'static str,
        thread: thread::Builder,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<thread::JoinHandle<()>> {
        let group = self.clone();
        self.supervisor.update(name, |_| ());
        thread.spawn(move || {
            if let (_, Some(failure)) = group.record(name, catch_unwind(AssertUnwindSafe(work))) {
                let _first_wins = group.supervisor.fatal.set(failure);
            }
        })
    }

    /// Stops the group, and waits for its tasks.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Runs a task once, and records its failure.
    async fn run<T>(&self, name: &'static str, task: impl Future<Output = T>) -> (Option<T>, Option<TaskFailure>) {
        #[cfg(debug_assertions)]
        let task = with_injected_panic(name, task);
        self.record(name, AssertUnwindSafe(task).catch_unwind().await)
    }

    fn record<T>(&self, name: &'static str, outcome: thread::Result<T>) -> (Option<T>, Option<TaskFailure>) {
        let (output, failure) = match outcome {
            Ok(output) if self.stop.is_cancelled() => return (Some(output), None),
            Ok(output) => (Some(output), TaskFailure::Exited(name)),
            Err(panic) => (None, TaskFailure::Panicked { task: name, message: panic_message(&*panic) }),
        };
        self.supervisor.update(name, |status| {
            status.failures += 1;
            status.down += 1;
        });
        (output, Some(failure))
    }
}

/// Panics at each start of the task that `MESHSTORE_PANIC_IN_TASK` names, for tests of whole processes. Release builds
/// do not have this.
#[cfg(debug_assertions)]
async fn with_injected_panic<T>(name: &str, task: impl Future<Output = T>) -> T {
    assert!(std::env::var_os("MESHSTORE_PANIC_IN_TASK").is_none_or(|injected| injected != name), "injected panic");
    task.await
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned()
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc;

    use super::*;

    fn metrics(supervisor: &Supervisor) -> String {
        let mut exposition = Exposition::default();
        supervisor.write_metrics(&mut exposition);
        exposition.into_text()
    }

    #[tokio::test]
    async fn a_panic_is_fatal_and_names_the_task() {
        let supervisor = Supervisor::default();
        supervisor.group(CancellationToken::new()).spawn("renewal", async { panic!("{} is odd", 7) });
        assert_eq!(supervisor.fatal().await.to_string(), "task renewal panicked: 7 is odd");
        assert_eq!(supervisor.down(), ["renewal"]);
        assert!(metrics(&supervisor).contains("meshstore_task_up{task=\"renewal\"} 0\n"));
    }

    #[tokio::test]
    async fn an_early_return_is_fatal_and_keeps_its_output() {
        let supervisor = Supervisor::default();
        let task = supervisor.group(CancellationToken::new()).spawn_graceful("registration", async { "refused" });
        assert_eq!(task.await.unwrap(), Some("refused"));
        assert_eq!(supervisor.fatal().await, TaskFailure::Exited("registration"));
    }

    #[tokio::test]
    async fn an_error_is_the_reason_of_the_failure() {
        let supervisor = Supervisor::default();
        supervisor.group(CancellationToken::new()).spawn_fallible("listener", async { Err("port is closed") });
        assert_eq!(supervisor.fatal().await.to_string(), "task listener failed: port is closed");
        assert_eq!(supervisor.down(), ["listener"]);
    }

    #[tokio::test]
    async fn stopping_is_no_failure_and_waits_for_graceful_tasks() {
        let supervisor = Supervisor::default();
        let group = supervisor.group(CancellationToken::new());
        group.spawn("watch", pending());
        group.spawn_restarting("export", pending);
        let stop = group.stop_token().clone();
        let graceful = group.spawn_graceful("drain", async move {
            stop.cancelled().await;
            tokio::task::yield_now().await;
        });
        group.shutdown().await;
        assert_eq!(graceful.now_or_never().map(Result::unwrap), Some(Some(())));
        assert!(supervisor.down().is_empty() && supervisor.fatal().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_restarting_task_is_down_until_it_runs_again() {
        let supervisor = Supervisor::default();
        let (started, mut starts) = mpsc::channel(2);
        let mut attempts = 0;
        supervisor.group(CancellationToken::new()).spawn_restarting("export", move || {
            attempts += 1;
            started.try_send(()).unwrap();
            async move {
                assert_ne!(attempts, 1, "first attempt");
                pending::<()>().await;
            }
        });
        // The runtime has one thread, so the task has failed before this one continues.
        starts.recv().await;
        assert_eq!(supervisor.down(), ["export"]);
        starts.recv().await;
        assert!(supervisor.down().is_empty() && supervisor.fatal().now_or_never().is_none());
        assert!(metrics(&supervisor).contains("meshstore_task_failures_total{task=\"export\"} 1\n"));
    }

    #[tokio::test]
    async fn a_task_that_is_dropped_while_it_is_down_is_not_down_any_more() {
        let supervisor = Supervisor::default();
        let guard = supervisor.spawn_guarded("lookup", || async { panic!("always") });
        while supervisor.down().is_empty() {
            tokio::task::yield_now().await;
        }
        drop(guard);
        // The runtime has one thread, so the task exits before this one continues.
        tokio::task::yield_now().await;
        assert!(supervisor.down().is_empty() && supervisor.fatal().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_thread_that_exits_early_is_fatal() {
        let supervisor = Supervisor::default();
        supervisor.group(CancellationToken::new()).spawn_thread("worker", thread::Builder::new(), || ()).unwrap();
        assert_eq!(supervisor.fatal().await, TaskFailure::Exited("worker"));
    }
}
