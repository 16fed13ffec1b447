//! What authors are told, and how the quota is shared. `control/explain/tests/tenants/` tests what requests get.

use resources::{Id, Kind, UID_ANNOTATION};

use crate::{
    CompiledMesh, Mesh, Proxy, ResourceType,
    testing::{istio, mesh, sidecar, trust_domain, warnings, with},
};

/// A resource that a user of the untrusted namespace `shop` has written.
fn of_tenant(kind: &str, name: &str, spec: &str) -> String {
    let api = match kind {
        "Service" => "v1",
        "RouteSettings" => "meshstore.io/v1",
        _ => "networking.istio.io/v1",
    };
    let metadata = format!("{{name: {name}, namespace: shop, annotations: {{{UID_ANNOTATION}: u}}}}");
    format!("---\n{{apiVersion: {api}, kind: {kind}, metadata: {metadata}, spec: {{{spec}}}}}\n")
}

#[test]
fn each_field_that_names_a_foreign_service_needs_a_grant_unless_only_own_callers_get_it() {
    let bank = "
{apiVersion: v1, kind: Service, metadata: {name: pay, namespace: bank}, spec: {ports: [{port: 80}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: part, namespace: bank}, spec: {http: [{route: [{destination: {host: pay}}]}]}}
";
    let grant = "
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: shop, namespace: bank}
spec: {from: [{group: networking.istio.io, kind: VirtualService, namespace: shop}], to: [{group: '', kind: Service}]}";
    let of_delegate = grant
        .replace("name: shop", "name: part")
        .replace("'', kind: Service", "networking.istio.io, kind: VirtualService");
    let before = with(&with(&mesh(bank), &of_delegate), &of_tenant("Service", "web", "ports: [{port: 80}]"));
    let pay = "{destination: {host: pay.bank.svc.cluster.local}}";
    for (routes, field) in [
        (format!("http: [{{route: [{pay}]}}]"), "spec.http[0].route[0].destination"),
        (
            format!("http: [{{route: [{{destination: {{host: web}}}}], mirrors: [{pay}]}}]"),
            "spec.http[0].mirrors[0].destination",
        ),
        (format!("tcp: [{{route: [{pay}]}}]"), "spec.tcp[0].route[0].destination"),
        ("http: [{delegate: {name: part, namespace: bank}}]".to_owned(), "spec.http[0]"),
    ] {
        let refused = |before, scope: &str| -> Vec<_> {
            let all = warnings(before, &of_tenant("VirtualService", "a", &format!("{scope}, {routes}"))).into_iter();
            all.filter(|warning| warning.message.contains("ReferenceGrant")).map(|warning| warning.field).collect()
        };
        let granted = with(&before, grant);
        assert_eq!(refused(&before, "hosts: [web]"), [field]);
        assert_eq!(refused(&granted, "hosts: [web]"), [""; 0]);
        assert_eq!(refused(&before, "hosts: [web], exportTo: [.]"), [""; 0]);
        assert_eq!(refused(&before, "hosts: [pay.bank.svc.cluster.local]"), [""; 0]);
    }
    // The grant does not let the tenant choose the client's address.
    let entry = "hosts: [pay.test], ports: [{number: 80, name: http, protocol: HTTP}], resolution: STATIC, endpoints: [{address: 10.0.0.1}]";
    let before = with(&before, &istio("ServiceEntry", "bank/pay", entry));
    let grant = &grant.replace("kind: Service}", "kind: Service}, {group: networking.istio.io, kind: ServiceEntry}");
    for (backend, is_refused) in
        [(pay, true), ("{destination: {host: pay.test}}", true), ("{destination: {host: web}}", false)]
    {
        let spec = format!(
            "hosts: [web], http: [{{headers: {{request: {{set: {{X-Forwarded-For: a}}}}}}, route: [{backend}]}}]"
        );
        let found = warnings(&with(&before, grant), &of_tenant("VirtualService", "a", &spec));
        assert_eq!(found.iter().any(|warning| warning.message.contains("x-forwarded-for")), is_refused, "{found:?}");
    }
}

