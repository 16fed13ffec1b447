//! Compiles configurations and checks the fields of the encoded resources.

mod clusterset;
mod istio_gateways;
mod istio_parity;
mod server_names;
mod store_service;

use std::net::Ipv4Addr;

use model::Client;
use prost::Message;
use proto::{
    envoy::{
        config::{
            cluster::v3::{Cluster, cluster::ClusterDiscoveryType},
            endpoint::v3::{ClusterLoadAssignment, lb_endpoint::HostIdentifier},
            listener::v3::Listener,
            route::v3::{Route, RouteConfiguration, route::Action},
        },
        extensions::transport_sockets::tls::v3::{UpstreamTlsContext, common_tls_context::ValidationContextType},
        r#type::matcher::v3::string_matcher::MatchPattern,
    },
    google::protobuf::Any,
};

use super::*;
use crate::{
    encode::wire,
    proxy::Inbound,
    testing::{BOOKINFO, gateway, labels, mesh, revision, secret, sidecar, trust_domain, with},
};

fn compiled(snapshot: Snapshot) -> CompiledMesh {
    CompiledMesh::new(snapshot, &trust_domain(), None)
}

fn bookinfo() -> CompiledMesh {
    compiled(mesh(BOOKINFO))
}

fn unpack<M: Message + Name + Default>(any: &Any) -> M {
    assert_eq!(any.type_url, M::type_url());
    M::decode(&any.value[..]).expect("what was encoded")
}

fn get<M: Message + Name + Default>(config: &ProxyConfig, resource_type: ResourceType, name: &str) -> M {
    let names: Vec<_> = config.resources(resource_type).iter().map(|resource| resource.name.clone()).collect();
    let resource = config.resources(resource_type).get(name).unwrap_or_else(|| panic!("{name} is not among {names:?}"));
    unpack(&resource.body)
}

fn cluster(config: &ProxyConfig, name: &str) -> Cluster {
    get(config, ResourceType::Cluster, name)
}

/// The routes of a domain, without that of CONNECT.
fn routes(config: &ProxyConfig, table: &str, domain: &str) -> Vec<Route> {
    let table: RouteConfiguration = get(config, ResourceType::Route, table);
    let host = table.virtual_hosts.into_iter().find(|host| host.domains.iter().any(|known| known == domain));
    let routes = host.unwrap_or_else(|| panic!("no domain {domain}")).routes;
    routes.into_iter().filter(|route| route.name != "tunnel").collect()
}

const REVIEWS: &str = "outbound|9080||reviews.default.svc.cluster.local";

#[test]
fn a_cluster_follows_its_destination_rule() {
    use proto::envoy::config::cluster::v3::cluster::{DiscoveryType, LbPolicy};
    let config = bookinfo().for_proxy(&sidecar("productpage"), None);
    let reviews = cluster(&config, REVIEWS);
    assert_eq!(reviews.lb_policy, i32::from(LbPolicy::Random));
    assert_eq!(reviews.cluster_discovery_type, Some(ClusterDiscoveryType::Type(DiscoveryType::Eds.into())));
    assert_eq!(reviews.eds_cluster_config.expect("EDS").service_name, REVIEWS);
    assert_eq!(reviews.connect_timeout.expect("set").seconds, 10);
    let limits = &reviews.circuit_breakers.expect("set").thresholds[0];
    let limit = |value: &Option<proto::google::protobuf::UInt32Value>| value.expect("set").value;
    assert_eq!((limit(&limits.max_connections), limit(&limits.max_pending_requests)), (7, 9));
    assert_eq!((limit(&limits.max_requests), limit(&limits.max_retries)), (u32::MAX, u32::MAX));
    let outliers = reviews.outlier_detection.expect("set");
    assert_eq!(limit(&outliers.consecutive_5xx), 3);
    assert_eq!(outliers.base_ejection_time.expect("set").seconds, 60);
    let v2 = cluster(&config, "outbound|9080|v2|reviews.default.svc.cluster.local");
    assert_eq!(v2.lb_policy, i32::from(LbPolicy::RoundRobin));
    assert_eq!(limit(&v2.circuit_breakers.expect("set").thresholds[0].max_connections), 7);
    let details = cluster(&config, "outbound|9080||details.default.svc.cluster.local");
    assert_eq!(details.lb_policy, i32::from(LbPolicy::LeastRequest));
    assert!(details.outlier_detection.is_none());
    let books = cluster(&config, "outbound|80||books.example.com");
    assert_eq!(books.cluster_discovery_type, Some(ClusterDiscoveryType::Type(DiscoveryType::StrictDns.into())));
    assert!(books.load_assignment.is_some());
}

