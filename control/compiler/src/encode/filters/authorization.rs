//! Compiles a workload's authorization policies to Envoy's RBAC filters, for HTTP and for TCP. On HTTP ports the JWT
//! filter precedes them. Source: Istio's `pilot/pkg/security/authz`.

mod condition;
mod path_spellings;
mod rule;

use std::collections::{BTreeMap, HashMap};

use proto::envoy::{
    config::{
        listener::v3::Filter,
        rbac::v3::{
            Permission, Policy, Principal, Rbac,
            permission::{self, Rule},
            principal::{self, Authenticated, Identifier},
            rbac,
        },
    },
    extensions::filters::{
        http::rbac::v3::Rbac as HttpRbac,
        network::{http_connection_manager::v3::HttpFilter, rbac::v3::Rbac as NetworkRbac},
    },
    r#type::matcher::v3::{PathMatcher, path_matcher},
};
use resources::{
    Protocol,
    kinds::{authorization_policy::Action, cluster_peer::ClusterPeer},
};

use super::{
    ext_authz::{self, CustomRules, Providers},
    jwt::{self, claim_matcher},
    network_filter,
};
use crate::{
    encode::{MeshContext, filters, wire::any},
    mesh::policies::{AppliedPolicy, authorization_policies},
    proxy::NodeType,
};
use condition::{PermissionMatcher, RuleConditions};

pub(crate) use condition::{Condition, PrincipalMatcher};
pub(crate) use rule::{Port, rule_conditions};

pub(crate) const HTTP: &str = "envoy.filters.http.rbac";
pub(crate) const NETWORK: &str = "envoy.filters.network.rbac";
/// As in Istio, so that its dashboards find the results of dry runs.
const DRY_RUN_PREFIX: &str = "istio_dry_run_";
/// The rule that denies TCP on an undeclared port to which a `RequestAuthentication` applies. `mesh tap` shows its
/// name.
const UNDECLARED_WITH_JWT: &str = "request-authentication-needs-http-or-a-port-declared-as-tcp";

/// The policies that apply to a proxy.
pub(crate) struct Authorization {
    policies: Vec<AppliedPolicy>,
    providers: Providers,
    /// Verifies the JWTs.
    jwt: Option<HttpFilter>,
    /// The mesh's trust domain and its aliases.
    trust_domains: Vec<String>,
    /// The trust domains of peers and of external CAs, unless they are aliases.
    federated: Vec<String>,
}

/// The rules of one action: the enforced ones, and the shadow rules of dry runs.
struct Rules {
    name: &'static str,
    enforced: Option<Rbac>,
    dry_run: Option<Rbac>,
}

impl Authorization {
    /// Collects the policies for a workload of `namespace` with these labels. `authorizer` finds the provider of a
    /// `CUSTOM` policy by its name.
    pub(crate) fn of(
        context: &MeshContext,
        namespace: &str,
        labels: &BTreeMap<String, String>,
        node_type: NodeType,
        client: model::Client,
        authorizer: impl Fn(&str) -> Option<model::ExternalAuth>,
    ) -> Self {
        let snapshot = &context.snapshot;
        let policies = authorization_policies(snapshot, namespace, labels);
        let trust_domains = snapshot.mesh_config.trust_domains(&context.trust_domain);
        let peers = snapshot.all::<ClusterPeer>().map(|(_, peer)| peer.trust_domain.clone());
        let peers = peers.chain(snapshot.mesh_config.external_trust_domains(&context.trust_domain));
        Self {
            providers: Providers::new(&policies, authorizer, client),
            policies,
            jwt: jwt::filter(snapshot, namespace, labels, node_type == NodeType::Gateway),
            federated: peers.filter(|peer| !trust_domains.contains(peer)).collect(),
            trust_domains,
        }
    }

    /// The names of the enforced `ALLOW` policies. If there are any, one of them has to allow each request.
    pub(crate) fn allowing(&self) -> Vec<String> {
        let enforced = self.policies.iter().filter(|one| one.policy().action == Action::Allow && !one.is_dry_run);
        enforced.map(AppliedPolicy::name).collect()
    }

