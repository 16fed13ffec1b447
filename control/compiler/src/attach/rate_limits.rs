//! Attaches `RateLimit`s to the listeners of a gateway, and to the inbound listeners of a sidecar.

use model::{AccessRule, FilterKind, Listener, Source, Traffic};
use resources::{
    StoredResource,
    kinds::rate_limit::{LimitRule, RateLimit, Unit},
};
use types::FilterType;

use super::{
    authorization::{Port, TrustDomains, access_rule},
    path_spellings::with_path_spellings,
};
use crate::{
    mesh::{MeshContext, Snapshot, complete_proxy, policies::applies_to},
    proxy::Proxy,
    translate::source_of,
};

impl MeshContext {
    /// Whether this proxy enforces the `RateLimit`. No other proxy may take the limit's tokens.
    pub fn enforces(&self, proxy: &Proxy, limit: &StoredResource) -> bool {
        let proxy = complete_proxy(&self.snapshot, proxy);
        limit.spec().is_some_and(|spec| is_for(&self.snapshot, limit, spec, &proxy))
    }
}

fn is_for(snapshot: &Snapshot, stored: &StoredResource, spec: &RateLimit, proxy: &Proxy) -> bool {
    applies_to(spec.targets(), stored, snapshot, &proxy.namespace, &proxy.labels)
}

pub(super) fn attach(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    let snapshot = &context.snapshot;
    let trust_domains = TrustDomains::of(context);
    let limits = snapshot.policies::<RateLimit>(&proxy.namespace);
    for (stored, spec) in limits.filter(|(stored, spec)| is_for(snapshot, stored, spec, proxy)) {
        let source = source_of(stored.id());
        let traffic = if spec.unit == Unit::Requests { Traffic::Requests } else { Traffic::Connections };
        for listener in &mut *listeners {
            let Some(numbers) = listener.policy_ports() else { continue };
            let rules = rules(&source, spec, trust_domains.port(&numbers, traffic));
            if rules.is_empty() {
                continue;
            }
            let checks_keys = || listener.filters.iter().any(|one| one.kind.filter_type() == FilterType::ApiProduct);
            let limit = model::RateLimit {
                rate: spec.rate().bucket(),
                rules,
                costs: spec.costs(),
                routes: spec.route_names(&stored.id().namespace),
                by: spec.by.clone(),
                is_global: spec.enforcement().is_global,
                is_dry_run: spec.dry_run,
                fails_open: spec.fail_open,
                fails_closed: spec.fail_closed,
                precedes_key_check: traffic == Traffic::Requests && spec.precedes_key_check() && checks_keys(),
            };
            listener.add_filter(source.clone(), traffic, FilterKind::RateLimit(limit));
        }
    }
}

/// The rules that can match on the port. A limit without rules has one that matches everything.
fn rules(source: &Source, spec: &RateLimit, port: Port<'_>) -> Vec<AccessRule> {
    let everything = [LimitRule::default()];
    let rules = if spec.rules.is_empty() { &everything[..] } else { &spec.rules };
    let translate = |(index, rule): (usize, &LimitRule)| {
        // A rule with cost 0 exempts requests from the limit. It is compiled like an ALLOW rule, so that no client of a
        // federated cluster matches it by accident.
        let is_exemption = rule.cost == Some(0);
        let rule = access_rule(source, (index, &rule.rule()), port, is_exemption)?;
        Some(AccessRule { request: with_path_spellings(rule.request, !is_exemption), ..rule })
    };
    rules.iter().enumerate().filter_map(translate).collect()
}