#[test]
fn clients_use_mutual_tls_with_endpoints_that_support_it() {
    let config = bookinfo().for_proxy(&sidecar("productpage"), None);
    let reviews = cluster(&config, REVIEWS);
    let matches = &reviews.transport_socket_matches;
    assert_eq!(matches.iter().map(|one| &*one.name).collect::<Vec<_>>(), ["tlsMode-istio", "tlsMode-disabled"]);
    let socket = matches[0].transport_socket.clone().expect("set");
    let Some(proto::envoy::config::core::v3::transport_socket::ConfigType::TypedConfig(any)) = &socket.config_type
    else {
        panic!("{socket:?}")
    };
    let tls: UpstreamTlsContext = unpack(any);
    assert_eq!(tls.sni, "outbound_.9080_._.reviews.default.svc.cluster.local");
    let common = tls.common_tls_context.expect("set");
    assert_eq!(common.alpn_protocols, ["http/1.1"]);
    assert_eq!(common.tls_certificate_sds_secret_configs[0].name, "default");
    let Some(ValidationContextType::CombinedValidationContext(combined)) = common.validation_context_type else {
        panic!()
    };
    assert_eq!(combined.validation_context_sds_secret_config.expect("set").name, "ROOTCA");
    let names = combined.default_validation_context.expect("set").match_typed_subject_alt_names;
    let pattern = names[0].matcher.as_ref().and_then(|matcher| matcher.match_pattern.clone());
    let expected = "spiffe://cluster.local/ns/default/sa/bookinfo-reviews".to_owned();
    assert_eq!((names.len(), pattern), (1, Some(MatchPattern::Exact(expected))));
}

/// All ways by which a host gets the address of a workload with a proxy.
const SELECTED: &str = r"
apiVersion: v1
kind: Service
metadata: {name: paid}
spec: {selector: {app: paid}, ports: [{port: 80, name: http}]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: inside}
spec:
  hosts: [inside.example.com]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http}]
  workloadSelector: {labels: {app: paid}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: outside}
spec:
  hosts: [outside.example.com]
  location: MESH_EXTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http}]
  workloadSelector: {labels: {app: paid}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: listed}
spec:
  hosts: [listed.example.com]
  location: MESH_EXTERNAL
  resolution: DNS
  ports: [{number: 80, name: http}]
  endpoints:
  - {address: 10.0.0.7, serviceAccount: paid, labels: {security.istio.io/tlsMode: istio}}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: paid-1}
spec:
  address: 10.0.0.7
  labels: {app: paid, security.istio.io/tlsMode: istio}
  serviceAccount: paid
";

#[test]
fn auto_mtls_applies_to_a_workload_through_every_host() {
    let config = compiled(mesh(SELECTED)).for_proxy(&sidecar("client"), None);
    for host in ["paid.default.svc.cluster.local", "inside.example.com", "outside.example.com", "listed.example.com"] {
        let name = format!("outbound|80||{host}");
        let cluster = cluster(&config, &name);
        let endpoints = cluster.load_assignment.clone();
        let endpoints = endpoints.unwrap_or_else(|| get(&config, ResourceType::Endpoints, &name));
        let metadata = endpoints.endpoints[0].lb_endpoints[0].metadata.clone().expect("set").filter_metadata;
        let chosen = cluster.transport_socket_matches.iter().find(|one| {
            let wanted = &one.r#match.as_ref().expect("set").fields;
            wanted.iter().all(|(key, value)| metadata["envoy.transport_socket_match"].fields.get(key) == Some(value))
        });
        let socket = chosen.and_then(|one| one.transport_socket.as_ref()).map(Message::encode_to_vec);
        let socket = String::from_utf8_lossy(&socket.unwrap_or_default()).into_owned();
        assert!(socket.contains("spiffe://cluster.local/ns/default/sa/paid"), "{host}: {socket:?}");
    }
}

