//! Pauses a listener whose `accept` fails.
//!
//! At the limit of open files, the connection stays in the accept queue. A loop without a pause would spin on it.

use std::{io, time::Duration};

use tasks::Backoff;
use tokio::time::sleep;
use tracing::{debug, warn};

/// The backoff after `accept` has failed for lack of resources.
pub(crate) const ACCEPT_RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));

/// Repeats `accept` until it returns a connection. Cancel-safe if `accept` is.
pub async fn accept_with_backoff<T, F: Future<Output = io::Result<T>>>(mut accept: impl FnMut() -> F) -> T {
    let mut backoff = ACCEPT_RETRY;
    loop {
        let error = match accept().await {
            Ok(accepted) => return accepted,
            Err(error) => error,
        };
        if let Some(pause) = pause_after(&error, &mut backoff) {
            sleep(pause).await;
        }
    }
}

/// Logs an error of `accept`, and returns how long the listener pauses. `None` if the error concerns one connection
/// only.
pub(crate) fn pause_after(error: &io::Error, backoff: &mut Backoff) -> Option<Duration> {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
        debug!(%error, "connection lost before it was accepted");
        return None;
    }
    let pause = backoff.next_delay();
    warn!(%error, pause_ms = pause.as_millis(), "cannot accept connections, pausing");
    Some(pause)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_lack_of_resources_pauses_a_listener() {
        for (kind, pauses) in [(io::ErrorKind::OutOfMemory, true), (io::ErrorKind::ConnectionAborted, false)] {
            let start = Instant::now();
            let mut outcomes = vec![Ok(()), Err(kind.into())];
            accept_with_backoff(|| ready(outcomes.pop().unwrap())).await;
            assert_eq!(!start.elapsed().is_zero(), pauses, "{kind}");
        }
    }
}