    /// The filters for the requests of an HTTP port. `ports`: the numbers by which a policy may name it. As in Istio,
    /// providers decide first.
    pub(crate) fn http(&self, ports: &[u16]) -> Vec<HttpFilter> {
        let filter = |Rules { name, enforced, dry_run }| {
            let config = HttpRbac {
                rules: enforced,
                shadow_rules_stat_prefix: prefix(name, dry_run.as_ref()),
                shadow_rules: dry_run,
                ..HttpRbac::default()
            };
            filters::filter(HTTP, any(&config))
        };
        let custom_filters = |CustomRules { rules, provider }| {
            let Some(provider) = provider else { return vec![filter(Rules::denying(rules))] };
            let shadow = HttpRbac {
                shadow_rules: Some(rules),
                shadow_rules_stat_prefix: provider.shadow_prefix.to_owned(),
                ..HttpRbac::default()
            };
            vec![filters::filter(HTTP, any(&shadow)), filters::filter(ext_authz::HTTP, provider.http(HTTP))]
        };
        let port = self.port(ports, true);
        let custom = self.custom_rules(port).into_iter().flat_map(custom_filters);
        custom.chain(self.jwt.iter().cloned()).chain(self.rules(port).map(filter)).collect()
    }

    /// The filters for the connections of a TCP port.
    pub(crate) fn tcp(&self, ports: &[u16], declared: Protocol) -> Vec<Filter> {
        let filter = |Rules { name, enforced, dry_run }| {
            let config = NetworkRbac {
                rules: enforced,
                shadow_rules_stat_prefix: prefix(name, dry_run.as_ref()),
                shadow_rules: dry_run,
                stat_prefix: "tcp.".to_owned(),
                ..NetworkRbac::default()
            };
            network_filter(NETWORK, any(&config))
        };
        let custom_filters = |CustomRules { rules, provider }| {
            let Some(provider) = provider else { return vec![filter(Rules::denying(rules))] };
            let Some(check) = provider.tcp(NETWORK) else {
                // On an undeclared port, a caller could evade a provider for HTTP by posing as another protocol.
                return if declared == Protocol::Unknown && !provider.is_dry_run() {
                    vec![filter(Rules::denying(rules))]
                } else {
                    Vec::new()
                };
            };
            let shadow = NetworkRbac {
                shadow_rules: Some(rules),
                shadow_rules_stat_prefix: provider.shadow_prefix.to_owned(),
                stat_prefix: "tcp.".to_owned(),
                ..NetworkRbac::default()
            };
            vec![network_filter(NETWORK, any(&shadow)), network_filter(ext_authz::NETWORK, any(&check))]
        };
        let port = self.port(ports, false);
        let custom = self.custom_rules(port).into_iter().flat_map(custom_filters);
        // A caller could evade the JWT filter, and forge its headers, by posing as another protocol.
        let evades_jwt = declared == Protocol::Unknown && self.jwt.is_some();
        let deny_tcp = evades_jwt.then(|| deny_connections(UNDECLARED_WITH_JWT));
        custom.chain(self.rules(port).map(filter)).chain(deny_tcp).collect()
    }

    pub(crate) fn port<'a>(&'a self, numbers: &'a [u16], is_http: bool) -> Port<'a> {
        Port { numbers, is_http, trust_domains: &self.trust_domains, federated: &self.federated }
    }