#[test]
fn cluster_local_in_a_spiffe_id_means_the_own_trust_domain() {
    let rule = r"
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: books}
spec:
  host: books.example.com
  trafficPolicy:
    tls:
      mode: ISTIO_MUTUAL
      subjectAltNames: [spiffe://cluster.local/ns/default/sa/books, spiffe://other/books]
";
    let own = TrustDomain::parse("mesh-1").expect("valid");
    let config = CompiledMesh::new(mesh(&format!("{BOOKINFO}\n---{rule}")), &own, None);
    let books = cluster(&config.for_proxy(&sidecar("productpage"), None), "outbound|80||books.example.com");
    let socket = books.transport_socket.expect("mutual TLS").encode_to_vec();
    let socket = String::from_utf8_lossy(&socket);
    assert!(
        socket.contains("spiffe://mesh-1/ns/default/sa/books") && socket.contains("spiffe://other/books"),
        "{socket}"
    );
}

#[test]
fn endpoints_carry_locality_weight_and_workload() {
    let config = bookinfo().for_proxy(&sidecar("productpage"), None);
    let all: ClusterLoadAssignment = get(&config, ResourceType::Endpoints, REVIEWS);
    let groups: Vec<_> = all
        .endpoints
        .iter()
        .map(|group| (&*group.locality.as_ref().expect("set").region, group.load_balancing_weight.expect("set").value))
        .collect();
    assert_eq!(groups, [("", 3), ("eu", 1)]);
    let Some(HostIdentifier::Endpoint(endpoint)) = &all.endpoints[1].lb_endpoints[0].host_identifier else { panic!() };
    assert_eq!(endpoint.address, Some(wire::socket("127.0.0.1", 19081)));
    let metadata = &all.endpoints[1].lb_endpoints[0].metadata.as_ref().expect("set").filter_metadata;
    assert_eq!(metadata["envoy.transport_socket_match"].fields["tlsMode"], wire::string_value("istio"));
    assert_eq!(metadata["istio"].fields["workload"], wire::string_value("reviews-v1;default;reviews;v1;"));
    let v3: ClusterLoadAssignment =
        get(&config, ResourceType::Endpoints, "outbound|9080|v3|reviews.default.svc.cluster.local");
    assert!(v3.endpoints.is_empty());
}

#[test]
fn another_namespace_captures_neither_an_instance_name_nor_an_external_name() {
    let service = |namespace: &str, name: &str| {
        let metadata = format!("{{name: {name}, namespace: {namespace}}}");
        format!(
            "---\n{{apiVersion: v1, kind: Service, metadata: {metadata}, spec: {{ports: [{{name: http, port: 80}}]}}}}\n"
        )
    };
    let grant = |namespace: &str| {
        format!(
            "---\n{{apiVersion: meshstore.io/v1, kind: EditorGrant, metadata: {{name: ed, namespace: {namespace}}}}}\n"
        )
    };
    let has_domain = |config: &ProxyConfig, domain: &str| {
        let table: RouteConfiguration = get(config, ResourceType::Route, "http_proxy");
        table.virtual_hosts.iter().flat_map(|host| &host.domains).any(|known| known == domain)
    };
    let proxy = sidecar("web");
    for (change, namespace, name) in [(service("default", "db"), "db", "db-0.db"), (grant("dev"), "dev", "other.dev")] {
        let first = compiled(mesh(&[service("db", "db-0"), service("dev", "other"), grant("db")].concat()));
        let before = first.for_proxy(&proxy, None);
        let second = CompiledMesh::new(with(&first.snapshot, &change), &trust_domain(), Some(&first));
        let after = second.for_proxy(&proxy, Some(&before));
        let within = second.for_proxy(&Proxy { namespace: namespace.to_owned(), ..sidecar("web") }, None);
        for domain in [name.to_owned(), format!("{name}:80"), format!("{name}:*")] {
            assert_eq!(
                [&before, &after, &within].map(|config| has_domain(config, &domain)),
                [true, false, true],
                "{domain}"
            );
        }
        assert!(has_domain(&after, &format!("{name}.svc")), "{name}");
    }
}

