//! Which revisions are pinned, and since when.

use std::{collections::BTreeMap, future::pending, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};
use types::Revision;

use crate::layout::CompactedRevision;

/// All pinned revisions.
#[derive(Debug)]
pub(crate) struct PinnedRevisions {
    /// The TTL of a pin.
    pinned_max: Duration,
    state: Mutex<Pins>,
    /// Notified when a pin is dropped.
    released: Notify,
}

#[derive(Debug, Default)]
struct Pins {
    created: u64,
    /// By number, and therefore by age.
    pins: BTreeMap<u64, (Revision, Instant)>,
}

impl PinnedRevisions {
    pub(crate) fn new(pinned_max: Duration) -> Self {
        Self { pinned_max, state: Mutex::default(), released: Notify::new() }
    }

    pub(crate) fn pin(&self, at: Revision) -> u64 {
        let mut state = self.state.lock();
        state.created += 1;
        let number = state.created;
        state.pins.insert(number, (at, Instant::now()));
        number
    }

    pub(crate) fn unpin(&self, number: u64) {
        self.state.lock().pins.remove(&number);
        self.released.notify_one();
    }

    pub(crate) fn has(&self, number: u64) -> bool {
        self.state.lock().pins.contains_key(&number)
    }

    /// How far a physical compaction may go without breaking pinned revisions. Removes expired pins.
    pub(crate) fn deletable(&self, compacted: CompactedRevision) -> CompactedRevision {
        let mut state = self.state.lock();
        state.pins.retain(|_, (_, since)| since.elapsed() < self.pinned_max);
        let oldest = state.pins.values().map(|(at, _)| CompactedRevision(at.get())).min();
        oldest.map_or(compacted, |oldest| oldest.min(compacted))
    }

    /// Waits until a pin is dropped or expires.
    pub(crate) async fn released(&self) {
        let oldest = self.state.lock().pins.values().map(|(_, since)| *since).next();
        let expired = async {
            match oldest {
                Some(since) => sleep_until(since + self.pinned_max).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = self.released.notified() => {}
            () = expired => {}
        }
    }
}
