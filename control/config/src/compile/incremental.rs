//! Property tests: incremental validation and compilation give the same results as starting from scratch.

mod on_demand;

use proptest::prelude::*;
use resources::Id;

use super::*;
use crate::{
    proxy::{Inbound, TcpOutbound},
    testing::{gateway, labels, mesh, read, sidecar, trust_domain, with},
    validate::{Dependents, validate, validate_affected},
};

/// Maximum number of specs of a row.
const SPECS_MAX: usize = 8;
/// The specs that each resource may have.
const RESOURCES: &[(&str, &str, &[&str])] = &[
    (
        "v1/Service",
        "default/a",
        &[
            "ports: [{port: 80, name: http}], selector: {app: a}",
            "ports: [{port: 80, name: http}, {port: 81, name: tcp}], selector: {app: a, version: v1}",
            "ports: [{port: 9080, name: grpc, targetPort: http}], selector: {version: v1}",
        ],
    ),
    (
        "v1/Service",
        "default/b",
        &[
            "ports: [{port: 80, name: http}], selector: {app: b}",
            "ports: [{port: 8080, name: tcp}], selector: {app: a}",
            "ports: [{port: 80, name: http}], clusterIP: 10.9.0.1",
            "type: ExternalName, externalName: web.example.com",
        ],
    ),
    (
        "v1/Service",
        "other/a",
        &["ports: [{port: 80, name: http}], selector: {app: a}", "ports: [{port: 70, name: http}]"],
    ),
    (
        "networking.istio.io/v1/ServiceEntry",
        "default/web",
        &[
            "hosts: [web.example.com], ports: [{number: 80, name: http}], resolution: DNS",
            "hosts: [web.example.com, api.example.com], ports: [{number: 443, name: tls}], resolution: STATIC, workloadSelector: {labels: {app: b}}",
            "hosts: [web.example.com], ports: [{number: 80, name: http}], resolution: DNS, exportTo: [.]",
        ],
    ),
    (
        "networking.istio.io/v1/ServiceEntry",
        "other/web",
        &[
            "hosts: [web.example.com], ports: [{number: 8080, name: http}], resolution: DNS",
            "hosts: [a.default.svc.cluster.local], ports: [{number: 8080, name: http}], resolution: DNS",
        ],
    ),
    (
        "networking.istio.io/v1/WorkloadEntry",
        "default/one",
        &[
            "address: 10.0.0.1, labels: {app: a, version: v1}, serviceAccount: one",
            "address: 10.0.0.1, labels: {app: b}, ports: {http: 8000}",
            "address: 10.0.0.1, labels: {app: b, meshstore.io/pod-uid: a, security.istio.io/tlsMode: istio}, serviceAccount: one",
        ],
    ),
    (
        "networking.istio.io/v1/WorkloadEntry",
        "default/two",
        &[
            "address: 10.0.0.2, locality: eu/a, labels: {app: a, version: v2}",
            "address: 10.0.0.3, labels: {app: a, version: v1, security.istio.io/tlsMode: istio}, serviceAccount: two",
        ],
    ),
    (
        "networking.istio.io/v1/ServiceEntry",
        "default/more",
        &[
            "hosts: [web.example.com], ports: [{number: 81, name: tcp}], resolution: DNS",
            "hosts: ['*.example.org'], ports: [{number: 443, name: tls}, {number: 8080, name: http}]",
            "hosts: [www.example.com], addresses: [10.9.0.0/24, 10.9.0.1], ports: [{number: 81, name: tcp}]",
        ],
    ),
    ("meshstore.io/v1/Rollout", "default/a", &["stable: v1, canary: v2", "stable: v2, canary: v3"]),
    ("networking.istio.io/v1/WorkloadEntry", "other/one", &["address: 10.0.0.9, labels: {app: a}"]),
    (
        "networking.istio.io/v1/VirtualService",
        "default/a",
        &[
            "hosts: [a], http: [{route: [{destination: {host: a, subset: v1}, weight: 10}, {destination: {host: b}, weight: 90}]}]",
            "hosts: [a], http: [{route: [{destination: {host: a, subset: v1}, weight: 50}, {destination: {host: b}, weight: 50}]}]",
            "hosts: [a, b], http: [{match: [{sourceLabels: {app: b}}], route: [{destination: {host: b}}]}, {route: [{destination: {host: a}}]}]",
            "hosts: ['*.example.com'], http: [{route: [{destination: {host: a}}]}]",
            "hosts: [a], gateways: [mesh, edge], http: [{delegate: {name: part, namespace: other}}]",
            "hosts: [a], http: [{route: [{destination: {host: a}}], mirror: {host: web.example.com}}]",
            "hosts: [b], tcp: [{route: [{destination: {host: a, port: {number: 80}}}]}]",
        ],
    ),
    (
        "networking.istio.io/v1/VirtualService",
        "other/a",
        &[
            "hosts: [a.default.svc.cluster.local], http: [{route: [{destination: {host: a}}]}], exportTo: [.]",
            "hosts: [only.example.org], http: [{route: [{destination: {host: web.example.com}}]}]",
            "hosts: ['*'], gateways: [default/edge], http: [{route: [{destination: {host: a}}]}]",
        ],
    ),
    (
        "networking.istio.io/v1/VirtualService",
        "other/part",
        &[
            "http: [{match: [{sourceLabels: {version: v1}}], route: [{destination: {host: a}}]}]",
            "http: [{route: [{destination: {host: a}}]}], exportTo: [.]",
        ],
    ),
    (
        "gateway.networking.k8s.io/v1beta1/ReferenceGrant",
        "default/routes",
        &[
            "from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: other}], to: [{group: '', kind: Service}]",
        ],
    ),
    (
        "networking.istio.io/v1/DestinationRule",
        "default/a",
        &[
            "host: a, subsets: [{name: v1, labels: {version: v1}}]",
            "host: a, workloadSelector: {matchLabels: {version: v1}}, trafficPolicy: {tls: {mode: DISABLE}}",
            "host: a, trafficPolicy: {outlierDetection: {}, loadBalancer: {localityLbSetting: {failoverPriority: [version]}}}",
            "host: a, trafficPolicy: {loadBalancer: {simple: RANDOM}}",
            "host: '*.example.com', trafficPolicy: {connectionPool: {http: {h2UpgradePolicy: UPGRADE}}}",
        ],
    ),
    (
        "networking.istio.io/v1/DestinationRule",
        "other/a",
        &[
            "host: a.default.svc.cluster.local, subsets: [{name: v2, labels: {version: v2}}]",
            "host: '*', trafficPolicy: {tls: {mode: DISABLE}}",
        ],
    ),
    (
        "networking.istio.io/v1/Gateway",
        "default/edge",
        &[
            "selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}]",
        ],
    ),
    (
        "networking.istio.io/v1/Sidecar",
        "default/own",
        &[
            "outboundTrafficPolicy: {mode: REGISTRY_ONLY}",
            "outboundTrafficPolicy: {mode: REGISTRY_ONLY}, workloadSelector: {labels: {app: a}}",
            "egress: [{hosts: ['./*']}], outboundTrafficPolicy: {mode: ALLOW_ANY, egressProxy: {host: b, port: {number: 80}}}",
        ],
    ),
    ("meshstore.io/v1/HealthCheck", "default/a", &["host: a, tcp: {}", "host: '*', http: {path: /}"]),
    (
        "networking.istio.io/v1/WorkloadGroup",
        "default/a",
        &["template: {locality: eu/a}", "template: {locality: us, labels: {app: b}}"],
    ),
    (
        "gateway.networking.k8s.io/v1/Gateway",
        "default/edge",
        &[
            "gatewayClassName: istio, listeners: [{name: a, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]",
        ],
    ),
    (
        "gateway.networking.k8s.io/v1/HTTPRoute",
        "other/a",
        &[
            "parentRefs: [{name: edge, namespace: default}], rules: [{backendRefs: [{name: a, port: 80}]}]",
            "parentRefs: [{group: '', kind: Service, name: a}], rules: [{backendRefs: [{name: b, namespace: default, port: 80}]}]",
            "parentRefs: [{group: '', kind: Service, name: a, namespace: default}]",
        ],
    ),
    (
        "gateway.networking.k8s.io/v1/BackendTLSPolicy",
        "default/a",
        &["targetRefs: [{name: a}], validation: {hostname: a.test, wellKnownCACertificates: System}"],
    ),
    ("security.istio.io/v1/PeerAuthentication", "default/own", &["mtls: {mode: STRICT}", "mtls: {mode: DISABLE}"]),
    (
        "security.istio.io/v1/AuthorizationPolicy",
        "default/own",
        &[
            "rules: [{}]",
            "selector: {matchLabels: {app: a}}",
            "action: DENY, targetRefs: [{kind: Service, name: a}], rules: [{to: [{operation: {methods: [GET]}}]}]",
        ],
    ),
];

