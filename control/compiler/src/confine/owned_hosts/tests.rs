//! Which virtual hosts and filter chains protect a host. `control/explain/tests/tenants/` tests what requests get.

use filters::protobuf::unpack;
use prost::Message;
use proto::envoy::config::{
    listener::v3::Listener,
    route::v3::{RouteConfiguration, route::Action},
};
use resources::kinds::{gateway_api::GATEWAY_LABEL, ingress::CLASS_LABEL};

use crate::{
    CompiledMesh, Proxy, ProxyConfig, ResourceType, Snapshot,
    testing::{gateway, istio, labels, mesh, secret, trust_domain, warnings, with},
};

/// A resource that a user of the namespace has written in Kubernetes.
fn of_tenant(kind: &str, name: &str, spec: &str) -> String {
    istio(kind, name, spec).replacen("}, spec:", ", annotations: {meshstore.io/uid: u}}, spec:", 1)
}

/// A virtual service of a tenant that responds with this status.
fn responding(name: &str, gateway: &str, host: &str, status: u32) -> String {
    let spec = format!("gateways: [{gateway}], hosts: ['{host}'], http: [{{directResponse: {{status: {status}}}}}]");
    of_tenant("VirtualService", name, &spec)
}

fn compile(snapshot: Snapshot) -> ProxyConfig {
    // A proxy with the label of the Gateway API serves no Gateway of a tenant.
    let proxy = Proxy { labels: [].into(), ..gateway() };
    CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&proxy, None)
}

/// Each domain of a table with the statuses of its routes.
fn table(config: &ProxyConfig, name: &str) -> Vec<String> {
    let table: RouteConfiguration = unpack(&config.resources(ResourceType::Route).get(name).unwrap().body).unwrap();
    let describe = |host: proto::envoy::config::route::v3::VirtualHost| {
        let statuses = host.routes.iter().map(|route| match &route.action {
            Some(Action::DirectResponse(response)) => response.status,
            _ => 0,
        });
        format!("{} {:?}", host.domains[0], statuses.collect::<Vec<_>>())
    };
    table.virtual_hosts.into_iter().map(describe).collect()
}

/// Each server name of the port 443, with whether its connections go to a Service.
fn server_names(config: &ProxyConfig) -> Vec<(String, bool)> {
    let resource = config.resources(ResourceType::Listener).get("0.0.0.0_443").unwrap();
    let mut names = Vec::new();
    for chain in unpack::<Listener>(&resource.body).unwrap().filter_chains {
        let is_forwarded = String::from_utf8_lossy(&chain.encode_to_vec()).contains("outbound|");
        let own = chain.filter_chain_match.unwrap_or_default().server_names;
        names.extend(
            if own.is_empty() { vec!["*".to_owned()] } else { own }.into_iter().map(|name| (name, is_forwarded)),
        );
    }
    names.sort();
    names
}

#[test]
fn a_tenants_wildcard_gets_no_owned_host_on_any_port() {
    let https = "port: {name: a, number: 443, protocol: HTTPS}, tls: {mode: SIMPLE, credentialName: site";
    let of_bank = format!("servers: [{{{https}}}, hosts: [./bank.test]}}]");
    let of_shop = format!(
        "servers: [{{{https}, maxProtocolVersion: TLSV1_3}}, hosts: [./shop.test, '*']}}, \
         {{port: {{name: b, number: 80, protocol: HTTP}}, hosts: ['*']}}]"
    );
    let text = [
        secret("site", "*.test"),
        of_tenant("Gateway", "bank/a", &of_bank),
        responding("bank/a", "a", "bank.test", 200),
        of_tenant("Gateway", "shop/a", &of_shop),
        responding("shop/a", "a", "*", 201),
    ];
    let config = compile(mesh(&text.concat()));
    assert_eq!(table(&config, "https.443.shop.test"), ["bank.test [421]", "shop.test [201]", "* [201]"]);
    assert_eq!(table(&config, "http.80"), ["bank.test []", "* [201]"]);
    assert_eq!(table(&config, "https.443.bank.test"), ["bank.test [200]"]);
}

