//! Compiles one rule of an authorization policy to conditions on the principal and the request.

use futures_util::future::Either;
use proto::envoy::{
    config::{core::v3::CidrRange, route::v3::header_matcher::HeaderMatchSpecifier},
    r#type::matcher::v3::{StringMatcher, string_matcher::MatchPattern},
};
use resources::kinds::{
    authorization_policy::{Operation, Rule, Source, When, cidr, claim_path, header_name},
    config_map::DEFAULT_TRUST_DOMAIN,
};
use types::names::ANY_PORT;

use super::condition::{Condition, IsHttp, PermissionMatcher, PrincipalMatcher, RuleConditions};
use crate::encode::wire::{exact_matcher, match_header, safe_regex_matcher};

/// The port for which a rule is compiled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Port<'a> {
    /// The numbers by which a policy may name the port. With [`ANY_PORT`], the number depends on the connection.
    pub(crate) numbers: &'a [u16],
    /// Whether the port carries HTTP requests.
    pub(crate) is_http: bool,
    /// The mesh's trust domain and its aliases. In principals and trust domains, `cluster.local` and each of these
    /// names stand for all of them.
    pub(crate) trust_domains: &'a [String],
    /// The trust domains of other clusters, unless they are aliases.
    pub(crate) federated: &'a [String],
}

/// What the names in a rule depend on.
#[derive(Clone, Copy)]
struct RuleContext<'a> {
    /// The policy's.
    namespace: &'a str,
    port: Port<'a>,
}

/// The conditions of a rule, without those on HTTP if the port does not carry it. `None`: the rule never matches there.
///
/// As in Istio, on a TCP port an `ALLOW` rule with HTTP conditions matches no connection, and any other rule matches
/// more. So a misplaced rule fails closed.
pub(crate) fn rule_conditions(rule: &Rule, namespace: &str, port: Port<'_>, allows: bool) -> Option<RuleConditions> {
    let context = RuleContext { namespace, port };
    let sources = rule.from.iter().flatten().filter_map(|from| from.source.as_ref());
    let operations = rule.to.iter().flatten().filter_map(|to| to.operation.as_ref());
    let mut callers = vec![
        sources
            .clone()
            .map(|source| context.scope_to_trust_domains(of_source(source, context), &[source], rule, allows))
            .collect::<Vec<_>>(),
    ];
    let sources: Vec<_> = sources.collect();
    if sources.is_empty() && allows {
        callers[0].extend(context.in_scope(&[], rule).map(|in_scope| vec![in_scope]));
    }
    let mut requests = vec![operations.map(|operation| of_operation(operation, context)).collect::<Vec<_>>()];
    for when in &rule.when {
        match context.condition(when) {
            Some(Either::Left(caller)) => {
                callers.push(vec![context.scope_to_trust_domains(caller, &sources, rule, allows)]);
            }
            Some(Either::Right(request)) => requests.push(vec![request]),
            // Validation rejects such a key.
            None => return None,
        }
    }
    if !port.is_http {
        let dropped = [without_http(&mut callers), without_http(&mut requests)].contains(&true);
        if allows && dropped {
            return None;
        }
    }
    Some(RuleConditions { caller: one_of_each(callers), request: one_of_each(requests) })
}

/// Drops the conditions on HTTP requests. Whether there were any.
fn without_http<T: IsHttp>(lists: &mut [Vec<Vec<T>>]) -> bool {
    let all = lists.iter_mut().flatten();
    all.fold(false, |dropped, fields| {
        let before = fields.len();
        fields.retain(|field| !field.is_http());
        dropped || fields.len() < before
    })
}

/// From each list that is not empty, all fields of one entry must match.
fn one_of_each<T>(lists: Vec<Vec<Vec<Condition<T>>>>) -> Condition<T> {
    let given = lists.into_iter().filter(|alternatives| !alternatives.is_empty());
    Condition::all(given.map(|all| Condition::any(all.into_iter().map(Condition::all).collect())).collect())
}