/// The resource of a row, with one of its specs.
fn resource((kind, name, specs): &(&str, &str, &[&str]), spec: usize) -> String {
    let (version, kind) = kind.rsplit_once('/').expect("a version");
    let (namespace, name) = name.split_once('/').expect("a namespace");
    let spec = specs[spec % specs.len()];
    format!(
        "apiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{{spec}}}\n"
    )
}

fn id(row: &(&str, &str, &[&str])) -> Id {
    read(&resource(row, 0))[0].resource.id.clone()
}

fn proxies() -> Vec<Proxy> {
    let loopback = std::net::IpAddr::from([127, 0, 0, 1]);
    let inbound =
        Inbound { name: "http".to_owned(), protocol: String::new(), bind: loopback, port: 15006, app_port: 80 };
    let outbound = TcpOutbound { bind: loopback, port: 9000, host: "b".to_owned(), service_port: 8080 };
    let versioned = labels(&[("app", "a"), ("version", "v1")]);
    vec![
        Proxy { inbound: vec![inbound.clone()], labels: versioned, tcp_outbound: vec![outbound], ..sidecar("a") },
        sidecar("b"),
        Proxy { pod: Some(Pod { ports: [("http".to_owned(), 8000)].into() }), ..sidecar("a") },
        Proxy { namespace: "other".to_owned(), inbound: vec![inbound], ..sidecar("a") },
        gateway(),
        Proxy { labels: labels(&[("gateway.networking.k8s.io/gateway-name", "edge")]), ..gateway() },
    ]
}

