//! A gateway updates single virtual hosts and server names. The result must be that of a full compilation, also where
//! hosts depend on each other: by wildcards, aliases, certificates and the ownership of tenants.

use std::sync::LazyLock;

use proptest::sample::select;
use resources::{StoredResource, kinds::ingress::CLASS_LABEL};

use super::*;
use crate::{
    Client,
    mesh::ingress::{Class, IngressHost},
    testing::{large_gateway, secret},
};

const HOSTS: &[&str] =
    &["a.test", "b.test", "www.a.test", "x.b.test", "c.example", "d.example", "'*.test'", "'*.b.test'"];
const ANNOTATIONS: &[&str] = &[
    "",
    "",
    "",
    "nginx.ingress.kubernetes.io/server-alias: 'b.test, d.example'",
    "nginx.ingress.kubernetes.io/server-alias: '*.example'",
    "nginx.ingress.kubernetes.io/server-alias: '$host'",
    "nginx.ingress.kubernetes.io/backend-protocol: GRPC",
    "nginx.ingress.kubernetes.io/from-to-www-redirect: 'true'",
    "nginx.ingress.kubernetes.io/ssl-passthrough: 'true'",
    "nginx.ingress.kubernetes.io/auth-tls-secret: one",
    "nginx.ingress.kubernetes.io/auth-url: 'https://auth.example/check'",
    "nginx.ingress.kubernetes.io/proxy-ssl-secret: two",
    "nginx.ingress.kubernetes.io/canary: 'true'",
];
const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";
const ISTIO: &str = "networking.istio.io/v1";

static SECRETS: LazyLock<[String; 3]> =
    LazyLock::new(|| [secret("one", "a.test"), secret("one", "b.test"), secret("two", "*.test")]);

fn document(api: &str, kind: &str, name: &str, spec: &str) -> String {
    format!("{{apiVersion: {api}, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}")
}

fn class() -> impl Strategy<Value = String> {
    let annotations = select(&["", "meshstore.io/hosts: 'default/*.b.test'"][..]);
    (annotations, select(&["nginx", "nginx", "controller"][..])).prop_map(|(annotation, controller)| {
        let spec = format!("controller: meshstore.io/ingress-{controller}");
        document("networking.k8s.io/v1", "IngressClass", &format!("nginx, annotations: {{{annotation}}}"), &spec)
    })
}

fn edge() -> impl Strategy<Value = String> {
    (select(HOSTS), select(&[80, 81][..])).prop_map(|(host, port)| {
        let open = "allowedRoutes: {namespaces: {from: All}}";
        let listeners = format!(
            "{{name: any, port: {port}, protocol: HTTP, {open}}}, \
             {{name: one, port: 443, protocol: HTTPS, hostname: {host}, {open}, tls: {{certificateRefs: [{{name: two}}]}}}}"
        );
        document(GATEWAY_API, "Gateway", "edge", &format!("gatewayClassName: istio, listeners: [{listeners}]"))
    })
}

fn ingress() -> impl Strategy<Value = String> {
    let tls = prop::option::of((select(HOSTS), any::<bool>(), select(&["one", "two"][..])));
    let parts = (0..5, prop::option::weighted(0.9, select(HOSTS)), select(ANNOTATIONS), tls, select(&["s", "t"][..]));
    parts.prop_map(|(number, host, annotation, tls, backend)| {
        let path = format!(
            "path: /{number}, pathType: Prefix, backend: {{service: {{name: {backend}, port: {{number: 80}}}}}}"
        );
        let rule = format!("{}http: {{paths: [{{{path}}}]}}", host.map_or_default(|host| format!("host: {host}, ")));
        let tls = tls.map(|(other, is_own, secret)| {
            format!("{{hosts: [{}], secretName: {secret}}}", host.filter(|_| is_own).unwrap_or(other))
        });
        let spec = format!("ingressClassName: nginx, rules: [{{{rule}}}], tls: [{}]", tls.unwrap_or_default());
        document("networking.k8s.io/v1", "Ingress", &format!("i{number}, annotations: {{{annotation}}}"), &spec)
    })
}