#[test]
fn unknown_hosts_pass_through_unless_a_sidecar_forbids_it() {
    let text = "\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: wild}
spec: {hosts: [\"*.example.com\"], http: [{match: [{uri: {prefix: /a}}], redirect: {uri: /}}]}
";
    let strict = "---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default}
spec: {outboundTrafficPolicy: {mode: REGISTRY_ONLY}}
";
    let names = |text: &str| {
        let config = compiled(mesh(text)).for_proxy(&sidecar("productpage"), None);
        routes(&config, "http_proxy", "*").iter().map(|route| route.name.clone()).collect::<Vec<_>>()
    };
    // First the wildcard host with any port, then the names of Services that do not exist.
    assert_eq!(names(text), ["default", "no_route", "block_all", "block_all", "allow_any", "allow_any"]);
    assert_eq!(names(&format!("{text}{strict}")), ["default", "no_route", "block_all", "block_all"]);
}

#[test]
fn clients_use_plaintext_where_mutual_tls_is_disabled() {
    let policy = |spec: &str| {
        format!(
            "apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nmetadata: {{name: reviews}}\nspec: {{selector: {{matchLabels: {{app: reviews}}}}, {spec}}}\n"
        )
    };
    let first = bookinfo();
    let count = |compiled: &CompiledMesh| {
        let config = compiled.for_proxy(&sidecar("productpage"), None);
        let endpoints: ClusterLoadAssignment = get(&config, ResourceType::Endpoints, REVIEWS);
        let all = endpoints.endpoints.iter().flat_map(|group| &group.lb_endpoints);
        let metadata = all.filter_map(|endpoint| endpoint.metadata.as_ref());
        metadata.filter(|metadata| metadata.filter_metadata.contains_key("envoy.transport_socket_match")).count()
    };
    let change =
        |from: &CompiledMesh, text: &str| CompiledMesh::new(with(&from.snapshot, text), &trust_domain(), Some(from));
    let mtls_endpoints = |text: &str| {
        let changed = change(&first, text);
        count(&changed.converged().unwrap_or(changed))
    };
    let before = mtls_endpoints("");
    assert!(before > 0);
    assert_eq!(mtls_endpoints(&policy("mtls: {mode: DISABLE}")), 0);
    assert_eq!(mtls_endpoints(&policy("mtls: {mode: STRICT}")), before);

    // Between STRICT and DISABLE, clients continue with mutual TLS until all proxies have applied the policy.
    let strict = change(&first, &policy("mtls: {mode: STRICT}")).converged().expect("policies changed");
    let disabled = change(&strict, &policy("mtls: {mode: DISABLE}"));
    assert_eq!((count(&disabled), count(&disabled.converged().expect("policies changed"))), (before, 0));

    // A policy names the port of the workload. Its proxy listens on another one.
    let workload = "---\napiVersion: networking.istio.io/v1\nkind: WorkloadEntry\nmetadata: {name: reviews-v9}\nspec: {address: 127.0.0.9, ports: {http: 19089}, labels: {app: reviews, app-port.meshstore.io/http: \"9080\", security.istio.io/tlsMode: istio}}\n";
    let with_ports =
        |ports: &str| mtls_endpoints(&format!("{}{workload}", policy(&format!("portLevelMtls: {{{ports}}}"))));
    assert_eq!(with_ports("1: {mode: DISABLE}"), before + 1);
    assert_eq!(with_ports("9080: {mode: DISABLE}"), before);
    assert_eq!(with_ports("19089: {mode: DISABLE}"), before);
}

fn inbound(port: u16, app_port: u16, name: &str) -> Inbound {
    Inbound { name: name.to_owned(), protocol: String::new(), bind: Ipv4Addr::LOCALHOST.into(), port, app_port }
}

#[test]
fn inbound_listeners_follow_peer_authentication() {
    let bookinfo = bookinfo();
    let proxy = Proxy {
        inbound: vec![inbound(20001, 9080, "http"), inbound(20002, 27017, "tcp-db"), inbound(20003, 9999, "http")],
        ..sidecar("ratings")
    };
    let config = bookinfo.for_proxy(&proxy, None);
    let chains = |name: &str| {
        let listener: Listener = get(&config, ResourceType::Listener, name);
        let names: Vec<_> = listener.filter_chains.iter().map(|chain| chain.name.clone()).collect();
        (names, listener.listener_filters.len())
    };
    assert_eq!(chains("127.0.0.1_20001"), (vec!["tls".to_owned(), "plain".to_owned()], 1));
    assert_eq!(chains("127.0.0.1_20002"), (vec!["plain".to_owned()], 0));
    assert_eq!(chains("127.0.0.1_20003"), (vec!["tls".to_owned()], 0));
    let app = cluster(&config, "inbound|9080||");
    let services = &app.metadata.expect("set").filter_metadata["istio"].fields["services"];
    let expected = wire::fields([
        ("host", wire::string_value("ratings.default.svc.cluster.local")),
        ("name", wire::string_value("ratings")),
        ("namespace", wire::string_value("default")),
    ]);
    assert_eq!(*services, wire::list(vec![wire::structure(expected)]));
}

/// Two servers of one port with certificates of their own, and one whose certificate is missing.
const HTTPS: &str = "\
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 8443, name: shop, protocol: HTTPS}
    hosts: [shop.example]
    tls: {mode: MUTUAL, credentialName: shop}
  - port: {number: 8443, name: all, protocol: HTTPS}
    hosts: ['*', a.example]
    tls: {mode: SIMPLE, credentialName: common}
  - port: {number: 8443, name: missing, protocol: HTTPS}
    hosts: [missing.example]
    tls: {mode: SIMPLE, credentialName: missing}
  - port: {number: 8080, name: http, protocol: HTTP}
    hosts: ['*']
    tls: {httpsRedirect: true}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: all}
spec: {hosts: ['*'], gateways: [edge], http: [{redirect: {uri: /}}]}
---
";

#[test]
fn a_gateway_gets_the_certificates_that_it_names() {
    let text = format!("{HTTPS}{}---\n{}", secret("shop", "shop.example"), secret("common", "*"));
    let compiled = compiled(mesh(&text));
    let config = compiled.for_proxy(&gateway(), None);
    let listener: Listener = get(&config, ResourceType::Listener, "0.0.0.0_8443");
    let names: Vec<_> = listener
        .filter_chains
        .iter()
        .map(|chain| chain.filter_chain_match.clone().unwrap_or_default().server_names)
        .collect();
    assert_eq!(names, [vec!["shop.example".to_owned()], vec![], vec!["a.example".to_owned()]]);
    let secrets: Vec<_> = config.resources(ResourceType::Secret).iter().map(|secret| &*secret.name).collect();
    assert_eq!(secrets, ["kubernetes://common", "kubernetes://shop", "kubernetes://shop-cacert"]);

    // A connection without a client certificate does not reach the host that needs one.
    let table: RouteConfiguration = get(&config, ResourceType::Route, "https.8443.*");
    let direct_response = |domain: &str| {
        let host = table.virtual_hosts.iter().find(|host| host.domains == [domain]).expect("the host");
        match &host.routes[0].action {
            Some(Action::DirectResponse(direct_response)) => direct_response.status,
            _ => 0,
        }
    };
    assert_eq!([direct_response("*"), direct_response("a.example"), direct_response("shop.example")], [0, 0, 421]);
    let plain: RouteConfiguration = get(&config, ResourceType::Route, "http.8080");
    assert_eq!(plain.virtual_hosts[0].require_tls, 2);

    let others = [
        Proxy { namespace: "other".to_owned(), ..gateway() },
        Proxy { labels: labels(&[("istio", "other")]), ..gateway() },
        Proxy { node_type: NodeType::Sidecar, ..gateway() },
    ];
    for other in others {
        assert_eq!(compiled.for_proxy(&other, None).resources(ResourceType::Secret).iter().count(), 0, "{other:?}");
    }
}

#[test]
fn equal_meshes_give_equal_bytes() {
    let bytes = |config: &ProxyConfig| {
        let all = ResourceType::all()
            .flat_map(|resource_type| config.resources(resource_type).iter().map(|one| one.body.clone()));
        all.collect::<Vec<_>>()
    };
    let proxy = Proxy { inbound: vec![inbound(1, 9080, "http")], ..sidecar("reviews") };
    let first = bytes(&bookinfo().for_proxy(&proxy, None));
    for _ in 0..5 {
        assert_eq!(bytes(&bookinfo().for_proxy(&proxy, None)), first);
    }
}

#[test]
fn a_change_replaces_only_what_depends_on_it() {
    let first = bookinfo();
    let proxy = sidecar("productpage");
    let before = first.for_proxy(&proxy, None);
    let same = |resource_type: ResourceType, after: &ProxyConfig| {
        is_same(before.resources(resource_type), after.resources(resource_type))
    };

    let flip = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: reviews}\nspec: {hosts: [reviews], http: [{route: [{destination: {host: reviews, subset: v3}}]}]}\n";
    let second = CompiledMesh::new(with(&first.snapshot, flip), &trust_domain(), Some(&first));
    let after = second.for_proxy(&proxy, Some(&before));
    assert!(same(ResourceType::Cluster, &after) && same(ResourceType::Endpoints, &after));
    assert!(same(ResourceType::Listener, &after) && !same(ResourceType::Route, &after));

    let workload = "apiVersion: networking.istio.io/v1\nkind: WorkloadEntry\nmetadata: {name: reviews-v3}\nspec: {address: 127.0.0.1, ports: {http: 19084}, serviceAccount: bookinfo-reviews, labels: {app: reviews, version: v3, security.istio.io/tlsMode: istio}}\n";
    let third = CompiledMesh::new(with(&second.snapshot, workload), &trust_domain(), Some(&second));
    let before = after;
    let after = third.for_proxy(&proxy, Some(&before));
    let same = |kind, after: &ProxyConfig| is_same(before.resources(kind), after.resources(kind));
    assert!(
        same(ResourceType::Cluster, &after) && same(ResourceType::Route, &after),
        "its identity was expected already"
    );
    let endpoints =
        |config: &ProxyConfig, name: &str| config.resources(ResourceType::Endpoints).get(name).expect("known").clone();
    let changed: Vec<_> = before
        .resources(ResourceType::Endpoints)
        .iter()
        .filter(|old| !Arc::ptr_eq(old, &endpoints(&after, &old.name)))
        .map(|old| &*old.name)
        .collect();
    assert_eq!(changed, ["outbound|9080|v3|reviews.default.svc.cluster.local", REVIEWS]);

    // Written again with the same content, as when a proxy re-registers: nothing is sent.
    let again = CompiledMesh::new(with(&third.snapshot, workload), &trust_domain(), Some(&third));
    let unchanged = again.for_proxy(&proxy, Some(&after));
    assert!(
        ResourceType::all()
            .all(|resource_type| is_same(after.resources(resource_type), unchanged.resources(resource_type)))
    );
    assert!(again.revision() > third.revision());
}

