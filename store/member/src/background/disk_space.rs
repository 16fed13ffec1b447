//! Watches the disk: raises the alarm when it is full, and reclaims the space of compacted history.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use tracing::warn;

use crate::core::Core;

/// Interval between two measurements.
const TICK: Duration = Duration::from_secs(1);

/// Measures the disk, raises the alarm when it is full, and reclaims space when that is worth it.
pub(crate) async fn run(core: Arc<Core>) {
    let space = &core.space;
    let view = &core.view;
    loop {
        sleep(TICK).await;
        if let Err(error) = space.measure() {
            warn!(%error, "cannot measure the space of the store");
        }
        if space.is_disk_full()
            && let Err(error) = core.raise_no_space().await
        {
            warn!(error = error.message(), "cannot raise the alarm for a full disk");
        }
        if space.is_worth_reclaiming(view) {
            view.finished_compaction().await;
            space.reclaim(view).await;
        }
    }
}
