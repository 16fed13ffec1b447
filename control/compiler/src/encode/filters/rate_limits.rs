//! Encodes rate limits as our own filter. A client without that filter denies what they would count: see [`closed`].

pub(super) mod closed;
mod route_conditions;

use model::{AccessRule, RateLimit, Source};
use proto::{
    envoy::config::rbac::v3::Rbac,
    ratelimit::{Limit, RateLimitFilter},
};

use super::{NamedFilter, authorization::policy};
use crate::encode::wire::{any, rate};

pub(super) const NAME: &str = "meshstore.rate_limits";

/// The name of an Envoy's filter, and of its ECDS resource, with the products and limits of a listener. `ports` are the
/// numbers by which a policy may name that listener.
pub(in crate::encode) fn discovered_name(ports: &[u16]) -> String {
    ports.iter().fold(NAME.to_owned(), |name, port| format!("{name}.{port}"))
}

/// The filter with these limits, for requests or for connections. `None` without any.
pub(super) fn encode(limits: &[(&Source, &RateLimit)]) -> Option<NamedFilter> {
    let limit = |&(source, limit): &(&Source, &RateLimit)| Limit {
        id: id(source),
        rate: limit.rate.map(rate),
        global: limit.is_global,
        dry_run: limit.is_dry_run,
        fail_open: limit.fails_open,
        fail_closed: limit.fails_closed,
        rules: any(&rules(limit)).value.into(),
        costs: limit.costs.clone(),
        routes: limit.routes.clone(),
        by: limit.by.clone(),
    };
    (!limits.is_empty())
        .then(|| NamedFilter::new(NAME, &RateLimitFilter { limits: limits.iter().map(limit).collect() }))
}

fn id(source: &Source) -> String {
    let (namespace, name) = source.names();
    format!("ratelimit/{namespace}/{name}")
}

/// Each policy is named by the index of its rule, so that the first one wins.
fn rules(limit: &RateLimit) -> Rbac {
    let named = |rule: &AccessRule| (rule_name(rule.index), policy(&rule.caller, &rule.request));
    Rbac { policies: limit.rules.iter().map(named).collect(), ..Rbac::default() }
}

/// Names sort as their indexes do.
fn rule_name(index: usize) -> String {
    format!("{index:03}")
}