    fn custom_rules(&self, port: Port<'_>) -> Vec<CustomRules<'_>> {
        self.providers.custom_rules(&self.policies, |applied| rules_of(applied, port))
    }

    /// In Istio's order: `AUDIT`, `DENY`, `ALLOW`. So a request is audited even if it is then denied.
    fn rules(&self, port: Port<'_>) -> impl Iterator<Item = Rules> {
        let actions = [
            ("audit_", Action::Audit, rbac::Action::Log),
            ("deny_", Action::Deny, rbac::Action::Deny),
            ("allow_", Action::Allow, rbac::Action::Allow),
        ];
        actions.into_iter().filter_map(move |(name, action, wire)| {
            let of_action = |is_dry_run| {
                let policies = self.policies.iter().filter(|applied| applied.policy().action == action);
                let mut policies = policies.filter(|applied| applied.is_dry_run == is_dry_run).peekable();
                // Without a policy there is nothing to enforce. With one that matches nothing, there is.
                policies.peek()?;
                let policies: HashMap<_, _> = policies.flat_map(|applied| rules_of(applied, port)).collect();
                Some(Rbac { action: wire.into(), policies, ..Rbac::default() })
            };
            let enforced = of_action(false);
            let dry_run = of_action(true);
            (enforced.is_some() || dry_run.is_some()).then_some(Rules { name, enforced, dry_run })
        })
    }
}

impl Rules {
    /// `DENY` rules.
    fn denying(rules: Rbac) -> Self {
        Self { name: "deny_", enforced: Some(rules), dry_run: None }
    }
}

/// A filter that denies every connection, by one rule with this name.
pub(crate) fn deny_connections(name: &str) -> Filter {
    let principals = vec![principal(Condition::Always(true))];
    let permissions = vec![permission(Condition::Always(true))];
    let policies = [(name.to_owned(), Policy { permissions, principals, ..Policy::default() })].into();
    let rules = Some(Rbac { action: rbac::Action::Deny.into(), policies, ..Rbac::default() });
    network_filter(NETWORK, any(&NetworkRbac { rules, stat_prefix: "tcp.".to_owned(), ..NetworkRbac::default() }))
}

fn prefix(name: &str, dry_run: Option<&Rbac>) -> String {
    dry_run.map(|_| format!("{DRY_RUN_PREFIX}{name}")).unwrap_or_default()
}

/// The rules of a policy by their names.
fn rules_of(applied: &AppliedPolicy, port: Port<'_>) -> Vec<(String, Policy)> {
    let policy = applied.policy();
    let rules = policy.rules.iter().enumerate().filter_map(|(index, rule)| {
        let conditions = rule_conditions(rule, applied.namespace(), port, policy.action == Action::Allow)?;
        Some((applied.rule_name(index), self::policy(conditions)))
    });
    rules.collect()
}

pub(crate) fn policy(RuleConditions { caller, request }: RuleConditions) -> Policy {
    Policy { permissions: vec![permission(request)], principals: vec![principal(caller)], ..Policy::default() }
}

fn permission(condition: Condition<PermissionMatcher>) -> Permission {
    let set = |inner: Vec<_>| permission::Set { rules: inner.into_iter().map(permission).collect() };
    let rule = match condition {
        Condition::Always(true) => Rule::Any(true),
        Condition::Always(false) => Rule::NotRule(Box::new(permission(Condition::Always(true)))),
        Condition::All(inner) => Rule::AndRules(set(inner)),
        Condition::Any(inner) => Rule::OrRules(set(inner)),
        Condition::Not(inner) => Rule::NotRule(Box::new(permission(*inner))),
        Condition::Match(PermissionMatcher::Header(matcher)) => Rule::Header(matcher),
        Condition::Match(PermissionMatcher::Path(path)) => {
            Rule::UrlPath(PathMatcher { rule: Some(path_matcher::Rule::Path(path)) })
        }
        Condition::Match(PermissionMatcher::DestinationIp(range)) => Rule::DestinationIp(range),
        Condition::Match(PermissionMatcher::DestinationPort(port)) => Rule::DestinationPort(port.into()),
        Condition::Match(PermissionMatcher::ServerName(matcher)) => Rule::RequestedServerName(matcher),
    };
    Permission { rule: Some(rule) }
}

fn principal(condition: Condition<PrincipalMatcher>) -> Principal {
    let set = |inner: Vec<_>| principal::Set { ids: inner.into_iter().map(principal).collect() };
    let identifier = match condition {
        Condition::Always(true) => Identifier::Any(true),
        Condition::Always(false) => Identifier::NotId(Box::new(principal(Condition::Always(true)))),
        Condition::All(inner) => Identifier::AndIds(set(inner)),
        Condition::Any(inner) => Identifier::OrIds(set(inner)),
        Condition::Not(inner) => Identifier::NotId(Box::new(principal(*inner))),
        Condition::Match(PrincipalMatcher::Identity(name)) => {
            Identifier::Authenticated(Authenticated { principal_name: Some(name) })
        }
        Condition::Match(PrincipalMatcher::DirectRemoteIp(range)) => Identifier::DirectRemoteIp(range),
        Condition::Match(PrincipalMatcher::RemoteIp(range)) => Identifier::RemoteIp(range),
        #[expect(deprecated, reason = "releases of Envoy before `sourced_metadata` do not support its successor")]
        Condition::Match(PrincipalMatcher::Claim { path, value }) => Identifier::Metadata(claim_matcher(&path, &value)),
    };
    Principal { identifier: Some(identifier) }
}
