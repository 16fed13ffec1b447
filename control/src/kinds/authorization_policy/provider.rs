//! Checks the providers of policies with the action `CUSTOM`.

use std::{collections::BTreeMap, sync::Arc};

use super::{AuthorizationPolicy, From, Source, When, is_dry_run};
use crate::{
    mesh::{ROOT_NAMESPACE, Stored},
    validate::{Check, MeshIndex, References, did_you_mean},
};

/// The keys of `when` that ask who the caller is.
const IDENTITY_KEYS: [&str; 4] =
    ["source.namespace", "source.principal", "source.serviceAccount", "source.trustDomain"];

/// Checks a policy with the action `CUSTOM`. As in Istio, its rules do not ask who the caller is.
pub(super) fn validate(policy: &AuthorizationPolicy, check: &mut Check) {
    if policy.provider.as_ref().is_none_or(|provider| provider.name.is_empty()) {
        let suggestion = "name one of the extensionProviders in the ConfigMap istio of the namespace istio-system";
        check.issue("spec.provider.name", "a CUSTOM policy needs a provider", suggestion);
    }
    if policy.rules.is_empty() {
        let suggestion = "add \"rules: [{}]\" to ask about every request";
        check.issue("spec.rules", "a CUSTOM policy without rules never asks its provider", suggestion);
    }
    for (rule, field) in policy.rules.iter().enumerate().map(|(index, rule)| (rule, format!("spec.rules[{index}]"))) {
        let mut refuse = |field: String| {
            let suggestion = "the provider learns who the caller is: let it decide";
            check.issue(field, "not supported with the action CUSTOM", suggestion);
        };
        for (index, From { source }) in rule.from.iter().flatten().enumerate() {
            for name in source.iter().flat_map(identity_fields) {
                refuse(format!("{field}.from[{index}].source.{name}"));
            }
        }
        for (index, When { key, .. }) in rule.when.iter().enumerate() {
            if IDENTITY_KEYS.contains(&key.as_str()) || key.starts_with("request.auth.") {
                refuse(format!("{field}.when[{index}].key"));
            }
        }
    }
}

/// The given fields of a source that ask who the caller is.
fn identity_fields(source: &Source) -> impl Iterator<Item = &'static str> {
    let fields = [
        ("principals", &source.principals),
        ("notPrincipals", &source.not_principals),
        ("namespaces", &source.namespaces),
        ("notNamespaces", &source.not_namespaces),
        ("trustDomains", &source.trust_domains),
        ("notTrustDomains", &source.not_trust_domains),
        ("serviceAccounts", &source.service_accounts),
        ("notServiceAccounts", &source.not_service_accounts),
        ("requestPrincipals", &source.request_principals),
        ("notRequestPrincipals", &source.not_request_principals),
    ];
    let given: Vec<_> = fields.into_iter().filter(|(_, values)| !values.is_empty()).map(|(name, _)| name).collect();
    given.into_iter()
}

/// Warns of policies that refuse everything that their rules match: the mesh has no such provider, or another policy names a
/// different one for the same workloads.
pub(super) fn check_references(mesh: &MeshIndex<'_>, references: &mut References) {
    let providers = &mesh.snapshot.settings.extension_providers;
    let policies = mesh.snapshot.all::<AuthorizationPolicy>();
    let asking = policies.filter_map(|(stored, policy)| Some((stored, policy, &policy.provider.as_ref()?.name)));
    let enforced: Vec<_> = asking.filter(|(stored, ..)| !is_dry_run(stored)).collect();
    for (stored, policy, name) in &enforced {
        let field = "spec.provider.name";
        if !providers.iter().any(|provider| provider.name == **name && provider.authorizer().is_some()) {
            let message = format!("the mesh has no provider {name:?}: what the rules match gets status 403");
            let known = providers.iter().map(|provider| provider.name.as_str());
            references.warn(stored.id(), field, message, did_you_mean(name, known));
        }
        let mut others = enforced.iter().filter(|(_, _, provider)| provider != name);
        let same = others
            .find(|(other, theirs, _)| covers(other, theirs, stored, policy) || covers(stored, policy, other, theirs));
        if let Some((other, _, provider)) = same {
            let message = format!(
                "{} names the provider {provider:?} for the same workloads: they refuse what the rules of both match",
                other.id()
            );
            references.warn(stored.id(), field, message, "use one provider for a workload");
        }
    }
}

/// Whether a policy holds for all workloads of another one.
fn covers(wide: &Arc<Stored>, policy: &AuthorizationPolicy, narrow: &Arc<Stored>, other: &AuthorizationPolicy) -> bool {
    if policy.scope().has_targets() {
        return wide.id().namespace == narrow.id().namespace && policy.scope().targets().eq(other.scope().targets());
    }
    let labels = |policy: &AuthorizationPolicy| {
        policy.selector.as_ref().map_or_else(BTreeMap::new, |selector| selector.match_labels.clone())
    };
    let (labels, others) = (labels(policy), labels(other));
    let namespace = &wide.id().namespace;
    (namespace == ROOT_NAMESPACE || *namespace == narrow.id().namespace)
        && labels.iter().all(|(name, value)| others.get(name) == Some(value))
}
