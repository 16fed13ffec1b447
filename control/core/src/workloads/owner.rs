//! Which workload a name belongs to.
//!
//! - The service account is a part of the name, so only workloads of one service account can have the same name.
//! - A name belongs to the workload that registered it, until it is terminating, deregisters or its lease expires. The
//!   workload is recognized by its random instance ID, which its proxy keeps on disk. So it keeps its name when it
//!   restarts or fails over to another member.

use resources::{Owner, Record, Resource, Typed, kinds::workload_entry::WorkloadEntry};
use tonic::Status;

/// The annotation with the workload's instance ID.
pub(super) const INSTANCE: &str = "meshstore.io/instance";

/// Checks that the stored entry `found` may be replaced by `new`.
/// Both have the same service account, which is a part of the name.
pub(super) fn check_owner(found: &Record, new: &Resource) -> Result<(), Status> {
    let name = format!("{}/{}", new.id.namespace, new.id.name);
    if found.owner() != Owner::Registration {
        let text = format!(
            "the name {name} belongs to a WorkloadEntry that an administrator applied: give this workload another --name"
        );
        return Err(Status::already_exists(text));
    }
    let Ok(stored) = &found.content else { return Ok(()) };
    let Some(entry) = WorkloadEntry::of(&stored.spec) else { return Ok(()) };
    if entry.is_terminating() && WorkloadEntry::of(&new.spec).is_some_and(|new| !new.is_terminating()) {
        return Ok(());
    }
    let instance = |resource: &Resource| resource.annotations.get(INSTANCE).cloned();
    if let (Some(stored), Some(new)) = (instance(stored), instance(new))
        && stored != new
    {
        let ports: Vec<_> = entry.ports.values().map(|port| format!("{}:{port}", entry.address)).collect();
        let holder = if ports.is_empty() { entry.address.clone() } else { ports.join(", ") };
        return Err(Status::already_exists(format!(
            "the name {name} belongs to the workload at {holder}: give this one another --name, unless that workload is stopping or has crashed"
        )));
    }
    Ok(())
}
