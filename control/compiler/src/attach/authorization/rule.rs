//! Translates one rule of an authorization policy to conditions on the caller and the request.

use futures_util::future::Either;
use model::{AccessRule, AddressRange, CallerMatch, Condition, RequestMatch, StringMatch};
use resources::kinds::{
    authorization_policy::{Operation, Rule, Source, When, cidr, claim_path, header_name},
    config_map::DEFAULT_TRUST_DOMAIN,
};
use types::names::ANY_PORT;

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

/// The rule with this index in the resource `policy`. It has no conditions on HTTP if the port does not carry it.
/// `None` if the rule never matches there.
///
/// As in Istio, on a TCP port an `ALLOW` rule with HTTP conditions matches no connection, and any other rule matches
/// more. So a misplaced rule fails closed.
pub(crate) fn access_rule(
    policy: &model::Source,
    (index, rule): (usize, &Rule),
    port: Port<'_>,
    allows: bool,
) -> Option<AccessRule> {
    let context = RuleContext { namespace: policy.names().0, port };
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
            // The key of this `when` condition is unknown. Validation rejects a policy with such a key.
            None => return None,
        }
    }
    if !port.is_http {
        let dropped = [without(&mut callers, is_claim), without(&mut requests, is_of_http)].contains(&true);
        if allows && dropped {
            return None;
        }
    }
    let source = policy.at(format_args!("spec.rules[{index}]"));
    Some(AccessRule { source, index, caller: one_of_each(callers), request: one_of_each(requests) })
}

fn is_claim(matched: &CallerMatch) -> bool {
    matches!(matched, CallerMatch::Claim { .. })
}

fn is_of_http(matched: &RequestMatch) -> bool {
    matches!(matched, RequestMatch::Header(..) | RequestMatch::Path { .. })
}

/// The conditions for a field and its negation, such as `paths` and `notPaths`. One of `some` must hold, and none of
/// `none`. An empty list means no condition.
fn field<T>(some: &[String], none: &[String], condition: impl Fn(&str) -> Condition<T>) -> Vec<Condition<T>> {
    let any = |values: &[String]| {
        (!values.is_empty()).then(|| Condition::any(values.iter().map(|value| condition(value)).collect()))
    };
    [any(some), any(none).map(|any| Condition::Not(Box::new(any)))].into_iter().flatten().collect()
}

/// Drops the fields that have a match for which `test` holds. Returns whether there were any.
fn without<T>(lists: &mut [Vec<Vec<Condition<T>>>], test: fn(&T) -> bool) -> bool {
    let all = lists.iter_mut().flatten();
    all.fold(false, |dropped, fields| {
        let before = fields.len();
        fields.retain(|field| !field.has_match(test));
        dropped || fields.len() < before
    })
}

/// Combines lists of alternatives, such as a rule's `from` entries, into one condition. In each list that is not empty,
/// all fields of at least one entry must match.
fn one_of_each<T>(lists: Vec<Vec<Vec<Condition<T>>>>) -> Condition<T> {
    let given = lists.into_iter().filter(|alternatives| !alternatives.is_empty());
    Condition::all(given.map(|all| Condition::any(all.into_iter().map(Condition::all).collect())).collect())
}

fn of_source(source: &Source, context: RuleContext<'_>) -> Vec<Condition<CallerMatch>> {
    let fields = [
        field(&source.principals, &source.not_principals, |id| context.principal(id)),
        field(&source.namespaces, &source.not_namespaces, in_namespace),
        field(&source.trust_domains, &source.not_trust_domains, |name| context.trust_domain(name)),
        field(&source.service_accounts, &source.not_service_accounts, |name| context.service_account(name)),
        field(&source.ip_blocks, &source.not_ip_blocks, |block| network(block, CallerMatch::PeerAddress)),
        field(&source.remote_ip_blocks, &source.not_remote_ip_blocks, |block| {
            network(block, CallerMatch::ClientAddress)
        }),
        field(&source.request_principals, &source.not_request_principals, request_principal),
    ];
    fields.into_iter().flatten().collect()
}

fn of_operation(operation: &Operation, context: RuleContext<'_>) -> Vec<Condition<RequestMatch>> {
    let fields = [
        field(&operation.hosts, &operation.not_hosts, |host| header(":authority", host)),
        field(&operation.ports, &operation.not_ports, |port| context.port(port)),
        field(&operation.methods, &operation.not_methods, |method| header(":method", method)),
        field(&operation.paths, &operation.not_paths, |path| {
            Condition::Match(RequestMatch::Path { value: path_match(path), ignores_case: false })
        }),
    ];
    fields.into_iter().flatten().collect()
}

/// The condition of a `when`: on the caller, or on the request.
type WhenCondition = Either<Vec<Condition<CallerMatch>>, Vec<Condition<RequestMatch>>>;

