//! Rejects a server that conflicts with a Gateway of an unrelated selector, if a running proxy has the labels of both.
//!
//! Otherwise a change of the older Gateway could displace the servers of a newer one. This runs only for the resources
//! of a change: as a check of references, it would reject the registration of that proxy.

use resources::{
    Code, FieldError, Resource, Typed,
    kinds::{
        gateway::{Gateway, Server},
        workload_entry::WorkloadEntry,
    },
    selects,
};

use crate::mesh::Snapshot;

/// The errors of the servers that `resource` adds or changes.
pub(super) fn errors(resource: &Resource, before: &Snapshot, after: &Snapshot) -> Vec<FieldError> {
    let Some(gateway) = Gateway::of(&resource.spec) else { return Vec::new() };
    let earlier = before.get(&resource.id).and_then(|stored| stored.spec::<Gateway>());
    let is_new =
        |server: &Server| earlier.is_none_or(|old| old.selector != gateway.selector || !old.servers.contains(server));
    let mut errors = Vec::new();
    for (stored, other) in after.all::<Gateway>().filter(|(_, other)| !gateway.shares_proxies_with(other)) {
        let conflict = |(index, server): (usize, &Server)| {
            Some((index, other.servers.iter().find_map(|theirs| server.conflict(theirs))?))
        };
        let mut added = gateway.servers.iter().enumerate().filter(|(_, server)| is_new(server));
        let Some((index, (field, reason))) = added.find_map(conflict) else { continue };
        let has_both = |entry: &WorkloadEntry| [gateway, other].iter().all(|one| selects(&one.selector, &entry.labels));
        if let Some((proxy, _)) = after.all::<WorkloadEntry>().find(|(_, entry)| has_both(entry)) {
            let message = format!("{} already {reason}, and both select {}", stored.id(), proxy.id());
            let error = FieldError::new(
                &resource.id,
                format_args!("spec.servers[{index}].{field}"),
                message,
                "use another one",
            );
            errors.push(FieldError { code: Some(Code::ConflictingGateways), ..error });
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use crate::{
        compile::{CompiledMesh, ResourceType},
        proxy::Proxy,
        testing::{errors, gateway, istio, labels, mesh, trust_domain, warnings, with},
    };

    #[test]
    fn unrelated_selectors_conflict_only_at_a_proxy_with_the_labels_of_both() {
        let http = "{port: {number: 80, protocol: HTTP}, hosts: ['*']}";
        let older = istio("Gateway", "older", &format!("selector: {{a: b}}, servers: [{http}]"));
        let tls = "{port: {number: 80, protocol: TLS}, hosts: ['*'], tls: {mode: PASSTHROUGH}}";
        let newer = istio("Gateway", "newer", &format!("selector: {{c: d}}, servers: [{tls}]"));
        let registered = istio("WorkloadEntry", "edge", "address: 10.0.0.1, labels: {a: b, c: d}");
        assert_eq!(warnings(&mesh(&older), &newer).len(), 1);
        assert_eq!(errors(&mesh(&format!("{older}{registered}")), &newer).len(), 1);

        let both = mesh(&format!("{older}{newer}"));
        assert_eq!(errors(&with(&both, &registered), &older), [], "an unchanged Gateway can be applied again");
        let proxy = Proxy { labels: labels(&[("a", "b"), ("c", "d")]), ..gateway() };
        let listeners = |snapshot| {
            let config = CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&proxy, None);
            config.resources(ResourceType::Listener).iter().map(|listener| listener.body.clone()).collect::<Vec<_>>()
        };
        assert_eq!(listeners(both), listeners(mesh(&older)));
    }
}
