//! The `InstanceName`s of a Service. They let an instance's name resolve even while the instance is not registered.

use resources::{
    Id, StoredResource,
    kinds::{instance_name::InstanceName, workload_entry::WorkloadEntry},
};

use super::{Changes, Host, Read, Snapshot, parents::instance_names_key};

/// Records that a changed `InstanceName` has changed the workloads of its Service.
pub(super) fn record_change(snapshot: &Snapshot, id: &Id, history: &mut Changes) {
    if let Some((_, service)) = InstanceName::instance_and_service(id) {
        history.change(Read::Workloads(snapshot.domain.fqdn(&service.name, &service.namespace)));
    }
}

/// The instances of a Service that have an `InstanceName`, each with that resource, the oldest first.
pub(crate) fn named_instances<'a>(snapshot: &'a Snapshot, host: &Host) -> Vec<(&'a str, &'a StoredResource)> {
    if !host.is_service() {
        return Vec::new();
    }
    let attached = snapshot.attached_to_workloads(host, &instance_names_key(host.stored.id())).into_iter();
    attached.filter_map(|stored| Some((InstanceName::instance_and_service(stored.id())?.0, stored))).collect()
}

/// The name under which a workload registered. The entry of a registered workload is named `NAME.SERVICE_ACCOUNT`.
pub(crate) fn registered_name<'a>(id: &'a Id, workload: &WorkloadEntry) -> &'a str {
    let name = id.name.strip_suffix(&*workload.service_account).and_then(|name| name.strip_suffix('.'));
    name.unwrap_or(&id.name)
}
