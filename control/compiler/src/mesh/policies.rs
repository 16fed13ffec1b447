//! Which security policies apply to a workload.

use std::{collections::BTreeMap, sync::Arc};

use resources::kinds::registration_entry::RegistrationEntry;
use resources::{
    Id, Kind, ROOT_NAMESPACE, StoredResource,
    kinds::editor_grant::EditorGrant,
    kinds::{
        authorization_policy::{AuthorizationPolicy, is_dry_run},
        gateway_api::{GATEWAY_LABEL, gateway_label},
        peer_authentication::MatchLabels,
        policy_scope::Scope,
        request_authentication::{JwtRule, RequestAuthentication},
        service::Service,
    },
    selects,
};

use super::{Mesh, Snapshot, gateway_api::gateway_of};

/// Whether `policy` applies to a workload of `namespace` with these labels.
pub(crate) fn applies_to(
    scope: Scope<'_>,
    policy: &StoredResource,
    snapshot: &Snapshot,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> bool {
    if !scope.has_targets() {
        return selector_applies_to(policy, scope.selector, namespace, labels);
    }
    scope.targets().filter_map(|target| target.id(policy.id())).any(|target| match target.kind {
        Kind::GatewayClass => gateway_of(snapshot, namespace, labels)
            .is_some_and(|(_, gateway)| gateway.gateway_class_name == target.name),
        _ if target.namespace != namespace => false,
        Kind::KubernetesGateway => labels.get(GATEWAY_LABEL) == Some(&gateway_label(&target.name)),
        _ => service_selector(snapshot, &target).is_some_and(|selector| selects(selector, labels)),
    })
}

/// The selector of a Service. `None` if the Service is missing or selects no workloads.
pub(crate) fn service_selector<'a>(snapshot: &'a Snapshot, service: &Id) -> Option<&'a BTreeMap<String, String>> {
    Some(&snapshot.get(service)?.spec::<Service>()?.selector).filter(|selector| !selector.is_empty())
}

