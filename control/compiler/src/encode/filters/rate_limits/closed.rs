//! Denies what rate limits and API products protect, for a client that cannot enforce them. Standard RBAC filters
//! suffice for that.
//!
//! - A rate limit denies the requests or connections that it would count.
//! - A product denies the requests to its hosts, unless they are certainly anonymous.
//! - A tenant's product denies only the requests of its own namespace's routes.

use std::collections::{BTreeMap, HashMap};

use filters::{AnonymousRequests, anonymous_requests};
use model::{RateLimit, Source};
use proto::{
    envoy::{
        config::{
            rbac::v3::{
                Permission, Policy, Principal,
                permission::{Rule, Set},
                principal::Identifier,
                rbac::Action,
            },
            route::v3::header_matcher::HeaderMatchSpecifier,
        },
        r#type::matcher::v3::{PathMatcher, StringMatcher, path_matcher},
    },
    ratelimit::Product,
};

use super::{id, route_conditions, rule_name, rules};
use crate::encode::{
    filters::{Level, NamedFilter, authorization, envoy_hardening::deny_lower_case_methods, ext_authz::shadow_rule},
    wire::{exact_matcher, match_header, safe_regex_matcher},
};

/// An authority that [`filters::ApiProducts::authorize`] does not deny for its characters.
const VALID_AUTHORITY: &str = r"[\w.:\[\]-]*";

/// The filters that deny the requests or connections of these limits and products.
pub(in crate::encode::filters) fn encode(
    limits: &[(&Source, &RateLimit)],
    products: &[Product],
    level: Level,
) -> Vec<NamedFilter> {
    let of_limits = limits.iter().map(|(source, limit)| (id(source), limit_policy(source, limit, level)));
    let policies: HashMap<_, _> = of_limits.chain(product_policies(products)).collect();
    if policies.is_empty() {
        return Vec::new();
    }
    let shadows = limits.iter().map(|(source, limit)| level.rbac(None, Some((shadow_prefix(source), rules(limit)))));
    let denial = level.rbac(Some(authorization::rules(Action::Deny, policies)), None);
    (level == Level::Http).then(deny_lower_case_methods).into_iter().chain(shadows).chain([denial]).collect()
}

fn shadow_prefix(source: &Source) -> String {
    format!("{}_", id(source))
}

/// The first matching rule of a limit applies, and it may be an exemption. `DENY` rules have no order. So an earlier
/// filter finds that rule as a shadow rule, and this policy reads its name.
fn limit_policy(source: &Source, limit: &RateLimit, level: Level) -> Policy {
    let has_matched = |index| {
        let matcher = shadow_rule(level, &shadow_prefix(source), exact_matcher(rule_name(index)));
        #[expect(deprecated, reason = "releases of Envoy before `sourced_metadata` do not support its successor")]
        permission(Rule::Metadata(matcher))
    };
    let counting = limit.costs.iter().enumerate().filter(|(_, cost)| **cost > 0);
    let counted = any_of(counting.map(|(index, _)| has_matched(index)));
    Policy { condition: route_conditions::has_name(&limit.routes), ..policy(counted) }
}

/// One policy for each group of products that share hosts. An anonymous operation of one product also opens its path
/// for the others of its group. If each group finds a request anonymous, then so do all products together.
fn product_policies(products: &[Product]) -> Vec<(String, Policy)> {
    let mut by_host = BTreeMap::<_, Vec<usize>>::new();
    for (index, product) in products.iter().enumerate() {
        for host in &product.hosts {
            by_host.entry((product.namespace.as_str(), product.is_confined, host.as_str())).or_default().push(index);
        }
    }
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for ((namespace, is_confined, host), indexes) in by_host {
        groups.entry((namespace, is_confined, indexes)).or_default().push(host);
    }
    let mut policies = Vec::new();
    for ((namespace, is_confined, indexes), hosts) in groups {
        let group = indexes.iter().map(|index| &products[*index]);
        let names: Vec<_> = group.clone().map(|product| product.name.as_str()).collect();
        let anonymous = anonymous_requests(group.flat_map(|product| &product.operations));
        let is_anonymous = any_of(anonymous.into_iter().map(is_anonymous));
        let protected = all_of(vec![any_of(hosts.into_iter().map(is_host)), not(is_anonymous)]);
        let condition = is_confined.then(|| route_conditions::is_in_namespace(namespace));
        policies
            .push((format!("apiproduct/{namespace}/{}", names.join(",")), Policy { condition, ..policy(protected) }));
    }
    if !policies.is_empty() {
        // An authority with unusual characters is denied, because an application could read it as the host of an API
        // product.
        policies.push(("api-invalid-host".to_owned(), policy(not(header_matches(":authority", VALID_AUTHORITY)))));
    }
    policies
}