fn of_source(source: &Source, context: RuleContext<'_>) -> Vec<Condition<PrincipalMatcher>> {
    let fields = [
        Condition::values(&source.principals, &source.not_principals, |id| context.principal(id)),
        Condition::values(&source.namespaces, &source.not_namespaces, in_namespace),
        Condition::values(&source.trust_domains, &source.not_trust_domains, |name| context.trust_domain(name)),
        Condition::values(&source.service_accounts, &source.not_service_accounts, |name| context.service_account(name)),
        Condition::values(&source.ip_blocks, &source.not_ip_blocks, |block| {
            network(block, PrincipalMatcher::DirectRemoteIp)
        }),
        Condition::values(&source.remote_ip_blocks, &source.not_remote_ip_blocks, |block| {
            network(block, PrincipalMatcher::RemoteIp)
        }),
        Condition::values(&source.request_principals, &source.not_request_principals, request_principal),
    ];
    fields.into_iter().flatten().collect()
}

fn of_operation(operation: &Operation, context: RuleContext<'_>) -> Vec<Condition<PermissionMatcher>> {
    let fields = [
        Condition::values(&operation.hosts, &operation.not_hosts, |host| header(":authority", host)),
        Condition::values(&operation.ports, &operation.not_ports, |port| context.port(port)),
        Condition::values(&operation.methods, &operation.not_methods, |method| header(":method", method)),
        Condition::values(&operation.paths, &operation.not_paths, |path| {
            Condition::Match(PermissionMatcher::Path(path_matcher(path)))
        }),
    ];
    fields.into_iter().flatten().collect()
}

/// The condition of a `when`: on the caller, or on the request.
type WhenCondition = Either<Vec<Condition<PrincipalMatcher>>, Vec<Condition<PermissionMatcher>>>;

