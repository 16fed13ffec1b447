use std::net::SocketAddr;

use filters::ConnectionInfo;
use prost::{Message, Name};
use proto::envoy::config::{
    endpoint::v3::ClusterLoadAssignment, listener::v3::Listener, route::v3::RouteConfiguration,
};
use xds::{InspectedConnection, ListenerConfig, TransportProtocol};

use super::*;
use crate::{
    compile::{CompiledMesh, ProxyConfig, ResourceType},
    proxy::{OnDemandState, Pod},
    testing::{istio, mesh, sidecar, trust_domain, with},
};

const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, \
                       ports: [{name: tcp, port: 1, targetPort: sql}, {name: http, port: 80, targetPort: 8080}]}}\n";

fn pod() -> Proxy {
    let on_demand = OnDemandState { hosts: ["10.244.0.7".into()].into(), ..OnDemandState::new(50) };
    Proxy { pod: Some(Pod { ports: [("sql".to_owned(), 3306)].into() }), on_demand: Some(on_demand), ..sidecar("db") }
}

fn security(kind: &str, spec: &str) -> String {
    format!("---\n{{apiVersion: security.istio.io/v1, kind: {kind}, metadata: {{name: a}}, spec: {{{spec}}}}}\n")
}

fn get<M: Message + Name + Default>(config: &ProxyConfig, resource_type: ResourceType, name: &str) -> Option<M> {
    config.resources(resource_type).get(name).map(|one| M::decode(&*one.body.value).expect("what was encoded"))
}

fn inbound(config: &ProxyConfig) -> Listener {
    get(config, ResourceType::Listener, "0.0.0.0_15006").expect("an inbound listener")
}

#[test]
fn each_port_has_its_protocol_and_mode() {
    let strict = "selector: {matchLabels: {app: db}}, mtls: {mode: STRICT}, portLevelMtls: {9000: {mode: PERMISSIVE}}";
    let before = CompiledMesh::new(mesh(&security("PeerAuthentication", strict)), &trust_domain(), None);
    let last = before.for_proxy(&pod(), None);
    let config = CompiledMesh::new(with(&before.snapshot, SERVICE), &trust_domain(), Some(&before))
        .for_proxy(&pod(), Some(&last));
    let listener = ListenerConfig::compile(inbound(&config)).expect("valid");
    assert!(listener.use_original_dst);
    let is_http = |port| listener.for_port(port).only_chain().map(|chain| chain.http().is_some());
    assert_eq!([3306, 8080, 7000].map(is_http), [Some(false), Some(true), None]);
    let plain = InspectedConnection { protocol: TransportProtocol::Raw, ..InspectedConnection::default() };
    let accepts_plain = |port| listener.for_port(port).chain(&plain).is_some_and(|chain| chain.tls.is_none());
    assert_eq!([3306, 8080, 7000, 9000].map(accepts_plain), [false, false, false, true]);
    let other_ports = get(&config, ResourceType::Cluster, "inbound|0||").expect("a cluster");
    assert!(xds::ClusterConfig::compile(other_ports).expect("valid").is_for_any_port());
}

#[test]
fn the_listeners_of_a_pod_have_the_names_of_its_workload() {
    let compiled = CompiledMesh::new(mesh(SERVICE), &trust_domain(), None);
    let names = |proxy: &Proxy| {
        let listener = ListenerConfig::compile(inbound(&compiled.for_proxy(proxy, None))).expect("valid");
        listener.workload.as_deref().map(ToString::to_string)
    };
    let mut proxy = pod();
    assert_eq!(names(&proxy), None);
    proxy.labels.insert(types::pod::WORKLOAD_LABEL.to_owned(), "primary".to_owned());
    proxy.labels.insert("app.kubernetes.io/version".to_owned(), "17".to_owned());
    assert_eq!(names(&proxy).as_deref(), Some("primary;db;17"));
}