#[test]
fn namespaces_see_what_is_exported_to_them() {
    let hidden = "apiVersion: networking.istio.io/v1\nkind: ServiceEntry\nmetadata: {name: own, namespace: other}\nspec: {hosts: [own.example.com], ports: [{number: 80, name: http}], resolution: DNS, exportTo: [.]}\n";
    let rule = "---\napiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {name: details, namespace: other}\nspec: {host: details.default.svc.cluster.local, trafficPolicy: {loadBalancer: {simple: RANDOM}}}\n";
    let compiled = compiled(with(&mesh(BOOKINFO), &format!("{hidden}{rule}")));
    let here = compiled.for_proxy(&sidecar("productpage"), None);
    let there = compiled.for_proxy(&Proxy { namespace: "other".to_owned(), ..sidecar("x") }, None);
    let own = "outbound|80||own.example.com";
    assert!(
        here.resources(ResourceType::Cluster).get(own).is_none()
            && there.resources(ResourceType::Cluster).get(own).is_some()
    );
    let details = "outbound|9080||details.default.svc.cluster.local";
    assert_ne!(cluster(&here, details).lb_policy, cluster(&there, details).lb_policy);
    assert!(Arc::ptr_eq(
        here.resources(ResourceType::Cluster).get(REVIEWS).expect("known"),
        there.resources(ResourceType::Cluster).get(REVIEWS).expect("known"),
    ));
    let table: RouteConfiguration = get(&there, ResourceType::Route, "http_proxy");
    let domains: Vec<_> = table.virtual_hosts.iter().flat_map(|host| &host.domains).collect();
    assert!(
        domains.iter().any(|domain| *domain == "details.default") && !domains.iter().any(|domain| *domain == "details")
    );
}

