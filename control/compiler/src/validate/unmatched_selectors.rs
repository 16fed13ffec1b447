//! Warns of a security policy whose selector matches no workload, since a typo there leaves a workload unprotected.
//!
//! Source: Istio's `NoMatchingWorkloadsFound`. Like [`empty_subsets`](super::empty_subsets), it runs only for the
//! resources of a change.

use std::collections::BTreeSet;

use resources::{
    Code, FieldError, ROOT_NAMESPACE, Resource, Spec,
    kinds::{
        gateway::Gateway, service::Service, telemetry::WorkloadMode, traffic_extension::TrafficExtension,
        workload_entry::WorkloadEntry,
    },
    selects,
};

use crate::mesh::Snapshot;

/// Maximum number of labels that a warning suggests.
const SUGGESTED_MAX: usize = 5;

/// The warning for a policy whose selector matches no workload.
///
/// A policy may precede its workloads. So there is no warning if a Service has its labels, or if no workload has their
/// keys.
pub(super) fn warning(resource: &Resource, snapshot: &Snapshot) -> Option<FieldError> {
    let selector = match &resource.spec {
        Spec::AuthorizationPolicy(policy) => policy.scope().selector,
        Spec::RequestAuthentication(policy) => policy.scope().selector,
        Spec::TrafficExtension(extension) if misses_its_gateway(extension, snapshot) => {
            let message = "the script does not run at a gateway, because a gateway's requests have the mode CLIENT";
            return Some(FieldError::new(&resource.id, "spec.match", message, "set mode: CLIENT"));
        }
        Spec::TrafficExtension(extension) => extension.scope().selector,
        Spec::PeerAuthentication(policy) => policy.selector.as_ref(),
        _ => None,
    };
    let wanted = &selector?.match_labels;
    let namespace = &resource.id.namespace;
    // A policy of the root namespace gets no warning, because it may select a gateway, or a workload of any namespace.
    if namespace == ROOT_NAMESPACE {
        return None;
    }
    let workloads = || snapshot.all_in::<WorkloadEntry>(namespace).filter_map(|stored| stored.spec::<WorkloadEntry>());
    let mut services = snapshot.all_in::<Service>(namespace).filter_map(|stored| stored.spec::<Service>());
    if services.any(|service| selects(wanted, &service.selector)) || workloads().any(|one| selects(wanted, &one.labels))
    {
        return None;
    }
    let mut present: BTreeSet<_> =
        workloads().flat_map(|one| &one.labels).filter(|(key, _)| wanted.contains_key(*key)).collect();
    // The suggestions focus on the selector's labels that no workload has, because the typo is in one of those.
    let unknown: Vec<_> = wanted.iter().filter(|label| !present.contains(label)).map(|(key, _)| key).collect();
    if present.iter().any(|(key, _)| unknown.contains(key)) {
        present.retain(|(key, _)| unknown.contains(key));
    }
    let present: Vec<_> = present.iter().take(SUGGESTED_MAX).map(|(key, value)| format!("{key}={value}")).collect();
    (!present.is_empty()).then(|| {
        let message =
            format!("no registered workload of the namespace {namespace} matches, so the policy protects none yet");
        let suggestion = format!("its workloads have {}", present.join(", "));
        let warning = FieldError::new(&resource.id, "spec.selector.matchLabels", message, suggestion);
        FieldError { code: Some(Code::NoMatchingWorkloads), ..warning }
    })
}

/// Whether a script is meant for a gateway, by its targets or by the labels of a Gateway, and matches only inbound
/// requests.
fn misses_its_gateway(extension: &TrafficExtension, snapshot: &Snapshot) -> bool {
    let scope = extension.scope();
    let is_of_gateway = |(key, value): (&String, &String)| {
        key.starts_with("gateway.networking.k8s.io/")
            || snapshot.all::<Gateway>().any(|(_, gateway)| gateway.selector.get(key) == Some(value))
    };
    !extension.matches(WorkloadMode::Client, |_| true)
        && (scope.targets().any(|target| target.kind.starts_with("Gateway"))
            || scope.selector.iter().flat_map(|selector| &selector.match_labels).any(is_of_gateway))
}

#[cfg(test)]
mod tests {
    use crate::testing::{istio, mesh, script, warnings, with};

    #[test]
    fn an_inbound_script_for_a_gateway_is_reported() {
        let before = mesh(&istio(
            "Gateway",
            "a",
            "selector: {app: edge}, servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]",
        ));
        for (app, mode, is_reported) in [("edge", "SERVER", true), ("edge", "CLIENT", false), ("web", "SERVER", false)]
        {
            let found = warnings(
                &before,
                &script("a", &format!("selector: {{matchLabels: {{app: {app}}}}}, match: [{{mode: {mode}}}],"), ""),
            );
            assert_eq!(found.iter().any(|warning| warning.field == "spec.match"), is_reported, "{app} {mode}");
        }
    }

    #[test]
    fn a_selector_without_workloads_or_a_service_is_reported() {
        let idle = mesh(
            "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 80}]}}",
        );
        let running =
            with(&idle, &istio("WorkloadEntry", "a", "address: 10.0.0.1, labels: {app: reviews, version: v1}"));
        for kind in ["AuthorizationPolicy", "RequestAuthentication", "PeerAuthentication"] {
            let policy = |labels| {
                format!(
                    "{{apiVersion: security.istio.io/v1, kind: {kind}, metadata: {{name: a}}, spec: {{selector: {{matchLabels: {{{labels}}}}}}}}}"
                )
            };
            let suggestions = |snapshot, labels| {
                let found = warnings(snapshot, &policy(labels)).into_iter();
                let found = found.filter(|warning| warning.field == "spec.selector.matchLabels");
                found.map(|warning| warning.suggestion).collect::<String>()
            };
            assert_eq!(suggestions(&running, "app: review"), "its workloads have app=reviews", "{kind}");
            assert_eq!(suggestions(&running, "app: reviews, version: v9"), "its workloads have version=v1", "{kind}");
            assert_eq!(suggestions(&running, "app: reviews, verison: v1"), "its workloads have app=reviews", "{kind}");
            for labels in ["app: reviews", "app: db", "istio: ingressgateway"] {
                assert_eq!(suggestions(&running, labels), "", "{kind}: {labels}");
            }
            assert_eq!(suggestions(&idle, "app: review"), "", "{kind}");
        }
    }
}