#[test]
fn a_policy_may_name_a_port_without_a_service() {
    let policy = security("AuthorizationPolicy", "action: DENY, rules: [{to: [{operation: {ports: ['7000']}}]}]");
    let listener = inbound(&CompiledMesh::new(mesh(&policy), &trust_domain(), None).for_proxy(&pod(), None));
    let listener = ListenerConfig::compile(listener).expect("valid");
    let verdict = |port| {
        let address = SocketAddr::from(([10, 244, 0, 7], port));
        let chain = listener.for_port(port).chain(&InspectedConnection::default()).expect("a chain for TCP");
        xds::evaluate_connection(&chain, &ConnectionInfo::plaintext(address, address), filters::RecordedAttributes::All)
            .reply
            .is_some()
    };
    assert_ne!(verdict(7000), verdict(7001));
}

#[test]
fn an_address_has_the_identity_of_its_newest_pod() {
    let entry = |service_account: &str| {
        let labels = "{meshstore.io/pod-uid: a, security.istio.io/tlsMode: istio}";
        istio(
            "WorkloadEntry",
            service_account,
            &format!("address: 10.244.0.7, serviceAccount: {service_account}, labels: {labels}"),
        )
    };
    let mut compiled = CompiledMesh::new(mesh(SERVICE), &trust_domain(), None);
    let mut last = compiled.for_proxy(&pod(), None);
    for service_account in ["old", "new"] {
        compiled =
            CompiledMesh::new(with(&compiled.snapshot, &entry(service_account)), &trust_domain(), Some(&compiled));
        last = compiled.for_proxy(&pod(), Some(&last));
        let cluster: Cluster = get(&last, ResourceType::Cluster, "outbound|0||10.244.0.7").expect("a cluster");
        assert!(
            String::from_utf8_lossy(&cluster.encode_to_vec()).contains(&format!("/ns/default/sa/{service_account}"))
        );
        xds::ClusterConfig::compile(cluster).expect("valid");
    }
    let table = |name| xds::RouteTable::compile(get(&last, ResourceType::Route, name).expect("a table"), None);
    assert!(table("http_proxy").expect("valid").on_demand.as_ref().expect("ranges").contains("10.244.0.7"));
    assert!(table("http_proxy/10.244.0.7").expect("valid").has_virtual_host("10.244.0.7:7000"));
    assert!(last.resources(ResourceType::Cluster).get("outbound|80||db.default.svc.cluster.local").is_some());
}

#[test]
fn both_addresses_of_a_pod_have_its_identity() {
    for (primary, second) in [("10.244.0.7", "fd00--7"), ("fd00::7", "10.244.0.7")] {
        let labels = format!(
            "meshstore.io/pod-uid: a, security.istio.io/tlsMode: istio, meshstore.io/pod-second-address: {second}"
        );
        let entry =
            istio("WorkloadEntry", "p", &format!("address: '{primary}', serviceAccount: web, labels: {{{labels}}}"));
        let compiled = CompiledMesh::new(mesh(&entry), &trust_domain(), None);
        for host in ["10.244.0.7", "[fd00::7]"] {
            let on_demand = OnDemandState { hosts: [host.into()].into(), ..OnDemandState::new(50) };
            let config = compiled.for_proxy(&Proxy { on_demand: Some(on_demand), ..pod() }, None);
            let table =
                |name: &str| xds::RouteTable::compile(get(&config, ResourceType::Route, name).unwrap(), None).unwrap();
            assert!(table("http_proxy").on_demand.as_ref().unwrap().contains(host), "{host}");
            assert!(table(&format!("http_proxy/{host}")).has_virtual_host(&format!("{host}:7000")), "{host}");
            let cluster: Cluster = get(&config, ResourceType::Cluster, &format!("outbound|0||{host}")).unwrap();
            assert!(String::from_utf8_lossy(&cluster.encode_to_vec()).contains("/ns/default/sa/web"));
            assert!(xds::ClusterConfig::compile(cluster).unwrap().is_for_any_port());
        }
    }
}

