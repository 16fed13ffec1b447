//! Which addresses the routes of an Ingress allow, and how `satisfy` combines that with passwords and the `auth-url`.

use std::sync::Arc;

use ingress_nginx::{Row, Satisfy, settings, snippet::AccessRule};
use model::{HeaderMatch, HttpRoute, Policy, PolicyKind, SourceRanges, StringMatch};

use super::Translation;
use crate::mesh::ingress::ServedIngress;

impl Translation<'_> {
    /// The rules of the paths of an Ingress, in the order of ingress-nginx. Only a path without any rule inherits the
    /// rules of the `server-snippet`.
    fn access_rules(self, ingress: ServedIngress<'_>) -> Vec<AccessRule> {
        let listed = |ranges: Vec<String>, allows| ranges.into_iter().map(move |range| AccessRule { range, allows });
        let mut rules: Vec<_> = listed(ingress.annotations.value(settings::DENYLIST_SOURCE_RANGE), false).collect();
        let allow_lists = [settings::ALLOWLIST_SOURCE_RANGE, settings::WHITELIST_SOURCE_RANGE];
        if let Some(allowed) = allow_lists.into_iter().find_map(|list| ingress.annotations.get(list)) {
            rules.extend(listed(allowed.clone(), true));
            rules.push(AccessRule { range: "all".to_owned(), allows: false });
        }
        rules.extend(ingress.location_snippet().access);
        if rules.is_empty() { self.host.shared(ingress.namespace()).snippet_access.clone() } else { rules }
    }

    /// The policies for the client's address, followed by the checks of its `credentials`.
    pub(super) fn client_policies(self, ingress: ServedIngress<'_>, mut credentials: Vec<Policy>) -> Vec<Policy> {
        let mut rules = self.access_rules(ingress);
        if satisfies_any(ingress) && !credentials.is_empty() {
            // An allowed address needs no credentials, and any other address may still present them.
            let exempt = ranges(&std::mem::take(&mut rules), true);
            for policy in &mut credentials {
                match Arc::make_mut(&mut policy.kind) {
                    PolicyKind::BasicAuth(auth) => auth.exempt_ranges.clone_from(&exempt),
                    PolicyKind::ExternalAuth(auth) => auth.exempt_ranges.clone_from(&exempt),
                    _ => {}
                }
            }
        }
        // The class blocks these clients, so no setting of an Ingress lets them in.
        let blocked = SourceRanges { ranges: ingress.annotations.value(settings::BLOCK_CIDRS), denies: true };
        let blocked = (!blocked.ranges.is_empty()).then_some(PolicyKind::SourceRanges(blocked));
        let with_rules: [&Row; 5] = [
            settings::ALLOWLIST_SOURCE_RANGE,
            settings::WHITELIST_SOURCE_RANGE,
            settings::DENYLIST_SOURCE_RANGE,
            settings::CONFIGURATION_SNIPPET,
            settings::SERVER_SNIPPET,
        ];
        [self.policies(ingress, [(&[], blocked), (&with_rules, denied(&rules))]), credentials].concat()
    }
}

fn satisfies_any(ingress: ServedIngress<'_>) -> bool {
    ingress.annotations.value(settings::SATISFY) == Satisfy::Any
}

/// The policy that enforces the rules. A client that no rule names is allowed.
pub(super) fn denied(rules: &[AccessRule]) -> Option<PolicyKind> {
    // No rule after the first rule for all addresses has an effect.
    let end = rules.iter().position(|rule| rule.range == "all").unwrap_or(rules.len());
    let denies = rules.get(end).is_none_or(|rule| rule.allows);
    (end > 0 || !denies)
        .then(|| PolicyKind::SourceRanges(SourceRanges { ranges: ranges(&rules[..end], !denies), denies }))
}

/// The addresses that the rules allow, or the addresses that they deny. Each opposite rule is an exception.
fn ranges(rules: &[AccessRule], allowed: bool) -> Vec<String> {
    let mut ranges = Vec::new();
    for rule in rules {
        let sign = if rule.allows == allowed { "" } else { "!" };
        match rule.range.as_str() {
            "all" => ranges.extend([format!("{sign}0.0.0.0/0"), format!("{sign}::/0")]),
            range => ranges.push(format!("{sign}{range}")),
        }
    }
    ranges
}

/// Splits a route for which either a password or the `auth-url` suffices. The password file decides about a request
/// with a password, and the `auth-url` decides about all other requests.
pub(super) fn by_credentials(ingress: ServedIngress<'_>, mut route: HttpRoute) -> Vec<HttpRoute> {
    let is_password = |policy: &Policy| matches!(*policy.kind, PolicyKind::BasicAuth(_));
    let is_service = |policy: &Policy| matches!(*policy.kind, PolicyKind::ExternalAuth(_));
    if !(satisfies_any(ingress) && route.policies.iter().any(is_password) && route.policies.iter().any(is_service)) {
        return vec![route];
    }
    let mut with_password = route.clone();
    with_password.policies.retain(|policy| !is_service(policy));
    for matched in &mut with_password.matches {
        matched.headers.push(HeaderMatch::new("authorization", StringMatch::SmallRegex("(?i)basic .*".to_owned())));
    }
    for policy in &mut route.policies {
        if let PolicyKind::BasicAuth(auth) = &*policy.kind {
            // The 401 response gets a Basic challenge, because a browser sends a password only after one.
            let challenge = format!("Basic realm={:?}", auth.realm.replace('%', "%%"));
            let headers = vec![("www-authenticate".to_owned(), challenge)];
            policy.kind = Arc::new(PolicyKind::StatusHeaders { statuses: &[401], headers });
        }
    }
    vec![with_password, route]
}
