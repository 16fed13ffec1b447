//! Watches the space of the store: updates the alarm, shortens the log, compacts the mesh's history early, and reclaims
//! the space of compacted history.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::sleep;
use tracing::warn;

use super::auto_compaction::compact;
use crate::core::Core;

/// Interval between two measurements.
const TICK: Duration = Duration::from_secs(1);
/// After many writes, the control plane deletes the oldest part of its change history. That frees space only with a
/// compaction. So if the store is still nearly full this long after an early compaction, one more follows.
const FOLLOW_UP_DELAY: Duration = Duration::from_secs(10);
/// Each use of a lock leaves a tombstone, which all later transactions on that lock visit. An application cannot
/// compact its tombstones. So a member does that after its applications' commands have visited this many rows.
const SCANNED_ROWS_MAX: u64 = 500_000_000;

/// Measures the store's space at each tick, and alarms, compacts or reclaims as needed. Runs until it is dropped.
pub(crate) async fn run(core: Arc<Core>) {
    let space = &core.space;
    let view = &core.view;
    let mut mesh_bytes_at_compaction = 0;
    let mut follow_up_at = None;
    let mut is_reclaim_due = false;
    loop {
        // An early compaction keeps the history of one tick, so that a watcher which is up to date is not cancelled.
        let earlier_revision = view.revision();
        let earlier_mesh_bytes = core.mesh_bytes.load(Ordering::Relaxed);
        sleep(TICK).await;
        if let Err(error) = space.measure() {
            warn!(%error, "cannot measure the space of the store");
        }
        core.raft.set_disk_short(space.is_disk_short());
        if let Err(error) = core.update_space_alarm().await {
            warn!(error = error.message(), "cannot raise or clear the alarm NOSPACE, will try again");
        }
        // Only the writes of the mesh and of its applications count. Any other client that fills the store with its
        // history gets NOSPACE, as from etcd.
        let mesh_bytes = core.mesh_bytes.load(Ordering::Relaxed);
        let has_written_much = mesh_bytes - mesh_bytes_at_compaction >= space.mesh_history_bytes_max();
        let is_follow_up = follow_up_at.take_if(|at| *at <= core.clock.now()).is_some() && space.is_nearly_full();
        if has_written_much || is_follow_up {
            follow_up_at = has_written_much.then(|| core.clock.now() + FOLLOW_UP_DELAY);
            if core.raft.leadership().borrow().is_ready_leader {
                compact(&core, earlier_revision.get()).await;
                view.finished_compaction().await;
            }
            mesh_bytes_at_compaction = earlier_mesh_bytes;
            is_reclaim_due = true;
        }
        let scanned_rows = &core.rows_scanned_by_applications;
        if scanned_rows.load(Ordering::Relaxed) >= SCANNED_ROWS_MAX && compact(&core, earlier_revision.get()).await {
            scanned_rows.store(0, Ordering::Relaxed);
        }
        if (is_reclaim_due && space.can_reclaim(view)) || space.is_worth_reclaiming(view) {
            view.finished_compaction().await;
            space.reclaim(view).await;
            is_reclaim_due = false;
        }
    }
}