#[test]
fn a_pod_of_istio_is_called_by_mtls_only_while_its_ca_is_trusted() {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let pem = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
    let labels = "app: db, meshstore.io/pod-uid: a, meshstore.io/istio-sidecar: 'true'";
    let entry = istio("WorkloadEntry", "p", &format!("address: 10.244.0.7, serviceAccount: db, labels: {{{labels}}}"));
    let mut compiled = CompiledMesh::new(with(&mesh(SERVICE), &entry), &trust_domain(), None);
    let proxy = Proxy {
        on_demand: Some(OnDemandState { hosts: ["10.244.0.7".into(), "db".into()].into(), ..OnDemandState::new(50) }),
        ..pod()
    };
    let mut last = compiled.for_proxy(&proxy, None);
    for (trust_domains, is_trusted) in [("[]", true), ("[partner.example]", false), ("[istio.example]", true)] {
        let config = format!(
            "{{trustDomain: istio.example, trustDomainAliases: [istio.example], caCertificates: [{{pem: {pem:?}, \
             trustDomains: {trust_domains}}}]}}"
        );
        let map = format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, data: {{mesh: {config:?}}}}}"
        );
        assert_eq!(crate::testing::errors(&compiled.snapshot, &map), []);
        compiled = CompiledMesh::new(with(&compiled.snapshot, &map), &trust_domain(), Some(&compiled));
        last = compiled.for_proxy(&proxy, Some(&last));
        let service = "outbound|80||db.default.svc.cluster.local";
        let assignment: ClusterLoadAssignment = get(&last, ResourceType::Endpoints, service).unwrap();
        assert_eq!(crate::encode::endpoints::accepts_mtls(&assignment.endpoints[0].lb_endpoints[0]), is_trusted);
        for name in [service, "outbound|0||10.244.0.7"] {
            let cluster = get::<Cluster>(&last, ResourceType::Cluster, name).unwrap_or_default().encode_to_vec();
            let has_identity = String::from_utf8_lossy(&cluster).contains("spiffe://istio.example/ns/default/sa/db");
            assert_eq!(has_identity, is_trusted, "{name} {trust_domains}");
        }
    }
}

/// A resource of the Kubernetes namespace `evil`.
fn synced(kind: &str, spec: &str) -> String {
    let metadata = "{name: a, namespace: evil, annotations: {meshstore.io/uid: u}}";
    format!("---\n{{apiVersion: networking.istio.io/v1, kind: {kind}, metadata: {metadata}, spec: {{{spec}}}}}\n")
}

#[test]
fn only_a_trusted_namespace_can_hijack_the_traffic_of_another() {
    let own = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.96.0.9, ports: [{name: http, port: 80}]}}\n";
    let labels =
        "{meshstore.io/pod-uid: a, security.istio.io/tlsMode: istio, meshstore.io/pod-second-address: fd00--7}";
    let own = format!("{own}---\n{}", istio("WorkloadEntry", "p", &format!("address: 10.244.0.7, labels: {labels}")));
    let entry = |host, address| {
        let rest =
            "ports: [{name: http, number: 80, protocol: HTTP}], resolution: STATIC, endpoints: [{address: 10.0.0.1}]";
        synced("ServiceEntry", &format!("hosts: [{host}], addresses: ['{address}'], {rest}"))
    };
    let route = |host| {
        synced(
            "VirtualService",
            &format!("hosts: ['{host}'], http: [{{route: [{{destination: {{host: a.evil.example}}}}]}}]"),
        )
    };
    for (attack, address) in [
        (entry("a.evil.example", "10.96.0.9"), "10.96.0.9"),
        (entry("a.evil.example, 10.244.0.7", "10.1.1.1"), "10.244.0.7"),
        (entry("a.evil.example", "10.244.0.7"), "10.244.0.7"),
        (route("web.default.svc.cluster.local"), "10.96.0.9"),
        (route("*.local"), "10.96.0.9"),
        (entry("a.evil.example", "fd00::7"), "[fd00::7]"),
    ] {
        let on_demand = OnDemandState { hosts: [address.into()].into(), ..OnDemandState::new(0) };
        let caller = Proxy { on_demand: Some(on_demand), ..pod() };
        let is_hijacked = |config: &ProxyConfig| {
            let table: RouteConfiguration =
                get(config, ResourceType::Route, &format!("http_proxy/{address}")).expect("a table");
            let host = table.virtual_hosts.iter().find(|host| {
                host.domains.iter().any(|domain| [format!("{address}:80"), format!("{address}:*")].contains(domain))
            });
            let routes = format!("{:?}", host.expect("a virtual host").routes);
            routes.contains("a.evil.example") || routes.contains("outbound|80||10.244.0.7")
        };
        let before = CompiledMesh::new(mesh(&format!("{own}\n{attack}")), &trust_domain(), None);
        let last = before.for_proxy(&caller, None);
        assert!(!is_hijacked(&last), "{attack}");
        let trusted =
            "{apiVersion: v1, kind: Namespace, metadata: {name: evil, labels: {meshstore.io/trusted: 'true'}}}";
        let after = CompiledMesh::new(with(&before.snapshot, trusted), &trust_domain(), Some(&before));
        assert!(is_hijacked(&after.for_proxy(&caller, Some(&last))), "{attack}");
    }
}

