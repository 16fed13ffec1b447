//! Stores the `InstanceName`s of registered workloads, and deletes them with their Services.
//!
//! - They have no lease, so `INSTANCE.SERVICE` still resolves after the instance has stopped.
//! - A registration does not fail for them. What cannot be stored now is tried again with the next keep-alive message.

use std::{sync::Arc, time::Duration};

use compiler::{CompiledMesh, InstanceNameChanges, Snapshot};
use resources::{Author, Resource, StoredResource};
use tokio::{sync::watch, time::sleep};
use tonic::Status;
use tracing::warn;

use super::WorkloadsState;
use crate::{
    config_store::{Change, ConfigStore, Mode},
    status::status,
    stream_limiter::OpenStream,
};

/// The minimum interval between two searches for orphaned names, which read all names.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
/// The wait after a deletion has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Stores the names that the workload of `entry` lacks, and its new address. Usually nothing has changed, and this does
/// no I/O.
pub(super) async fn create_or_update(
    shared: &WorkloadsState,
    stream: &OpenStream,
    entry: &Resource,
) -> Result<(), Status> {
    let config = &shared.config;
    let Some(compiled) = config.compiled.borrow().clone() else { return Ok(()) };
    let InstanceNameChanges { created, updated, evicted } =
        compiled.instance_name_changes(entry, config.limits.stopped_instance_names_max);
    if created.is_empty() && updated.is_empty() {
        return Ok(());
    }
    let updates = updated.into_iter().map(|(name, stored)| Change::put(name).if_revision(Some(stored.modified)));
    let changes = created.into_iter().map(Change::put).chain(updates);
    let changes: Vec<_> = changes.chain(evicted.into_iter().map(deletion)).collect();
    shared.charge(stream, changes.iter().map(Change::bytes).sum())?;
    commit(&config.store, changes, Author::Workload(stream.spiffe_id().to_string())).await
}

/// Deletes the names of deleted Services, until the control plane stops. All members do so: each deletion is a
/// compare-and-swap.
pub(super) async fn delete_orphaned(store: ConfigStore, mut compiled: watch::Receiver<Option<Arc<CompiledMesh>>>) {
    // Only the owner of a resource may delete it. A deletion stores no author, so this needs no SPIFFE ID.
    let owner = Author::Workload(String::new());
    let mut checked = None::<Snapshot>;
    loop {
        let newest = compiled.borrow_and_update().as_ref().map(|compiled| compiled.snapshot.clone());
        let orphaned = newest.iter().flat_map(|newest| newest.orphaned_instance_names(checked.as_ref()));
        let deletions: Vec<_> = orphaned.map(deletion).collect();
        if deletions.is_empty() {
            checked = newest;
            if compiled.changed().await.is_err() {
                return std::future::pending().await;
            }
        } else if let Err(error) = commit(&store, deletions, owner.clone()).await {
            warn!(error = error.message(), "cannot delete the instance names of a deleted Service, will try again");
            sleep(RETRY_INTERVAL).await;
        }
        sleep(SEARCH_INTERVAL).await;
    }
}

fn deletion(stored: &StoredResource) -> Change {
    Change::delete(stored.id()).if_revision(Some(stored.modified))
}

async fn commit(store: &ConfigStore, changes: Vec<Change>, author: Author) -> Result<(), Status> {
    let outcome = store.commit(changes, author, Mode::PER_OBJECT).await.map_err(|error| status(&error))?;
    outcome.errors.into_iter().next().map_or(Ok(()), |error| Err(Status::failed_precondition(error.message)))
}
