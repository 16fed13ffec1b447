//! Checks that requests go where Istio sends them, and that a tenant of another namespace gains nothing by it.

use filters::{ConnectionInfo, RequestView};
use xds::RouteTable;

use super::*;
use crate::testing::istio;

const WEB: &str = "---\n{apiVersion: v1, kind: Service, metadata: {name: web}, \
                   spec: {ports: [{name: http, port: 80}, {name: http-admin, port: 9090}]}}\n";

/// The cluster or the status that a proxy chooses for `http://AUTHORITY/a`.
fn outcome(text: &str, proxy: &Proxy, authority: &str) -> String {
    let config = compiled(mesh(text)).for_proxy(proxy, None);
    let encoded = config.resources(ResourceType::Route).iter().next().expect("a route table");
    let table = RouteTable::compile(unpack(&encoded.body), None).expect("valid");
    let head = http::Request::get("/a").header("host", authority).body(()).expect("a request").into_parts().0.into();
    let address = (Ipv4Addr::LOCALHOST, 1).into();
    let connection = ConnectionInfo::plaintext(address, address);
    match table.route(&RequestView::new(&head, &connection)).map(|route| &route.action) {
        Some(xds::Action::Forward(forward)) => {
            forward.pick_cluster(None).1.cluster.replace(".default.svc.cluster.local", "")
        }
        Some(xds::Action::DirectResponse(response)) => response.status.as_str().to_owned(),
        Some(xds::Action::Redirect(redirect)) => redirect.status.as_str().to_owned(),
        None => "404".to_owned(),
    }
}

/// A virtual service that responds with `status` to what `matched` matches.
fn responding(name: &str, spec: &str, matched: &str, status: u16) -> String {
    istio(
        "VirtualService",
        name,
        &format!("{spec}, http: [{{match: [{matched}], directResponse: {{status: {status}}}}}]"),
    )
}

fn synced(document: &str) -> String {
    document.replace("metadata: {", &format!("metadata: {{annotations: {{{}: a}}, ", resources::UID_ANNOTATION))
}

fn grant(namespace: &str) -> String {
    format!("---\n{{apiVersion: meshstore.io/v1, kind: EditorGrant, metadata: {{name: ed, namespace: {namespace}}}}}\n")
}

#[test]
fn a_host_keeps_its_default_route_where_no_http_route_applies() {
    for (matched, authority, expected) in [
        ("{gateways: [edge]}", "web", "outbound|80||web"),
        ("{port: 9090}", "web", "outbound|80||web"),
        ("{port: 9090}", "web:9090", "201"),
        ("{sourceLabels: {app: other}}", "web", "outbound|80||web"),
        ("{sourceNamespace: other}", "web", "outbound|80||web"),
        ("{sourceNamespace: other}", "example.com", "PassthroughCluster"),
        ("{uri: {prefix: /b}}", "web", "404"),
        ("{uri: {prefix: /b}}", "example.com", "404"),
    ] {
        let text = WEB.to_owned() + &responding("a", "hosts: [web, example.com], gateways: [mesh, edge]", matched, 201);
        assert_eq!(outcome(&text, &sidecar("client"), authority), expected, "{matched} {authority}");
    }
    let both = [WEB, &responding("a", "hosts: [web]", "{port: 9090}", 201), &responding("b", "hosts: [web]", "", 202)];
    assert_eq!(["web:9090", "web"].map(|name| outcome(&both.concat(), &sidecar("client"), name)), ["201", "202"]);
}

#[test]
fn a_partial_name_routes_only_requests_with_that_authority() {
    let of = |name| responding(name, "hosts: [web.default]", "", 201);
    for (service, authority, expected) in [
        (of("a"), "web.default", "201"),
        (of("a"), "web.default:80", "201"),
        (of("a"), "web.default:9090", "outbound|9090||web"),
        (of("a"), "web", "outbound|80||web"),
        (of("other/a"), "web.default", "201"),
        (synced(&of("other/a")), "web.default", "outbound|80||web"),
        (of("other/a") + &grant("other"), "web.default", "outbound|80||web"),
        (responding("a", "hosts: [web.default.svc]", "{uri: {prefix: /b}}", 201), "web.default.svc", "404"),
    ] {
        assert_eq!(outcome(&(WEB.to_owned() + &service), &sidecar("client"), authority), expected, "{service}");
    }
}