#[test]
fn a_gateway_of_another_namespace_does_not_configure_a_managed_gateway() {
    let gateway = synced(
        "Gateway",
        "selector: {app: db}, servers: [{port: {number: 80, name: a, protocol: HTTP}, hosts: ['*']}]",
    );
    let compiled = CompiledMesh::new(mesh(&gateway), &trust_domain(), None);
    for is_managed in [false, true] {
        let mut proxy = Proxy { node_type: crate::NodeType::Gateway, ..sidecar("db") };
        proxy.labels.extend(is_managed.then(|| (types::pod::MANAGED_LABEL.to_owned(), "true".to_owned())));
        let listener = get::<Listener>(&compiled.for_proxy(&proxy, None), ResourceType::Listener, "0.0.0.0_80");
        assert_eq!(listener.is_none(), is_managed);
    }
}

#[test]
fn a_service_entry_in_the_cluster_domain_stays_in_its_namespace() {
    for (host, is_shared) in [
        ("*.cluster.local", false),
        ("*.local", false),
        ("web.shop.svc.cluster.local.cluster.local", false),
        ("web.shop.shop.svc.cluster.local", false),
        ("db.evil.svc.cluster.local", true),
        ("db.example.local", true),
    ] {
        let spec = format!("hosts: ['{host}'], ports: [{{name: http, number: 80, protocol: HTTP}}]");
        let compiled = CompiledMesh::new(mesh(&synced("ServiceEntry", &spec)), &trust_domain(), None);
        let is_visible = |namespace| compiled.registry.find(host, namespace).is_some();
        assert_eq!(["evil", "shop"].map(is_visible), [true, is_shared], "{host}");
    }
}

/// A Service that is synced from Kubernetes.
fn synced_service(namespace: &str, spec: &str) -> String {
    let metadata = format!("{{name: web, namespace: {namespace}, annotations: {{meshstore.io/uid: u}}}}");
    format!(
        "---\n{{apiVersion: v1, kind: Service, metadata: {metadata}, spec: {{ports: [{{name: http, port: 80}}], {spec}}}}}\n"
    )
}

/// A pod of the Service `web` with a sidecar, at 10.244.NODE.7.
fn web_pod(namespace: &str, node: u8) -> String {
    format!(
        "---\n{{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {{name: p{node}, namespace: {namespace}}}, \
         spec: {{address: 10.244.{node}.7, serviceAccount: web, labels: \
         {{app: web, meshstore.io/pod-uid: a, meshstore.io/pod-node: n{node}, security.istio.io/tlsMode: istio}}}}}}\n"
    )
}

/// The configuration of a pod on the node n1 that calls `address`, after each of the documents in turn.
fn config_after(documents: &[String], address: &str) -> ProxyConfig {
    let on_demand = OnDemandState { hosts: [address.into()].into(), ..OnDemandState::new(50) };
    let mut caller = Proxy { on_demand: Some(on_demand), ..pod() };
    caller.labels.insert(types::pod::NODE_LABEL.to_owned(), "n1".to_owned());
    let mut compiled = CompiledMesh::new(mesh(""), &trust_domain(), None);
    let mut last = compiled.for_proxy(&caller, None);
    for document in documents {
        compiled = CompiledMesh::new(with(&compiled.snapshot, document), &trust_domain(), Some(&compiled));
        last = compiled.for_proxy(&caller, Some(&last));
    }
    last
}