/// Whether a policy with this selector applies to a workload of `namespace` with these labels.
///
/// Policies of the root namespace apply to all namespaces.
pub(crate) fn selector_applies_to(
    policy: &StoredResource,
    selector: Option<&MatchLabels>,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> bool {
    let scope = &policy.id().namespace;
    (scope == namespace || scope == ROOT_NAMESPACE)
        && selector.is_none_or(|selector| selects(&selector.match_labels, labels))
}

/// A policy that applies to a proxy.
pub(crate) struct AppliedPolicy {
    stored: Arc<StoredResource>,
    pub(crate) is_dry_run: bool,
}

impl AppliedPolicy {
    pub(crate) fn policy(&self) -> &AuthorizationPolicy {
        self.stored.spec().expect("only policies are collected")
    }

    pub(crate) fn id(&self) -> &Id {
        self.stored.id()
    }
}

/// The policies for a workload of `namespace` with these labels, ordered by namespace and name.
pub(crate) fn authorization_policies(
    snapshot: &Snapshot,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> Vec<AppliedPolicy> {
    let is_applicable = |(stored, policy): &(&Arc<StoredResource>, &AuthorizationPolicy)| {
        applies_to(policy.scope(), stored, snapshot, namespace, labels)
    };
    let found = snapshot.policies::<AuthorizationPolicy>(namespace).filter(is_applicable);
    found.map(|(stored, _)| AppliedPolicy { stored: stored.clone(), is_dry_run: is_dry_run(stored) }).collect()
}

/// The URLs of all JWKS that have to be fetched. A policy that exceeds the quota of its namespace has none.
///
/// Each has the patterns of the hosts that may have a private address, or `None` if all may. Only the URLs that no one
/// but editors has written have such a list.
pub fn jwks_urls(Mesh { snapshot, quota, .. }: &Mesh) -> BTreeMap<String, Option<Vec<String>>> {
    let mut urls = BTreeMap::new();
    let policies = snapshot.all::<RequestAuthentication>();
    for (stored, policy) in policies.filter(|(stored, _)| quota.excess(stored.id()).is_none()) {
        for url in policy.jwt_rules.iter().filter_map(JwtRule::jwks_url) {
            let private_hosts = urls.entry(url).or_insert(Some(Vec::new()));
            if !stored.is_by_editor {
                *private_hosts = None;
            } else if let Some(hosts) = private_hosts {
                let grants = snapshot.all_in::<EditorGrant>(&stored.id().namespace);
                hosts.extend(grants.filter_map(|one| one.spec::<EditorGrant>()).flat_map(|one| one.jwks_hosts.clone()));
            }
        }
    }
    urls.extend(entry_jwks_urls(snapshot).map(|url| (url, None)));
    urls
}

/// The URLs of the JWKS that verify the tokens of joining workloads. Only administrators write those entries.
pub fn entry_jwks_urls(snapshot: &Snapshot) -> impl Iterator<Item = String> {
    snapshot.all::<RegistrationEntry>().filter_map(|(_, entry)| entry.jwt.as_ref()?.jwks_url())
}

/// The rules for a workload of `namespace` with these labels, each with its policy and its index there.
pub(crate) fn jwt_rules<'a>(
    snapshot: &'a Snapshot,
    namespace: &'a str,
    labels: &'a BTreeMap<String, String>,
) -> impl Iterator<Item = (&'a Id, usize, &'a JwtRule)> {
    let policies = snapshot
        .policies::<RequestAuthentication>(namespace)
        .filter(move |(stored, policy)| applies_to(policy.scope(), stored, snapshot, namespace, labels));
    policies.flat_map(|(stored, policy)| {
        policy.jwt_rules.iter().enumerate().map(move |(index, rule)| (stored.id(), index, rule))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{errors, labels, mesh, warnings, with};

    const TARGETS: &str = "
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}
";
    const GATEWAY: &str = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: edge}]";
    const CLASS: &str = "targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio}]";
    const SERVICE: &str = "targetRef: {kind: Service, name: web}";

    fn policy(namespace: &str, scope: &str) -> String {
        format!(
            "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {{name: x, namespace: {namespace}}}\nspec: {{{scope}}}\n"
        )
    }

    #[test]
    fn a_policy_with_targets_applies_only_to_their_workloads() {
        let workloads = [
            ("default", GATEWAY_LABEL, "edge"),
            ("other", GATEWAY_LABEL, "edge"),
            ("default", "app", "web"),
            ("default", "app", "db"),
        ];
        for (namespace, scope, expected) in [
            ("default", GATEWAY, [1, 0, 0, 0]),
            (ROOT_NAMESPACE, GATEWAY, [0, 0, 0, 0]),
            (ROOT_NAMESPACE, CLASS, [1, 0, 0, 0]),
            ("default", SERVICE, [0, 0, 1, 0]),
        ] {
            let snapshot = with(&mesh(TARGETS), &policy(namespace, scope));
            let found = workloads.map(|(namespace, label, value)| {
                authorization_policies(&snapshot, namespace, &labels(&[(label, value)])).len()
            });
            assert_eq!(found, expected, "{namespace} {scope}");
        }
    }

    #[test]
    fn a_target_without_effect_is_never_silent() {
        for scope in [
            CLASS,
            "targetRef: {kind: Gateway, name: edge}",
            "targetRef: {group: networking.istio.io, kind: ServiceEntry, name: web}",
            "targetRef: {kind: Service, name: web, namespace: other}",
            "targetRef: {kind: Service, name: web}, selector: {matchLabels: {app: web}}",
        ] {
            assert_eq!(errors(&mesh(TARGETS), &policy("default", scope)).len(), 1, "{scope}");
        }
        for scope in [GATEWAY, SERVICE] {
            let found = warnings(&mesh(TARGETS), &policy("other", scope));
            assert!(found.iter().any(|warning| warning.message.starts_with("there is no")), "{scope}");
        }
    }
}
