//! Splits the traffic of a Service between the two versions of its `Rollout`.
//!
//! Each backend of the Service becomes two backends with the same policies. A backend that names a subset stays as it
//! is.

use model::{Backend, Destination, Endpoints, Target};

use crate::mesh::{Mesh, rollouts::state_of_host};

/// Splits the backends of an HTTP or TCP route, for a proxy of `namespace`.
pub(crate) fn apply(backends: &mut Vec<Backend>, mesh: &Mesh, namespace: &str) {
    let versions: Vec<_> = backends.iter().map(|backend| versions(backend.destination()?, mesh, namespace)).collect();
    if versions.iter().all(Option::is_none) {
        return;
    }
    // Each weight is multiplied by a percentage, but Envoy limits the sum of the weights to 32 bits. If the sum would
    // overflow, the weights are large enough to be divided by 100 again.
    let total: u64 = backends.iter().map(|backend| u64::from(backend.weight)).sum();
    let divisor = if total * 100 > u32::MAX.into() { 100 } else { 1 };
    for (backend, versions) in std::mem::take(backends).into_iter().zip(versions) {
        for (target, percent) in versions.unwrap_or_else(|| vec![(backend.target, 100)]) {
            let weight = u32::try_from(u64::from(backend.weight) * u64::from(percent) / divisor).unwrap_or(u32::MAX);
            backends.push(Backend { weight, policies: backend.policies.clone(), target });
        }
    }
}

/// The stable version and the canary, each with its percentage. `None` if the destination has no rollout.
fn versions(destination: &Destination, mesh: &Mesh, namespace: &str) -> Option<Vec<(Target, u32)>> {
    if destination.endpoints != Endpoints::All {
        return None;
    }
    let state = state_of_host(&mesh.snapshot, mesh.registry.find(&destination.host, namespace)?)?;
    let target = |name| Target::Destination(Destination { endpoints: Endpoints::Version(name), ..destination.clone() });
    let percent = state.weight.min(100);
    Some(vec![(target(state.stable), 100 - percent), (target(state.canary), percent)])
}
