use std::net::SocketAddr;

use prost::{Message, Name};
use xds::{ConnectionInfo, InspectedConnection, ListenerConfig, TransportProtocol};

use super::*;
use crate::{
    compile::{ProxyConfig, ResourceType},
    proxy::OnDemandState,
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
fn a_policy_may_name_a_port_without_a_service() {
    let policy = security("AuthorizationPolicy", "action: DENY, rules: [{to: [{operation: {ports: ['7000']}}]}]");
    let listener = inbound(&CompiledMesh::new(mesh(&policy), &trust_domain(), None).for_proxy(&pod(), None));
    let listener = ListenerConfig::compile(listener).expect("valid");
    let verdict = |port| {
        let address = SocketAddr::from(([10, 244, 0, 7], port));
        let chain = listener.for_port(port).chain(&InspectedConnection::default()).expect("a chain for TCP");
        xds::evaluate_connection(chain, &ConnectionInfo::plaintext(address, address), xds::RecordedAttributes::All)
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

/// A resource of the Kubernetes namespace `evil`.
fn synced(kind: &str, spec: &str) -> String {
    let metadata = "{name: a, namespace: evil, annotations: {meshstore.io/uid: u}}";
    format!("---\n{{apiVersion: networking.istio.io/v1, kind: {kind}, metadata: {metadata}, spec: {{{spec}}}}}\n")
}

#[test]
fn only_a_trusted_namespace_can_hijack_the_traffic_of_another() {
    let own = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.96.0.9, ports: [{name: http, port: 80}]}}\n";
    let labels = "{meshstore.io/pod-uid: a, security.istio.io/tlsMode: istio}";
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
        "selector: {app: db}, servers: [{port: {number: 81, name: a, protocol: HTTP}, hosts: ['*']}]",
    );
    let compiled = CompiledMesh::new(mesh(&gateway), &trust_domain(), None);
    for is_managed in [false, true] {
        let mut proxy = Proxy { node_type: crate::NodeType::Gateway, ..sidecar("db") };
        proxy.labels.extend(is_managed.then(|| (types::pod::MANAGED_LABEL.to_owned(), "true".to_owned())));
        let listener = get::<Listener>(&compiled.for_proxy(&proxy, None), ResourceType::Listener, "0.0.0.0_81");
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
