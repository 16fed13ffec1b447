//! Admits new xDS streams a few at a time, when thousands of proxies connect simultaneously.
//!
//! Otherwise their first syncs would fill the runtime's queues. Connected proxies would then get no response to their
//! pings in time, and would reconnect too.
//!
//! - A slot is freed by a task of the member, so no client can hold one.
//! - That task queues behind the work of the admitted streams. So a busy member admits fewer streams, and an idle one
//!   delays none.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

/// Streams that are admitted at a time.
const SLOTS: usize = 16;
/// The minimum time for which a stream takes a slot.
const SLOT_TIME: Duration = Duration::from_millis(10);

/// The queue of new streams, which `account-streams-max` bounds for each service account. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct SyncAdmission {
    slots: Arc<Semaphore>,
    longest_wait: Arc<Mutex<Duration>>,
}

impl SyncAdmission {
    pub(crate) fn new() -> Self {
        Self { slots: Arc::new(Semaphore::new(SLOTS)), longest_wait: Arc::default() }
    }

    /// The longest time that a stream has waited, of those that were admitted since the last call.
    pub(crate) fn take_longest_wait(&self) -> Duration {
        std::mem::take(&mut self.longest_wait.lock())
    }

    /// Waits until a stream may start.
    pub(crate) async fn admit(&self) {
        let started = Instant::now();
        let slot = self.slots.clone().acquire_owned().await;
        let mut longest = self.longest_wait.lock();
        *longest = started.elapsed().max(*longest);
        tokio::spawn(async move {
            sleep(SLOT_TIME).await;
            drop(slot);
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn slots_are_bounded_and_free_themselves() {
        let admission = SyncAdmission::new();
        assert_eq!((0..2 * SLOTS).filter_map(|_| admission.admit().now_or_never()).count(), SLOTS);
        admission.admit().await;
    }
}