#[test]
fn the_newest_routes_lose_their_share_and_no_protection_is_dropped_beside_a_served_route() {
    let route = |name, host: &str, regexes| {
        let matches = vec!["{uri: {regex: a}}"; regexes].join(", ");
        of_tenant(
            "VirtualService",
            name,
            &format!("hosts: [{host}], http: [{{match: [{matches}], route: [{{destination: {{host: web}}}}]}}]"),
        )
    };
    let password =
        of_tenant("RouteSettings", "c", "targetRefs: [{kind: VirtualService, name: c}], basicAuth: {secretName: a}");
    let trusted = "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {meshstore.io/trusted: 'true'}}}";
    let verdicts = |mesh: &Mesh| {
        let excesses = ["a", "b", "c", "d"].map(|name| mesh.quota.excess(&Id::new(Kind::VirtualService, "shop", name)));
        excesses
            .map(|excess| excess.map_or("served", |excess| if excess.is_dropped { "dropped" } else { "closed" }))
            .join(" ")
    };
    let all = [("a", "one"), ("b", "one"), ("c", "one"), ("d", "two")].map(|(name, host)| route(name, host, 200));
    let mut now = Mesh::new(mesh(""), None);
    for (change, expected) in [
        (all.concat(), "served closed dropped served"),
        (password, "closed closed dropped served"),
        (route("a", "one", 1), "served served closed served"),
        (trusted.to_owned(), "served served served served"),
    ] {
        now = Mesh::new(with(&now.snapshot, &change), Some(&now));
        assert_eq!(verdicts(&now), expected);
        assert_eq!(verdicts(&Mesh::new(now.snapshot.clone(), None)), expected);
    }
}

#[test]
fn a_costly_expression_of_kubernetes_is_reported_and_stays_at_its_own_proxies() {
    let before = mesh(&of_tenant("Service", "web", "ports: [{port: 80}]"));
    for (scope, is_reported) in [("", true), ("exportTo: [.],", false)] {
        let rule = "{match: [{uri: {regex: '/[ab]*a[ab]{20}'}}], route: [{destination: {host: web}}]}";
        let text = of_tenant("VirtualService", "a", &format!("{scope} hosts: [web], http: [{rule}]"));
        let costly = warnings(&before, &text).into_iter().find(|warning| warning.message.contains("too costly"));
        assert_eq!(costly.map(|warning| warning.field).as_deref(), is_reported.then_some("spec.http[0]"));
        let compiled = CompiledMesh::new(with(&before, &text), &trust_domain(), None);
        let has_expression = |namespace: &str| {
            let config = compiled.for_proxy(&Proxy { namespace: namespace.to_owned(), ..sidecar("a") }, None);
            let mut tables = config.resources(ResourceType::Route).iter();
            tables.any(|table| String::from_utf8_lossy(&table.body.value).contains("[ab]{20}"))
        };
        assert_eq!(["shop", "other"].map(has_expression), [true, false]);
    }
}

#[test]
fn a_namespace_without_steps_gets_no_further_expression_compiled() {
    let route = |name, regexes: Vec<String>| {
        let matches: Vec<_> = regexes.iter().map(|regex| format!("{{uri: {{regex: '{regex}'}}}}")).collect();
        let rule = format!("{{match: [{}], directResponse: {{status: 200}}}}", matches.join(", "));
        of_tenant("VirtualService", name, &format!("hosts: [{name}.test], http: [{rule}]"))
    };
    // Each of these is refused at once, and costs a million steps.
    let hog = |count| route("a", (0..count).map(|number| format!(r"(?i)[\W_]{number}")).collect());
    let is_closed = |mesh: &Mesh| mesh.quota.costly("shop").unwrap().keys().any(|route| route.names().1 == "b");
    let mut now = Mesh::new(mesh(""), None);
    for (change, expected) in [(hog(256) + &route("b", vec!["/b".to_owned()]), true), (hog(255), false)] {
        now = Mesh::new(with(&now.snapshot, &change), Some(&now));
        assert_eq!([&now, &Mesh::new(now.snapshot.clone(), None)].map(is_closed), [expected; 2]);
    }
}

