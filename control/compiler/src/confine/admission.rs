//! The admission of an editor's change. It rejects whatever the confinement would close or leave out.

use std::collections::{BTreeMap, BTreeSet};

use resources::{FieldError, Id, Kind, kinds::route_settings::RouteSettings};

use super::{
    quota::usage::{EDITOR_CLUSTERS_MAX, declared_ports},
    violations,
};
use crate::{
    mesh::{Mesh, Snapshot},
    translate::{Translator, field_error},
};

/// Why an editor of `namespaces` may not write the resources `written`, which turn `before` into `after`.
///
/// The errors are those of the written resources, of the routes that they attach to, and of the resources that lose
/// their share of the quota. So an editor can always write a policy, also in a namespace that is beyond its quota.
pub fn refusals(before: &Mesh, after: Snapshot, namespaces: &[String], written: &[Id]) -> Vec<FieldError> {
    if let Some(error) = too_many_ports(&after, namespaces.len(), written) {
        return vec![error];
    }
    let after = &Mesh::new(after, Some(before));
    let mut affected: BTreeSet<_> = written.iter().cloned().collect();
    for id in written {
        let settings = after.snapshot.get(id).and_then(|stored| stored.spec::<RouteSettings>());
        affected.extend(settings.into_iter().flat_map(|one| &one.target_refs).map(|target| target.id(&id.namespace)));
    }
    // The routes of a delegate `VirtualService` count in the quota of its roots, so those are affected too.
    let delegates = written.iter().filter(|id| id.kind == Kind::VirtualService);
    let roots = delegates.flat_map(|id| after.snapshot.attached(id)).map(|root| root.id().clone());
    affected.extend(roots.filter(|root| namespaces.contains(&root.namespace)));
    let accounts = namespaces.iter().filter_map(|name| after.quota.namespaces.get(name));
    let beyond = accounts.flat_map(|account| account.excesses.keys());
    affected.extend(beyond.filter(|id| before.quota.excess(id).is_none()).cloned());
    let costly = |mesh: &Mesh| -> BTreeSet<Id> {
        let routes = namespaces.iter().filter_map(|name| mesh.quota.costly(name)).flat_map(|all| all.values());
        routes.flat_map(BTreeMap::values).cloned().collect()
    };
    affected.extend(&costly(after) - &costly(before));
    let translator = Translator::new(after);
    let stored = affected.iter().filter_map(|id| after.snapshot.get(id));
    stored
        .flat_map(|stored| violations(&translator, stored).into_iter().map(|reason| field_error(stored.id(), reason)))
        .collect()
}

