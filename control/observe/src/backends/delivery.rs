//! Empties the queue of a backend.
//!
//! - After a failure, the same batch is sent again, after a wait that grows.
//! - After several failures, the backend is paused: it is tried again only now and then.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tasks::Backoff;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{
    Backend,
    exporter::{ExportAck, ExportError, Exporter},
};

/// Time in which small parts gather to a batch.
const GATHER: Duration = Duration::from_millis(200);
/// The wait after the first failure. It doubles with each further one.
const WAIT_MIN: Duration = Duration::from_millis(200);
/// Consecutive failures from which the backend is paused.
const PAUSED_FROM: u32 = 5;

/// How the last deliveries went.
#[derive(Default)]
pub(super) struct Health(Mutex<LastOutcome>);

#[derive(Default)]
struct LastOutcome {
    failures: u32,
    error: String,
}

impl Health {
    /// The state in a word, and the last error.
    pub(super) fn shown(&self) -> (&'static str, String) {
        let last = self.0.lock();
        let state = match last.failures {
            0 if last.error.is_empty() => "working",
            0..PAUSED_FROM => "failing",
            _ => "paused",
        };
        (state, last.error.clone())
    }

    /// Returns the number of consecutive failures before.
    pub(super) fn set(&self, failures: u32, error: String) -> u32 {
        std::mem::replace(&mut *self.0.lock(), LastOutcome { failures, error }).failures
    }
}

/// Sends what waits, until dropped. `pause_max`: the longest wait after a failure.
pub(super) async fn run(backend: Arc<Backend>, pause_max: Duration) {
    let Some(exporter) = &backend.exporter else { return std::future::pending().await };
    let mut backoff = Backoff::new(WAIT_MIN, pause_max);
    let mut failures = 0;
    loop {
        backend.queue.filled().await;
        if backend.queue.bytes() < exporter.batch_bytes() {
            sleep(GATHER).await;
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

/// Sends one batch. Returns whether the backend has responded.
async fn deliver(backend: &Backend, exporter: &dyn Exporter, failures: u32) -> bool {
    let Some(batch) = backend.queue.take(exporter.batch_bytes()) else { return true };
    let limit = backend.settings.timeout;
    let sent = timeout(limit, exporter.send(batch.signal, batch.body())).await;
    let sent = sent.unwrap_or_else(|_| Err(ExportError::Failed(format!("no response within {limit:?}"))));
    let name = &backend.name;
    match sent {
        Ok(ExportAck { rejected, reason }) => {
            batch.taken(rejected);
            let reason = if rejected > 0 { backend.secrets.hide(&reason) } else { String::new() };
            if backend.health.set(0, reason) > 0 {
                info!(backend = %name, "telemetry backend recovered");
            }
            true
        }
        Err(ExportError::Refused(error)) => {
            batch.refused();
            let error = backend.secrets.hide(&error);
            if backend.health.shown().1 != error {
                warn!(backend = %name, %error, "telemetry backend rejected a batch, dropping it");
            }
            backend.health.set(0, error);
            true
        }
        Err(ExportError::Failed(error)) => {
            drop(batch);
            let error = backend.secrets.hide(&error);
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
    fn a_back_end_is_paused_after_some_failures() {
        let health = Health::default();
        let state = |failures| {
            health.set(failures, if failures > 0 { "refused".to_owned() } else { String::new() });
            health.shown().0
        };
        assert_eq!([0, 1, 4, 5, 0].map(state), ["working", "failing", "failing", "paused", "working"]);
    }
}
