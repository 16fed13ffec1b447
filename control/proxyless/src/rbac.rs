//! Translates RBAC rules. The result never allows a call that the sidecar's rules would deny. Source: gRFC A41.
//!
//! A condition that gRPC cannot evaluate is replaced by the value that denies: false in an `ALLOW` rule, true in a `DENY` rule, and
//! the opposite below a negation. The rule's other conditions keep their effect.

use std::collections::BTreeSet;

use config::messages::exact_matcher;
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
    r#type::matcher::v3::StringMatcher,
};
use xds::proxyless::can_authorize_by_header;

/// Rules that allow only these SPIFFE IDs. Without any, they deny every call.
pub(crate) fn allow_only(peers: Vec<StringMatcher>) -> Rbac {
    let principal =
        |peer| Principal { identifier: Some(Identifier::Authenticated(Authenticated { principal_name: Some(peer) })) };
    let policy = (!peers.is_empty()).then(|| Policy {
        permissions: vec![Permission { rule: Some(Rule::Any(true)) }],
        principals: peers.into_iter().map(principal).collect(),
        ..Default::default()
    });
    let policies = policy.map(|policy| ("mutual-tls".to_owned(), policy)).into_iter().collect();
    Rbac { action: Action::Allow.into(), policies, ..Default::default() }
}

/// Translates `ALLOW` or `DENY` rules. Adds the names of those with an unsupported condition to `unsupported`.
pub(crate) fn translate(sidecar: Rbac, unsupported: &mut BTreeSet<String>) -> Rbac {
    let assumed = sidecar.action() == Action::Deny;
    let policy = |(name, mut policy): (String, Policy)| {
        if policy.condition.is_some() || policy.checked_condition.is_some() {
            policy.permissions = vec![Permission::default()];
        }
        let mut conditions = Conditions::default();
        let permissions = conditions.permissions(policy.permissions, assumed);
        let principals = conditions.principals(policy.principals, assumed);
        unsupported.extend(conditions.has_unsupported.then(|| name.clone()));
        (name, Policy { permissions, principals, ..Default::default() })
    };
    Rbac { action: sidecar.action, policies: sidecar.policies.into_iter().map(policy).collect(), ..Default::default() }
}

/// Translates the conditions of one rule. `assumed` is the value of an unsupported one.
#[derive(Default)]
struct Conditions {
    has_unsupported: bool,
}

impl Conditions {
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
            Some(Rule::Header(matcher)) if can_authorize_by_header(&matcher.name) => header(matcher),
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
            // That includes `remote_ip`, for which gRPC takes a gateway's address and not its client's.
            _ => {
                self.has_unsupported = true;
                let always = Identifier::Any(true);
                if assumed { always } else { Identifier::NotId(Box::new(Principal { identifier: Some(always) })) }
            }
        };
        Principal { identifier: Some(identifier) }
    }
}

fn header(mut matcher: HeaderMatcher) -> Rule {
    matcher.name.make_ascii_lowercase();
    if matcher.header_match_specifier != Some(HeaderMatchSpecifier::PresentMatch(true)) {
        return Rule::Header(matcher);
    }
    // For grpc-go, a header with an empty value is not present.
    let is_empty = Some(HeaderMatchSpecifier::StringMatch(exact_matcher("")));
    let both = [HeaderMatcher { header_match_specifier: is_empty, ..matcher.clone() }, matcher];
    Rule::OrRules(permission::Set { rules: both.map(|one| Permission { rule: Some(Rule::Header(one)) }).into() })
}