fn is_host(host: &str) -> Permission {
    let name =
        host.strip_prefix('*').map_or_else(|| regex::escape(host), |suffix| format!(".*{}", regex::escape(suffix)));
    header_matches(":authority", &format!(r"(?i){name}\.*(:.*)?"))
}

fn is_anonymous(AnonymousRequests { methods, path }: AnonymousRequests) -> Permission {
    let path = PathMatcher { rule: Some(path_matcher::Rule::Path(safe_regex_matcher(&path))) };
    let is_method = |method: &str| header_is(":method", exact_matcher(method));
    let method = (!methods.is_empty()).then(|| any_of(methods.iter().map(|method| is_method(method.as_str()))));
    all_of(method.into_iter().chain([permission(Rule::UrlPath(path))]).collect())
}

/// A policy that matches the requests of any client.
fn policy(requests: Permission) -> Policy {
    let principals = vec![Principal { identifier: Some(Identifier::Any(true)) }];
    Policy { permissions: vec![requests], principals, ..Policy::default() }
}

fn permission(rule: Rule) -> Permission {
    Permission { rule: Some(rule) }
}

fn not(inner: Permission) -> Permission {
    permission(Rule::NotRule(Box::new(inner)))
}

fn all_of(rules: Vec<Permission>) -> Permission {
    permission(Rule::AndRules(Set { rules }))
}

/// Envoy rejects an empty set.
fn any_of(rules: impl Iterator<Item = Permission>) -> Permission {
    let rules: Vec<_> = rules.collect();
    if rules.is_empty() { not(permission(Rule::Any(true))) } else { permission(Rule::OrRules(Set { rules })) }
}

fn header_matches(name: &str, expression: &str) -> Permission {
    header_is(name, safe_regex_matcher(expression))
}

fn header_is(name: &str, value: StringMatcher) -> Permission {
    permission(Rule::Header(match_header(name, HeaderMatchSpecifier::StringMatch(value))))
}

#[cfg(test)]
mod tests {
    use crate::{
        Client, CompiledMesh, Proxy, ProxyConfig, ResourceType,
        testing::{gateway, istio, mesh, trust_domain},
    };

    fn resource(kind: &str, name: &str, spec: &str) -> String {
        format!("---\n{{apiVersion: meshstore.io/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n")
    }

    /// The configuration of a gateway that serves `*.shop.test`.
    fn config_of(client: Client, resources: &[String]) -> ProxyConfig {
        let text = istio("Gateway", "web", "servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]")
            + &istio(
                "VirtualService",
                "web",
                "hosts: ['*.shop.test'], gateways: [web], http: [{directResponse: {status: 200}}]",
            )
            + &resources.concat();
        let proxy = Proxy { client, has_filter_chain: client == Client::Envoy, ..gateway() };
        CompiledMesh::new(mesh(&text), &trust_domain(), None).for_proxy(&proxy, None)
    }

    #[test]
    fn an_envoy_names_what_it_closes_and_what_it_ignores() {
        let resources = [
            resource("RateLimit", "strict", "requests: 1, per: hour"),
            resource("RateLimit", "lenient", "requests: 1, per: hour, scope: Global, failOpen: true"),
            resource("RateLimit", "dry", "requests: 1, per: hour, dryRun: true, unit: Connections"),
            resource("ApiProduct", "keys", "hosts: [a.shop.test], failOpen: true"),
            resource("ApiProduct", "dry", "hosts: ['*.test'], dryRun: true"),
            resource("ApiProduct", "of-another-gateway", "hosts: [blog.test]"),
        ];
        let envoy = config_of(Client::Envoy, &resources);
        assert_eq!(envoy.unenforced(), ["ApiProduct default/keys", "RateLimit default/strict"]);
        assert_eq!(envoy.ignored(), ["ApiProduct default/dry", "RateLimit default/dry", "RateLimit default/lenient"]);

        let built_in = config_of(Client::BuiltIn, &resources);
        assert!(built_in.unenforced().is_empty() && built_in.ignored().is_empty());
    }

    #[test]
    fn neither_a_product_nor_a_limit_on_requests_drains_an_envoy() {
        let bodies = |resources: &[String], resource_type| -> Vec<_> {
            let config = config_of(Client::Envoy, resources);
            config.resources(resource_type).iter().map(|resource| resource.body.clone()).collect()
        };
        for added in
            [resource("ApiProduct", "a", "hosts: [a.test]"), resource("RateLimit", "a", "requests: 1, per: hour")]
        {
            let added = [added];
            assert_eq!(bodies(&added, ResourceType::Listener), bodies(&[], ResourceType::Listener));
            assert_ne!(bodies(&added, ResourceType::ExtensionConfig), bodies(&[], ResourceType::ExtensionConfig));
        }
    }
}