#[test]
fn a_node_is_parsed_as_istio_writes_it() {
    use proto::envoy::config::core::v3::Node;
    let number = |value: f64| proto::google::protobuf::Value {
        kind: Some(proto::google::protobuf::value::Kind::NumberValue(value)),
    };
    let listener = wire::fields([
        ("name", wire::string_value("http")),
        ("bind", wire::string_value("127.0.0.1")),
        ("port", number(20001.0)),
        ("app_port", wire::string_value("9080")),
    ]);
    let metadata = wire::fields([
        ("NAMESPACE", wire::string_value("default")),
        ("SERVICE_ACCOUNT", wire::string_value("reviews")),
        ("HTTP_PROXY_PORT", wire::string_value("15001")),
        ("LABELS", wire::structure(wire::fields([("app", wire::string_value("reviews"))]))),
        ("MESHSTORE_INBOUND", wire::list(vec![wire::structure(listener)])),
    ]);
    let node = |id: &str| Node { id: id.to_owned(), metadata: Some(metadata.clone()), ..Default::default() };
    let proxy = Proxy::of_node(&node("sidecar~127.0.0.1~a.default~x")).expect("valid");
    assert_eq!((proxy.http_proxy_port, &proxy.inbound[..]), (Some(15001), &[inbound(20001, 9080, "http")][..]));
    assert_eq!(proxy.labels, labels(&[("app", "reviews")]));
    assert!(Proxy::of_node(&node("waypoint~127.0.0.1~a.default~x")).is_err());
    assert!(Proxy::of_node(&Node { id: "sidecar~".to_owned(), ..Default::default() }).is_err());
    assert_eq!(bookinfo().revision(), revision(bookinfo().revision().get()));
}