#[test]
fn a_tenants_gateway_beyond_the_quota_of_wildcards_opens_no_server() {
    let with_servers = |name: &str, hosts: std::ops::Range<usize>| {
        let server = |index| {
            let tls = "tls: {mode: SIMPLE, credentialName: site}";
            format!("{{port: {{name: a{index}, number: 443, protocol: HTTPS}}, {tls}, hosts: ['*.a{index}.test']}}")
        };
        of_tenant("Gateway", name, &format!("servers: [{}]", hosts.map(server).collect::<Vec<_>>().join(", ")))
    };
    let before = mesh(&(secret("site", "*.test") + &with_servers("shop/a", 0..63)));
    for (end, served) in [(64, 64), (65, 63)] {
        let more = with_servers("shop/b", 63..end);
        assert_eq!(server_names(&compile(with(&before, &more))).len(), served);
        assert_eq!(warnings(&before, &more).iter().any(|one| one.message.contains("quota")), served < end);
    }
}

#[test]
fn a_gateway_beyond_the_quota_of_hosts_adds_no_virtual_host() {
    let server = |hosts: &str| format!("servers: [{{port: {{number: 80, protocol: HTTP}}, hosts: [{hosts}]}}]");
    let before = istio("Gateway", "edge", &server("'*'")) + &responding("bank/a", "default/edge", "*", 200);
    for (count, virtual_hosts) in [(2, 3), (1_001, 1)] {
        let hosts: Vec<_> = (0..count).map(|index| format!("./a{index}.test")).collect();
        let text = before.clone() + &of_tenant("Gateway", "shop/a", &server(&hosts.join(", ")));
        assert_eq!(table(&compile(mesh(&text)), "http.80").len(), virtual_hosts);
    }
}

#[test]
fn a_host_keeps_the_routes_that_its_most_specific_entries_admit() {
    let servers = "servers: [{port: {name: a, number: 80, protocol: HTTP}, hosts: ['*']}, \
                   {port: {name: b, number: 81, protocol: HTTP}, \
                   hosts: ['bank/*.bank.test', shop/shop.bank.test, open.test]}]";
    let before = mesh(&(istio("Gateway", "edge", servers) + &responding("bank/a", "default/edge", "*.bank.test", 200)));
    let wildcard = with(&mesh(&istio("Gateway", "edge", servers)), &responding("shop/a", "default/edge", "*", 201));
    assert_eq!(table(&compile(wildcard), "http.80"), ["shop.bank.test [201]", "*.bank.test []", "* [201]"]);

    // An empty virtual host would take the requests from the owner's wildcard.
    let exact = responding("shop/a", "default/edge", "a.bank.test", 201);
    assert_eq!(table(&compile(with(&before, &exact)), "http.80"), ["shop.bank.test []", "*.bank.test [200]"]);
    assert!(warnings(&before, &exact).iter().any(|one| one.message.contains("belongs to another namespace")));
}

#[test]
fn a_tenants_gateway_takes_a_host_only_from_newer_routes_below_a_server_for_all_hosts() {
    let server = |host| format!("servers: [{{port: {{number: 80, protocol: HTTP}}, hosts: ['{host}']}}]");
    let edge = istio("Gateway", "edge", &server("*"));
    let claim = of_tenant("Gateway", "shop/a", &server("./bank.test"));
    let route = responding("bank/a", "default/edge", "bank.test", 200);
    assert_eq!(table(&compile(mesh(&[&*edge, &route, &claim].concat())), "http.80"), ["bank.test [200]"]);
    assert_eq!(table(&compile(mesh(&[&*edge, &claim, &route].concat())), "http.80"), ["* []"]);
}

#[test]
fn a_tenants_listener_set_takes_no_host_from_the_listener_of_another_tenant() {
    let of_api = |text: String| text.replace("networking.istio.io", "gateway.networking.k8s.io");
    let only_bank = "from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: bank}}";
    for (namespaces, hostnames, expected) in
        [(only_bank, "", "* [500]"), (only_bank, "a.test", "a.test [500]"), ("from: All", "a.test", "a.test [500]")]
    {
        let listener =
            format!("{{name: a, port: 80, protocol: HTTP, allowedRoutes: {{namespaces: {{{namespaces}}}}}}}");
        let spec = format!(
            "gatewayClassName: meshstore, allowedListeners: {{namespaces: {{from: All}}}}, listeners: [{listener}]"
        );
        let parent = "{name: edge, namespace: default}";
        let claim =
            format!("parentRef: {parent}, listeners: [{{name: a, port: 81, protocol: HTTP, hostname: a.test}}]");
        let text = [
            istio("Gateway", "edge", &spec),
            of_tenant(
                "HTTPRoute",
                "bank/a",
                &format!("parentRefs: [{parent}], hostnames: [{hostnames}], rules: [{{}}]"),
            ),
            of_tenant("ListenerSet", "shop/a", &claim),
        ];
        let proxy = Proxy { labels: labels(&[(GATEWAY_LABEL, "edge")]), ..gateway() };
        let config = CompiledMesh::new(mesh(&of_api(text.concat())), &trust_domain(), None).for_proxy(&proxy, None);
        assert_eq!(table(&config, "http.80")[0], expected, "{namespaces}");
    }
}

