//! Checks the providers of policies with the action `CUSTOM`.

use super::{AuthorizationPolicy, From, Source, When};
use crate::kinds::check::ResourceCheck;

/// The keys of `when` that match on the client's identity.
const IDENTITY_KEYS: [&str; 4] =
    ["source.namespace", "source.principal", "source.serviceAccount", "source.trustDomain"];

/// Checks a policy with the action `CUSTOM`. As in Istio, its rules cannot match on the client's identity.
pub(super) fn validate(policy: &AuthorizationPolicy, check: &mut ResourceCheck) {
    if policy.provider.as_ref().is_none_or(|provider| provider.name.is_empty()) {
        let suggestion = "name one of the extensionProviders in the ConfigMap istio of the namespace istio-system";
        check.error("spec.provider.name", "a CUSTOM policy needs a provider", suggestion);
    }
    if policy.rules.is_empty() {
        let suggestion = "add \"rules: [{}]\" to check every request";
        check.error("spec.rules", "a CUSTOM policy without rules never calls its provider", suggestion);
    }
    for (rule, field) in policy.rules.iter().enumerate().map(|(index, rule)| (rule, format!("spec.rules[{index}]"))) {
        let mut reject = |field: String| {
            let suggestion = "the provider receives the client's identity: check it there";
            check.error(field, "not supported with the action CUSTOM", suggestion);
        };
        for (index, From { source }) in rule.from.iter().flatten().enumerate() {
            for name in source.iter().flat_map(identity_fields) {
                reject(format!("{field}.from[{index}].source.{name}"));
            }
        }
        for (index, When { key, .. }) in rule.when.iter().enumerate() {
            if IDENTITY_KEYS.contains(&key.as_str()) || key.starts_with("request.auth.") {
                reject(format!("{field}.when[{index}].key"));
            }
        }
    }
}

/// The fields of a source that are set and match on the client's identity.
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
    fields.into_iter().filter(|(_, values)| !values.is_empty()).map(|(name, _)| name)
}
