//! Renews the leases of registrations in batches.
//!
//! Each renewal is a call to the leader, which confirms its leadership with a quorum first. With one such call for each
//! keep-alive, 10,000 idle workloads would keep two cores busy.

use std::{sync::Arc, time::Duration};

use client::{Client, ClientError};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep},
};
use types::LeaseId;

/// The renewals that arrive within this time after a batch go into the next one.
const INTERVAL: Duration = Duration::from_millis(50);

/// The TTL of a renewed lease. `None` if there is no such lease.
type Renewal = Result<Option<Duration>, ClientError>;

/// The renewals that wait for the next batch. Each stream has at most one.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    waiting: Mutex<Vec<(LeaseId, oneshot::Sender<Renewal>)>>,
    added: Notify,
    longest_wait: Mutex<Duration>,
}

impl Renewals {
    /// Sends the batches until the member stops.
    pub(super) async fn run(self: Arc<Self>, client: Client) {
        loop {
            self.added.notified().await;
            let (leases, senders): (Vec<_>, Vec<_>) = std::mem::take(&mut *self.waiting.lock()).into_iter().unzip();
            if leases.is_empty() {
                continue;
            }
            let ttls = client.lease_keep_alive_all(&leases).await;
            for (at, sender) in senders.into_iter().enumerate() {
                let _closed = sender.send(ttls.as_ref().map(|ttls| ttls[at]).map_err(Clone::clone));
            }
            sleep(INTERVAL).await;
        }
    }

    /// The longest time that a renewal has taken, of those that have completed since the last call.
    pub(super) fn take_longest_wait(&self) -> Duration {
        std::mem::take(&mut self.longest_wait.lock())
    }

    /// Renews a lease with the next batch.
    pub(super) async fn renew(&self, lease: LeaseId) -> Renewal {
        let started = Instant::now();
        let (sender, renewed) = oneshot::channel();
        self.waiting.lock().push((lease, sender));
        self.added.notify_one();
        let renewed = renewed.await;
        let mut longest = self.longest_wait.lock();
        *longest = started.elapsed().max(*longest);
        renewed.unwrap_or_else(|_| Err(ClientError::Unavailable { text: "the member is stopping".to_owned() }))
    }
}