#[test]
fn the_owner_of_a_host_may_delegate_to_another_tenant() {
    let root = "gateways: [edge], hosts: [a.test], http: [{delegate: {name: a, namespace: shop}}]";
    let text = [
        istio("Gateway", "edge", "servers: [{port: {number: 80, protocol: HTTP}, hosts: [./a.test]}]"),
        istio("VirtualService", "a", root),
        of_tenant("VirtualService", "shop/a", "http: [{directResponse: {status: 201}}]"),
    ];
    assert_eq!(table(&compile(mesh(&text.concat())), "http.80"), ["a.test [201]"]);
}

#[test]
fn a_tenant_passes_no_tls_through_for_an_owned_host_or_below_a_login_with_authority() {
    let login = |domain: &str| {
        let oidc = format!("issuer: 'https://login.test', clientId: a, secretName: a, cookieDomain: {domain}");
        let spec = format!("targetRefs: [{{kind: VirtualService, name: a}}], oidc: {{{oidc}}}");
        of_tenant("RouteSettings", "bank/a", &spec).replace("networking.istio.io", "meshstore.io")
    };
    let servers = "servers: [{port: {name: a, number: 443, protocol: TLS}, tls: {mode: PASSTHROUGH}, hosts: ['*']}, \
                   {port: {name: b, number: 80, protocol: HTTP}, \
                   hosts: ['bank/*.corp.test', shop/shop.corp.test, shop/a.own.test]}]";
    let claimed = "servers: [{port: {number: 80, protocol: HTTP}, hosts: ['./*.own.test']}]";
    let routes = responding("bank/a", "default/edge, a", "wiki.corp.test", 200);
    let before = mesh(&[istio("Gateway", "edge", servers), of_tenant("Gateway", "bank/a", claimed), routes].concat());
    let passthrough = of_tenant(
        "VirtualService",
        "shop/a",
        "gateways: [default/edge], hosts: ['*.test'], \
         tls: [{match: [{sniHosts: ['*.test', shop.corp.test]}], \
         route: [{destination: {host: web, port: {number: 443}}}]}]",
    );
    // The bank has only claimed `*.own.test`, so its login there takes nothing from the older host of the shop.
    for (domain, is_passed) in [("own.test", true), ("corp.test", false)] {
        let before = with(&before, &login(domain));
        let names = server_names(&compile(with(&before, &passthrough)));
        let passed: Vec<_> = names.iter().filter(|(_, is_forwarded)| *is_forwarded).map(|(name, _)| name).collect();
        assert_eq!(passed, &["*.test", "a.own.test", "shop.corp.test"][..2 + usize::from(is_passed)], "{names:?}");
        assert!(names.contains(&("*.corp.test".to_owned(), false)));
        assert_eq!(warnings(&before, &passthrough).iter().any(|one| one.message.contains("cookie")), !is_passed);
    }
}

#[test]
fn a_wildcard_alias_gets_no_host_that_the_class_has_assigned() {
    let text = "
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: nginx, annotations: {meshstore.io/hosts: bank/bank.test}}
spec: {controller: meshstore.io/ingress-nginx}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: a
  namespace: shop
  annotations: {meshstore.io/uid: u, nginx.ingress.kubernetes.io/server-alias: '*.test'}
spec:
  ingressClassName: nginx
  rules:
  - host: shop.example
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}";
    let proxy = Proxy { labels: [(CLASS_LABEL.to_owned(), "nginx".to_owned())].into(), ..gateway() };
    let config = CompiledMesh::new(mesh(text), &trust_domain(), None).for_proxy(&proxy, None);
    let hosts = table(&config, "http.80");
    assert!(hosts.contains(&"bank.test []".to_owned()), "{hosts:?}");
}