/// Rejects a change that declares too many ports, before the quota is computed. The quota needs the service registry,
/// which must not be built for millions of ports.
fn too_many_ports(after: &Snapshot, namespaces: usize, written: &[Id]) -> Option<FieldError> {
    let mut ports = 0;
    let last = written.iter().find(|id| {
        ports += after.get(id).map_or(0, |stored| declared_ports(&stored.resource.spec));
        ports > namespaces * EDITOR_CLUSTERS_MAX
    })?;
    let message =
        format!("the namespace would exceed its quota of {EDITOR_CLUSTERS_MAX} xDS clusters, one for each port");
    Some(FieldError::new(last, "spec", message, "use fewer hosts and ports, or ask an administrator"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::mesh;
    use resources::{Documents, SourceText, StoredResource};

    /// The excess of the namespace `shop` with these resources, each given by its kind and its spec.
    fn excess(resources: &[(&str, String)]) -> Option<String> {
        let document = |(number, (kind, spec)): (usize, &(&str, String))| {
            let group = match *kind {
                "ConfigMap" | "Secret" => {
                    let field = if *kind == "Secret" { "stringData" } else { "data" };
                    return format!("{{apiVersion: v1, kind: {kind}, metadata: {{name: ca}}, {field}: {spec}}}\n");
                }
                "Service" => "v1",
                "TrafficExtension" => "extensions.istio.io/v1alpha1",
                "ProxySettings" => "meshstore.io/v1",
                "BackendTLSPolicy" | "HTTPRoute" | "GRPCRoute" => "gateway.networking.k8s.io/v1",
                "RequestAuthentication" => "security.istio.io/v1",
                _ => "networking.istio.io/v1",
            };
            format!("{{apiVersion: {group}, kind: {kind}, metadata: {{name: r{number}}}, spec: {spec}}}\n")
        };
        let text = resources.iter().enumerate().map(document).collect::<Vec<_>>().join("---\n");
        let documents = Documents::parse(&[SourceText { name: "a.yaml".into(), text }], "shop");
        assert_eq!(documents.parsed.len(), resources.len(), "{:?}", documents.errors);
        let before = Mesh::new(mesh(""), None);
        let mut after = before.snapshot.clone();
        let written: Vec<_> = documents.parsed.iter().map(|parsed| parsed.resource.id.clone()).collect();
        for parsed in documents.parsed {
            after.replace(StoredResource {
                is_by_editor: true,
                ..StoredResource::new(parsed.resource, after.revision, after.revision)
            });
        }
        refusals(&before, after, &["shop".to_owned()], &written).pop().map(|error| error.message)
    }

    fn list(count: usize, item: impl Fn(usize) -> String) -> String {
        (1..=count).map(item).collect::<Vec<_>>().join(", ")
    }

    fn service(ports: usize) -> (&'static str, String) {
        ("Service", format!("{{ports: [{}]}}", list(ports, |port| format!("{{name: p{port}, port: {port}}}"))))
    }

    fn subsets(host: &str, count: usize) -> (&'static str, String) {
        let subsets = list(count, |number| format!("{{name: v{number}, labels: {{version: v{number}}}}}"));
        ("DestinationRule", format!("{{host: '{host}', subsets: [{subsets}]}}"))
    }

    fn hashing(table: &str) -> (&'static str, String) {
        let policy = format!("{{loadBalancer: {{consistentHash: {{useSourceIp: true, {table}}}}}}}");
        ("DestinationRule", format!("{{host: r0, exportTo: [.], trafficPolicy: {policy}}}"))
    }

    fn matches(count: usize, regex: &str) -> (&'static str, String) {
        let matches = list(count, |number| format!("{{uri: {{regex: '{regex}{number}'}}}}"));
        (
            "VirtualService",
            format!("{{hosts: [r0], http: [{{match: [{matches}], route: [{{destination: {{host: r0}}}}]}}]}}"),
        )
    }

    fn large_body(matches: usize) -> (&'static str, String) {
        let response = format!("{{status: 200, body: {{string: {}}}}}", "a".repeat(100_000));
        let matches = list(matches, |port| format!("{{port: {port}}}"));
        ("VirtualService", format!("{{hosts: [r0], http: [{{match: [{matches}], directResponse: {response}}}]}}"))
    }

    fn issuer(number: usize) -> (&'static str, String) {
        ("RequestAuthentication", format!("{{jwtRules: [{{issuer: 'https://{number}.example.com'}}]}}"))
    }

    #[test]
    fn an_ordinary_service_is_within_the_quota() {
        assert_eq!(excess(&[large_body(10)]), None);
        assert_eq!(excess(&[service(3), subsets("r0", 5), hashing("maglev: {}"), matches(100, "/a/[0-9]+/")]), None);
    }

    #[test]
    fn costs_count_across_resources() {
        let hash = format!("{{maglev: {{tableSize: 7}}, httpQueryParameterName: {}}}", "a".repeat(100_000));
        let large_rule =
            ("DestinationRule", format!("{{host: r0, trafficPolicy: {{loadBalancer: {{consistentHash: {hash}}}}}}}"));
        for (resources, unit) in [
            (vec![service(100), subsets("r0", 30), subsets("r0", 30)], "xDS clusters"),
            (vec![service(100), subsets("*.cluster.local", 60)], "xDS clusters"),
            (vec![service(1), hashing("ringHash: {minimumRingSize: 8000000}")], "hashing"),
            (vec![service(1), hashing("maglev: {}"), subsets("r0", 100)], "hashing"),
            (vec![service(100), hashing("maglev: {}")], "hashing"),
            (vec![matches(150, ".{200}")], "regular expressions"),
            (vec![service(150), matches(1, ".{200}")], "regular expressions"),
            (vec![large_body(1000)], "bytes of routes"),
            (vec![service(800), large_rule], "traffic policies"),
            ((0..9).map(issuer).collect(), "JWKS URLs"),
            (vec![matches(1, "[ab]*a[ab]{20}c")], "too many states"),
            (vec![matches(1, "(?i:[ -\u{d000}]){0}")], "ignores case"),
            (vec![matches(1, r"(?i)[\Da]")], "ignores case"),
            (vec![matches(300, ".*b")], "regular expressions in matches"),
        ] {
            let excess = excess(&resources);
            assert!(excess.as_ref().is_some_and(|excess| excess.contains(unit)), "{unit}: {excess:?}");
        }
    }

    #[test]
    fn ca_certificates_count_for_each_cluster() {
        let ca = |kind| (kind, format!("{{ca.crt: {}}}", "a".repeat(500_000)));
        let policy = |group: &str, kind: &str| {
            let validation = "{hostname: a.test, caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]}";
            let target = format!("{{group: '{group}', kind: {kind}, name: r0}}");
            ("BackendTLSPolicy", format!("{{targetRefs: [{target}], validation: {validation}}}"))
        };
        let hosts = list(100, |number| format!("h{number}.test"));
        let entry = format!("{{hosts: [{hosts}], resolution: DNS, ports: [{{number: 1, name: a, protocol: TCP}}]}}");
        let rule = "{host: r0, exportTo: [.], trafficPolicy: {tls: {mode: SIMPLE, credentialName: ca}}}".to_owned();
        assert_eq!(excess(&[service(3), ca("ConfigMap"), policy("", "Service")]), None);
        for resources in [
            vec![service(100), ca("ConfigMap"), policy("", "Service")],
            vec![service(1), ca("ConfigMap"), policy("", "Service"), subsets("r0", 100)],
            vec![service(1), ca("ConfigMap"), policy("", "Service"), subsets("*.cluster.local", 100)],
            vec![("ServiceEntry", entry), ca("ConfigMap"), policy("networking.istio.io", "ServiceEntry")],
            vec![service(100), ca("Secret"), ("DestinationRule", rule)],
        ] {
            let kinds: Vec<_> = resources.iter().map(|(kind, _)| kind).collect();
            assert!(excess(&resources).is_some_and(|excess| excess.contains("traffic policies")), "{kinds:?}");
        }
    }

    #[test]
    fn a_delegate_counts_for_each_entry_that_delegates_to_it() {
        let (kind, with_hosts) = matches(1, ".{200}");
        let delegate = (kind, with_hosts.replace("hosts: [r0], ", ""));
        let root = |entries| {
            let entry = |number| format!("{{match: [{{port: {number}}}], delegate: {{name: r0}}}}");
            (kind, format!("{{hosts: [web], http: [{}]}}", list(entries, entry)))
        };
        assert_eq!(excess(&[delegate.clone(), root(1)]), None);
        assert!(excess(&[delegate, root(150)]).is_some());
    }

    #[test]
    fn a_delegation_that_would_have_millions_of_matches_is_not_built() {
        let matches = |name: &str| list(3_000, |number| format!("{{{name}: {{exact: /{number}}}}}"));
        let delegate = format!("{{http: [{{match: [{}], directResponse: {{status: 200}}}}]}}", matches("uri"));
        let root = format!("{{hosts: [web], http: [{{match: [{}], delegate: {{name: r0}}}}]}}", matches("authority"));
        let excess = excess(&[("VirtualService", delegate), ("VirtualService", root)]);
        assert!(excess.is_some_and(|excess| excess.contains("bytes of routes")));
    }

    #[test]
    fn each_copy_of_a_match_counts() {
        let regexes = list(100, |number| format!("{{path: {{type: RegularExpression, value: '/a/[0-9]+/{number}'}}}}"));
        let route = |fields: &str, matches: &str, rule: &str| {
            ("HTTPRoute", format!("{{{fields} rules: [{{{rule} matches: [{matches}]}}]}}"))
        };
        let backends = |count| format!("backendRefs: [{}],", list(count, |port| format!("{{name: a, port: {port}}}")));
        let headers = list(130, |number| {
            format!("{{path: {{value: /a}}, headers: [{{type: RegularExpression, name: a, value: b{number}}}]}}")
        });
        let methods = list(300, |number| format!("{{method: {{method: M{number}}}}}"));
        let (kind, service) = matches(100, ".*b");
        assert_eq!(excess(&[route("hostnames: [a.test, b.test],", &regexes, &backends(2))]), None);
        for resource in [
            route("", &regexes, &backends(3)),
            route("hostnames: [a.b.test, '*.b.test', '*.test'],", &regexes, ""),
            route("", &regexes, "filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}],"),
            route("", &headers, ""),
            ("GRPCRoute", format!("{{rules: [{{matches: [{methods}]}}]}}")),
            (kind, service.replace("hosts:", "gateways: [edge/a, edge/b, edge/c], hosts:")),
        ] {
            let excess = excess(std::slice::from_ref(&resource));
            assert!(excess.is_some_and(|excess| excess.contains("regular expressions in matches")), "{}", resource.1);
        }
        assert!(excess(&[route("", "", &backends(100))]).is_some_and(|excess| excess.contains("bytes of routes")));
        let paths = list(300, |number| format!("{{path: {{value: /a{number}}}}}"));
        assert!(excess(&[route("", &paths, &backends(20))]).is_some_and(|excess| excess.contains("xDS routes")));
    }

    #[test]
    fn a_route_counts_for_each_host_of_a_gateway() {
        let hosts = list(100, |number| format!("h{number}.test"));
        let server = format!("{{port: {{number: 80, name: a, protocol: HTTP}}, hosts: [{hosts}]}}");
        let (kind, service) = large_body(10);
        let bound = (kind, service.replace("hosts: [r0]", "hosts: ['*.test'], gateways: [r0]"));
        let excess = excess(&[("Gateway", format!("{{servers: [{server}]}}")), bound]);
        assert!(excess.is_some_and(|excess| excess.contains("bytes of routes")));
    }

    #[test]
    fn proxy_settings_count_together() {
        let removals = ("ProxySettings", format!("{{headers: {{request: {{remove: [{}]}}}}}}", ["a"; 64].join(", ")));
        assert_eq!(excess(&vec![removals.clone(); 2]), None);
        assert!(excess(&vec![removals; 3]).is_some_and(|excess| excess.contains("header operations")));
        let settings = ("ProxySettings", format!("{{headers: {{request: {{set: {{a: {}}}}}}}}}", "x".repeat(10_000)));
        assert_eq!(excess(&vec![settings.clone(); 6]), None);
        assert!(excess(&vec![settings; 7]).is_some_and(|excess| excess.contains("bytes of ProxySettings")));
    }

    #[test]
    fn scripts_count_together() {
        for (bytes, allowed) in [(1, 16), (60_000, 2)] {
            let script = ("TrafficExtension", format!("{{lua: {{inlineCode: {}}}}}", "a".repeat(bytes)));
            assert_eq!(excess(&vec![script.clone(); allowed]), None);
            assert!(excess(&vec![script; allowed + 1]).is_some_and(|excess| excess.contains("scripts")));
        }
    }
}
