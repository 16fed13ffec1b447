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
    ttl: Duration,
    state: Mutex<Pins>,
    /// Notified when a pin is dropped.
    released: Notify,
}

#[derive(Debug, Default)]
struct Pins {
    created: u64,
    /// The pinned revisions with their start times. They are ordered by id, and therefore by age.
    pins: BTreeMap<u64, (Revision, Instant)>,
}

impl PinnedRevisions {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { ttl, state: Mutex::default(), released: Notify::new() }
    }

    pub(crate) fn pin(&self, at: Revision) -> u64 {
        let mut state = self.state.lock();
        state.created += 1;
        let pin_id = state.created;
        state.pins.insert(pin_id, (at, Instant::now()));
        pin_id
    }

    pub(crate) fn unpin(&self, pin_id: u64) {
        self.state.lock().pins.remove(&pin_id);
        self.released.notify_one();
    }

    pub(crate) fn has(&self, pin_id: u64) -> bool {
        self.state.lock().pins.contains_key(&pin_id)
    }

    /// How far a physical compaction may go without breaking pinned revisions. Removes expired pins.
    pub(crate) fn deletable(&self, compacted: CompactedRevision) -> CompactedRevision {
        let mut state = self.state.lock();
        state.pins.retain(|_, (_, since)| since.elapsed() < self.ttl);
        let oldest = state.pins.values().map(|(at, _)| CompactedRevision(at.get())).min();
        oldest.map_or(compacted, |oldest| oldest.min(compacted))
    }

    /// Waits until a pin is dropped or expires.
    pub(crate) async fn released(&self) {
        let oldest = self.state.lock().pins.values().map(|(_, since)| *since).next();
        let expired = async {
            match oldest {
                Some(since) => sleep_until(since + self.ttl).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = self.released.notified() => {}
            () = expired => {}
        }
    }
}
