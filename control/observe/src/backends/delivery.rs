//! Drains the queue of a backend.
//!
//! - After a failure, the same batch is sent again, with exponential backoff.
//! - After several failures, the backend's state is `paused`. Retries continue.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tasks::Backoff;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{
    Backend,
    exporter::{ExportAck, ExportError, Exporter, Signal},
};
use crate::states::DeliveryState;

/// How long to wait for more data before a small batch is sent.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// The backoff after the first failure. It doubles with each further one.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(200);
/// Consecutive failures from which the backend is paused.
const PAUSE_THRESHOLD: u32 = 5;

/// The outcome of the last deliveries.
#[derive(Default)]
pub(super) struct DeliveryStatus(Mutex<LastOutcome>);

#[derive(Default)]
struct LastOutcome {
    failures: u32,
    error: String,
}

impl DeliveryStatus {
    /// The state, and the last error.
    pub(super) fn summary(&self) -> (DeliveryState, String) {
        let last = self.0.lock();
        let state = match last.failures {
            0 if last.error.is_empty() => DeliveryState::Working,
            0..PAUSE_THRESHOLD => DeliveryState::Failing,
            _ => DeliveryState::Paused,
        };
        (state, last.error.clone())
    }

    /// Returns the number of consecutive failures before.
    pub(super) fn set(&self, failures: u32, error: String) -> u32 {
        std::mem::replace(&mut *self.0.lock(), LastOutcome { failures, error }).failures
    }
}

/// Sends queued batches, until dropped.
pub(super) async fn run(backend: Arc<Backend>, backoff_max: Duration) {
    let Some(exporter) = &backend.exporter else { return std::future::pending().await };
    let mut backoff = Backoff::new(BACKOFF_MIN, backoff_max);
    let mut failures = 0;
    loop {
        backend.queue.wait_for_data().await;
        if backend.queue.bytes() < exporter.batch_bytes() {
            sleep(BATCH_DELAY).await;
        }
        if deliver(&backend, &**exporter, failures).await {
            failures = 0;
            backoff.reset();
        } else {
            failures += 1;
            backoff.sleep().await;
        }
    }
}

/// One export request, within the backend's timeout.
pub(super) async fn send(
    backend: &Backend,
    exporter: &dyn Exporter,
    signal: Signal,
    body: Bytes,
) -> Result<ExportAck, ExportError> {
    let limit = backend.settings.timeout;
    let sent = timeout(limit, exporter.send(signal, body)).await;
    sent.unwrap_or_else(|_| Err(ExportError::Retryable(format!("no response within {limit:?}"))))
}

/// Sends one batch. Returns whether the backend has responded.
async fn deliver(backend: &Backend, exporter: &dyn Exporter, failures: u32) -> bool {
    let Some(batch) = backend.queue.take(exporter.batch_bytes()) else { return true };
    let sent = send(backend, exporter, batch.signal, batch.body()).await;
    let name = &backend.name;
    match sent {
        Ok(ExportAck { rejected, reason }) => {
            batch.ack(rejected);
            let reason = if rejected > 0 { backend.secrets.redact(&reason) } else { String::new() };
            if backend.health.set(0, reason) > 0 {
                info!(backend = %name, "telemetry backend recovered");
            }
            true
        }
        Err(ExportError::Permanent(error)) => {
            batch.rejected();
            let error = backend.secrets.redact(&error);
            if backend.health.summary().1 != error {
                warn!(backend = %name, %error, "telemetry backend rejected a batch, dropping it");
            }
            backend.health.set(0, error);
            true
        }
        Err(ExportError::Retryable(error)) => {
            drop(batch);
            let error = backend.secrets.redact(&error);
            if failures == 0 {
                warn!(backend = %name, %error, "telemetry backend is unavailable, will retry");
            }
            backend.health.set(failures + 1, error);
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backend_is_paused_after_some_failures() {
        let health = DeliveryStatus::default();
        let state = |failures| {
            health.set(failures, if failures > 0 { "rejected".to_owned() } else { String::new() });
            health.summary().0.to_string()
        };
        assert_eq!([0, 1, 4, 5, 0].map(state), ["working", "failing", "failing", "paused", "working"]);
    }
}
