//! Encodes authorization policies as Envoy's RBAC filters, for requests and for connections. A dry run becomes their
//! shadow rules.

use std::collections::HashMap;

use model::{AccessAction, AccessPolicy, AccessRule, AddressRange, CallerMatch, Condition, RequestMatch};
use proto::envoy::{
    config::{
        core::v3::CidrRange,
        rbac::v3::{
            Permission, Policy, Principal, Rbac,
            permission::{self, Rule},
            principal::{self, Authenticated, Identifier},
            rbac::Action,
        },
        route::v3::header_matcher::HeaderMatchSpecifier,
    },
    extensions::filters::{http::rbac::v3::Rbac as HttpRbac, network::rbac::v3::Rbac as NetworkRbac},
    r#type::matcher::v3::{PathMatcher, StringMatcher, path_matcher},
};

use super::{FilterPlace, Level, NamedFilter, ext_authz, jwt::claim_matcher};
use crate::encode::wire::{match_header, number, string_match, value_match};

/// As in Istio, so that its dashboards find the results of dry runs.
const DRY_RUN_PREFIX: &str = "istio_dry_run_";
/// What precedes the provider in the name of a rule. As in Istio.
const CUSTOM_PREFIX: &str = "istio-ext-authz-";
/// The suffix of a rule's name if its provider is unavailable. Source: Istio.
const DENY_SUFFIX: &str = "-deny-due-to-bad-CUSTOM-action";

impl Level {
    /// The name of the RBAC filter, which is also the namespace of its dynamic metadata.
    pub(super) fn rbac_name(self) -> &'static str {
        match self {
            Self::Http => "envoy.filters.http.rbac",
            Self::Network => "envoy.filters.network.rbac",
        }
    }

    /// An RBAC filter. The shadow rules come with the prefix of their statistics and their dynamic metadata.
    pub(super) fn rbac(self, rules: Option<Rbac>, shadow: Option<(String, Rbac)>) -> NamedFilter {
        let (prefix, shadow_rules) = shadow.unzip();
        let shadow_rules_stat_prefix = prefix.unwrap_or_default();
        if self == Self::Http {
            let config = HttpRbac { rules, shadow_rules, shadow_rules_stat_prefix, ..HttpRbac::default() };
            return NamedFilter::new(self.rbac_name(), &config);
        }
        let stat_prefix = "tcp.".to_owned();
        let config =
            NetworkRbac { rules, shadow_rules, shadow_rules_stat_prefix, stat_prefix, ..NetworkRbac::default() };
        NamedFilter::new(self.rbac_name(), &config)
    }
}

/// The filters for policies that all have the same kind of action.
pub(super) fn encode(policies: &[&AccessPolicy], place: FilterPlace<'_>) -> Vec<NamedFilter> {
    let (name, action) = match policies.first().map(|policy| &policy.action) {
        None => return Vec::new(),
        Some(AccessAction::Audit) => ("audit", Action::Log),
        Some(AccessAction::Deny) => ("deny", Action::Deny),
        Some(AccessAction::Allow) => ("allow", Action::Allow),
        Some(AccessAction::Custom(_)) => {
            let groups =
                policies.chunk_by(|left, right| (left.is_dry_run, &left.action) == (right.is_dry_run, &right.action));
            return groups.flat_map(|group| of_provider(group, place)).collect();
        }
    };
    let rules = |is_dry_run| {
        let selected: Vec<_> = policies.iter().copied().filter(|policy| policy.is_dry_run == is_dry_run).collect();
        // Without any policy, the RBAC filter gets no rules and enforces nothing. A policy that matches nothing still
        // needs its empty rules, since an empty `ALLOW` denies everything.
        (!selected.is_empty()).then(|| rules(action, named_rules(&selected, "", "")))
    };
    vec![place.level.rbac(rules(false), rules(true).map(|shadow| (format!("{DRY_RUN_PREFIX}{name}_"), shadow)))]
}

/// The filters for the `CUSTOM` policies that name one provider. As in Istio, shadow rules set dynamic metadata for
/// what they match, and that enables the provider's filter. Without such a filter, the same rules deny.
fn of_provider(policies: &[&AccessPolicy], place: FilterPlace<'_>) -> Vec<NamedFilter> {
    let Some(provider) = policies[0].provider() else { return Vec::new() };
    let prefix = format!("{CUSTOM_PREFIX}{}-", provider.name);
    let suffix = if provider.service.is_some() { "" } else { DENY_SUFFIX };
    let rules = rules(Action::Deny, named_rules(policies, &prefix, suffix));
    match provider.service.as_ref().and_then(|auth| ext_authz::gated(auth, &prefix, policies[0].is_dry_run, place)) {
        Some((shadow_prefix, check)) => vec![place.level.rbac(None, Some((shadow_prefix.to_owned(), rules))), check],
        None => vec![place.level.rbac(Some(rules), None)],
    }
}

