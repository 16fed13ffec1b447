//! The rollout of a Service, and the workloads of its versions.

use resources::{
    Resolution, StoredResource,
    kinds::{
        rollout::{Rollout, RolloutState},
        workload_entry::WorkloadEntry,
    },
};

use super::{Host, Snapshot};

/// The state of the rollout of a host, if it has one.
pub(crate) fn state_of_host(snapshot: &Snapshot, host: &Host) -> Option<RolloutState> {
    let attached = if has_versions(host) { snapshot.attached_to_host(host) } else { Vec::new() };
    let (rollout, created) = attached.iter().find_map(|stored| Some((stored.spec::<Rollout>()?, stored.created)))?;
    Some(RolloutState::of(rollout, created, attached.into_iter().find_map(StoredResource::spec)))
}

/// Whether a host is a Service whose endpoints the proxies load balance across.
pub(crate) fn has_versions(host: &Host) -> bool {
    host.is_service() && host.resolution == Resolution::Static
}

/// The version of a workload, as Istio's telemetry has it. Empty without one.
pub(crate) fn version_of(workload: &WorkloadEntry) -> &str {
    let names = [types::names::CANONICAL_REVISION_LABEL, "version"];
    names.iter().find_map(|name| workload.labels.get(*name)).map_or("", String::as_str)
}

/// The number of a host's ready endpoints that have a version.
pub(crate) fn ready_endpoints(host: &Host, version: &str) -> usize {
    let endpoints = host.endpoints().into_iter();
    endpoints.filter(|(_, workload)| version_of(workload) == version && host.is_ready(workload)).count()
}
