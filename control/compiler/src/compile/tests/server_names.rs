//! Measures what a change sends to a built-in gateway whose TLS port has many hosts, each with a Secret of its own.

use crate::{
    CompiledMesh, Proxy, ResourceType,
    testing::{gateway, istio, mesh, secret, trust_domain, with},
};

/// What all hosts of one API have in common, and the resources of the host with a number.
type Api = (&'static str, fn(usize) -> String);

const ISTIO: Api = ("", |number| {
    let server = format!(
        "{{port: {{number: 443, name: https, protocol: HTTPS}}, hosts: [h{number}.test], \
          tls: {{mode: MUTUAL, credentialName: h{number}}}}}"
    );
    let routes = format!("hosts: [h{number}.test], gateways: [h{number}], http: [{{directResponse: {{status: 204}}}}]");
    istio("Gateway", &format!("h{number}"), &format!("servers: [{server}]"))
        + &istio("VirtualService", &format!("h{number}"), &routes)
});

const GATEWAY_API: Api = (
    "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: istio, \
      allowedListeners: {namespaces: {from: Same}}, listeners: [{name: http, port: 80, protocol: HTTP}]}}\n",
    |number| {
        let head = |kind| {
            format!("---\n{{apiVersion: gateway.networking.k8s.io/v1, kind: {kind}, metadata: {{name: h{number}}}")
        };
        format!(
            "{}, spec: {{parentRef: {{name: edge}}, listeners: [{{name: https, port: 443, protocol: HTTPS, \
             hostname: h{number}.test, tls: {{certificateRefs: [{{name: h{number}}}]}}}}]}}}}\n\
             {}, spec: {{parentRefs: [{{kind: ListenerSet, name: h{number}}}], rules: [{{}}]}}}}\n",
            head("ListenerSet"),
            head("HTTPRoute"),
        )
    },
);

const INGRESS: Api = (
    "{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: nginx, annotations: \
      {meshstore.io/gateway-namespace: default}}, spec: {controller: meshstore.io/ingress-nginx}}\n",
    |number| {
        format!(
            "---\n{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: h{number}}}, spec: {{\
             ingressClassName: nginx, tls: [{{hosts: [h{number}.test], secretName: h{number}}}], \
             rules: [{{host: h{number}.test, http: {{paths: [{{path: /, pathType: Prefix, \
             backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}}}]}}}}\n"
        )
    },
);

fn assert_a_change_costs_its_own_bytes(hosts: usize) {
    let mut proxy = Proxy { uses_vhds: true, shares_filters: true, ..gateway() };
    proxy.labels.insert(resources::kinds::ingress::CLASS_LABEL.to_owned(), "nginx".to_owned());
    let ranges: Vec<_> = (0..1_000).map(|number| format!("10.{}.{}.0/24", number / 256, number % 256)).collect();
    let rules = format!("action: DENY, rules: [{{from: [{{source: {{ipBlocks: {ranges:?}}}}}]}}]");
    let policy = istio("AuthorizationPolicy", "ranges", &rules).replace("networking.istio.io", "security.istio.io");
    for (common, routes) in [ISTIO, GATEWAY_API, INGRESS] {
        let host = |number| format!("---\n{}{}", secret(&format!("h{number}"), "a.test"), routes(number));
        let snapshot = mesh(&format!("{common}{}", (0..hosts).map(host).collect::<String>()));
        let mut compiled = CompiledMesh::new(snapshot, &trust_domain(), None);
        let mut config = compiled.for_proxy(&proxy, None);
        // The names of the listeners and server names that a change sends, and the bytes of all resources.
        let mut sent_by = |text: &str| {
            compiled = CompiledMesh::new(with(&compiled.snapshot, text), &trust_domain(), Some(&compiled));
            let next = compiled.for_proxy(&proxy, Some(&config));
            let before = std::mem::replace(&mut config, next);
            let changed = |one| config.resources(one).changed_since(before.resources(one));
            let sent = ResourceType::all().flat_map(|one| {
                let resources = config.resources(one);
                changed(one).into_iter().filter_map(|name| resources.get(&name))
            });
            let bytes: usize = sent.map(|one| one.name.len() + one.body.type_url.len() + one.body.value.len()).sum();
            (changed(ResourceType::Listener), bytes)
        };
        let (listeners, policy_bytes) = sent_by(&policy);
        assert!(listeners.contains(&"0.0.0.0_443".into()) && listeners.len() <= 2, "{listeners:?}");
        let (listeners, host_bytes) = sent_by(&host(hosts));
        assert_eq!(listeners, [format!("0.0.0.0_443/h{hosts}.test").into()]);
        println!("{hosts} hosts: the policy sends {policy_bytes} bytes, and a new host {host_bytes}");
        assert!(policy_bytes < 100_000 && host_bytes < 20_000);
    }
}

#[test]
fn a_change_costs_its_own_bytes() {
    assert_a_change_costs_its_own_bytes(20);
}

#[test]
fn a_change_costs_its_own_bytes_at_a_thousand_hosts() {
    assert_a_change_costs_its_own_bytes(1_000);
}
