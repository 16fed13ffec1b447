//! The workloads that a policy holds for: those of its `selector`, or those of its `targetRefs`.
//!
//! - A Gateway stands for its proxies, a `GatewayClass` for the proxies of all its Gateways.
//! - A Service stands for the workloads that it selects. Istio enforces such a policy at a waypoint, and here their sidecars do.

use std::collections::BTreeMap;

use super::{
    Kind,
    gateway_api::{GATEWAY_LABEL, gateway_of},
    peer_authentication::{MatchLabels, holds_for},
    service::Service,
};
use crate::{
    mesh::{ROOT_NAMESPACE, Snapshot, Stored, selects},
    model::{Id, field::message},
    validate::{Check, References},
};

/// Istio's limit.
const TARGETS_MAX: usize = 16;

message! {
    /// A resource of the policy's namespace.
    TargetRef {
        group: String,
        kind: String,
        name: String,
        namespace: String,
    }
}

/// The fields by which a policy names its workloads. At most one is set.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(super) selector: Option<&'a MatchLabels>,
    pub(super) target_ref: Option<&'a TargetRef>,
    pub(super) target_refs: &'a [TargetRef],
}

impl<'a> Scope<'a> {
    pub(super) fn targets(self) -> impl Iterator<Item = &'a TargetRef> {
        self.target_ref.into_iter().chain(self.target_refs)
    }

    pub(crate) fn has_targets(self) -> bool {
        self.targets().next().is_some()
    }

    /// Whether `policy` holds for a workload of `namespace` with these labels.
    pub(crate) fn holds_for(
        self,
        policy: &Stored,
        snapshot: &Snapshot,
        namespace: &str,
        labels: &BTreeMap<String, String>,
    ) -> bool {
        if !self.has_targets() {
            return holds_for(policy, self.selector, namespace, labels);
        }
        self.targets().filter_map(|target| target.id(policy.id())).any(|target| match target.kind {
            Kind::GatewayClass => gateway_of(snapshot, namespace, labels)
                .is_some_and(|(_, gateway)| gateway.gateway_class_name == target.name),
            _ if target.namespace != namespace => false,
            Kind::KubernetesGateway => labels.get(GATEWAY_LABEL) == Some(&target.name),
            _ => service_selector(snapshot, &target).is_some_and(|selector| selects(selector, labels)),
        })
    }

    pub(super) fn validate(self, check: &mut Check) {
        if let Some(selector) = self.selector {
            check.labels("spec.selector.matchLabels", &selector.match_labels);
        }
        let given = [self.selector.is_some(), self.target_ref.is_some(), !self.target_refs.is_empty()];
        if given.iter().filter(|is_given| **is_given).count() > 1 {
            check.issue("spec", "only one of selector, targetRef and targetRefs can be set", "write several policies");
        }
        if self.target_refs.len() > TARGETS_MAX {
            check.issue("spec.targetRefs", format!("more than {TARGETS_MAX} targets"), "write several policies");
        }
        for (field, target) in self.fields() {
            target.validate(check, &field);
        }
    }

    /// Warns of targets that stand for no workload.
    pub(super) fn check_references(self, policy: &Id, snapshot: &Snapshot, references: &mut References) {
        for (field, target) in self.fields().filter_map(|(field, target)| Some((field, target.id(policy)?))) {
            let message = match target.kind {
                Kind::KubernetesGateway if snapshot.get(&target).is_none() => format!("there is no {target}"),
                Kind::Service if service_selector(snapshot, &target).is_none() => {
                    format!("there is no {target} with a selector")
                }
                _ => continue,
            };
            references.warn(policy, field, message, "");
        }
    }

    fn fields(self) -> impl Iterator<Item = (String, &'a TargetRef)> {
        let listed = self.target_refs.iter().enumerate().map(|(index, one)| (format!("spec.targetRefs[{index}]"), one));
        self.target_ref.map(|one| ("spec.targetRef".to_owned(), one)).into_iter().chain(listed)
    }
}

impl TargetRef {
    fn id(&self, policy: &Id) -> Option<Id> {
        Some(Id::new(Kind::of_name(&self.group, &self.kind)?, &policy.namespace, &self.name))
    }

    fn validate(&self, check: &mut Check, field: &str) {
        if self.name.is_empty() {
            check.issue(field, "a target needs a name", "");
        }
        if !self.namespace.is_empty() && self.namespace != check.id().namespace {
            check.issue(
                format_args!("{field}.namespace"),
                "a target must be in the policy's namespace",
                "move the policy",
            );
        }
        match Kind::of_name(&self.group, &self.kind) {
            Some(Kind::GatewayClass) if check.id().namespace != ROOT_NAMESPACE => {
                check.issue(
                    field,
                    format!("only a policy in {ROOT_NAMESPACE} can target a GatewayClass"),
                    "move the policy",
                );
            }
            Some(Kind::GatewayClass | Kind::KubernetesGateway | Kind::Service) => {}
            Some(Kind::ServiceEntry) => {
                let message = "no proxy stands in front of a ServiceEntry to enforce the policy";
                check.issue(field, message, "target an egress gateway");
            }
            _ => {
                let message = format!("{} of group {:?} cannot be a target", self.kind, self.group);
                check.issue(
                    field,
                    message,
                    "use Service, or Gateway or GatewayClass of group gateway.networking.k8s.io",
                );
            }
        }
    }
}

/// `None` if the Service is missing or selects no workloads.
fn service_selector<'a>(snapshot: &'a Snapshot, service: &Id) -> Option<&'a BTreeMap<String, String>> {
    Some(&snapshot.get(service)?.spec::<Service>()?.selector).filter(|selector| !selector.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        kinds::authorization_policy::applying,
        testing::{labels, mesh, problems, warnings, with},
    };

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
    fn a_policy_with_targets_holds_only_for_their_workloads() {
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
            let found = workloads
                .map(|(namespace, label, value)| applying(&snapshot, namespace, &labels(&[(label, value)])).len());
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
            assert_eq!(problems(&mesh(TARGETS), &policy("default", scope)).len(), 1, "{scope}");
        }
        for scope in [GATEWAY, SERVICE] {
            let found = warnings(&mesh(TARGETS), &policy("other", scope));
            assert!(found.iter().any(|warning| warning.message.starts_with("there is no")), "{scope}");
        }
    }
}
