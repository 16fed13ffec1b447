//! Finds the closed routes and the protections without a target, for the list of problems.
//!
//! - A resource is checked again only if something that its check has read has changed.

use std::collections::BTreeMap;

use resources::{Id, Kind};
use types::Revision;

use super::MeshDescription;
use crate::{
    CompiledMesh, Conditions,
    confine::quota::has_routes,
    mesh::{StaleResults, namespace_trust::is_by_tenant, recording},
};

/// The kinds that may protect their `targetRefs`.
const PROTECTIONS: [Kind; 5] = [
    Kind::RouteSettings,
    Kind::AuthorizationPolicy,
    Kind::RequestAuthentication,
    Kind::RateLimit,
    Kind::TrafficExtension,
];
/// The causes that are kept for one resource.
const CAUSES_MAX: usize = 3;

/// What is wrong with a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResourceFault {
    /// Some of the resource's routes are closed, for these causes.
    ClosedRoutes(String),
    /// The resource is a protection, and none of its targets exists.
    NoTarget,
}

/// The results for the last revision that was queried.
#[derive(Default)]
pub(super) struct FaultCache {
    revision: Option<Revision>,
    checked: BTreeMap<Id, Option<ResourceFault>>,
    stale: StaleResults<Id>,
}

impl MeshDescription {
    /// The resources that have a fault. The first call translates all routes, so it blocks.
    pub fn faults(&self) -> Vec<(Id, ResourceFault)> {
        // The lock comes first, so that the cache never goes back to an older revision.
        let mut cache = self.faults.lock();
        if let Some(compiled) = self.compiled().filter(|compiled| cache.revision != Some(compiled.revision())) {
            cache.advance_to(&compiled);
        }
        cache.checked.iter().filter_map(|(id, fault)| fault.clone().map(|fault| (id.clone(), fault))).collect()
    }
}

impl FaultCache {
    fn advance_to(&mut self, compiled: &CompiledMesh) {
        for id in self.stale.advance_to(compiled) {
            self.checked.remove(&id);
            self.stale.set(id, None);
        }
        let conditions = Conditions::new(compiled);
        for stored in compiled.snapshot.iter() {
            let id = stored.id();
            let may_have_fault =
                has_routes(stored) || is_by_tenant(&compiled.snapshot, stored) || PROTECTIONS.contains(&id.kind);
            if may_have_fault && !self.checked.contains_key(id) {
                let (fault, reads) = recording(|| fault_of(&conditions, id));
                self.checked.insert(id.clone(), fault);
                self.stale.set(id.clone(), Some(reads));
            }
        }
        self.revision = Some(compiled.revision());
    }
}

fn fault_of(conditions: &Conditions<'_>, id: &Id) -> Option<ResourceFault> {
    if conditions.lacks_all_targets(id) {
        return Some(ResourceFault::NoTarget);
    }
    let closures = conditions.closures_of(id);
    let causes: Vec<_> =
        closures.iter().take(CAUSES_MAX).map(|one| format!("{}: {}", one.field, one.message)).collect();
    (!causes.is_empty()).then(|| ResourceFault::ClosedRoutes(causes.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{mesh, trust_domain, with};

    #[test]
    fn a_protection_lacks_its_target_and_then_closes_it() {
        let settings = mesh(
            "
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: a}
spec: {targetRefs: [{kind: HTTPRoute, name: a}], basicAuth: {secretName: missing}}",
        );
        let routed = with(
            &settings,
            "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: istio, listeners: [{name: a, port: 80, protocol: HTTP}]}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: a}, spec: {parentRefs: [{name: edge}]}}",
        );
        let mut cache = FaultCache::default();
        let first = CompiledMesh::new(settings, &trust_domain(), None);
        cache.advance_to(&first);
        assert!(cache.checked.values().flatten().eq([&ResourceFault::NoTarget]));
        cache.advance_to(&CompiledMesh::new(routed, &trust_domain(), Some(&first)));
        let faults: Vec<_> = cache.checked.values().flatten().collect();
        assert!(matches!(faults[..], [ResourceFault::ClosedRoutes(cause)] if cause.contains("missing")), "{faults:?}");
    }
}
