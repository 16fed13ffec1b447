//! Which policies are rejected, and how the others name their rules. `tests/end_to_end/envoy/authorization.rs` tests
//! the decisions.

use std::collections::BTreeMap;

use resources::Diagnostic;

use crate::{
    mesh::policies::authorization_policies,
    testing::{errors, istio, mesh, warnings},
};

fn policy(spec: &str) -> String {
    format!(
        "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {{name: example, namespace: default}}\n\
         spec: {spec}\n"
    )
}

#[test]
fn errors_are_rejected_with_their_field() {
    let source = |source: &str| format!("{{rules: [{{from: [{{source: {source}}}]}}]}}");
    let operation = |operation: &str| format!("{{rules: [{{to: [{{operation: {operation}}}]}}]}}");
    let when = |when: &str| format!("{{rules: [{{when: [{when}]}}]}}");
    let custom = |rule: &str| format!("{{action: CUSTOM, provider: {{name: opa}}, rules: [{rule}]}}");
    let cases = [
        ("{action: CUSTOM, provider: {name: opa}}".to_owned(), "spec.rules", "never calls"),
        ("{action: CUSTOM, rules: [{}]}".to_owned(), "spec.provider.name", "needs a provider"),
        ("{action: DENY, provider: {name: opa}, rules: [{}]}".to_owned(), "spec.provider", "only the action CUSTOM"),
        (custom("{from: [{source: {principals: [a]}}]}"), "spec.rules[0].from[0].source.principals", "not supported"),
        (custom("{when: [{key: request.auth.principal, values: [a]}]}"), "spec.rules[0].when[0].key", "not supported"),
        ("{action: DENY}".to_owned(), "spec.rules", "denies nothing"),
        ("{rules: [{from: []}]}".to_owned(), "spec.rules[0].from", "matches nothing"),
        (source("{}"), "spec.rules[0].from[0].source", "at least one field"),
        (source("{principals: ['']}"), "spec.rules[0].from[0].source.principals[0]", "an empty string"),
        (source("{ipBlocks: [10.0.0.0/33]}"), "spec.rules[0].from[0].source.ipBlocks[0]", "is not an IP address"),
        (source("{serviceAccounts: [a*]}"), "spec.rules[0].from[0].source.serviceAccounts[0]", "write NAME"),
        (
            source("{serviceAccounts: [a], namespaces: [b]}"),
            "spec.rules[0].from[0].source.serviceAccounts",
            "cannot be combined",
        ),
        (source("{trustDomains: [a/b]}"), "spec.rules[0].from[0].source.trustDomains[0]", "not a trust domain"),
        (source("{notTrustDomains: [a*b]}"), "spec.rules[0].from[0].source.notTrustDomains[0]", "not a trust domain"),
        (operation("{ports: ['65536']}"), "spec.rules[0].to[0].operation.ports[0]", "is not a port"),
        (operation("{paths: ['/a/{*}.txt']}"), "spec.rules[0].to[0].operation.paths[0]", "{*}.txt"),
        (operation("{paths: ['/{**}/{*}']}"), "spec.rules[0].to[0].operation.paths[0]", "last operator"),
        (when("{key: source.ip}"), "spec.rules[0].when[0].values", "needs values"),
        (when("{key: source.prinzipal, values: [a]}"), "spec.rules[0].when[0].key", "there is no key"),
        (when("{key: 'request.auth.claims[]', values: [a]}"), "spec.rules[0].when[0].key", "names no claim"),
        (when("{key: 'request.headers[a b]', values: [a]}"), "spec.rules[0].when[0].key", "not a valid header name"),
    ];
    for (spec, field, message) in cases {
        let found = errors(&mesh(""), &policy(&spec));
        let is_match = |diagnostic: &Diagnostic| diagnostic.field == field && diagnostic.message.contains(message);
        assert!(matches!(&found[..], [diagnostic] if is_match(diagnostic)), "{spec}: {found:?}");
    }
}

