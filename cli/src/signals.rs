//! Ctrl-C and SIGTERM: the first stops a long-running command gracefully, the second immediately.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::{
    select,
    signal::unix::{Signal, SignalKind, signal},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::failure::{Exit, Failure};

/// Signals within this time count as one. Some supervisors, such as `timeout`, signal both a process and its group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(100);

/// Runs `work`. The first signal cancels the token that it gets.
pub(crate) async fn until_stopped<F>(work: impl FnOnce(CancellationToken) -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    let stop = CancellationToken::new();
    // The future is boxed, so that `run_until_stopped` is compiled once instead of once for each command.
    run_until_stopped(Box::pin(work(stop.clone())), stop).await
}

async fn run_until_stopped(
    mut work: LocalBoxFuture<'_, Result<(), Failure>>,
    stop: CancellationToken,
) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    select! {
        outcome = &mut work => return outcome,
        () = either(&mut interrupt, &mut terminate) => stop.cancel(),
    }
    tracing::info!("shutting down");
    let second_signal = async {
        let duplicates = async {
            loop {
                either(&mut interrupt, &mut terminate).await;
            }
        };
        let _elapsed = timeout(DUPLICATE_WINDOW, duplicates).await;
        either(&mut interrupt, &mut terminate).await;
    };
    select! {
        outcome = work => outcome,
        () = second_signal => Err(Failure::new(Exit::Interrupted, "stopped by a second signal")),
    }
}

async fn either(interrupt: &mut Signal, terminate: &mut Signal) {
    select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}
