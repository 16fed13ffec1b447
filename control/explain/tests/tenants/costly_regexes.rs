//! A tenant's regular expression without a small DFA reaches no shared proxy, wherever the tenant writes it.

use compiler::{ResourceType, testing};

use crate::{
    grammar::each_choice,
    proxy::SharedProxy,
    world::{ENTRIES, Entry},
};

/// Matches `/admin`, and has a DFA with millions of states.
const COSTLY: &str = "/admin([ab]*a[ab]{21})?";
/// Stands for the expression in the documents.
const PLACE: &str = "REGEX";

/// For each API, routes for `/admin` that have the expression in one place, and an open route for all other paths.
fn places() -> Vec<(Entry, String)> {
    let ingress = |path: &str, annotations: &str| {
        let backend = "pathType: ImplementationSpecific, <to-web>";
        let one = |name, path, annotations| {
            format!(
                "{{<Ingress>, metadata: {{name: {name}, namespace: evil, annotations: {{{annotations}}}}}, spec: {{
                 ingressClassName: public,
                 rules: [{{host: evil.test, http: {{paths: [{{path: '{path}', {backend}}}]}}}}]}}}}"
            )
        };
        (ENTRIES[0], format!("{} --- {}", one("a", path, annotations), one("b", "/", "")))
    };
    let http_route = |matched: &str| {
        let backend = "backendRefs: [{name: web, port: 80}]";
        let spec = format!("hostnames: [evil.test], rules: [{{matches: [{matched}], {backend}}}, {{{backend}}}]");
        let parent = "parentRefs: [{name: edge, namespace: edge}]";
        (ENTRIES[3], format!("{{<HTTPRoute>, metadata: {{name: a, namespace: evil}}, spec: {{{parent}, {spec}}}}}"))
    };
    let virtual_service = |matched: &str, policy: &str| {
        let route = "route: [{destination: {host: web}}]";
        let spec = format!("hosts: [evil.test], http: [{{match: [{matched}], {route}, {policy}}}, {{{route}}}]");
        let head = "<VirtualService>, metadata: {name: a, namespace: evil}";
        (ENTRIES[4], format!("{{{head}, spec: {{gateways: [edge/edge], {spec}}}}}"))
    };
    let admin = "{uri: {prefix: /admin}}";
    vec![
        ingress(PLACE, "<nginx>use-regex: 'true'"),
        ingress(PLACE, "<nginx>rewrite-target: /$1, <nginx>force-ssl-redirect: 'true'"),
        ingress("/admin", "<nginx>configuration-snippet: 'if ($http_a ~ \"REGEX\") { return 403; }'"),
        ingress("/admin", "<nginx>server-snippet: 'if ($http_a !~ \"REGEX\") { return 403; }'"),
        ingress("/admin", "<nginx>auth-tls-secret: evil/tls, <nginx>auth-tls-match-cn: 'REGEX,'"),
        http_route("{path: {type: RegularExpression, value: 'REGEX'}}"),
        http_route("{path: {value: /admin}, headers: [{type: RegularExpression, name: a, value: 'REGEX'}]}"),
        http_route("{path: {value: /admin}, queryParams: [{type: RegularExpression, name: a, value: 'REGEX'}]}"),
        virtual_service("{uri: {regex: 'REGEX'}, ignoreUriCase: true}", ""),
        virtual_service("{uri: {prefix: /admin}, authority: {regex: 'REGEX'}}", ""),
        virtual_service("{uri: {prefix: /admin}, withoutHeaders: {a: {regex: 'REGEX'}}}", ""),
        virtual_service(admin, "corsPolicy: {allowOrigins: [{regex: 'REGEX'}]}"),
        virtual_service(admin, "rewrite: {uriRegexRewrite: {match: '^REGEX', rewrite: /}}"),
    ]
}

fn has_text(proxy: &SharedProxy, text: &str) -> bool {
    let mut all = ResourceType::all().flat_map(|kind| proxy.config.resources(kind).iter());
    all.any(|resource| String::from_utf8_lossy(&resource.body.value).contains(text))
}

#[test]
fn a_costly_expression_closes_its_route_and_stays_in_the_control_plane() {
    for (entry, template) in places() {
        let template = each_choice(&template.replace('\n', "")).remove(0);
        let proxy = |regex| SharedProxy::new(entry, entry.with_tenant(&template.replace(PLACE, regex)));
        assert!(has_text(&proxy("/admin([ab]{2})?"), "[ab]{2}"), "the expression has no effect in {template}");

        let mut proxy = proxy(COSTLY);
        assert!(!has_text(&proxy, "[ab]{21}"), "the proxy gets the expression of {template}");
        assert_eq!(proxy.request("evil.test", "/admin").backends, [""; 0], "{template}");
        let is_for_host = template.contains("server-snippet") || template.contains("auth-tls");
        assert_eq!(proxy.request("evil.test", "/other").backends.is_empty(), is_for_host, "{template}");
    }
}

#[test]
fn the_snippet_of_a_class_does_not_copy_a_costly_path() {
    let class = "
{<class>, spec: {controller: meshstore.io/ingress-nginx,
  parameters: {kind: ConfigMap, name: a, namespace: edge, scope: Namespace}}}
---
{<ConfigMap>, metadata: {name: a, namespace: edge}, data: {server-snippet: 'location /admin { return 403; }'}}";
    let (entry, template) = places().remove(0);
    let template = each_choice(&template.replace('\n', "")).remove(0);
    let snapshot = testing::with(&entry.with_tenant(&template.replace(PLACE, COSTLY)), &each_choice(class)[0]);
    let proxy = SharedProxy::new(entry, snapshot);
    assert!(has_text(&proxy, "server-snippet") && !has_text(&proxy, "[ab]{21}"));
}
