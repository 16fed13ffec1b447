//! Warns of subsets whose labels match none of a host's endpoints, and of rollouts that would get no traffic.
//!
//! This check runs only for the resources of a change. As a check of references, it would run again whenever a workload
//! starts or stops.

use std::collections::BTreeSet;

use model::{Backend, RouteSelector};
use resources::{
    Code, FieldError, Id, Resource, Spec,
    kinds::{
        destination_rule::{DestinationRule, Subset},
        rollout::{Phase, Rollout, RolloutState},
        virtual_service::VirtualService,
    },
    selects,
};

use crate::{
    encode::endpoints::remote::imports,
    mesh::{Host, Mesh, rollouts::version_of},
    translate::{Translator, is_from},
};

/// Maximum number of label values that a warning suggests.
const SUGGESTED_MAX: usize = 5;

/// The warnings about the subsets that `resource` defines, or routes to.
pub(super) fn warnings(resource: &Resource, mesh: &Mesh) -> Vec<FieldError> {
    match &resource.spec {
        Spec::DestinationRule(rule) => defined(&resource.id, rule, mesh),
        Spec::VirtualService(_) => routed(&resource.id, mesh),
        Spec::Rollout(rollout) => of_rollout(&resource.id, rollout, mesh),
        _ => Vec::new(),
    }
}

fn of_rollout(id: &Id, rollout: &Rollout, mesh: &Mesh) -> Vec<FieldError> {
    let Some(host) = mesh.resolve(&id.name, id) else { return Vec::new() };
    let mut found = Vec::new();
    let versions: BTreeSet<_> = host.endpoints().into_iter().map(|(_, workload)| version_of(workload)).collect();
    if !versions.is_empty() && !versions.contains(rollout.stable.as_str()) {
        let present: Vec<_> = versions.iter().take(SUGGESTED_MAX).map(|version| format!("{version:?}")).collect();
        let message = format!(
            "no instance of {} has the version {}, so other versions get its traffic",
            host.name, rollout.stable
        );
        found.push(FieldError::new(id, "spec.stable", message, format!("its instances have {}", present.join(", "))));
    }
    if let Some(last) = mesh.snapshot.get(&RolloutState::id(id)).and_then(|stored| stored.spec::<RolloutState>())
        && last.phase == Phase::Promoted
        && last.stable == rollout.stable
        && last.canary != rollout.canary
    {
        let message = format!("{} is promoted, and this sends its traffic back to {}", last.canary, last.stable);
        found.push(FieldError::new(id, "spec.stable", message, format!("set it to {}", last.canary)));
    }
    let translator = Translator::new(mesh);
    // Only a virtual service can name a subset.
    for (stored, _) in mesh.snapshot.all::<VirtualService>() {
        let mut routes = translator.routes_of(stored).http;
        routes.retain(|route| is_from(&route.source, stored.id()) && RouteSelector::Backend(&host.name).selects(route));
        let mut destinations = routes.iter().flat_map(|route| route.backends().iter().filter_map(Backend::destination));
        if !routes.is_empty() && destinations.all(|to| to.host != host.name || to.subset().is_some()) {
            let message =
                format!("{} routes only to subsets of {}, which a rollout does not split", stored.id(), host.name);
            found.push(FieldError::new(id, "metadata.name", message, "remove the subset from its default route"));
        }
    }
    found
}

fn defined(id: &Id, rule: &DestinationRule, mesh: &Mesh) -> Vec<FieldError> {
    let Some(host) = mesh.resolve(&rule.host, id) else { return Vec::new() };
    let warning = |(index, subset): (usize, &Subset)| {
        let warning = if_empty(id, &format!("spec.subsets[{index}].labels"), subset, host, mesh)?;
        Some(FieldError { code: Some(Code::EmptySubset), ..warning })
    };
    rule.subsets.iter().enumerate().filter_map(warning).collect()
}

