//! Which agents a change may affect: their allowed labels, their probes or their registration entries.

use std::collections::BTreeSet;

use resources::Kind;

use super::{Mesh, Read};

/// The namespaces of those agents; `None` means all. `after` was [made](Mesh::new) from `before`, in any number of steps.
pub fn affected_agents(before: &Mesh, after: &Mesh) -> Option<BTreeSet<String>> {
    let mut namespaces = BTreeSet::new();
    for part in after.changes.since(&before.changes)?.parts {
        match part {
            // An entry may name a proxy of another namespace.
            Read::Kind(Kind::RegistrationEntry) => return None,
            // A probe may name the port of a service.
            Read::KindIn(Kind::HostGrant | Kind::WorkloadGroup | Kind::Service | Kind::ServiceEntry, namespace) => {
                namespaces.insert(namespace);
            }
            _ => {}
        }
    }
    Some(namespaces)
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