impl RuleContext<'_> {
    /// `None` for an unknown key.
    fn condition(self, when: &When) -> Option<WhenCondition> {
        let When { key, values, not_values } = when;
        let caller = |condition: &dyn Fn(&str) -> _| Either::Left(Condition::values(values, not_values, condition));
        let request = |condition: &dyn Fn(&str) -> _| Either::Right(Condition::values(values, not_values, condition));
        Some(match key.as_str() {
            "source.ip" => caller(&|block| network(block, PrincipalMatcher::DirectRemoteIp)),
            "remote.ip" => caller(&|block| network(block, PrincipalMatcher::RemoteIp)),
            "source.namespace" => caller(&in_namespace),
            "source.principal" => caller(&|id| self.principal(id)),
            "source.serviceAccount" => caller(&|name| self.service_account(name)),
            "source.trustDomain" => caller(&|name| self.trust_domain(name)),
            "destination.ip" => request(&|block| network(block, PermissionMatcher::DestinationIp)),
            "destination.port" => request(&|port| self.port(port)),
            "connection.sni" => request(&|name| Condition::Match(PermissionMatcher::ServerName(string_matcher(name)))),
            "request.auth.principal" => caller(&request_principal),
            "request.auth.audiences" => caller(&|value| claim(&["aud"], string_matcher(value))),
            "request.auth.presenter" => caller(&|value| claim(&["azp"], string_matcher(value))),
            key => {
                if let Some(path) = claim_path(key) {
                    return Some(caller(&|value| claim(&path, string_matcher(value))));
                }
                let name = header_name(key)?;
                request(&|value| header(name, value))
            }
        })
    }

    /// Keeps conditions that were written for the local cluster from benefiting clients of federated ones: such a
    /// condition neither allows them nor exempts them from a denial.
    fn scope_to_trust_domains(
        self,
        mut fields: Vec<Condition<PrincipalMatcher>>,
        sources: &[&Source],
        rule: &Rule,
        allows: bool,
    ) -> Vec<Condition<PrincipalMatcher>> {
        let Some(in_scope) = self.in_scope(sources, rule) else { return fields };
        if allows {
            fields.push(in_scope);
            return fields;
        }
        let narrow = |field: Condition<PrincipalMatcher>| match field {
            // A JWT means the same from every cluster.
            Condition::Not(excepted) if !excepted.is_http() => {
                Condition::Not(Box::new(Condition::All(vec![*excepted, in_scope.clone()])))
            }
            other => other,
        };
        fields.into_iter().map(narrow).collect()
    }

    /// The callers in the rule's scope: all but those of other clusters whose trust domain the rule does not name.
    /// `None` without other clusters.
    fn in_scope(self, sources: &[&Source], rule: &Rule) -> Option<Condition<PrincipalMatcher>> {
        let of_key = |key| {
            rule.when.iter().filter(move |when| when.key == key).flat_map(|when| [&when.values, &when.not_values])
        };
        let principals = sources.iter().flat_map(|source| [&source.principals, &source.not_principals]);
        let principals = principals.chain(of_key("source.principal")).flatten();
        let domains = sources.iter().flat_map(|source| [&source.trust_domains, &source.not_trust_domains]);
        let domains = domains.chain(of_key("source.trustDomain")).flatten();
        let is_peer = |name: &str| self.port.federated.iter().any(|peer| peer == name);
        let principals = principals.filter(|id| id.split_once('/').is_some_and(|(domain, _)| is_peer(domain)));
        let named = principals.map(|id| self.principal(id));
        let named = named.chain(domains.filter(|name| is_peer(name)).map(|name| self.trust_domain(name)));
        let others =
            Condition::values(&[], self.port.federated, |peer| identity(string_matcher(&format!("spiffe://{peer}/*"))));
        (!others.is_empty()).then(|| Condition::any(others.into_iter().chain(named).collect()))
    }

    fn port(self, port: &str) -> Condition<PermissionMatcher> {
        match port.parse() {
            Ok(port) if self.port.numbers.contains(&ANY_PORT) => {
                Condition::Match(PermissionMatcher::DestinationPort(port))
            }
            port => Condition::Always(port.is_ok_and(|port| self.port.numbers.contains(&port))),
        }
    }

    fn principal(self, id: &str) -> Condition<PrincipalMatcher> {
        // The ID in a certificate begins with the scheme, which a suffix does not need.
        let one = |id: &str| {
            identity(if id.starts_with('*') { string_matcher(id) } else { string_matcher(&format!("spiffe://{id}")) })
        };
        let own = self.port.trust_domains;
        match id.split_once('/') {
            Some((domain, rest)) if domain == DEFAULT_TRUST_DOMAIN || own.iter().any(|own| own == domain) => {
                Condition::any(own.iter().map(|own| one(&format!("{own}/{rest}"))).collect())
            }
            _ => one(id),
        }
    }

    /// `*` may appear at one end. Unlike in Istio, `cluster.local` is an alias here too, or a `DENY` for it would match
    /// nothing.
    fn trust_domain(self, name: &str) -> Condition<PrincipalMatcher> {
        let own = self.port.trust_domains;
        let is_alias = name == DEFAULT_TRUST_DOMAIN && !self.port.federated.iter().any(|peer| peer == name);
        if is_alias || own.iter().any(|own| own == name) {
            let one = |own: &String| identity(string_matcher(&format!("spiffe://{own}/*")));
            return Condition::any(own.iter().map(one).collect());
        }
        let name = name.split('*').map(regex::escape).collect::<Vec<_>>().join("[^/]*");
        identity(safe_regex_matcher(&format!("spiffe://{name}/.*")))
    }

    /// `NAMESPACE/NAME`, or `NAME`. The ID in a certificate may continue after the service account's name.
    fn service_account(self, name: &str) -> Condition<PrincipalMatcher> {
        let (namespace, name) = name.split_once('/').unwrap_or((self.namespace, name));
        let namespace = regex::escape(namespace);
        let name = regex::escape(name);
        identity(safe_regex_matcher(&format!("spiffe://[^/]+/ns/{namespace}/sa/{name}(/.+)?")))
    }
}

/// `*` may appear anywhere in the name.
fn in_namespace(name: &str) -> Condition<PrincipalMatcher> {
    let name = name.split('*').map(regex::escape).collect::<Vec<_>>().join("[^/]*");
    identity(safe_regex_matcher(&format!("spiffe://[^/]+/ns/{name}/.+")))
}

fn identity(matcher: StringMatcher) -> Condition<PrincipalMatcher> {
    Condition::Match(PrincipalMatcher::Identity(matcher))
}