/// Hosts with every kind of DNS resolution, and with TCP keep-alive.
const DNS_ENTRIES: &str = "
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: named}
spec: {hosts: [named.example.com], ports: [{number: 80, name: http}], resolution: DNS}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: pooled}
spec:
  hosts: [pooled.example.com]
  ports: [{number: 443, name: tcp}]
  resolution: DNS
  endpoints:
  - {address: a.example.com, weight: 3, labels: {zone: a}}
  - {address: b.example.com, labels: {zone: b}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: turning}
spec: {hosts: [turning.example.com], ports: [{number: 80, name: http}], resolution: DNS_ROUND_ROBIN, endpoints: [{address: c.example.com}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: turning}
spec:
  host: turning.example.com
  trafficPolicy: {connectionPool: {tcp: {tcpKeepalive: {probes: 3, time: 60s, interval: 5s}}}}
  subsets: [{name: none, labels: {zone: nowhere}}]
";

/// The clusters of [`DNS_ENTRIES`], length-delimited. The proxy's tests read this file, too.
const DNS_CLUSTERS_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/dns-clusters.binpb");

#[test]
fn hosts_of_service_entries_are_resolved_by_dns() {
    use proto::envoy::config::cluster::v3::cluster::DiscoveryType;
    let config = compiled(mesh(DNS_ENTRIES)).for_proxy(&sidecar("productpage"), None);
    let clusters: Vec<_> = [
        ("outbound|80||named.example.com", DiscoveryType::StrictDns, 1),
        ("outbound|443||pooled.example.com", DiscoveryType::StrictDns, 2),
        ("outbound|80||turning.example.com", DiscoveryType::LogicalDns, 1),
        ("outbound|80|none|turning.example.com", DiscoveryType::StrictDns, 0),
    ]
    .map(|(name, kind, endpoints)| {
        let cluster = cluster(&config, name);
        assert_eq!(cluster.cluster_discovery_type, Some(ClusterDiscoveryType::Type(kind.into())), "{name}");
        let groups = &cluster.load_assignment.as_ref().expect("set").endpoints;
        assert_eq!(groups.iter().map(|group| group.lb_endpoints.len()).sum::<usize>(), endpoints, "{name}");
        cluster
    })
    .into();
    let keepalive = clusters[2].upstream_connection_options.as_ref().and_then(|options| options.tcp_keepalive);
    assert_eq!(keepalive.expect("set").keepalive_time.expect("set").value, 60);

    if std::env::var_os("UPDATE_TESTDATA").is_some() {
        let bytes: Vec<u8> = clusters.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
        std::fs::write(DNS_CLUSTERS_FILE, bytes).expect("written");
    }
    let stored = std::fs::read(DNS_CLUSTERS_FILE).expect("readable");
    let mut rest = &stored[..];
    for cluster in clusters {
        let known = Cluster::decode_length_delimited(&mut rest).expect("a cluster");
        assert_eq!(known, cluster, "run again with UPDATE_TESTDATA=1");
    }
}

fn is_same(before: &Resources, after: &Resources) -> bool {
    after.changed_since(before).is_empty()
}

#[test]
fn the_cluster_domain_is_a_setting_that_renames_all_services() {
    let settings = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, \
                    data: {mesh: 'clusterDomain: corp.example'}}";
    let before = CompiledMesh::new(mesh(&BOOKINFO.replace(".default.svc.cluster.local", "")), &trust_domain(), None);
    let proxies = [sidecar("productpage"), gateway()].map(|proxy| (before.for_proxy(&proxy, None), proxy));
    let after = CompiledMesh::new(with(&before.snapshot, settings), &trust_domain(), Some(&before));
    for (last, proxy) in proxies {
        let config = after.for_proxy(&proxy, Some(&last));
        assert!(
            config.resources(ResourceType::Cluster).get("outbound|9080|v1|reviews.default.svc.corp.example").is_some()
        );
        for resource in ResourceType::all().flat_map(|kind| config.resources(kind).iter()) {
            assert!(!String::from_utf8_lossy(&resource.body.value).contains("svc.cluster"), "{}", resource.name);
        }
    }
}

