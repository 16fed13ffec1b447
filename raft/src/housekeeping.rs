//! Takes snapshots and purges the log as [`Retention`] demands, and saves the commit index of an idle log.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio_util::sync::CancellationToken;

use crate::{apply::Openraft, log::Retention};

/// Interval between two checks.
const TICK: Duration = Duration::from_millis(100);

/// Runs until `stop`. Errors are ignored: they only mean that the member is stopping.
pub(crate) async fn run(raft: Openraft, retention: Retention, stop: CancellationToken) {
    let mut previous = None;
    let mut saved = None;
    while stop.run_until_cancelled(tokio::time::sleep(TICK)).await.is_some() {
        let purge_due = retention.purge_due();
        // openraft purges only what a snapshot covers, and knows of none after a start.
        if retention.is_snapshot_due() || (purge_due.is_some() && raft.metrics().borrow_watched().snapshot.is_none()) {
            drop(raft.trigger().snapshot().await);
        }
        if let Some(upto) = purge_due {
            drop(raft.trigger().purge_log(upto).await);
        }
        // A restart serves only what it knows to be committed. A busy log saves that with each append.
        let committed = retention.committed();
        if std::mem::replace(&mut previous, committed) == committed && saved != committed {
            drop(retention.save_committed().await);
            saved = committed;
        }
    }
}
