//! The steps for what a proxy's filters decide: authentication, authorization and rate limits.

use config::NodeType;
use proto::mesh::explain_step::{Outcome, Stage};
use resources::{
    Id, Kind, ROOT_NAMESPACE,
    kinds::{
        authorization_policy::{AuthorizationPolicy, Source},
        peer_authentication::PeerAuthentication,
    },
    selects,
};
use types::rate::{ApiCall, Charge};
use xds::{ConnectionInfo, FilterChainResult, LocalReply};

use crate::{
    proxies::{ProxyXds, display_name},
    walk::Walk,
};

/// The response code details if no `ALLOW` rule matches.
const UNMATCHED: &str = "rbac_access_denied_matched_policy[none]";

impl Walk<'_> {
    /// False if a filter has stopped the call.
    pub(crate) fn filters(&mut self, xds: &ProxyXds, result: &FilterChainResult, connection: &ConnectionInfo) -> bool {
        let name = display_name(&xds.proxy);
        self.explanation.lacks_api_credential |= result.lacks_api_credential;
        if !self.explanation.is_routed {
            self.explanation.api_call.clone_from(&result.api_call);
            self.explanation.charges.extend(result.charges.iter().filter(|one| !one.enforcement.is_dry_run).cloned());
        }
        for rule in &result.ext_authz {
            let text = format!("{name} consults the ext_authz provider {}", provider(rule).unwrap_or(rule));
            self.step(Stage::Authorization, Outcome::Indeterminate, text, policy(rule));
        }
        if let Some(reply) = &result.reply {
            match reply.details.as_deref() {
                Some(details) if details.starts_with("api_") => {
                    self.denied_by_api(&name, reply, result.api_call.as_ref());
                }
                Some(details) => self.denied(xds, details, connection),
                None if reply.status.is_success() => {
                    self.step(Stage::Route, Outcome::Ok, format!("{name} sends a local reply"), String::new());
                }
                None => {
                    let text = format!("{name} responds with status {}", reply.status.as_u16());
                    self.fail(Stage::Limits, &name, text, String::new(), String::new());
                }
            }
            return false;
        }
        let rule = result.rules.first();
        let text = match rule {
            Some(rule) => format!("{name} allows it by {}", rule_text(rule)),
            None => format!("no policy of {name} denies it"),
        };
        self.step(Stage::Authorization, Outcome::Ok, text, rule.map(|rule| policy(rule)).unwrap_or_default());
        for rule in &result.auditing {
            self.step(
                Stage::Authorization,
                Outcome::Ok,
                format!("{name} audits it by {}", rule_text(rule)),
                policy(rule),
            );
        }
        if let Some(details) = &result.dry_run {
            let text = format!("a dry-run policy of {name} would deny it");
            self.step(Stage::Authorization, Outcome::Warning, text, policy(details));
        }
        if let Some(ApiCall { namespace, client, product, operation }) = &result.api_call
            && !product.is_empty()
        {
            let text = format!("{name} accepts the API client {client} for the operation {operation}");
            self.step(Stage::Authentication, Outcome::Ok, text, format!("ApiProduct {namespace}/{product}"));
        }
        for charge in &result.charges {
            let dry_run = if charge.enforcement.is_dry_run { " (dry run)" } else { "" };
            let resource = resource_of(charge);
            self.step(
                Stage::Limits,
                Outcome::Ok,
                format!("{name} rate limits it to {}{dry_run}", charge.rate.text()),
                resource,
            );
        }
        true
    }

    fn denied_by_api(&mut self, gateway: &str, reply: &LocalReply, call: Option<&ApiCall>) {
        let text = format!(
            "{gateway} responds with status {}: {}",
            reply.status.as_u16(),
            String::from_utf8_lossy(reply.body.as_ref())
        );
        let (resource, fix) = match call {
            Some(call) => (
                format!("ApiClient {}", call.qualified_client()),
                "check the client's products, and that it is not suspended",
            ),
            None => (String::new(), "give a valid API key by --header, or a JWT by --token"),
        };
        self.fail(Stage::Authentication, gateway, text, resource, fix.to_owned());
    }

    /// `details`: as in the access log.
    fn denied(&mut self, xds: &ProxyXds, details: &str, connection: &ConnectionInfo) {
        let name = display_name(&xds.proxy);
        if let Some(reason) = details.strip_prefix("jwt_authn_access_denied") {
            let text = format!("{name} rejects the JWT: {}", reason.trim_matches(['{', '}']).replace('_', " "));
            let fix = "compare the token with the issuer, audiences and JWKS of the RequestAuthentication".to_owned();
            return self.fail(Stage::Authentication, &name, text, String::new(), fix);
        }
        let (text, resource, fix) = if details == UNMATCHED {
            let policies = self.proxies.compiled.allow_policies_of(&xds.proxy);
            let fix = match connection.peer_identity.as_deref() {
                _ if self.any_source(&policies, |source| !source.request_principals.is_empty()) => {
                    "a rule requires a JWT: give a matching one by --token, or add a rule for this caller".to_owned()
                }
                _ if self.any_source(&policies, |source| {
                    !source.ip_blocks.is_empty() || !source.remote_ip_blocks.is_empty()
                }) =>
                {
                    "a rule requires a source address: give the caller's by --ip, or add a rule for this caller"
                        .to_owned()
                }
                Some(id) => format!("add an ALLOW rule for the principal {}", id.trim_start_matches("spiffe://")),
                None if xds.proxy.node_type == NodeType::Gateway => {
                    "a default deny also blocks gateways: add an ALLOW policy that selects this one".to_owned()
                }
                None => {
                    "the caller has no identity: give it a sidecar, or add an ALLOW rule without principals".to_owned()
                }
            };
            (
                format!("{name} denies it: no ALLOW rule matches"),
                format!("AuthorizationPolicy {}", policies.join(", ")),
                fix,
            )
        } else if let Some(provider) = provider(details) {
            let text = format!("{name} denies it: the ext_authz provider {provider} cannot be consulted");
            (text, policy(details), "check the provider in the MeshConfig, and the protocol of the port".to_owned())
        } else {
            (
                format!("{name} denies it by {}", rule_text(details)),
                policy(details),
                "narrow the rule, or remove it".to_owned(),
            )
        };
        self.fail(Stage::Authorization, &name, text, resource, fix);
    }

    /// Whether a rule of these policies, each `NAMESPACE/NAME`, has such a source.
    fn any_source(&self, policies: &[String], is_such: impl Fn(&Source) -> bool) -> bool {
        let ids = policies.iter().filter_map(|policy| policy.split_once('/'));
        let stored = ids.filter_map(|(namespace, name)| {
            self.proxies.compiled.snapshot.get(&Id::new(Kind::AuthorizationPolicy, namespace, name))
        });
        let rules = stored.filter_map(|stored| stored.spec::<AuthorizationPolicy>()).flat_map(|policy| &policy.rules);
        rules.flat_map(|rule| rule.from.iter().flatten()).filter_map(|from| from.source.as_ref()).any(is_such)
    }

    /// The policies that apply to a proxy, the most specific first.
    pub(crate) fn peer_authentications(&self, xds: &ProxyXds) -> String {
        let compiled = self.proxies.compiled;
        let labels = compiled.labels_of(&xds.proxy);
        let namespaces = [&*xds.proxy.namespace, ROOT_NAMESPACE].into_iter();
        let all = namespaces.flat_map(|namespace| compiled.snapshot.all_in::<PeerAuthentication>(namespace));
        // As in Istio, a policy with a selector has no effect in the root namespace.
        let mut applying: Vec<_> = all
            .filter_map(|stored| Some((stored.spec::<PeerAuthentication>()?.labels(), stored.id())))
            .filter(|(selector, id)| {
                selector.is_none_or(|selector| id.namespace != ROOT_NAMESPACE && selects(selector, &labels))
            })
            .collect();
        applying.sort_by_key(|(selector, _)| selector.is_none());
        applying.dedup();
        applying.iter().map(|(_, id)| id.to_string()).collect::<Vec<_>>().join(", ")
    }
}

