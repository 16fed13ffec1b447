//! Warns of policies that select a proxyless gRPC workload, and that gRPC cannot enforce. The crate `proxyless` makes
//! them fail closed.
//!
//! This check runs only for the resources of a change. As a check of references, it would run again whenever a workload
//! starts or stops.

use resources::{
    FieldError, Id, Spec,
    kinds::{
        authorization_policy::{Action, AuthorizationPolicy, header_name, is_dry_run},
        workload_entry::{PROXYLESS_LABEL, WorkloadEntry},
    },
};
use xds::proxyless::can_authorize_by_header;

use crate::mesh::{Snapshot, policies::applies_to, registered_name};

/// The warnings about the resource `id`.
pub(super) fn warnings(id: &Id, snapshot: &Snapshot) -> Vec<FieldError> {
    let Some(stored) = snapshot.get(id) else { return Vec::new() };
    let whole = |scope, field: &str| (scope, vec![field.to_owned()], "all calls");
    let (scope, fields, denied) = match &stored.resource.spec {
        Spec::AuthorizationPolicy(policy) if !is_dry_run(stored) && policy.action != Action::Audit => {
            (policy.scope(), unsupported_fields(policy), "the calls whose authorization depends on it")
        }
        Spec::RequestAuthentication(policy) if !policy.jwt_rules.is_empty() => whole(policy.scope(), "spec.jwtRules"),
        Spec::RateLimit(limit) if !limit.dry_run => whole(limit.targets(), "spec.requests"),
        Spec::ProxySettings(settings) if settings.headers.as_ref().is_some_and(|headers| headers.request.is_some()) => {
            whole(settings.scope(), "spec.headers.request")
        }
        Spec::TrafficExtension(extension) => {
            (extension.scope(), vec!["spec.lua".to_owned()], "the calls that the script applies to")
        }
        _ => return Vec::new(),
    };
    if fields.is_empty() {
        return Vec::new();
    }
    let selected = snapshot.all::<WorkloadEntry>().find(|(workload, entry)| {
        entry.labels.contains_key(PROXYLESS_LABEL)
            && applies_to(scope, stored, snapshot, &workload.id().namespace, &entry.labels)
    });
    let Some((workload, entry)) = selected else { return Vec::new() };
    let name = format!("{}/{}", workload.id().namespace, registered_name(workload.id(), entry));
    let message = format!("gRPC cannot enforce this, so the proxyless workload {name} denies {denied}");
    let suggestion = "give that workload a sidecar, or narrow the selector";
    fields.iter().map(|field| FieldError::new(id, field.as_str(), message.clone(), suggestion)).collect()
}

fn unsupported_fields(policy: &AuthorizationPolicy) -> Vec<String> {
    let mut fields = Vec::from_iter(policy.provider.is_some().then(|| "spec.provider".to_owned()));
    for (index, rule) in policy.rules.iter().enumerate() {
        for (at, from) in rule.from.iter().flatten().enumerate() {
            let Some(source) = &from.source else { continue };
            let unsupported = [
                ("requestPrincipals", &source.request_principals),
                ("notRequestPrincipals", &source.not_request_principals),
                ("remoteIpBlocks", &source.remote_ip_blocks),
                ("notRemoteIpBlocks", &source.not_remote_ip_blocks),
            ];
            let used = unsupported.into_iter().filter(|(_, values)| !values.is_empty());
            fields.extend(used.map(|(name, _)| format!("spec.rules[{index}].from[{at}].source.{name}")));
        }
        let conditions = rule.when.iter().enumerate().filter(|(_, when)| !is_supported(&when.key));
        fields.extend(conditions.map(|(at, _)| format!("spec.rules[{index}].when[{at}].key")));
    }
    fields
}

fn is_supported(key: &str) -> bool {
    key.starts_with("source.")
        || key.starts_with("destination.")
        || header_name(key).is_some_and(can_authorize_by_header)
}
