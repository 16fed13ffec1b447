use proptest::prelude::*;

use super::*;
use crate::{
    CompiledMesh, Proxy, ResourceType,
    testing::{gateway, mesh, read, trust_domain, with},
};

const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";
const ISTIO: &str = "networking.istio.io/v1";
const HOSTS: [&str; 4] = ["a.test", "b.test", "a.test, b.test", "'*.test'"];

/// A proxy of the Gateways of both APIs.
fn proxy() -> Proxy {
    let mut proxy = gateway();
    proxy.labels.insert(resources::kinds::gateway_api::GATEWAY_LABEL.to_owned(), "edge".to_owned());
    proxy
}

fn document(api: &str, kind: &str, name: &str, spec: &str) -> String {
    format!("---\n{{apiVersion: {api}, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n")
}

fn edge(hostname: &str) -> String {
    let listeners = format!(
        "{{name: any, port: 80, protocol: HTTP}}, {{name: one, port: 80, protocol: HTTP, hostname: {hostname}}}"
    );
    document(GATEWAY_API, "Gateway", "edge", &format!("gatewayClassName: istio, listeners: [{listeners}]"))
}

fn istio_gateway(name: &str, hosts: &str) -> String {
    let server = format!("port: {{number: 81, name: http, protocol: HTTP}}, hosts: [{hosts}]");
    document(ISTIO, "Gateway", name, &format!("selector: {{istio: ingressgateway}}, servers: [{{{server}}}]"))
}

fn http_route(name: &str, hosts: &str, path: &str, backend: &str) -> String {
    let rule = format!("matches: [{{path: {{value: {path}}}}}], backendRefs: [{{name: {backend}, port: 80}}]");
    document(
        GATEWAY_API,
        "HTTPRoute",
        name,
        &format!("parentRefs: [{{name: edge}}], hostnames: [{hosts}], rules: [{{{rule}}}]"),
    )
}

fn service(name: &str) -> String {
    document("v1", "Service", name, "ports: [{name: http, port: 80}]")
}

fn any_document() -> impl Strategy<Value = String> {
    let one_of = |texts: &'static [&'static str]| prop::sample::select(texts);
    let route = || (one_of(&["p", "q", "r"]), one_of(&HOSTS), one_of(&["/", "/x"]), one_of(&["s", "t"]));
    prop_oneof![
        4 => route().prop_map(|(name, hosts, path, backend)| http_route(name, hosts, path, backend)),
        4 => (route(), one_of(&["g", "h", "g, h"])).prop_map(|((name, hosts, path, backend), gateways)| {
            let rule = format!("match: [{{uri: {{prefix: {path}}}}}], route: [{{destination: {{host: {backend}}}}}]");
            document(ISTIO, "VirtualService", name, &format!("gateways: [{gateways}], hosts: [{hosts}], http: [{{{rule}}}]"))
        }),
        2 => one_of(&["s", "t"]).prop_map(service),
        1 => one_of(&["a.test", "c.test"]).prop_map(edge),
        1 => (one_of(&["g", "h"]), one_of(&HOSTS)).prop_map(|(name, hosts)| istio_gateway(name, hosts)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn updated_routes_match_a_full_compilation(
        steps in prop::collection::vec(prop::collection::vec((any_document(), prop::bool::weighted(0.25)), 1..4), 1..12),
    ) {
        let gateways = [edge("a.test"), istio_gateway("g", "'*'"), istio_gateway("h", "a.test")].concat();
        let mut compiled = CompiledMesh::new(mesh(&gateways), &trust_domain(), None);
        let mut config = compiled.for_proxy(&proxy(), None);
        prop_assert_eq!(config.resources(ResourceType::Route).iter().count(), 2);
        for changes in steps {
            let mut snapshot = compiled.snapshot.clone();
            for (text, is_deleted) in changes {
                snapshot = with(&snapshot, &text);
                if is_deleted {
                    snapshot.remove(&read(&text)[0].resource.id);
                }
            }
            compiled = CompiledMesh::new(snapshot.clone(), &trust_domain(), Some(&compiled));
            config = compiled.for_proxy(&proxy(), Some(&config));
            let expected = CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&proxy(), None);
            for kind in [ResourceType::Route, ResourceType::Cluster] {
                let [found, expected] = [&config, &expected].map(|one| one.resources(kind).iter().map(|one| &one.body));
                prop_assert!(found.eq(expected), "{kind:?}");
            }
        }
    }
}

#[test]
fn a_change_compiles_only_the_resources_that_it_affects() {
    let route = |name: &str| http_route(name, "a.test", "/", name);
    let parent = read(&edge("a.test"))[0].resource.id.clone();
    let mut compiled = CompiledMesh::new(mesh(""), &trust_domain(), None);
    let mut routes = SectionRoutes::default();
    let mut compiled_after = |text: &str| {
        compiled = CompiledMesh::new(with(&compiled.snapshot, text), &trust_domain(), Some(&compiled));
        let names = RefCell::new(Vec::new());
        routes.update(&compiled, &parent, |stored| {
            let name = &stored.id().name;
            names.borrow_mut().push(name.clone());
            compiled.snapshot.get(&Id::new(resources::Kind::Service, "default", name));
            Some(ResourceRoutes::default())
        });
        names.into_inner()
    };
    assert_eq!(compiled_after(&[route("a"), route("b")].concat()), ["a", "b"]);
    assert_eq!(compiled_after(&route("c")), ["c"]);
    assert_eq!(compiled_after(&service("b")), ["b"]);
    assert_eq!(compiled_after(&service("unused")), [""; 0]);
}

#[test]
fn with_vhds_a_changed_route_changes_only_its_virtual_host() {
    let route = |number: usize, path| http_route(&format!("r{number}"), &format!("h{number}.test"), path, "s");
    let routes: String = (0..20).map(|number| route(number, "/")).collect();
    let snapshot = mesh(&[edge("a.test"), service("s"), routes].concat());
    let proxy = Proxy { uses_vhds: true, ..proxy() };
    let compiled = CompiledMesh::new(snapshot.clone(), &trust_domain(), None);
    let before = compiled.for_proxy(&proxy, None);
    let next = CompiledMesh::new(with(&snapshot, &route(7, "/new")), &trust_domain(), Some(&compiled));
    let after = next.for_proxy(&proxy, Some(&before));
    let changed = ResourceType::all().flat_map(|one| after.resources(one).changed_since(before.resources(one)));
    assert_eq!(changed.collect::<Vec<_>>(), ["http.80/h7.test".into()]);
}
