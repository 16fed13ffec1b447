//! Translates RBAC rules. The result never allows a call that the sidecar's rules would deny. Source: gRFC A41.
//!
//! A condition that gRPC cannot evaluate is replaced by the value that denies: false in an `ALLOW` rule, true in a
//! `DENY` rule, and the opposite below a negation. The rule's other conditions keep their effect.

use std::collections::BTreeSet;

use compiler::messages::safe_regex_matcher;
use proto::envoy::{
    config::{
        rbac::v3::{
            Permission, Policy, Principal, Rbac,
            permission::{self, Rule},
            principal::{self, Authenticated, Identifier},
            rbac::Action,
        },
        route::v3::{HeaderMatcher, header_matcher::HeaderMatchSpecifier},
    },
    r#type::matcher::v3::{PathMatcher, StringMatcher, path_matcher, string_matcher::MatchPattern},
};
use types::RESERVED_NAMESPACES;
use xds::proxyless::can_authorize_by_header;

/// A path that normalization would not change. gRPC matches paths as they are sent.
const NORMALIZED_PATH: &str = r"(/[^/?#%;\\.][^/?#%;\\]*)+";

/// Rules without policies: `ALLOW` denies every call, and `DENY` none.
pub(crate) fn empty(action: Action) -> Rbac {
    Rbac { action: action.into(), ..Default::default() }
}

/// What a sidecar checks before any policy. `peers`: the SPIFFE IDs that its mutual TLS accepts, if it has that.
pub(crate) fn preconditions(peers: Option<Vec<StringMatcher>>) -> Rbac {
    let principal = |identifier| Principal { identifier: Some(identifier) };
    let named = |name| principal(Identifier::Authenticated(Authenticated { principal_name: Some(name) }));
    // Hosts and users have certificates of the mesh too, but are no workloads.
    let reserved = named(safe_regex_matcher(&format!("spiffe://[^/]+/ns/({})/.*", RESERVED_NAMESPACES.join("|"))));
    let caller = peers.map_or(Identifier::Any(true), |peers| {
        let accepted = Identifier::OrIds(principal::Set { ids: peers.into_iter().map(named).collect() });
        Identifier::AndIds(principal::Set {
            ids: [accepted, Identifier::NotId(Box::new(reserved))].map(principal).into(),
        })
    });
    let path = PathMatcher { rule: Some(path_matcher::Rule::Path(safe_regex_matcher(NORMALIZED_PATH))) };
    let policy = Policy {
        permissions: vec![Permission { rule: Some(Rule::UrlPath(path)) }],
        principals: vec![principal(caller)],
        ..Default::default()
    };
    Rbac { policies: [("preconditions".to_owned(), policy)].into(), ..empty(Action::Allow) }
}

/// Translates `ALLOW` or `DENY` rules. Adds the names of those with an unsupported condition to `unsupported`.
pub(crate) fn translate(sidecar: Rbac, unsupported: &mut BTreeSet<String>) -> Rbac {
    let assumed = sidecar.action() == Action::Deny;
    let policy = |(name, mut policy): (String, Policy)| {
        if policy.condition.is_some() || policy.checked_condition.is_some() {
            policy.permissions = vec![Permission::default()];
        }
        let mut conditions = ConditionTranslator::default();
        let permissions = conditions.permissions(policy.permissions, assumed);
        let principals = conditions.principals(policy.principals, assumed);
        unsupported.extend(conditions.has_unsupported.then(|| name.clone()));
        (name, Policy { permissions, principals, ..Default::default() })
    };
    Rbac { action: sidecar.action, policies: sidecar.policies.into_iter().map(policy).collect(), ..Default::default() }
}

/// Translates the conditions of one rule. `assumed` is the value of an unsupported one.
#[derive(Default)]
struct ConditionTranslator {
    has_unsupported: bool,
}

impl ConditionTranslator {
    fn permissions(&mut self, all: Vec<Permission>, assumed: bool) -> Vec<Permission> {
        all.into_iter().map(|one| self.permission(one, assumed)).collect()
    }

