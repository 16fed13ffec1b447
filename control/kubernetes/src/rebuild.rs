//! Marks a store that was rebuilt from the CA's Secret, until it has the objects of the cluster again.
//!
//! Until then its configuration is incomplete. No proxy may get it, and nothing may be written to Kubernetes from it.
//! The mark is a key, so it outlasts a restart.

use std::time::Duration;

use client::{Client, ClientError, Delete, Get};
use tokio::time::sleep;

/// The key that a rebuilt store starts with.
pub const KEY: &str = "/mesh/kubernetes/rebuilding";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns once the store is complete. That is at once, unless it was just rebuilt.
pub async fn finished(store: &Client) {
    while is_running(store).await.unwrap_or(true) {
        sleep(POLL_INTERVAL).await;
    }
}

/// The read needs no quorum. A rebuilt cluster has one member, since others can join only afterwards.
pub(crate) async fn is_running(store: &Client) -> Result<bool, ClientError> {
    Ok(store.get(Get { serializable: true, ..Get::key(KEY) }).await?.count > 0)
}

pub(crate) async fn finish(store: &Client) -> Result<(), ClientError> {
    store.delete(Delete::key(KEY)).await?;
    tracing::info!("the rebuilt store has all objects of Kubernetes again");
    Ok(())
}
