//! Holds the first calls of a starting server until its callers know it.
//!
//! A member of a cluster listens, announces itself to a peer, and is called back at once. NATS does not retry that call. But the
//! health check, the registration and the endpoint update take some 100 ms, and the member is refused meanwhile.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{Application, WorkloadNetwork};

/// An application may need these calls to become ready, so the gate also opens after this time. It is below the connect timeout
/// of one second that many clients have.
const HOLD_MAX: Duration = Duration::from_millis(750);
/// The first calls check for a listener, which reads the kernel's socket tables. Later ones rely on the health check to have found it.
const CHECKED_CALLS_MAX: usize = 32;

/// It opens once, and stays open. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct StartGate {
    calls: Arc<AtomicUsize>,
    has_waiting_call: CancellationToken,
    open: CancellationToken,
}

impl Application {
    /// Waits until one of its calls into the mesh may pass. Before it listens, no peer could call it back.
    pub async fn pass_start_gate(&self, network: &WorkloadNetwork) {
        let StartGate { calls, has_waiting_call, open } = &self.start_gate;
        if open.is_cancelled() {
            return;
        }
        let may_check = calls.fetch_add(1, Ordering::Relaxed) < CHECKED_CALLS_MAX;
        if self.listening.is_cancelled() || (may_check && !network.are_all_ports_closed().await) {
            has_waiting_call.cancel();
            let _opened = timeout(HOLD_MAX, open.cancelled()).await;
            open.cancel();
        }
    }
}

impl StartGate {
    /// Opens the gate of a workload that has just registered. `acknowledged` costs a call to each member, so it runs only if a call waits.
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

    /// How long a call of a listening application waits on a paused clock, if its callers need `acknowledgement` after `registration`.
    async fn held(registration: Duration, acknowledgement: Duration) -> Duration {
        let application = Application::default();
        application.listening.cancel();
        let started = Instant::now();
        let call = async {
            application.pass_start_gate(&WorkloadNetwork::default()).await;
            application.pass_start_gate(&WorkloadNetwork::default()).await;
            started.elapsed()
        };
        let registered = async {
            sleep(registration).await;
            application.start_gate.open_after(sleep(acknowledgement)).await;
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