fn any_document() -> impl Strategy<Value = String> {
    let route = || (0..3, select(HOSTS), select(&["s", "t"][..]));
    prop_oneof![
        12 => ingress(),
        4 => route().prop_map(|(number, host, backend)| {
            let rule = format!("matches: [{{path: {{value: /{number}}}}}], backendRefs: [{{name: {backend}, port: 80}}]");
            let spec = format!("parentRefs: [{{name: edge, namespace: default}}], hostnames: [{host}], rules: [{{{rule}}}]");
            document(GATEWAY_API, "HTTPRoute", &format!("r{number}"), &spec)
        }),
        3 => route().prop_map(|(number, host, backend)| {
            let spec = format!("gateways: [default/web], hosts: [{host}], http: [{{route: [{{destination: {{host: {backend}}}}}]}}]");
            document(ISTIO, "VirtualService", &format!("v{number}"), &spec)
        }),
        1 => (select(HOSTS), any::<bool>()).prop_map(|(host, redirects)| {
            let server = format!("port: {{number: 80, protocol: HTTP}}, hosts: [{host}], tls: {{httpsRedirect: {redirects}}}");
            document(ISTIO, "Gateway", "web", &format!("selector: {{istio: ingressgateway}}, servers: [{{{server}}}]"))
        }),
        2 => select(&["s", "t"][..]).prop_map(|name| document("v1", "Service", name, "ports: [{name: http, port: 80}]")),
        3 => (0..SECRETS.len()).prop_map(|index| SECRETS[index].clone()),
        1 => Just(document("security.istio.io/v1", "AuthorizationPolicy", "none", "")),
        1 => edge(),
        1 => class(),
    ]
}

/// A document, whether a tenant of another namespace writes it, and whether it is deleted.
type Step = (String, bool, bool);

fn step() -> impl Strategy<Value = Step> {
    (any_document(), prop::bool::weighted(0.25), prop::bool::weighted(0.2))
}

fn after(before: &Snapshot, steps: &[Step]) -> Snapshot {
    let mut snapshot = before.clone();
    for (text, is_by_tenant, is_deleted) in steps {
        let mut resource = read(text).remove(0).resource;
        let is_by_editor = *is_by_tenant && resource.id.kind != Kind::IngressClass;
        if is_by_editor {
            "shop".clone_into(&mut resource.id.namespace);
        }
        snapshot.revision = snapshot.revision.next();
        let created = snapshot.get(&resource.id).map_or(snapshot.revision, |stored| stored.created);
        if *is_deleted {
            snapshot.remove(&resource.id);
        } else {
            snapshot
                .replace(StoredResource { is_by_editor, ..StoredResource::new(resource, created, snapshot.revision) });
        }
    }
    snapshot
}

fn gateways() -> [Proxy; 2] {
    let mut proxy = gateway();
    proxy.labels.insert(CLASS_LABEL.to_owned(), "nginx".to_owned());
    [large_gateway(proxy.labels.clone()), Proxy { client: Client::Envoy, ..proxy }]
}

fn first() -> impl Strategy<Value = Snapshot> {
    (class(), edge(), prop::collection::vec(step(), 5..25)).prop_map(|(class, edge, steps)| {
        after(&mesh(&[class, edge, SECRETS[0].clone(), SECRETS[2].clone()].join("\n---\n")), &steps)
    })
}

#[test]
fn an_invalid_alias_hides_no_wildcard_from_a_new_host() {
    let ingress = |name: &str, host: &str| {
        let path = "path: /shared, pathType: Prefix, backend: {service: {name: s, port: {number: 80}}}";
        let spec = format!("ingressClassName: nginx, rules: [{{host: '{host}', http: {{paths: [{{{path}}}]}}}}]");
        document("networking.k8s.io/v1", "Ingress", name, &spec)
    };
    let class =
        document("networking.k8s.io/v1", "IngressClass", "nginx", "controller: meshstore.io/ingress-controller");
    let aliasing = ingress("alias, annotations: {nginx.ingress.kubernetes.io/server-alias: $host}", "b.test");
    let before = mesh(&[class, ingress("fallback", ""), aliasing].join("\n---\n"));
    let after = with(&before, &ingress("new", "a.test"));
    let [proxy, _] = gateways();
    let earlier = CompiledMesh::new(before, &trust_domain(), None);
    let config = earlier.for_proxy(&proxy, None);
    let updated = CompiledMesh::new(after.clone(), &trust_domain(), Some(&earlier)).for_proxy(&proxy, Some(&config));
    assert_eq!(contents(&updated), contents(&CompiledMesh::new(after, &trust_domain(), None).for_proxy(&proxy, None)));
}

/// The bytes that a gateway allocates for the last of `count` Ingresses, which all have one backend. The last one has
/// the fields `last`, and the others have the fields `others`.
fn bytes_for_last_ingress(count: usize, others: &str, last: &str) -> u64 {
    let ingress = |number| {
        let fields = if number == count { last } else { others };
        let path = "path: /, pathType: Prefix, backend: {service: {name: s, port: {number: 80}}}";
        let rule = format!("host: h{number}.test, http: {{paths: [{{{path}}}]}}");
        let spec = format!("ingressClassName: nginx, {fields}, rules: [{{{rule}}}]");
        document("networking.k8s.io/v1", "Ingress", &format!("i{number}"), &spec)
    };
    let class = document("networking.k8s.io/v1", "IngressClass", "nginx", "controller: meshstore.io/ingress-nginx");
    let shared = [class, document("v1", "Service", "s", "ports: [{name: http, port: 80}]"), SECRETS[2].clone()];
    let before = mesh(&shared.into_iter().chain((1..count).map(ingress)).collect::<Vec<_>>().join("\n---\n"));
    let after = with(&before, &ingress(count));
    let [proxy, _] = gateways();
    let earlier = CompiledMesh::new(before, &trust_domain(), None);
    let config = earlier.for_proxy(&proxy, None);
    let compiled = CompiledMesh::new(after, &trust_domain(), Some(&earlier));
    allocation_counter::measure(|| drop(compiled.for_proxy(&proxy, Some(&config)))).bytes_total
}

