//! Holds the first calls of a starting server until its callers know it.
//!
//! A member of a cluster listens, announces itself to a peer, and is called back at once. NATS does not retry that
//! call. But the health check, the registration and the endpoint update take some 100 ms, and the member is refused
//! meanwhile.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// An application may need these calls to become ready, so the gate also opens after this time. It is below the connect
/// timeout of one second that many clients have.
const HOLD_MAX: Duration = Duration::from_millis(750);
/// The first calls check for a listener, which reads the kernel's socket tables. Later ones rely on the health check to
/// have found it.
const CHECKED_CALLS_MAX: usize = 32;

/// Holds the outbound calls of a starting server until its callers know it. The gate opens once, and stays open. Clones
/// share it.
#[derive(Clone, Debug, Default)]
pub struct StartGate {
    calls: Arc<AtomicUsize>,
    has_waiting_call: CancellationToken,
    open: CancellationToken,
}

impl StartGate {
    /// Waits until an outbound call may pass. A call passes at once if the application does not listen yet, because no
    /// peer could call it back. `listens` checks for a listener, unless `is_listening` is true already.
    pub(crate) async fn pass(&self, is_listening: bool, listens: impl Future<Output = bool>) {
        if self.open.is_cancelled() {
            return;
        }
        let may_check = self.calls.fetch_add(1, Ordering::Relaxed) < CHECKED_CALLS_MAX;
        if is_listening || (may_check && listens.await) {
            self.has_waiting_call.cancel();
            let _opened = timeout(HOLD_MAX, self.open.cancelled()).await;
            self.open.cancel();
        }
    }

    /// Opens the gate of a workload that has just registered. `acknowledged` costs a call to each member, so it runs
    /// only if a call waits.
    pub(crate) async fn open_after(&self, acknowledged: impl Future<Output = ()>) {
        let for_waiting_call = async {
            self.has_waiting_call.cancelled().await;
            acknowledged.await;
        };
        let _acknowledged = self.open.run_until_cancelled(timeout(HOLD_MAX, for_waiting_call)).await;
        self.open.cancel();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// How long a call of a listening application waits on a paused clock, if its callers need `acknowledgement` after
    /// `registration`.
    async fn held(registration: Duration, acknowledgement: Duration) -> Duration {
        let gate = StartGate::default();
        let started = Instant::now();
        let call = async {
            gate.pass(false, async { false }).await;
            assert_eq!(started.elapsed(), Duration::ZERO);
            gate.pass(false, async { true }).await;
            gate.pass(true, async { true }).await;
            started.elapsed()
        };
        let registered = async {
            sleep(registration).await;
            gate.open_after(sleep(acknowledgement)).await;
        };
        tokio::join!(call, registered).0
    }

    #[tokio::test(start_paused = true)]
    async fn calls_wait_once_for_the_acknowledgement_or_the_limit() {
        let (short, long) = (HOLD_MAX / 5, HOLD_MAX * 5);
        assert_eq!(held(short, short).await, short * 2);
        assert_eq!(held(long, short).await, HOLD_MAX);
        assert_eq!(held(short, long).await, HOLD_MAX);
    }
}
