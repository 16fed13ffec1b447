//! Finds the proxies' agents whose allowed labels, probes or registration entries a change may affect.

use std::collections::BTreeSet;

use resources::Kind;

use super::{Mesh, Read};

/// The namespaces of the agents that a change may affect. `None` means all namespaces. `after` was [made](Mesh::new)
/// from `before`, in any number of steps.
pub fn affected_agents(before: &Mesh, after: &Mesh) -> Option<BTreeSet<String>> {
    let mut namespaces = BTreeSet::new();
    for part in after.changes.since(before.changes.generation())?.parts {
        match part {
            // A `RegistrationEntry` may name a proxy of another namespace, so its change affects all namespaces.
            Read::Kind(Kind::RegistrationEntry) => return None,
            // Services count too, because the readiness probe of a `WorkloadGroup` may name the port of a service.
            Read::KindIn(Kind::HostGrant | Kind::WorkloadGroup | Kind::Service | Kind::ServiceEntry, namespace) => {
                namespaces.insert(namespace);
            }
            _ => {}
        }
    }
    Some(namespaces)
}

/// Whether a `RegistrationEntry` may have changed in any of the steps from `before` to `after`. Unlike a comparison of
/// both, this also finds an entry that was created and deleted in between.
pub fn have_entries_changed(before: &Mesh, after: &Mesh) -> bool {
    let changes = after.changes.since(before.changes.generation());
    changes.is_none_or(|changes| changes.parts.contains(&Read::Kind(Kind::RegistrationEntry)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{istio, mesh, with};

    #[test]
    fn endpoints_and_routes_affect_no_agent() {
        let before = Mesh::new(mesh(&istio("WorkloadEntry", "a", "address: 10.0.0.1")), None);
        for (kind, spec, expected) in [
            ("WorkloadEntry", "address: 10.0.0.2", None),
            ("VirtualService", "hosts: [a], http: [{directResponse: {status: 200}}]", None),
            ("WorkloadGroup", "template: {}", Some("default".to_owned())),
        ] {
            let after = Mesh::new(with(&before.snapshot, &istio(kind, "a", spec)), Some(&before));
            assert_eq!(affected_agents(&before, &after), Some(expected.into_iter().collect()), "{kind}");
        }
    }
}