/// The resource that has the limit of a charge.
pub(crate) fn resource_of(charge: &Charge) -> String {
    let (kind, name) = charge.limit.split_once('/').unwrap_or_default();
    format!("{} {name}", if kind == "ratelimit" { "RateLimit" } else { "ApiProduct" })
}

/// The value of `KEY[VALUE]` in a rule's name, which Istio writes as `ns[default]-policy[reviews]-rule[0]`.
fn bracketed_value<'a>(rule: &'a str, key: &str) -> Option<&'a str> {
    Some(rule.rsplit_once(key)?.1.split_once(']')?.0)
}

/// The policy of a rule; empty if the compiler has added the rule.
fn policy(rule: &str) -> String {
    let named = bracketed_value(rule, "ns[").zip(bracketed_value(rule, "-policy["));
    named.map(|(namespace, name)| format!("AuthorizationPolicy {namespace}/{name}")).unwrap_or_default()
}

fn rule_text(rule: &str) -> String {
    let name = || bracketed_value(rule, "matched_policy[").unwrap_or(rule).to_owned();
    bracketed_value(rule, "-rule[").map_or_else(name, |index| format!("rules[{index}]"))
}

/// The provider in the name that Istio gives to a rule with the action `CUSTOM`.
fn provider(rule: &str) -> Option<&str> {
    Some(rule.split_once("istio-ext-authz-")?.1.rsplit_once("-ns[")?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_names_its_policy_and_its_provider() {
        let rule = "rbac_access_denied_matched_policy[istio-ext-authz-my-ns-opa-ns[shop]-policy[a]-rule[2]-deny]";
        assert_eq!(
            (&*policy(rule), &*rule_text(rule), provider(rule)),
            ("AuthorizationPolicy shop/a", "rules[2]", Some("my-ns-opa"))
        );
        let added = "rbac_access_denied_matched_policy[needs-http]";
        assert_eq!((&*policy(added), &*rule_text(added), provider(added)), ("", "needs-http", None));
    }
}