/// Matches the issuer and subject of a JWT, written as `ISSUER/SUBJECT`. `*` may appear at one end, and for either of
/// them.
fn request_principal(value: &str) -> Condition<PrincipalMatcher> {
    let (issuer, subject) = match value.rsplit_once('/') {
        // At the other end, `*` is a literal character.
        Some((issuer, subject)) if issuer.starts_with('*') => (string_matcher(issuer), exact_matcher(subject)),
        Some((issuer, subject)) => (
            exact_matcher(issuer),
            if subject.len() > 1 && subject.starts_with('*') {
                exact_matcher(subject)
            } else {
                string_matcher(subject)
            },
        ),
        None if value.starts_with('*') => (string_matcher("*"), string_matcher(value)),
        None if value.ends_with('*') => (string_matcher(value), string_matcher("*")),
        None => (exact_matcher(value), exact_matcher("")),
    };
    Condition::All(vec![claim(&["iss"], issuer), claim(&["sub"], subject)])
}

fn claim(path: &[&str], value: StringMatcher) -> Condition<PrincipalMatcher> {
    Condition::Match(PrincipalMatcher::Claim { path: path.iter().map(|name| (*name).to_owned()).collect(), value })
}

/// A string, `PREFIX*`, `*SUFFIX`, or `*` for any that is not empty.
fn string_matcher(value: &str) -> StringMatcher {
    let pattern = match (value.strip_prefix('*'), value.strip_suffix('*')) {
        (Some(""), _) => return safe_regex_matcher(".+"),
        (Some(suffix), _) => MatchPattern::Suffix(suffix.to_owned()),
        (None, Some(prefix)) => MatchPattern::Prefix(prefix.to_owned()),
        (None, None) => MatchPattern::Exact(value.to_owned()),
    };
    StringMatcher { match_pattern: Some(pattern), ignore_case: false }
}

fn header(name: &str, value: &str) -> Condition<PermissionMatcher> {
    let specifier = if value == "*" {
        HeaderMatchSpecifier::PresentMatch(true)
    } else {
        HeaderMatchSpecifier::StringMatch(StringMatcher { ignore_case: name == ":authority", ..string_matcher(value) })
    };
    Condition::Match(PermissionMatcher::Header(match_header(name, specifier)))
}

fn network<T>(block: &str, matcher: fn(CidrRange) -> T) -> Condition<T> {
    cidr(block).map_or(Condition::Always(false), |range| Condition::Match(matcher(range)))
}

