//! Resources that interact, each with several specs. Property tests combine them at random.

use resources::Id;

use super::{read, with};
use crate::Snapshot;

/// Maximum number of specs of a row.
pub const SPECS_MAX: usize = 8;
/// The specs that each resource may have.
pub const RESOURCES: &[(&str, &str, &[&str])] = &[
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
    ("meshstore.io/v1/InstanceName", "default/one.a", &["", "address: 10.0.0.9"]),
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
            "egress: [{hosts: ['default/a.default.svc.cluster.local', '*/*.example.com']}]",
            "egress: [{hosts: ['*/*', '~other/*']}], workloadSelector: {labels: {version: v1}}",
            "egress: [{port: {number: 80, protocol: HTTP}, hosts: ['other/*']}, {hosts: ['./b.default.svc.cluster.local']}]",
            "egress: [{hosts: ['~/*']}]",
        ],
    ),
    (
        "networking.istio.io/v1/Sidecar",
        "istio-system/all",
        &["egress: [{hosts: ['./*']}]", "egress: [{hosts: ['*/*']}]"],
    ),
    ("security.istio.io/v1/PeerAuthentication", "istio-system/all", &["mtls: {mode: STRICT}", "mtls: {mode: DISABLE}"]),
    ("telemetry.istio.io/v1/Telemetry", "other/own", &["accessLogging: [{providers: [{name: envoy}]}]"]),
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
    (
        "networking.k8s.io/v1/Ingress",
        "default/a",
        &[
            "ingressClassName: istio, defaultBackend: {service: {name: a, port: {name: http}}}",
            "ingressClassName: istio, rules: [{host: a.test}], defaultBackend: {service: {name: b, port: {number: 80}}}",
        ],
    ),
    (
        "networking.k8s.io/v1/Ingress",
        "other/a",
        &[
            "ingressClassName: istio, defaultBackend: {service: {name: a, port: {number: 80}}}",
            "ingressClassName: istio, defaultBackend: {service: {name: b, port: {number: 8000}}}",
        ],
    ),
    (
        "networking.k8s.io/v1/IngressClass",
        "default/istio",
        &["controller: meshstore.io/ingress-nginx", "controller: a.test/b"],
    ),
    (
        "meshstore.io/v1/RouteSettings",
        "default/a",
        &[
            "targetRefs: [{kind: VirtualService, name: a}], idleTimeout: 1s",
            "targetRefs: [{kind: Ingress, name: a}], externalAuth: {protocol: HTTP, backendRef: {name: b, port: 80}}",
        ],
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
    ("meshstore.io/v1/ServiceExport", "default/a", &["", "merge: true", "to: [north]"]),
    ("meshstore.io/v1/ServiceExport", "default/b", &[""]),
];

/// The resource of a row, with one of its specs.
pub(crate) fn resource((kind, name, specs): &(&str, &str, &[&str]), spec: usize) -> String {
    let (version, kind) = kind.rsplit_once('/').expect("a version");
    let (namespace, name) = name.split_once('/').expect("a namespace");
    let spec = specs[spec % specs.len()];
    format!(
        "apiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{{spec}}}\n"
    )
}

pub(crate) fn id(row: &(&str, &str, &[&str])) -> Id {
    read(&resource(row, 0))[0].resource.id.clone()
}

/// The next revision. Each change is a row of [`RESOURCES`] with its new spec; `None` deletes the resource.
pub fn changed(snapshot: &Snapshot, changes: impl IntoIterator<Item = (usize, Option<usize>)>) -> Snapshot {
    let mut snapshot = snapshot.clone();
    for (row, spec) in changes {
        match spec {
            Some(spec) => snapshot = with(&snapshot, &resource(&RESOURCES[row], spec)),
            None => snapshot.remove(&id(&RESOURCES[row])),
        }
    }
    snapshot.revision = snapshot.revision.next();
    snapshot
}
