//! Ctrl-C and SIGTERM: the first stops a long-running command gracefully, the second immediately.

use super::failure::{Exit, Failure};
use std::{future::Future, pin::pin};
use tokio::{
    select,
    signal::unix::{Signal, SignalKind, signal},
};
use tokio_util::sync::CancellationToken;

/// Runs `work`. The first signal cancels the token that it gets.
pub(crate) async fn until_stopped<F>(work: impl FnOnce(CancellationToken) -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = CancellationToken::new();
    let mut work = pin!(work(stop.clone()));
    select! {
        outcome = &mut work => return outcome,
        () = either(&mut interrupt, &mut terminate) => stop.cancel(),
    }
    tracing::info!("shutting down");
    select! {
        outcome = work => outcome,
        () = either(&mut interrupt, &mut terminate) => Err(Failure::new(Exit::Interrupted, "stopped by a second signal")),
    }
}

async fn either(interrupt: &mut Signal, terminate: &mut Signal) {
    select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}