/// The contents of all resources of a proxy.
fn contents(config: &ProxyConfig) -> BTreeMap<(ResourceType, &str), &[u8]> {
    let all = ResourceType::all().flat_map(|kind| config.resources(kind).iter().map(move |one| (kind, one)));
    all.map(|(kind, one)| ((kind, &*one.name), &*one.body.value)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 30, ..ProptestConfig::default() })]

    #[test]
    fn checking_what_a_change_affects_finds_the_same_as_checking_everything(
        steps in prop::collection::vec((0..RESOURCES.len(), prop::option::weighted(0.75, 0..SPECS_MAX)), 1..80),
    ) {
        let mut known = Dependents::new(Mesh::new(mesh(""), None), &trust_domain());
        for (row, spec) in steps {
            let text = spec.map(|spec| resource(&RESOURCES[row], spec)).unwrap_or_default();
            let changed = read(&text);
            let mut after = with(&known.mesh.snapshot, &text);
            if spec.is_none() {
                after.remove(&id(&RESOURCES[row]));
            }
            let expected = validate(&changed, &known.mesh.snapshot, &after, &trust_domain());
            let after = Mesh::new(after, Some(&known.mesh));
            let found = validate_affected(&changed, &known, [&known.mesh, &after]);
            prop_assert_eq!((found.errors, found.warnings), (expected.errors, expected.warnings));
            known.advance_to(after);
        }
    }

    /// Several changes may arrive at once. A slow proxy skips some revisions.
    #[test]
    fn changes_give_the_same_as_a_full_compilation(
        first in prop::collection::vec(prop::option::of(0..SPECS_MAX), RESOURCES.len()),
        steps in prop::collection::vec(
            (prop::collection::vec((0..RESOURCES.len(), prop::option::weighted(0.75, 0..SPECS_MAX)), 1..6), any::<(u32, Option<u32>)>()),
            1..10,
        ),
    ) {
        let full = proxies();
        let calling = |bits| full.iter().flat_map(move |proxy| [proxy.clone(), on_demand::calling(proxy, bits)]);
        let mut proxies: Vec<_> = calling(0).collect();
        let first: Vec<_> = RESOURCES.iter().zip(first).filter_map(|(row, spec)| Some(resource(row, spec?))).collect();
        let mut compiled = Compiled::new(mesh(&first.join("---\n")), &trust_domain(), None);
        let mut last: Vec<_> = proxies.iter().map(|proxy| compiled.for_proxy(proxy, None)).collect();
        for (changes, (follows, called)) in steps {
            if let Some(called) = called {
                proxies = calling(called).collect();
            }
            let mut snapshot = compiled.snapshot.clone();
            for (row, spec) in changes {
                match spec {
                    Some(spec) => snapshot = with(&snapshot, &resource(&RESOURCES[row], spec)),
                    None => snapshot.remove(&id(&RESOURCES[row])),
                }
            }
            snapshot.revision = snapshot.revision.next();
            compiled = Compiled::new(snapshot.clone(), &trust_domain(), Some(&compiled));
            compiled = compiled.converged().unwrap_or(compiled);
            let from_scratch = Compiled::new(snapshot, &trust_domain(), None);
            for (at, proxy) in proxies.iter().enumerate().filter(|(at, _)| follows & (1 << at) != 0) {
                let next = compiled.for_proxy(proxy, Some(&last[at]));
                let expected = from_scratch.for_proxy(proxy, None);
                prop_assert_eq!(contents(&next), contents(&expected), "{}", proxy.id);
                on_demand::assert_matches_full(&from_scratch, proxy, &next);
                // xDS streams push the resources that a configuration reports as changed.
                for kind in ResourceType::all() {
                    let before = last[at].resources(kind);
                    let now = next.resources(kind);
                    let Some(changed) = now.changed_since(before) else { continue };
                    let changed: std::collections::HashSet<_> = changed.collect();
                    for name in before.iter().chain(now.iter()).map(|one| &one.name) {
                        let same = before.get(name).map(|one| &one.body) == now.get(name).map(|one| &one.body);
                        prop_assert!(same || changed.contains(name), "{name} changed silently");
                    }
                }
                last[at] = next;
            }
        }
    }
}