impl RuleContext<'_> {
    /// Translates one `when` condition of a rule. `None` for an unknown key.
    fn condition(self, when: &When) -> Option<WhenCondition> {
        let When { key, values, not_values } = when;
        let caller = |condition: &dyn Fn(&str) -> _| Either::Left(field(values, not_values, condition));
        let request = |condition: &dyn Fn(&str) -> _| Either::Right(field(values, not_values, condition));
        Some(match key.as_str() {
            "source.ip" => caller(&|block| network(block, CallerMatch::PeerAddress)),
            "remote.ip" => caller(&|block| network(block, CallerMatch::ClientAddress)),
            "source.namespace" => caller(&in_namespace),
            "source.principal" => caller(&|id| self.principal(id)),
            "source.serviceAccount" => caller(&|name| self.service_account(name)),
            "source.trustDomain" => caller(&|name| self.trust_domain(name)),
            "destination.ip" => request(&|block| network(block, RequestMatch::DestinationAddress)),
            "destination.port" => request(&|port| self.port(port)),
            "connection.sni" => request(&|name| Condition::Match(RequestMatch::ServerName(string_match(name)))),
            "request.auth.principal" => caller(&request_principal),
            "request.auth.audiences" => caller(&|value| claim(&["aud"], string_match(value))),
            "request.auth.presenter" => caller(&|value| claim(&["azp"], string_match(value))),
            key => {
                if let Some(path) = claim_path(key) {
                    return Some(caller(&|value| claim(&path, string_match(value))));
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
        mut fields: Vec<Condition<CallerMatch>>,
        sources: &[&Source],
        rule: &Rule,
        allows: bool,
    ) -> Vec<Condition<CallerMatch>> {
        let Some(in_scope) = self.in_scope(sources, rule) else { return fields };
        if allows {
            fields.push(in_scope);
            return fields;
        }
        let narrow = |field: Condition<CallerMatch>| match field {
            // An exception by JWT claims is not narrowed to the local cluster, because a JWT means the same from every
            // cluster.
            Condition::Not(excepted) if !excepted.has_match(is_claim) => {
                Condition::Not(Box::new(Condition::All(vec![*excepted, in_scope.clone()])))
            }
            other => other,
        };
        fields.into_iter().map(narrow).collect()
    }

    /// The callers in the rule's scope: all but those of other clusters whose trust domain the rule does not name.
    /// `None` without other clusters.
    fn in_scope(self, sources: &[&Source], rule: &Rule) -> Option<Condition<CallerMatch>> {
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
        let others = field(&[], self.port.federated, |peer| identity(string_match(&format!("spiffe://{peer}/*"))));
        (!others.is_empty()).then(|| Condition::any(others.into_iter().chain(named).collect()))
    }

    fn port(self, port: &str) -> Condition<RequestMatch> {
        match port.parse() {
            Ok(port) if self.port.numbers.contains(&ANY_PORT) => Condition::Match(RequestMatch::DestinationPort(port)),
            port => Condition::Always(port.is_ok_and(|port| self.port.numbers.contains(&port))),
        }
    }

    fn principal(self, id: &str) -> Condition<CallerMatch> {
        // The SPIFFE ID in a certificate begins with `spiffe://`, which a principal omits. A suffix match needs no
        // scheme.
        let one = |id: &str| {
            identity(if id.starts_with('*') { string_match(id) } else { string_match(&format!("spiffe://{id}")) })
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
    fn trust_domain(self, name: &str) -> Condition<CallerMatch> {
        let own = self.port.trust_domains;
        let is_alias = name == DEFAULT_TRUST_DOMAIN && !self.port.federated.iter().any(|peer| peer == name);
        if is_alias || own.iter().any(|own| own == name) {
            let one = |own: &String| identity(string_match(&format!("spiffe://{own}/*")));
            return Condition::any(own.iter().map(one).collect());
        }
        let name = name.split('*').map(regex::escape).collect::<Vec<_>>().join("[^/]*");
        identity(StringMatch::Regex(format!("spiffe://{name}/.*")))
    }

    /// `NAMESPACE/NAME`, or `NAME`. The ID in a certificate may continue after the service account's name.
    fn service_account(self, name: &str) -> Condition<CallerMatch> {
        let (namespace, name) = name.split_once('/').unwrap_or((self.namespace, name));
        let namespace = regex::escape(namespace);
        let name = regex::escape(name);
        identity(StringMatch::Regex(format!("spiffe://[^/]+/ns/{namespace}/sa/{name}(/.+)?")))
    }
}

/// `*` may appear anywhere in the name.
fn in_namespace(name: &str) -> Condition<CallerMatch> {
    let name = name.split('*').map(regex::escape).collect::<Vec<_>>().join("[^/]*");
    identity(StringMatch::Regex(format!("spiffe://[^/]+/ns/{name}/.+")))
}

fn identity(matcher: StringMatch) -> Condition<CallerMatch> {
    Condition::Match(CallerMatch::Identity(matcher))
}

/// Matches the issuer and subject of a JWT, written as `ISSUER/SUBJECT`. `*` may appear at one end, and for either of
/// them.
fn request_principal(value: &str) -> Condition<CallerMatch> {
    let (issuer, subject) = match value.rsplit_once('/') {
        // If the value begins with the wildcard `*`, a `*` in the subject is a literal character.
        Some((issuer, subject)) if issuer.starts_with('*') => (string_match(issuer), exact(subject)),
        Some((issuer, subject)) => (
            exact(issuer),
            if subject.len() > 1 && subject.starts_with('*') { exact(subject) } else { string_match(subject) },
        ),
        None if value.starts_with('*') => (string_match("*"), string_match(value)),
        None if value.ends_with('*') => (string_match(value), string_match("*")),
        None => (exact(value), exact("")),
    };
    Condition::All(vec![claim(&["iss"], issuer), claim(&["sub"], subject)])
}

fn claim(path: &[&str], value: StringMatch) -> Condition<CallerMatch> {
    Condition::Match(CallerMatch::Claim { path: path.iter().map(|name| (*name).to_owned()).collect(), value })
}

/// A string, `PREFIX*`, `*SUFFIX`, or `*` for any that is not empty.
fn string_match(value: &str) -> StringMatch {
    match (value.strip_prefix('*'), value.strip_suffix('*')) {
        (Some(""), _) => StringMatch::Regex(".+".to_owned()),
        (Some(suffix), _) => StringMatch::Suffix(suffix.to_owned()),
        (None, Some(prefix)) => StringMatch::Prefix(prefix.to_owned()),
        (None, None) => exact(value),
    }
}

fn exact(value: &str) -> StringMatch {
    StringMatch::Exact(value.to_owned())
}

fn header(name: &str, value: &str) -> Condition<RequestMatch> {
    let value = if value == "*" { StringMatch::Present } else { string_match(value) };
    Condition::Match(RequestMatch::Header(name.to_owned(), value))
}

fn network<T>(block: &str, matcher: fn(AddressRange) -> T) -> Condition<T> {
    cidr(block).map_or(Condition::Always(false), |range| Condition::Match(matcher(range)))
}

/// The path may be a template, in which `{*}` is one segment and `{**}` any text.
fn path_match(path: &str) -> StringMatch {
    // The path is percent-encoded, as it is in requests. Istio compares `/café/*` as it is written, which no request
    // matches.
    let path = &*model::escape_path(path);
    if !path.contains(['{', '}']) {
        return string_match(path);
    }
    let segment = |segment: &str| match segment {
        "{*}" => "[^/]+".to_owned(),
        "{**}" => ".*".to_owned(),
        segment => regex::escape(segment),
    };
    StringMatch::Regex(path.split('/').map(segment).collect::<Vec<_>>().join("/"))
}

#[cfg(test)]
mod tests {
    use resources::{Id, Kind};

    use super::*;
    use crate::translate::source_of;

    /// Whether a client with this identity matches. Its address and its JWT always match.
    fn matches(condition: &Condition<CallerMatch>, id: &str) -> bool {
        match condition {
            Condition::Always(always) => *always,
            Condition::All(inner) => inner.iter().all(|one| matches(one, id)),
            Condition::Any(inner) => inner.iter().any(|one| matches(one, id)),
            Condition::Not(inner) => !matches(inner, id),
            Condition::Match(CallerMatch::Identity(matched)) => match matched {
                StringMatch::Exact(exact) => id == exact,
                StringMatch::Prefix(prefix) => id.starts_with(prefix),
                StringMatch::Suffix(suffix) => id.ends_with(suffix),
                other => types::Regex::compile(other.regex().unwrap(), types::RegexUse::FullMatch)
                    .unwrap()
                    .is_match(id.as_bytes())
                    .unwrap(),
            },
            Condition::Match(_) => true,
        }
    }

    #[test]
    fn a_federated_caller_benefits_only_from_rules_that_name_its_trust_domain() {
        let domains = ["own", "west", "north"].map(str::to_owned);
        let port = Port { numbers: &[80], is_http: true, trust_domains: &domains[..1], federated: &domains[1..] };
        let from = |source: &str| format!("{{from: [{{source: {{{source}}}}}]}}");
        let policy = source_of(&Id::new(Kind::AuthorizationPolicy, "shop", "a"));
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
            let caller =
                access_rule(&policy, (0, &serde_saphyr::from_str(&rule).unwrap()), port, action).unwrap().caller;
            let matched =
                domains.iter().filter(|domain| matches(&caller, &format!("spiffe://{domain}/ns/shop/sa/cart")));
            assert_eq!(matched.cloned().collect::<Vec<_>>().join(" "), expected, "allows: {action}, {rule}");
        }
    }
}