fn routed(id: &Id, mesh: &Mesh) -> Vec<FieldError> {
    let routes = mesh.snapshot.get(id).map_or_default(|stored| Translator::new(mesh).routes_of(stored));
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for to in routes.backends().filter(|backend| backend.weight > 0).filter_map(Backend::destination) {
        let Some(name) = to.subset().filter(|name| is_from(&to.source, id) && seen.insert((&to.host, *name))) else {
            continue;
        };
        let Some(host) = mesh.registry.resolve(&to.host, &id.namespace) else { continue };
        let rules = mesh.destination_rules.of(&host.name, host.namespace(), &id.namespace);
        let mut subsets =
            rules.iter().filter_map(|stored| stored.spec::<DestinationRule>()).flat_map(|rule| &rule.subsets);
        let field = to.source.at("subset").field;
        found.extend(
            subsets.find(|subset| subset.name == name).and_then(|subset| if_empty(id, &field, subset, host, mesh)),
        );
    }
    found
}

/// A host without any endpoints gets no warning: its workloads are just not started yet. Nor does one whose instances
/// may be in another cluster.
fn if_empty(id: &Id, field: &str, subset: &Subset, host: &Host, mesh: &Mesh) -> Option<FieldError> {
    if !imports(&mesh.snapshot, host).is_empty() {
        return None;
    }
    let endpoints = host.endpoints();
    if endpoints.is_empty() || endpoints.iter().any(|(_, workload)| selects(&subset.labels, &workload.labels)) {
        return None;
    }
    let present = endpoints.iter().flat_map(|(_, workload)| &workload.labels);
    let present: BTreeSet<_> = present.filter(|(key, _)| subset.labels.contains_key(*key)).collect();
    let present: Vec<_> = present.iter().take(SUGGESTED_MAX).map(|(key, value)| format!("{key}={value}")).collect();
    let suggestion = if present.is_empty() {
        "its instances have none of these label keys".to_owned()
    } else {
        format!("its instances have {}", present.join(", "))
    };
    let message = format!("subset {:?} matches no instance of {}, so traffic to it fails", subset.name, host.name);
    Some(FieldError::new(id, field, message, suggestion))
}

#[cfg(test)]
mod tests {
    use crate::testing::{istio, mesh, warnings, with};

    #[test]
    fn a_subset_without_instances_is_reported_once_the_service_has_some() {
        let service =
            "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}";
        let subsets = "host: web, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]";
        let rule = istio("DestinationRule", "web", subsets);
        let idle = with(&mesh(service), &rule);
        assert_eq!(warnings(&idle, &rule), []);
        let running = with(&idle, &istio("WorkloadEntry", "a", "address: 10.0.0.1, labels: {app: web, version: v1}"));
        let route = |weight| {
            let to = |subset, weight| format!("{{destination: {{host: web, subset: {subset}}}, weight: {weight}}}");
            istio(
                "VirtualService",
                "web",
                &format!("hosts: [web], http: [{{route: [{}, {}]}}]", to("v1", 1), to("v2", weight)),
            )
        };
        for (text, expected) in [
            (rule, Some("spec.subsets[1].labels")),
            (route(1), Some("spec.http[0].route[1].destination.subset")),
            (route(0), None),
        ] {
            let found = warnings(&running, &text);
            assert_eq!(found.iter().map(|warning| &*warning.field).collect::<Vec<_>>(), Vec::from_iter(expected));
            assert!(found.iter().all(|warning| warning.suggestion == "its instances have version=v1"), "{found:?}");
        }
        let federated = format!(
            "{{apiVersion: meshstore.io/v1, kind: ClusterPeer, metadata: {{name: east, namespace: {}}}, spec: {{trustDomain: east}}}}
---
{{apiVersion: meshstore.io/v1, kind: ServiceImport, metadata: {{name: web.east}}}}
---
{{apiVersion: meshstore.io/v1, kind: ServiceExport, metadata: {{name: web}}, spec: {{merge: true}}}}",
            resources::kinds::cluster_peer::PEERS_NAMESPACE
        );
        assert_eq!(warnings(&with(&running, &federated), &route(1)), [], "another cluster may have the subset");
    }
}