#[test]
fn an_instance_name_changes_the_cluster_of_our_sidecar_but_not_that_of_an_envoy() {
    let service =
        "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 1}]}}";
    let name =
        "{apiVersion: meshstore.io/v1, kind: InstanceName, metadata: {name: db-0.db}, spec: {address: 10.0.0.7}}";
    let proxies = [Client::BuiltIn, Client::Envoy].map(|client| Proxy { client, ..sidecar("client") });
    let before = compiled(mesh(service));
    let configs = proxies.each_ref().map(|proxy| before.for_proxy(proxy, None));
    let after = CompiledMesh::new(with(&before.snapshot, name), &trust_domain(), Some(&before));
    for (proxy, last) in proxies.iter().zip(&configs) {
        let [old, new] = [last, &after.for_proxy(proxy, Some(last))]
            .map(|config| cluster(config, "outbound|1||db.default.svc.cluster.local"));
        assert_eq!(old == new, proxy.client == Client::Envoy);
        let config = xds::ClusterConfig::compile(new).expect("supported");
        let expected = if proxy.client == Client::Envoy { "[] {}" } else { r#"["db-0"] {"db-0": 10.0.0.7}"# };
        assert_eq!(format!("{:?} {:?}", config.instance_names, config.instance_addresses), expected);
    }
}