#[test]
fn ingresses_that_share_a_wildcard_or_a_backend_are_not_compiled_again() {
    for fields in
        ["tls: [{hosts: ['*.test'], secretName: two}]", "defaultBackend: {service: {name: s, port: {number: 80}}}"]
    {
        let [small, large] = [10, 100].map(|count| bytes_for_last_ingress(count, fields, fields));
        assert!(large < 2 * small, "{fields}: {large} bytes against {small}");
    }
}

#[test]
fn a_wildcards_certificate_compiles_only_the_hosts_below_it() {
    let wildcard = "tls: [{hosts: ['*.example'], secretName: two}]";
    let [small, large] = [10, 100].map(|count| bytes_for_last_ingress(count, "tls: []", wildcard));
    assert!(large < 2 * small, "{large} bytes against {small}");
}

#[test]
fn a_host_tries_each_secret_whose_entry_lists_it() {
    let tls: Vec<_> = (0..20).map(|number| format!("{{hosts: [a.test], secretName: s{number}}}")).collect();
    let spec = format!("ingressClassName: meshstore, tls: [{}], rules: [{{host: a.test}}]", tls.join(", "));
    let ingress = document("networking.k8s.io/v1", "Ingress", "a", &spec);
    let snapshot = mesh(&format!("{ingress}\n---\n{}", secret("s19", "a.test")));
    let host = IngressHost::new(Class::named(&snapshot, "meshstore").unwrap(), "a.test");
    assert_eq!(host.certificate().unwrap().name, "s19");
}

#[test]
fn a_host_depends_on_few_of_the_missing_secrets_of_its_ingress() {
    let reads = |secrets, hosts| {
        let tls: Vec<_> = (0..secrets).map(|number| format!("{{hosts: [{hosts}], secretName: s{number}}}")).collect();
        let spec = format!("ingressClassName: meshstore, tls: [{}], rules: [{{host: a.test}}]", tls.join(", "));
        let snapshot = mesh(&document("networking.k8s.io/v1", "Ingress", "a", &spec));
        let host = IngressHost::new(Class::named(&snapshot, "meshstore").unwrap(), "a.test");
        recording(|| host.certificate()).1.listed().count()
    };
    assert!(reads(1, "") < reads(10, "") && reads(10, "") == reads(100, ""));
    assert!(reads(10, "a.test") < reads(100, "a.test") && reads(100, "a.test") == reads(200, "a.test"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    fn an_updated_gateway_matches_a_full_compilation(
        first in first(),
        revisions in prop::collection::vec(prop::collection::vec(step(), 1..3), 1..12),
    ) {
        let proxies = gateways();
        let mut compiled = CompiledMesh::new(first, &trust_domain(), None);
        let mut affected = AffectedProxies::default();
        affected.advance_to(&compiled);
        let mut configs = proxies.each_ref().map(|proxy| compiled.for_proxy(proxy, None));
        for steps in revisions {
            for (key, config) in (0..).zip(&configs) {
                prop_assert!(affected.insert(key, config, &ReadSet::default()));
            }
            let snapshot = after(&compiled.snapshot, &steps);
            compiled = CompiledMesh::new(snapshot.clone(), &trust_domain(), Some(&compiled));
            let woken = affected.advance_to(&compiled);
            let from_scratch = CompiledMesh::new(snapshot, &trust_domain(), None);
            for ((key, proxy), config) in (0..).zip(&proxies).zip(&mut configs) {
                if woken.contains(&key) {
                    *config = compiled.for_proxy(proxy, Some(config));
                }
                let expected = from_scratch.for_proxy(proxy, None);
                let [found_contents, expected_contents] = [&*config, &expected].map(contents);
                for name in found_contents.keys().chain(expected_contents.keys()) {
                    prop_assert!(found_contents.get(name) == expected_contents.get(name), "{name:?} after {steps:?}");
                }
                prop_assert_eq!(config.unenforced(), expected.unenforced());
            }
            let edge = resources::Id::new(Kind::KubernetesGateway, "default", "edge");
            let status = |mesh| crate::Conditions::new(mesh).status_of(&edge, 0);
            prop_assert_eq!(status(&compiled), status(&from_scratch));
        }
    }
}
