//! Counts the TLS handshakes with clients outside the mesh. A client whose handshake fails sends no request, so no
//! other metric shows it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proto::mesh::Handshakes;

/// A report covers the current window of this length and the window before it.
const WINDOW: Duration = Duration::from_secs(30);

/// The outcomes of the handshakes of all listeners.
#[derive(Debug, Default)]
pub struct EdgeHandshakes(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    /// When the current window began.
    start: Option<Instant>,
    current: Handshakes,
    previous: Handshakes,
    failed_total: u64,
}

impl EdgeHandshakes {
    /// Counts a completed handshake.
    pub fn succeeded(&self) {
        let current = &mut self.0.lock().current;
        current.succeeded = current.succeeded.saturating_add(1);
    }

    /// Counts a handshake that either side has aborted with `error`.
    pub fn failed(&self, error: String) {
        let mut windows = self.0.lock();
        windows.failed_total += 1;
        windows.current.failed = windows.current.failed.saturating_add(1);
        windows.current.error = error;
    }

    /// The recent handshakes, if any of them has failed. Each report calls this, which also starts the next window when
    /// it is due.
    pub fn recent(&self, now: Instant) -> Option<Handshakes> {
        let mut windows = self.0.lock();
        if windows.start.is_none_or(|start| now - start >= WINDOW) {
            windows.start = Some(now);
            windows.previous = std::mem::take(&mut windows.current);
        }
        let Windows { current, previous, .. } = &*windows;
        Some(Handshakes {
            succeeded: current.succeeded.saturating_add(previous.succeeded),
            failed: current.failed.saturating_add(previous.failed),
            error: [current, previous].into_iter().find(|window| window.failed > 0)?.error.clone(),
        })
    }

    pub(crate) fn failed_total(&self) -> u64 {
        self.0.lock().failed_total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_reported_for_two_windows() {
        let handshakes = EdgeHandshakes::default();
        let start = Instant::now();
        assert_eq!(handshakes.recent(start), None);
        handshakes.succeeded();
        handshakes.failed("expired".into());
        let expected = Some(Handshakes { succeeded: 1, failed: 1, error: "expired".into() });
        let reports = [0, 1, 2].map(|windows| handshakes.recent(start + WINDOW * windows));
        assert_eq!(reports, [expected.clone(), expected, None]);
    }
}
