//! Finds the Lua scripts that apply to a proxy.
//!
//! - A tenant's script applies only to the proxies of its own namespace.
//! - A script beyond the quota still applies, so that its requests fail instead of passing unchecked.

use std::collections::BTreeMap;

use resources::{
    Id,
    kinds::{
        telemetry::WorkloadMode,
        traffic_extension::{TrafficExtension, skips_errors},
    },
};

use super::{Mesh, namespace_trust::is_confined_in, policies::applies_to};

/// A `TrafficExtension` that selects a proxy.
pub(crate) struct AppliedScript<'a> {
    pub(crate) id: &'a Id,
    pub(crate) spec: &'a TrafficExtension,
    pub(crate) skips_errors: bool,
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
    Mesh { snapshot, quota, .. }: &'a Mesh,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> Vec<AppliedScript<'a>> {
    let mut found: Vec<_> = snapshot
        .policies::<TrafficExtension>(namespace)
        .filter(|(stored, _)| !is_confined_in(snapshot, stored, namespace))
        .filter(|(stored, spec)| applies_to(spec.scope(), stored, snapshot, namespace, labels))
        .collect();
    found.sort_by_key(|&(stored, spec)| (spec.order(), stored.age()));
    let applied = found.into_iter().map(|(stored, spec)| AppliedScript {
        id: stored.id(),
        spec,
        skips_errors: skips_errors(&stored.resource),
        is_beyond_quota: quota.excess(stored.id()).is_some(),
    });
    applied.collect()
}