/// The rules of some policies by Istio's names for them, which access logs show.
fn named_rules(policies: &[&AccessPolicy], prefix: &str, suffix: &str) -> HashMap<String, Policy> {
    let named = |AccessRule { source, index, caller, request }: &AccessRule| {
        let (namespace, name) = source.names();
        (format!("{prefix}ns[{namespace}]-policy[{name}]-rule[{index}]{suffix}"), policy(caller, request))
    };
    policies.iter().flat_map(|policy| &policy.rules).map(named).collect()
}

pub(super) fn rules(action: Action, policies: HashMap<String, Policy>) -> Rbac {
    Rbac { action: action.into(), policies, ..Rbac::default() }
}

/// A filter with one `DENY` rule of this name.
pub(super) fn denying(
    level: Level,
    name: &str,
    caller: &Condition<CallerMatch>,
    request: &Condition<RequestMatch>,
) -> NamedFilter {
    level.rbac(Some(rules(Action::Deny, [(name.to_owned(), policy(caller, request))].into())), None)
}

pub(super) fn policy(caller: &Condition<CallerMatch>, request: &Condition<RequestMatch>) -> Policy {
    Policy { permissions: vec![permission(request)], principals: vec![principal(caller)], ..Policy::default() }
}

fn permission(condition: &Condition<RequestMatch>) -> Permission {
    let set = |inner: &[_]| permission::Set { rules: inner.iter().map(permission).collect() };
    let rule = match condition {
        Condition::Always(true) => Rule::Any(true),
        Condition::Always(false) => Rule::NotRule(Box::new(permission(&Condition::Always(true)))),
        Condition::All(inner) => Rule::AndRules(set(inner)),
        Condition::Any(inner) => Rule::OrRules(set(inner)),
        Condition::Not(inner) => Rule::NotRule(Box::new(permission(inner))),
        Condition::Match(RequestMatch::Header(name, value)) => {
            let value = string_match(value).map(|one| StringMatcher { ignore_case: name == ":authority", ..one });
            Rule::Header(match_header(
                name,
                value.map_or(HeaderMatchSpecifier::PresentMatch(true), HeaderMatchSpecifier::StringMatch),
            ))
        }
        Condition::Match(RequestMatch::Path { value, ignores_case }) => {
            let path = StringMatcher { ignore_case: *ignores_case, ..value_match(value) };
            Rule::UrlPath(PathMatcher { rule: Some(path_matcher::Rule::Path(path)) })
        }
        Condition::Match(RequestMatch::DestinationAddress(range)) => Rule::DestinationIp(cidr(*range)),
        Condition::Match(RequestMatch::DestinationPort(port)) => Rule::DestinationPort((*port).into()),
        Condition::Match(RequestMatch::ServerName(name)) => Rule::RequestedServerName(value_match(name)),
    };
    Permission { rule: Some(rule) }
}

fn principal(condition: &Condition<CallerMatch>) -> Principal {
    let set = |inner: &[_]| principal::Set { ids: inner.iter().map(principal).collect() };
    let identifier = match condition {
        Condition::Always(true) => Identifier::Any(true),
        Condition::Always(false) => Identifier::NotId(Box::new(principal(&Condition::Always(true)))),
        Condition::All(inner) => Identifier::AndIds(set(inner)),
        Condition::Any(inner) => Identifier::OrIds(set(inner)),
        Condition::Not(inner) => Identifier::NotId(Box::new(principal(inner))),
        Condition::Match(CallerMatch::Identity(name)) => {
            Identifier::Authenticated(Authenticated { principal_name: Some(value_match(name)) })
        }
        Condition::Match(CallerMatch::PeerAddress(range)) => Identifier::DirectRemoteIp(cidr(*range)),
        Condition::Match(CallerMatch::ClientAddress(range)) => Identifier::RemoteIp(cidr(*range)),
        #[expect(deprecated, reason = "releases of Envoy before `sourced_metadata` do not support its successor")]
        Condition::Match(CallerMatch::Claim { path, value }) => Identifier::Metadata(claim_matcher(path, value)),
    };
    Principal { identifier: Some(identifier) }
}

fn cidr((address, prefix_length): AddressRange) -> CidrRange {
    CidrRange { address_prefix: address.to_string(), prefix_len: number(prefix_length) }
}
