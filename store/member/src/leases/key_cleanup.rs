//! Deletes the keys of large revoked leases, a few hundred at a time.
//!
//! - Other commands run between the batches, so revoking a large lease delays no request for long.

use std::{sync::Arc, time::Duration};

use store::Command;
use tokio::time::sleep;
use tracing::warn;

use crate::{auth::caller::Caller, core::Core};

/// Retry interval after a failure, and while another member is the leader.
const RETRY: Duration = Duration::from_millis(200);

/// Deletes what is left while this member is the leader.
pub(crate) async fn run(core: Arc<Core>) {
    loop {
        core.view.lease_cleanup_needed().await;
        if !core.raft.leadership().borrow().is_ready_leader {
            sleep(RETRY).await;
            continue;
        }
        if let Err(error) = core.propose(&Command::CleanUpLeases, &Caller::ControlPlane, &core.config.store).await {
            warn!(error = error.message(), "cannot delete the keys of a revoked lease, will try again");
            sleep(RETRY).await;
        }
    }
}
