//! Finds the Lua scripts that apply to a proxy, and keeps those of tenants within their quota.
//!
//! - A tenant's script applies only to the proxies of its own namespace.
//! - A script beyond the quota still applies, so that its requests fail instead of passing unchecked.

use std::collections::{BTreeMap, BTreeSet};

use resources::{
    Id, StoredResource,
    kinds::{telemetry::WorkloadMode, traffic_extension::TrafficExtension},
};

use super::{
    Snapshot,
    namespace_trust::{is_by_tenant, is_confined_in},
    policies::applies_to,
};

/// Maximum number of scripts that the tenants of one namespace have.
pub(crate) const SCRIPTS_MAX: usize = 16;
/// Maximum size of the code of those scripts.
pub(crate) const SCRIPT_BYTES_MAX: usize = 128 << 10;

/// A `TrafficExtension` that selects a proxy.
pub(crate) struct AppliedScript<'a> {
    pub(crate) id: &'a Id,
    pub(crate) spec: &'a TrafficExtension,
    pub(crate) is_beyond_quota: bool,
}

impl AppliedScript<'_> {
    /// Whether the script applies to an inbound listener, or to a gateway's listener, whose port has one of these
    /// numbers.
    pub(crate) fn applies_to_port(&self, mode: WorkloadMode, numbers: &[u16]) -> bool {
        // The ports of a script beyond the quota get no filter chains of their own, so it has to close all ports.
        self.spec.matches(mode, |port| self.is_beyond_quota || numbers.iter().any(|own| u32::from(*own) == port))
    }

    /// Whether the script applies to any outbound request of a sidecar. With a Service as its target, Istio runs a
    /// script at a waypoint, which gets only the requests to that Service.
    pub(crate) fn applies_outbound(&self) -> bool {
        !self.spec.scope().has_targets() && self.spec.matches(WorkloadMode::Client, |_| true)
    }

    /// The called ports to which the script is limited for outbound requests. Empty if the script applies to all ports.
    pub(crate) fn called_ports(&self) -> Vec<u32> {
        let is_limited = !self.spec.matches(WorkloadMode::Client, |_| false);
        self.spec
            .ports()
            .filter(|port| is_limited && self.spec.matches(WorkloadMode::Client, |own| own == *port))
            .collect()
    }

    /// The ports of a pod that need filter chains of their own for the script.
    pub(crate) fn ports(&self) -> impl Iterator<Item = u16> {
        self.spec.ports().filter(|_| !self.is_beyond_quota).filter_map(|port| u16::try_from(port).ok())
    }
}

/// The scripts for a workload of `namespace` with these labels, in the order in which they get a request.
pub(crate) fn scripts_of<'a>(
    snapshot: &'a Snapshot,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> Vec<AppliedScript<'a>> {
    let mut found: Vec<_> = snapshot
        .policies::<TrafficExtension>(namespace)
        .filter(|(stored, _)| !is_confined_in(snapshot, stored, namespace))
        .filter(|(stored, spec)| applies_to(spec.scope(), stored, snapshot, namespace, labels))
        .collect();
    found.sort_by_key(|&(stored, spec)| (spec.order(), stored.age()));
    let beyond = beyond_quota(snapshot, namespace);
    let applied = found.into_iter().map(|(stored, spec)| AppliedScript {
        id: stored.id(),
        spec,
        is_beyond_quota: beyond.contains(stored.id()),
    });
    applied.collect()
}

/// The scripts of tenants that exceed the quota of `namespace`. The oldest scripts get the quota.
pub(crate) fn beyond_quota<'a>(snapshot: &'a Snapshot, namespace: &str) -> BTreeSet<&'a Id> {
    let all = snapshot.all_in::<TrafficExtension>(namespace).map(|stored| &**stored);
    let mut of_tenants: Vec<&StoredResource> = all.filter(|stored| is_by_tenant(snapshot, stored)).collect();
    of_tenants.sort_by_key(|&stored| stored.age());
    let mut bytes = 0;
    let beyond = of_tenants.into_iter().enumerate().skip_while(|(index, stored)| {
        bytes += stored.spec::<TrafficExtension>().map_or(0, |spec| spec.code().len());
        *index < SCRIPTS_MAX && bytes <= SCRIPT_BYTES_MAX
    });
    beyond.map(|(_, stored)| stored.id()).collect()
}