    fn permission(&mut self, sidecar: Permission, assumed: bool) -> Permission {
        let rule = match sidecar.rule {
            Some(Rule::AndRules(set)) => {
                Rule::AndRules(permission::Set { rules: self.permissions(set.rules, assumed) })
            }
            Some(Rule::OrRules(set)) => Rule::OrRules(permission::Set { rules: self.permissions(set.rules, assumed) }),
            Some(Rule::NotRule(inner)) => Rule::NotRule(Box::new(self.permission(*inner, !assumed))),
            Some(Rule::Header(matcher)) if can_authorize_by_header(&matcher.name) => header(matcher, assumed),
            Some(same @ (Rule::Any(_) | Rule::UrlPath(_) | Rule::DestinationIp(_) | Rule::DestinationPort(_))) => same,
            _ => {
                self.has_unsupported = true;
                let always = Rule::Any(true);
                if assumed { always } else { Rule::NotRule(Box::new(Permission { rule: Some(always) })) }
            }
        };
        Permission { rule: Some(rule) }
    }

    fn principals(&mut self, all: Vec<Principal>, assumed: bool) -> Vec<Principal> {
        all.into_iter().map(|one| self.principal(one, assumed)).collect()
    }

    fn principal(&mut self, sidecar: Principal, assumed: bool) -> Principal {
        let identifier = match sidecar.identifier {
            Some(Identifier::AndIds(set)) => {
                Identifier::AndIds(principal::Set { ids: self.principals(set.ids, assumed) })
            }
            Some(Identifier::OrIds(set)) => {
                Identifier::OrIds(principal::Set { ids: self.principals(set.ids, assumed) })
            }
            Some(Identifier::NotId(inner)) => Identifier::NotId(Box::new(self.principal(*inner, !assumed))),
            Some(same @ (Identifier::Any(_) | Identifier::Authenticated(_) | Identifier::DirectRemoteIp(_))) => same,
            // All other principals are unsupported. That includes `remote_ip`, for which gRPC would take a gateway's
            // address and not its client's.
            _ => {
                self.has_unsupported = true;
                let always = Identifier::Any(true);
                if assumed { always } else { Identifier::NotId(Box::new(Principal { identifier: Some(always) })) }
            }
        };
        Principal { identifier: Some(identifier) }
    }
}

/// Translates a header matcher. `denies` says whether a match denies the call.
fn header(mut matcher: HeaderMatcher, denies: bool) -> Rule {
    use MatchPattern::{Contains, Exact, Prefix, Suffix};
    matcher.name.make_ascii_lowercase();
    let alternatives = match &matcher.header_match_specifier {
        // For grpc-go, a header with an empty value is not present.
        Some(HeaderMatchSpecifier::PresentMatch(true)) => vec![Exact(String::new())],
        // A sidecar matches each value of a repeated header, while gRPC joins them with commas.
        Some(HeaderMatchSpecifier::StringMatch(string)) if denies && !matcher.name.starts_with(':') => {
            match &string.match_pattern {
                Some(Exact(value)) => {
                    vec![Prefix(format!("{value},")), Contains(format!(",{value},")), Suffix(format!(",{value}"))]
                }
                Some(Prefix(value)) => vec![Contains(format!(",{value}"))],
                Some(Suffix(value)) => vec![Contains(format!("{value},"))],
                _ => vec![Contains(",".to_owned())],
            }
        }
        _ => return Rule::Header(matcher),
    };
    let with_pattern = |pattern| {
        let string = StringMatcher { match_pattern: Some(pattern), ignore_case: false };
        HeaderMatcher { header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(string)), ..matcher.clone() }
    };
    let all = alternatives.into_iter().map(with_pattern).chain([matcher.clone()]);
    Rule::OrRules(permission::Set { rules: all.map(|one| Permission { rule: Some(Rule::Header(one)) }).collect() })
}