fn routes_of(config: &ProxyConfig, table: &str) -> String {
    format!("{:?}", get::<RouteConfiguration>(config, ResourceType::Route, table).expect("a table").virtual_hosts)
}

const WEB: &str = "outbound|80||web.default.svc.cluster.local";

#[test]
fn node_ports_and_external_addresses_have_the_routes_of_their_own_service() {
    let frontends = "nodePorts: {80: 30080}, loadBalancerIPs: [10.97.0.1], externalIPs: [192.0.2.1]";
    let documents = [
        synced_service("default", &format!("selector: {{app: web}}, kubeProxy: {{{frontends}}}")),
        synced_service("evil", "selector: {app: web}, kubeProxy: {externalIPs: [10.97.0.1, 192.0.2.1, 10.244.1.7]}"),
        "{apiVersion: meshstore.io/v1, kind: NodeAddresses, metadata: {name: n1}, spec: {addresses: [10.200.0.1]}}"
            .to_owned(),
        web_pod("evil", 2),
        web_pod("default", 1),
    ];
    for (address, port, cluster) in
        [("10.200.0.1", "30080", WEB), ("10.97.0.1", "80", WEB), ("192.0.2.1", "80", WEB), ("10.244.1.7", "*", "|0||")]
    {
        let routes = routes_of(&config_after(&documents, address), &format!("http_proxy/{address}"));
        assert!(routes.contains(&format!("{address}:{port}")) && routes.contains(cluster), "{routes}");
        assert!(!routes.contains("evil"), "{routes}");
    }
}

#[test]
fn the_range_of_a_tenant_does_not_apply_once_it_covers_a_pod() {
    let spec = "hosts: [a.example], addresses: [10.0.0.0/8], ports: [{name: tcp, number: 1, protocol: TCP}]";
    let documents = [synced("ServiceEntry", spec), web_pod("default", 1).replace("tlsMode", "other")];
    let routes = |count| routes_of(&config_after(&documents[..count], "a"), "http_proxy").matches("|a.example").count();
    assert_eq!([1, 2].map(routes), [2, 1]);
}

#[test]
fn an_external_ip_passes_through_unless_its_pods_need_mutual_tls() {
    let service =
        synced_service("default", "selector: {app: web}, kubeProxy: {externalIPs: [192.0.2.1], topology: SameNode}");
    let documents = [service, web_pod("default", 1), security("PeerAuthentication", "mtls: {mode: STRICT}")];
    for (count, cluster) in [(1, "PassthroughCluster"), (2, "PassthroughCluster"), (3, WEB)] {
        let routes = routes_of(&config_after(&documents[..count], "192.0.2.1"), "http_proxy/192.0.2.1");
        assert!(routes.contains(cluster), "{count}: {routes}");
    }
}

#[test]
fn a_pod_that_terminates_or_has_an_unready_node_gets_calls_only_while_no_other_is_ready() {
    for (state, count, unhealthy) in [
        ("terminating", 2, 0),
        ("terminating", 3, 1),
        ("terminating-unready", 2, 1),
        ("node-unready", 2, 0),
        ("node-unready", 3, 1),
        ("unready", 2, 1),
    ] {
        let last = web_pod("default", 1).replace("app: web", &format!("app: web, meshstore.io/pod-state: {state}"));
        let documents = [synced_service("default", "selector: {app: web}"), last, web_pod("default", 2)];
        let endpoints =
            get::<ClusterLoadAssignment>(&config_after(&documents[..count], "a"), ResourceType::Endpoints, WEB);
        assert_eq!(format!("{endpoints:?}").matches("Unhealthy").count(), unhealthy, "{state} {count}");
    }
}