#[test]
fn rules_that_decide_something_else_get_a_warning() {
    let service = "---\napiVersion: v1\nkind: Service\nmetadata: {name: db}\n\
                   spec: {selector: {app: db}, ports: [{name: http, port: 80}, {name: tcp-sql, port: 5432}]}\n";
    for (spec, expected) in [
        ("{rules: [{from: [{source: {namespaces: [a]}}], to: [{operation: {methods: [GET]}}]}]}", ""),
        (
            "{rules: [{from: [{source: {namespaces: [a]}}]}, {to: [{operation: {methods: [GET]}}]}]}",
            "spec.rules[1].to: this rule applies to every client",
        ),
        (
            "{action: DENY, rules: [{to: [{operation: {hosts: [a.example], ports: ['80']}}]}]}",
            "spec.rules[0].to[0].operation.hosts[0]: \"a.example\" does not match requests that name a port",
        ),
        ("{action: DENY, rules: [{to: [{operation: {hosts: [a.example, 'a.example:*'], ports: ['80']}}]}]}", ""),
        ("{rules: [{to: [{operation: {hosts: [a.example]}}]}]}", ""),
        (
            "{action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}",
            "spec.rules[0]: this denies every connection to port 5432 of db.default.svc.cluster.local",
        ),
        ("{action: DENY, rules: [{to: [{operation: {paths: [/admin], ports: ['80']}}]}]}", ""),
        ("{selector: {matchLabels: {app: web}}, action: DENY, rules: [{to: [{operation: {paths: [/a]}}]}]}", ""),
        ("{action: DENY, rules: [{}]}", ""),
    ] {
        let found = warnings(&mesh(""), &(policy(spec) + service));
        let found: Vec<_> = found.into_iter().map(|one| format!("{}: {}", one.field, one.message)).collect();
        assert!(found.len() == usize::from(!expected.is_empty()), "{spec}: {found:?}");
        assert!(found.iter().all(|text| text.starts_with(expected)), "{spec}: {found:?}");
    }
}

#[test]
fn a_deny_rule_that_closes_a_port_of_a_gateway_gets_a_warning() {
    let listeners = |other: &str| {
        format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {{name: edge}}, spec: {{gatewayClassName: meshstore,
              listeners: [{{name: web, port: 80, protocol: HTTP}}, {{name: other, port: 22, {other}}}]}}}}"
        )
    };
    let servers = |other: &str| {
        let server = format!("{{hosts: [a.example], {}}}", other.replace("PORT", "number: 22, name: a"));
        let proxy = "address: 10.0.0.1, serviceAccount: a, labels: {app: edge, tier: front, security.istio.io/tlsMode: disabled}";
        let gateway = istio("Gateway", "edge", &format!("selector: {{app: edge}}, servers: [{server}]"));
        format!("{gateway}\n---\n{}", istio("WorkloadEntry", "proxy", proxy))
    };
    let target = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: edge}]";
    let selector = "selector: {matchLabels: {app: edge}}";
    for (gateway, scope, ports, is_closed) in [
        (listeners("protocol: TCP"), target, "", true),
        (listeners("protocol: TLS, tls: {mode: Passthrough}"), target, "", true),
        (listeners("protocol: HTTP"), target, "", false),
        (listeners("protocol: TCP"), target, ", ports: ['80']", false),
        (listeners("protocol: TCP"), selector, "", false),
        (servers("port: {PORT, protocol: TCP}"), selector, "", true),
        (servers("port: {PORT, protocol: HTTPS}, tls: {mode: PASSTHROUGH}"), selector, "", true),
        (servers("port: {PORT, protocol: TCP}"), "selector: {matchLabels: {tier: front}}", "", true),
        (servers("port: {number: 2, name: a, targetPort: 22, protocol: TCP}"), selector, "", true),
        (servers("port: {PORT, protocol: HTTP}"), selector, "", false),
        (servers("port: {PORT, protocol: TCP}"), "selector: {matchLabels: {app: web}}", "", false),
    ] {
        let spec = format!("{{{scope}, action: DENY, rules: [{{to: [{{operation: {{paths: [/admin]{ports}}}}}]}}]}}");
        let found = warnings(&mesh(&gateway), &policy(&spec));
        let has_warning = found.iter().any(|one| one.message.starts_with("this denies every connection to port 22 of"));
        assert_eq!(has_warning, is_closed, "{gateway} {spec}: {found:?}");
    }
}