/// The path may be a template, in which `{*}` is one segment and `{**}` any text.
fn path_matcher(path: &str) -> StringMatcher {
    // Istio compares `/café/*` as it is written, which no request matches.
    let path = &*model::escape_path(path);
    if !path.contains(['{', '}']) {
        return string_matcher(path);
    }
    let segment = |segment: &str| match segment {
        "{*}" => "[^/]+".to_owned(),
        "{**}" => ".*".to_owned(),
        segment => regex::escape(segment),
    };
    safe_regex_matcher(&path.split('/').map(segment).collect::<Vec<_>>().join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ResourceType, fuzzing, testing};

    /// Whether a client with this identity matches. Its address and its JWT always match.
    fn matches(condition: &Condition<PrincipalMatcher>, id: &str) -> bool {
        match condition {
            Condition::Always(always) => *always,
            Condition::All(inner) => inner.iter().all(|one| matches(one, id)),
            Condition::Any(inner) => inner.iter().any(|one| matches(one, id)),
            Condition::Not(inner) => !matches(inner, id),
            Condition::Match(PrincipalMatcher::Identity(matcher)) => match matcher.match_pattern.as_ref().unwrap() {
                MatchPattern::Exact(exact) => id == exact,
                MatchPattern::Prefix(prefix) => id.starts_with(prefix),
                MatchPattern::Suffix(suffix) => id.ends_with(suffix),
                MatchPattern::SafeRegex(safe) => regex::Regex::new(&format!("^{}$", safe.regex)).unwrap().is_match(id),
                other => panic!("{other:?}"),
            },
            Condition::Match(_) => true,
        }
    }

    #[test]
    fn a_federated_caller_benefits_only_from_rules_that_name_its_trust_domain() {
        let domains = ["own", "west", "north"].map(str::to_owned);
        let port = Port { numbers: &[80], is_http: true, trust_domains: &domains[..1], federated: &domains[1..] };
        let from = |source: &str| format!("{{from: [{{source: {{{source}}}}}]}}");
        let allows = true;
        let denies = false;
        for (action, rule, expected) in [
            (allows, "{}".to_owned(), "own"),
            (allows, from("namespaces: [shop]"), "own"),
            (allows, from("serviceAccounts: [cart]"), "own"),
            (allows, from("notNamespaces: [bank]"), "own"),
            (allows, from("ipBlocks: [10.0.0.0/8]"), "own"),
            (allows, from("trustDomains: ['*']"), "own"),
            (allows, from("notTrustDomains: [west]"), "own"),
            (denies, from("trustDomains: [cluster.local]"), "own"),
            (allows, from("principals: ['*', '*/sa/cart', 'we*', cluster.local/ns/shop/sa/cart]"), "own"),
            (allows, from("principals: ['*', west/ns/shop/sa/other]"), "own"),
            (allows, from("principals: ['west/*']"), "west"),
            (allows, from("trustDomains: [west], namespaces: [shop]"), "west"),
            (
                allows,
                "{from: [{source: {namespaces: [shop]}}, {source: {trustDomains: [west], namespaces: [b]}}]}"
                    .to_owned(),
                "own",
            ),
            (allows, "{when: [{key: source.namespace, values: [shop]}]}".to_owned(), "own"),
            (allows, "{when: [{key: source.trustDomain, values: [north]}]}".to_owned(), "north"),
            (denies, from("namespaces: [shop]"), "own west north"),
            (denies, from("notNamespaces: [shop]"), "west north"),
            (denies, from("notPrincipals: ['*', west/ns/shop/sa/cart]"), "north"),
            (denies, from("trustDomains: [west], notNamespaces: [shop]"), ""),
            (denies, from("notRequestPrincipals: ['*']"), ""),
            (denies, "{when: [{key: source.namespace, notValues: [shop]}]}".to_owned(), "west north"),
        ] {
            let caller = rule_conditions(&serde_saphyr::from_str(&rule).unwrap(), "shop", port, action).unwrap().caller;
            let matched =
                domains.iter().filter(|domain| matches(&caller, &format!("spiffe://{domain}/ns/shop/sa/cart")));
            assert_eq!(matched.cloned().collect::<Vec<_>>().join(" "), expected, "allows: {action}, {rule}");
        }
    }

    #[test]
    fn a_proxy_accepts_the_longest_values_that_validation_accepts() {
        // Each filler is the character that grows most in the regular expression.
        for (rule, start, filler) in [
            ("from: [{source: {namespaces: ['VALUE']}}]", "", "*"),
            ("from: [{source: {trustDomains: ['VALUE']}}]", "*", "."),
            ("from: [{source: {serviceAccounts: ['VALUE']}}]", "", "."),
            ("when: [{key: source.namespace, values: ['VALUE']}]", "", "*"),
            ("to: [{operation: {paths: ['VALUE']}}]", "/{*}/", " "),
        ] {
            let policy = |bytes: usize| {
                let rule = rule.replace("VALUE", &format!("{start}{}", filler.repeat(bytes - start.len())));
                testing::istio("AuthorizationPolicy", "long", &format!("action: DENY, rules: [{{{rule}}}]"))
                    .replace("networking.istio.io", "security.istio.io")
            };
            let errors = testing::errors(&testing::mesh(""), &policy(321));
            let messages: Vec<_> = errors.iter().map(|error| &error.message).collect();
            assert_eq!(messages, ["the value has 321 bytes: use at most 320"], "{rule}");

            let compiled = fuzzing::documents(&policy(320)).into_iter().filter_map(|one| one.resource);
            let listeners: Vec<_> = compiled.filter(|any| any.type_url == ResourceType::Listener.type_url()).collect();
            assert!(listeners.iter().any(|any| String::from_utf8_lossy(&any.value).contains("policy[long]")), "{rule}");
            for listener in &listeners {
                xds::ListenerConfig::compile(filters::protobuf::unpack(listener).unwrap()).expect(rule);
            }
        }
    }
}
