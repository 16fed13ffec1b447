//! Denies what rate limits and API products protect, for a client that cannot enforce them. Standard RBAC filters
//! suffice for that.
//!
//! - A rate limit denies the requests or connections that it would count.
//! - A product denies the requests to its hosts, unless they are certainly anonymous.
//! - A tenant's product denies only the requests of its own namespace's routes.
//! - A dry run, and a rate limit that may fail open, deny nothing.

use std::collections::{BTreeMap, HashMap};

use filters::{AnonymousRequests, anonymous_requests};
use model::Feature;
use proto::{
    envoy::{
        config::{
            listener::v3::Filter,
            rbac::v3::{
                Permission, Policy, Principal, Rbac,
                permission::{Rule, Set},
                principal::Identifier,
                rbac::Action,
            },
            route::v3::header_matcher::HeaderMatchSpecifier,
        },
        extensions::filters::{
            http::rbac::v3::Rbac as HttpRbac,
            network::{http_connection_manager::v3::HttpFilter, rbac::v3::Rbac as NetworkRbac},
        },
        r#type::matcher::v3::{PathMatcher, StringMatcher, path_matcher},
    },
    ratelimit::Product,
};
use resources::{intersection, kinds::api::ApiProduct};

use super::{PortLimit, route_conditions, rule_name};
use crate::{
    encode::{
        filters::{authorization, ext_authz::shadow_rule, filter, network_filter},
        listeners::envoy_hardening::deny_lower_case_methods,
        wire::{any, exact_matcher, match_header, safe_regex_matcher},
    },
    mesh::{Read, Snapshot, record_read},
    proxy::Proxy,
};

/// An authority that [`filters::ApiProducts::authorize`] does not deny for its characters.
const VALID_AUTHORITY: &str = r"[\w.:\[\]-]*";

/// The filters that deny the requests of these limits and products.
pub(super) fn http_filters(limits: &[PortLimit<'_>], products: &[Product]) -> Vec<HttpFilter> {
    let limits = closing_limits(limits);
    let shadow = |limit: &&PortLimit<'_>| HttpRbac {
        shadow_rules: Some(limit.rules.clone()),
        shadow_rules_stat_prefix: shadow_prefix(limit),
        ..HttpRbac::default()
    };
    let of_limits = limits.iter().map(|limit| limit_policy(limit, authorization::HTTP));
    // `failOpen` concerns only the limits of a product. Its requests need a key in any case.
    let products: Vec<_> = products.iter().filter(|product| !product.dry_run).collect();
    let Some(rules) = denying(of_limits.chain(product_policies(&products)).collect()) else { return Vec::new() };
    let configs = limits.iter().map(shadow).chain([HttpRbac { rules: Some(rules), ..HttpRbac::default() }]);
    let filters = configs.map(|config| filter(authorization::HTTP, any(&config)));
    [deny_lower_case_methods()].into_iter().chain(filters).collect()
}

/// The filters that deny the connections of these limits.
pub(super) fn network_filters(limits: &[PortLimit<'_>]) -> Vec<Filter> {
    let limits = closing_limits(limits);
    let empty = NetworkRbac { stat_prefix: "tcp.".to_owned(), ..NetworkRbac::default() };
    let shadow = |limit: &&PortLimit<'_>| NetworkRbac {
        shadow_rules: Some(limit.rules.clone()),
        shadow_rules_stat_prefix: shadow_prefix(limit),
        ..empty.clone()
    };
    let rules = denying(limits.iter().map(|limit| limit_policy(limit, authorization::NETWORK)).collect());
    let denial = rules.map(|rules| NetworkRbac { rules: Some(rules), ..empty.clone() });
    limits.iter().map(shadow).chain(denial).map(|config| network_filter(authorization::NETWORK, any(&config))).collect()
}

fn closing_limits<'a>(limits: &'a [PortLimit<'a>]) -> Vec<&'a PortLimit<'a>> {
    let closes = |limit: &PortLimit<'_>| !limit.spec.dry_run && !limit.spec.fail_open;
    for limit in limits {
        report(limit.resource.to_string(), closes(limit));
    }
    limits.iter().filter(|limit| closes(limit)).collect()
}

/// Records the products that a gateway without our filters closes or ignores at these virtual hosts. Its filters have
/// all products of the mesh, but only these change a response.
pub(crate) fn report_products<'a>(snapshot: &Snapshot, proxy: &Proxy, hosts: impl Iterator<Item = &'a str>) {
    if proxy.client.has(Feature::LimitFilters) {
        return;
    }
    let hosts: Vec<_> = hosts.collect();
    for (stored, product) in snapshot.all::<ApiProduct>() {
        if product.hosts.iter().any(|own| hosts.iter().any(|host| intersection(own, host).is_some())) {
            report(stored.id().to_string(), !product.dry_run);
        }
    }
}

fn report(resource: String, is_closed: bool) {
    record_read(|| if is_closed { Read::Unenforced(resource) } else { Read::Ignored(resource) });
}

/// `None` without policies.
fn denying(policies: HashMap<String, Policy>) -> Option<Rbac> {
    (!policies.is_empty()).then(|| Rbac { action: Action::Deny.into(), policies, ..Rbac::default() })
}

fn shadow_prefix(limit: &PortLimit<'_>) -> String {
    format!("{}_", limit.id())
}

/// The first matching rule of a limit applies, and it may be an exemption. `DENY` rules have no order. So an earlier
/// `rbac_filter` finds that rule as a shadow rule, and this policy reads its name.
fn limit_policy(limit: &PortLimit<'_>, rbac_filter: &str) -> (String, Policy) {
    let has_matched = |index| {
        let matcher = shadow_rule(rbac_filter, &shadow_prefix(limit), exact_matcher(rule_name(index)));
        #[expect(deprecated, reason = "releases of Envoy before `sourced_metadata` do not support its successor")]
        permission(Rule::Metadata(matcher))
    };
    let counting = limit.spec.costs().into_iter().enumerate().filter(|(_, cost)| *cost > 0);
    let counted = any_of(counting.map(|(index, _)| has_matched(index)));
    (limit.id(), Policy { condition: route_conditions::has_name(&limit.routes), ..policy(counted) })
}

/// One policy for each group of products that share hosts. An anonymous operation of one product also opens its path
/// for the others of its group. If each group finds a request anonymous, then so do all products together.
fn product_policies(products: &[&Product]) -> Vec<(String, Policy)> {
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
        let group = indexes.iter().map(|index| products[*index]);
        let names: Vec<_> = group.clone().map(|product| product.name.as_str()).collect();
        let anonymous = anonymous_requests(group.flat_map(|product| &product.operations));
        let is_anonymous = any_of(anonymous.into_iter().map(is_anonymous));
        let protected = all_of(vec![any_of(hosts.into_iter().map(is_host)), not(is_anonymous)]);
        let condition = is_confined.then(|| route_conditions::is_in_namespace(namespace));
        policies
            .push((format!("apiproduct/{namespace}/{}", names.join(",")), Policy { condition, ..policy(protected) }));
    }
    if !policies.is_empty() {
        // An application could read such an authority as the host of a product.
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
