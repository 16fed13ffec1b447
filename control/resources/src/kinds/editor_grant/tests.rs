use types::ClusterDomain;

use super::{EditorGrant, EditorScope};
use crate::{Documents, SourceText};

/// The fields for which the editor of `shop` may not write this resource.
fn rejected_fields(kind: &str, spec: &str) -> Vec<String> {
    let (namespace, kind) = kind.split_once('/').unwrap_or(("shop", kind));
    let group = match kind {
        "Service" => "v1",
        "Ingress" => "networking.k8s.io/v1",
        "BackendTLSPolicy" | "HTTPRoute" | "TCPRoute" | "ListenerSet" => "gateway.networking.k8s.io/v1",
        "AuthorizationPolicy" => "security.istio.io/v1",
        "Objective" | "EditorGrant" | "HealthCheck" | "TelemetryBackend" => "meshstore.io/v1",
        _ => "networking.istio.io/v1",
    };
    let text = format!("{{apiVersion: {group}, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}");
    let documents = Documents::parse(&[SourceText { name: "a.yaml".into(), text }], namespace);
    assert_eq!(documents.errors, [], "{spec}");
    let grant = EditorGrant { hostnames: vec!["*.shop.example.com".to_owned()], ..EditorGrant::default() };
    let scope = EditorScope::new([("shop", &grant)].into_iter(), &ClusterDomain::default());
    scope.check(&documents.parsed[0].resource).into_iter().map(|error| error.field).collect()
}

#[test]
fn an_editor_manages_its_own_services() {
    for (kind, spec) in [
        ("Service", "{selector: {app: web}, ports: [{port: 80}]}"),
        ("AuthorizationPolicy", "{}"),
        ("BackendTLSPolicy", "{validation: {hostname: web.shop.svc.cluster.local}}"),
        ("VirtualService", "{hosts: [web], http: [{route: [{destination: {host: web, subset: v2}}]}]}"),
        (
            "VirtualService",
            "{hosts: [a.shop.example.com], gateways: [edge/public], http: [{route: [{destination: {host: web}}]}]}",
        ),
        (
            "VirtualService",
            "{hosts: [pay.bank.svc.cluster.local], exportTo: [.], http: [{route: [{destination: {host: web}}]}]}",
        ),
        ("DestinationRule", "{host: web, trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}}"),
        ("DestinationRule", "{host: web, trafficPolicy: {loadBalancer: {consistentHash: {maglev: {}}}}}"),
        ("Sidecar", "{egress: [{port: {number: 80, protocol: HTTP}, hosts: ['./*']}]}"),
        ("ServiceEntry", "{hosts: [bank.example.com], exportTo: [.]}"),
        ("HTTPRoute", "{parentRefs: [{name: own}], rules: [{backendRefs: [{name: pay, namespace: bank, port: 80}]}]}"),
        ("HTTPRoute", "{parentRefs: [{name: public, namespace: edge}], hostnames: [a.shop.example.com]}"),
        ("Objective", "{service: web}"),
    ] {
        assert_eq!(rejected_fields(kind, spec), [""; 0], "{kind} {spec}");
    }
}

#[test]
fn an_editor_hijacks_nothing_of_another_namespace() {
    for (kind, spec, field) in [
        ("bank/AuthorizationPolicy", "{}", "metadata.namespace"),
        ("istio-system/AuthorizationPolicy", "{}", "metadata.namespace"),
        ("EditorGrant", "{}", "kind"),
        ("BackendTLSPolicy", "{validation: {hostname: vault.corp}}", "spec.validation"),
        ("TelemetryBackend", "{}", "kind"),
        ("HealthCheck", "{host: web, tcp: {}}", "kind"),
        ("Gateway", "{selector: {istio: ingressgateway}}", "kind"),
        ("WorkloadEntry", "{address: 10.0.0.1}", "kind"),
        ("Service", "{clusterIP: 10.0.0.1}", "spec.clusterIP"),
        ("Service", "{type: ExternalName, externalName: pay.bank.svc.cluster.local}", "spec.type"),
        ("ServiceEntry", "{hosts: [bank.example.com]}", "spec.exportTo"),
        ("ServiceEntry", "{hosts: [bank.example.com], exportTo: [., bank]}", "spec.exportTo"),
        ("VirtualService", "{hosts: [pay.bank.svc.cluster.local]}", "spec.hosts[0]"),
        ("VirtualService", "{hosts: ['*.svc.cluster.local']}", "spec.hosts[0]"),
        ("VirtualService", "{hosts: [web.workshop.svc.cluster.local]}", "spec.hosts[0]"),
        ("VirtualService", "{hosts: ['*'], gateways: [edge/public]}", "spec.hosts[0]"),
        ("VirtualService", "{hosts: [a.shop.example.com], gateways: [edge/public], tcp: [{}]}", "spec.tcp"),
        ("DestinationRule", "{host: pay.bank.svc.cluster.local}", "spec.host"),
        ("ListenerSet", "{parentRef: {name: public, namespace: edge}}", "spec.parentRef"),
        ("TCPRoute", "{parentRefs: [{name: public, namespace: edge}]}", "spec.hostnames"),
        (
            "HTTPRoute",
            "{parentRefs: [{name: public, namespace: edge}], hostnames: [bank.example.com]}",
            "spec.hostnames[0]",
        ),
        ("HTTPRoute", "{parentRefs: [{name: public, namespace: edge}], hostnames: [intranet]}", "spec.hostnames[0]"),
        ("Ingress", "{rules: [{host: bank.example.com}]}", "spec.rules"),
        ("Ingress", "{rules: [{host: a.shop.example.com}], tls: [{hosts: [bank.example.com]}]}", "spec.rules"),
        ("Ingress", "{rules: [{}]}", "spec"),
        ("Objective", "{service: pay.bank.svc.cluster.local}", "spec.service"),
    ] {
        assert_eq!(rejected_fields(kind, spec), [field], "{kind} {spec}");
    }
}

#[test]
fn a_grant_warns_if_its_namespace_is_a_top_level_domain() {
    for (namespace, expected) in [("dev", 1), ("za", 1), ("internal", 1), ("db", 0), ("default", 0)] {
        let text = "{apiVersion: meshstore.io/v1, kind: EditorGrant, metadata: {name: ed}}".to_owned();
        let documents = Documents::parse(&[SourceText { name: "a.yaml".into(), text }], namespace);
        assert_eq!(documents.parsed[0].validate().map(|found| found.len()), [0, expected], "{namespace}");
    }
}