#[test]
fn a_policy_that_never_matches_gets_a_warning() {
    let mesh = mesh(
        "{apiVersion: v1, kind: Service, metadata: {name: pay},
          spec: {selector: {app: pay}, ports: [{name: http, port: 80, targetPort: 9080}]}}",
    );
    let rule = |rule: &str| policy(&format!("{{action: DENY, rules: [{{{rule}}}]}}"));
    let class = |name: &str| {
        policy(&format!("{{targetRefs: [{{group: gateway.networking.k8s.io, kind: GatewayClass, name: {name}}}]}}"))
            .replace("default", "istio-system")
    };
    for (text, expected) in [
        (rule("to: [{operation: {ports: ['80']}}]"), "maps port 80 to 9080"),
        (rule("to: [{operation: {ports: ['9080', '81']}}]"), ""),
        (rule("to: [{operation: {hosts: ['http://pay']}}]"), "no request has the host"),
        (rule("from: [{source: {namespaces: [Bank]}}]"), "no namespace"),
        (rule("from: [{source: {namespaces: ['*', 'bank-*']}}]"), ""),
        (rule("when: [{key: source.namespace, values: ['bank,edge']}]"), "no namespace"),
        (rule("from: [{source: {ipBlocks: ['::ffff:10.0.0.0/104']}}]"), "IPv4-mapped"),
        (class("meshstroe"), "there is no GatewayClass"),
        (class("istio"), ""),
    ] {
        let found = warnings(&mesh, &text);
        assert_eq!(found.len(), usize::from(!expected.is_empty()), "{text}: {found:?}");
        assert!(found.iter().all(|warning| warning.message.contains(expected)), "{text}: {found:?}");
    }
}

#[test]
fn a_policy_applies_to_the_workloads_that_it_selects() {
    let one = |namespace: &str, name: &str, more: &str| {
        format!(
            "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {{name: {name}, namespace: \
             {namespace}{more}}}\nspec: {{selector: {{matchLabels: {{app: web}}}}}}\n---\n"
        )
    };
    let text = [
        one("default", "own", ""),
        one("istio-system", "mesh", ""),
        one("other", "foreign", ""),
        one("default", "dry-run", ", annotations: {istio.io/dry-run: 'true'}"),
        one("default", "spelt", ", annotations: {istio.io/dry-run: 'yes'}"),
    ];
    let mesh = mesh(&text.concat());
    let names = |app: &str| {
        let labels = BTreeMap::from([("app".to_owned(), app.to_owned())]);
        let found = authorization_policies(&mesh, "default", &labels);
        found.iter().map(|one| (one.id().name.clone(), one.is_dry_run)).collect::<Vec<_>>()
    };
    let expected = [("dry-run", true), ("own", false), ("spelt", false), ("mesh", false)];
    assert_eq!(names("web"), expected.map(|(name, is_dry_run)| (name.to_owned(), is_dry_run)));
    assert_eq!(names("db"), []);
}

#[test]
fn policies_whose_provider_is_unavailable_get_a_warning() {
    let settings = "
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    extensionProviders:
    - {name: opa, envoyExtAuthzGrpc: {service: opa.example.com, port: 80}}
    - {name: login, envoyExtAuthzGrpc: {service: opa.example.com, port: 80}}
";
    let custom = |name: &str, provider: &str, app: &str| {
        policy(&format!(
            "{{selector: {{matchLabels: {{{app}}}}}, action: CUSTOM, provider: {{name: {provider}}}, rules: [{{}}]}}"
        ))
        .replace("example", name)
    };
    let mesh = mesh(&[settings, "---\n", &custom("first", "opa", "app: web")].concat());
    let cases = [
        ("opa", "app: web", None),
        ("oba", "app: other", Some("no provider \"oba\"")),
        ("login", "app: other", None),
        ("login", "app: web, version: v1", Some("default/first names the provider \"opa\"")),
        ("login", "", Some("default/first names the provider \"opa\"")),
    ];
    for (provider, app, expected) in cases {
        let mut found = warnings(&mesh, &custom("second", provider, app));
        found.retain(|warning| warning.field != "spec.selector.matchLabels");
        let is_match =
            |part: &str| matches!(&found[..], [one] if one.field == "spec.provider.name" && one.message.contains(part));
        assert!(expected.map_or(found.is_empty(), is_match), "{provider} {app}: {found:?}");
    }
}