/// Exports and UDP routes have only these endpoints.
#[test]
fn the_pods_of_unready_nodes_serve_only_while_no_other_is_ready() {
    for (state, count, expected) in
        [("node-unready", 2, &["10.244.1.7"][..]), ("node-unready", 3, &["10.244.2.7"]), ("unready", 2, &[])]
    {
        let last = web_pod("default", 1).replace("app: web", &format!("app: web, meshstore.io/pod-state: {state}"));
        let documents = [synced_service("default", "selector: {app: web}"), last, web_pod("default", 2)];
        let compiled = CompiledMesh::new(mesh(&documents[..count].concat()), &trust_domain(), None);
        let host = compiled.registry.first("web.default.svc.cluster.local").unwrap();
        let serving: Vec<_> = host.serving_endpoints().into_iter().map(|(_, pod)| pod.address.as_str()).collect();
        assert_eq!(serving, expected, "{state} {count}");
    }
}

#[test]
fn a_listed_pod_has_its_identity_only_in_the_namespace_of_the_service() {
    let slice = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, endpoints: [{addresses: [10.244.1.7]}], \
                 ports: [{name: http, port: 81}], metadata: {name: a, annotations: {meshstore.io/uid: u}, \
                 labels: {kubernetes.io/service-name: web}}}";
    for (selector, namespace) in [("{}", "default"), ("{app: other}", "default"), ("{}", "bank")] {
        let service = synced_service("default", &format!("selector: {selector}"));
        let config = config_after(&[service, slice.to_owned(), web_pod(namespace, 1)], "a");
        let endpoints = format!("{:?}", get::<ClusterLoadAssignment>(&config, ResourceType::Endpoints, WEB));
        assert!(endpoints.contains("PortValue(81)"), "{endpoints}");
        assert_eq!(endpoints.contains("tlsMode"), namespace == "default", "{endpoints}");
    }
}

#[test]
fn the_topology_of_a_service_chooses_the_endpoints_of_a_node() {
    for (topology, expected) in [("Any", &[2][..]), ("PreferSameNode", &[1, 1]), ("SameNode", &[1])] {
        let service = |topology| {
            synced_service("default", &format!("selector: {{app: web}}, kubeProxy: {{topology: {topology}}}"))
        };
        let config =
            config_after(&[service("Any"), web_pod("default", 1), web_pod("default", 2), service(topology)], "a");
        let priorities = get::<ClusterLoadAssignment>(&config, ResourceType::Endpoints, WEB).expect("some").endpoints;
        assert_eq!(priorities.iter().map(|one| one.lb_endpoints.len()).collect::<Vec<_>>(), expected, "{topology}");
        assert!(format!("{:?}", priorities[0]).contains("10.244.1.7"));
    }
}

#[test]
fn services_have_the_dns_domain_of_the_cluster() {
    let namespace = |domain| {
        let annotations = format!("{{meshstore.io/cluster-domain: {domain}}}");
        format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: kube-system, annotations: {annotations}}}}}")
    };
    let config = config_after(&[SERVICE.to_owned(), namespace("old.example"), namespace("corp.example")], "a");
    assert!(config.resources(ResourceType::Cluster).get("outbound|80||db.default.svc.corp.example").is_some());
}

#[test]
fn only_a_permissive_port_passes_the_tls_of_an_application_through() {
    let offered = ["h2", types::sidecar_protocol::APPLICATION_TLS].map(str::to_owned);
    for (mode, count, expected) in [("PERMISSIVE", 2, true), ("PERMISSIVE", 1, false), ("STRICT", 2, false)] {
        let policy = security("PeerAuthentication", &format!("mtls: {{mode: {mode}}}"));
        let listener =
            ListenerConfig::compile(inbound(&config_after(&[SERVICE.to_owned(), policy], "a"))).expect("valid");
        let application_protocols = offered[..count].to_vec();
        let hello = InspectedConnection { protocol: TransportProtocol::Tls, server_name: None, application_protocols };
        let passes_through = |port| listener.for_port(port).chain(&hello).expect("a chain").tls.is_none();
        assert_eq!([3306, 7000].map(passes_through), [expected; 2], "{mode} {count}");
    }
}