#[test]
fn an_external_name_has_the_routes_of_its_target() {
    let alias = "---\n{apiVersion: v1, kind: Service, metadata: {name: alias}, \
                 spec: {type: ExternalName, externalName: web.default.svc.cluster.local}}\n";
    let text = [WEB, alias, &responding("a", "hosts: [alias]", "", 201), &responding("b", "hosts: [web]", "", 202)];
    assert_eq!(outcome(&text.concat(), &sidecar("client"), "alias"), "202");
    let warnings = crate::testing::warnings(&mesh(&text[..2].concat()), text[2]);
    assert!(warnings.iter().any(|warning| warning.message.contains("is an alias of")), "{warnings:?}");
}

#[test]
fn a_narrower_export_comes_first_at_a_gateway() {
    let edge = "selector: {istio: ingressgateway}, servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]";
    let of = |name, export_to, status| {
        let spec = format!("hosts: [a.com], gateways: [default/edge], exportTo: [{export_to}]");
        responding(name, &spec, "{uri: {prefix: /a}}", status)
    };
    for (newer, expected) in [
        (of("b", "'*'", 202), "201"),
        (of("other/b", "default", 202), "202"),
        (of("other/b", "default", 202) + &of("c", ".", 203), "203"),
        (synced(&of("other/b", "default", 202)), "201"),
        (of("other/b", "default", 202) + &grant("other"), "201"),
    ] {
        let text = istio("Gateway", "edge", edge) + &of("a", "", 201) + &newer;
        assert_eq!(outcome(&text, &gateway(), "a.com"), expected, "{newer}");
    }
}

#[test]
fn the_service_entries_of_a_namespace_are_merged() {
    let entry = |name, rest| istio("ServiceEntry", name, &format!("hosts: [a.com], resolution: STATIC, {rest}"));
    let first = compiled(mesh(&entry("a", "ports: [{number: 80, name: http}], endpoints: [{address: 10.0.0.1}]")));
    let listed = "ports: [{number: 80, name: http-b}], endpoints: [{address: 10.0.0.2, ports: {http-b: 8080}}]";
    let private = format!("{listed}, exportTo: [.]");
    let selecting = "ports: [{number: 80, name: http}], workloadSelector: {labels: {app: b}}";
    let workload = istio("WorkloadEntry", "b", "address: 10.0.0.3, labels: {app: b}");
    for (changes, expected) in [
        (vec![entry("b", listed)], "10.0.0.1:80 10.0.0.2:8080"),
        (vec![entry("b", "ports: [{number: 81, name: http}], endpoints: [{address: 10.0.0.2}]")], "10.0.0.1:80"),
        (vec![entry("b", selecting), workload.clone()], "10.0.0.1:80 10.0.0.3:80"),
        (vec![entry("b", selecting), entry("c", selecting), entry("c", &private), workload], "10.0.0.1:80 10.0.0.3:80"),
        (vec![entry("b", listed), entry("b", &private)], "10.0.0.1:80"),
        (vec![entry("other/b", listed)], "10.0.0.1:80"),
        (vec![synced(&entry("b", listed))], "10.0.0.1:80"),
    ] {
        let mut now = compiled(first.snapshot.clone());
        let mut config = now.for_proxy(&sidecar("client"), None);
        for change in &changes {
            now = CompiledMesh::new(with(&now.snapshot, change), &trust_domain(), Some(&now));
            config = now.for_proxy(&sidecar("client"), Some(&config));
        }
        let assignment = get(&config, ResourceType::Endpoints, "outbound|80||a.com");
        let endpoints = xds::endpoints(assignment).expect("valid");
        let addresses: Vec<_> = endpoints.iter().map(|endpoint| endpoint.address.to_string()).collect();
        assert_eq!(addresses.join(" "), expected, "{changes:?}");
    }
}

#[test]
fn a_certificate_may_be_for_the_host_or_the_sni() {
    for (settings, expected) in [
        ("", vec!["a.com"]),
        ("sni: b.com", vec!["a.com", "b.com"]),
        ("sni: b.com, subjectAltNames: [c.com]", vec!["c.com"]),
    ] {
        let entry = istio("ServiceEntry", "a", "hosts: [a.com], ports: [{number: 80, name: http}], resolution: DNS");
        let rule = format!("host: a.com, trafficPolicy: {{tls: {{mode: SIMPLE, {settings}}}}}");
        let config =
            compiled(mesh(&(entry + &istio("DestinationRule", "a", &rule)))).for_proxy(&sidecar("client"), None);
        let cluster = xds::ClusterConfig::compile(cluster(&config, "outbound|80||a.com")).expect("valid");
        let xds::Transport::Origination(tls) = cluster.transport else { panic!("{settings}") };
        assert_eq!(tls.names, expected);
    }
}