#[test]
fn only_its_own_proxies_let_a_tenant_direct_their_identity() {
    let before = mesh(&of_tenant("Service", "web", "ports: [{port: 80}]"));
    let accepts = |namespace| format!("subjectAltNames: ['spiffe://cluster.local/ns/{namespace}/sa/web']");
    let rule = |tls: &str| of_tenant("DestinationRule", "a", &format!("host: web, trafficPolicy: {{tls: {{{tls}}}}}"));
    let entry = "hosts: [a.test], ports: [{number: 80, name: http, protocol: HTTP}], resolution: STATIC, endpoints: [{address: 1.1.1.1}]";
    let web = "web.shop.svc.cluster.local";
    for (text, host, is_refused) in [
        (rule(&format!("mode: ISTIO_MUTUAL, {}", accepts("shop"))), web, false),
        (rule(&format!("mode: ISTIO_MUTUAL, {}", accepts("bank"))), web, true),
        (rule("mode: MUTUAL, clientCertificate: /a, privateKey: /b"), web, true),
        (of_tenant("ServiceEntry", "a", &format!("{entry}, {}", accepts("bank"))), "a.test", true),
    ] {
        assert_eq!(
            warnings(&before, &text).iter().any(|one| one.message.contains("get no endpoints")),
            is_refused,
            "{text}"
        );
        let compiled = CompiledMesh::new(with(&before, &text), &trust_domain(), None);
        let has_endpoints = |namespace: &str| {
            let config = compiled.for_proxy(&Proxy { namespace: namespace.to_owned(), ..sidecar("a") }, None);
            config.resources(ResourceType::Endpoints).get(&format!("outbound|80||{host}")).is_some()
        };
        assert_eq!(["shop", "other"].map(has_endpoints), [true, !is_refused], "{text}");
    }
}

#[test]
fn a_login_spans_only_a_domain_whose_wildcard_its_namespace_owns() {
    let gateway = "
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge, namespace: edge}
spec:
  selector: {istio: edge}
  servers: [{port: {name: http, number: 80, protocol: HTTP}, hosts: ['shop/*.shop.test', '*.shared.test']}]
---
{apiVersion: v1, kind: Secret, metadata: {name: a, namespace: shop}, stringData: {cookie-secret: secret-of-the-cookies-with-32-bytes}}
";
    let route = "gateways: [edge/edge], hosts: [a.shop.test], http: [{directResponse: {status: 200}}]";
    for (domain, is_refused) in [("shop.test", false), ("shared.test", true), ("other.test", true)] {
        let oidc = format!("issuer: 'https://login.test', clientId: a, secretName: a, cookieDomain: {domain}");
        let settings = format!("targetRefs: [{{kind: VirtualService, name: a}}], oidc: {{{oidc}}}");
        let resources = of_tenant("VirtualService", "a", route) + &of_tenant("RouteSettings", "a", &settings);
        let found = warnings(&mesh(gateway), &resources);
        assert_eq!(found.iter().any(|warning| warning.message.contains("does not own")), is_refused, "{domain}");
    }
}

#[test]
fn a_tenant_does_not_choose_the_client_address_of_a_check_by_another_namespace() {
    let shared = "
{apiVersion: v1, kind: Service, metadata: {name: pay, namespace: bank}, spec: {ports: [{port: 80}]}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: nginx}, spec: {controller: meshstore.io/ingress-nginx}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: shop, namespace: bank}
spec: {from: [{group: networking.k8s.io, kind: Ingress, namespace: shop}], to: [{group: '', kind: Service}]}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: sent, namespace: shop}, data: {X-Forwarded-For: 6.6.6.6}}";
    let before = with(&mesh(shared), &of_tenant("Service", "web", "ports: [{port: 80}]"));
    for (service, is_refused) in [("pay.bank", true), ("web.shop", false)] {
        let ingress = format!(
            "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: a
  namespace: shop
  annotations:
    {UID_ANNOTATION}: u
    nginx.ingress.kubernetes.io/auth-url: http://{service}.svc.cluster.local/
    nginx.ingress.kubernetes.io/auth-proxy-set-headers: shop/sent
spec:
  ingressClassName: nginx
  rules:
  - host: shop.test
    http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}"
        );
        let found = warnings(&before, &ingress);
        assert_eq!(found.iter().any(|warning| warning.message.contains("x-forwarded-for")), is_refused, "{found:?}");
    }
}
