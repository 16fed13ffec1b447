//! Checks that a `Sidecar` scopes all that a proxy gets, and that proxies share what is equal.

use model::Client;
use types::names::ClusterName;

use super::*;
use crate::{
    compile::{outbound::http_proxy_routes, selection::HostSelection},
    mesh::{ServiceRegistry, sidecars::SidecarScope},
    testing::istio,
};

/// A scoped sidecar has every cluster that it refers to, and only hosts that it imports or refers to.
pub(super) fn assert_exact(compiled: &CompiledMesh, proxy: &Proxy, config: &ProxyConfig) {
    let proxy = &*complete_proxy(&compiled.snapshot, proxy);
    let scope = SidecarScope::of(&compiled.snapshot, &proxy.namespace, &proxy.labels);
    let Some(candidates) = scope.candidates(compiled).filter(|_| proxy.node_type == NodeType::Sidecar) else { return };
    let table = |selection| {
        let (table, _) = http_proxy_routes(compiled, proxy, &selection, None);
        table.virtual_hosts.iter().map(|host| host.resource.body.clone()).collect::<Vec<_>>()
    };
    assert_eq!(table(candidates.map(str::to_owned).collect()), table(HostSelection::All));

    let referring = contents(config).into_iter().filter(|((kind, _), _)| kind.stage() == Stage::Referring);
    let referring: String = referring.map(|(_, bytes)| String::from_utf8_lossy(bytes)).collect();
    for name in compiled.view(proxy, &Arc::new(HostSelection::All), None).clusters.keys() {
        let Some(ClusterName::Outbound { host, .. }) = ClusterName::parse(name) else { panic!("{name}") };
        let is_imported = |name: &str| {
            let [Some(own), Some(target)] = [ServiceRegistry::find, ServiceRegistry::resolve]
                .map(|find| find(&compiled.registry, name, &proxy.namespace))
            else {
                return false;
            };
            (name == host || target.name == host)
                && target.ports.iter().any(|port| scope.imports(own.namespace(), name, port.number))
        };
        if config.resources(ResourceType::Cluster).get(name).is_some() {
            let may_have = referring.contains(&format!("|{host}")) || compiled.registry.names().any(is_imported);
            assert!(may_have, "{name} is outside the scope of {proxy:?}");
        } else {
            assert!(!referring.contains(&**name), "{name} is missing");
            assert!(proxy.on_demand.is_some() || !is_imported(host), "{name} is imported");
            assert!(config.resources(ResourceType::Endpoints).get(name).is_none(), "{name}");
        }
    }
}

fn service(namespace: &str, name: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: {name}, namespace: {namespace}}}, spec: {{selector: {{app: {name}}}, ports: [{{name: http, port: 80}}]}}}}\n---\n"
    )
}

fn sidecar_in(namespace: &str) -> Proxy {
    let own = proxies().swap_remove(0);
    Proxy { namespace: namespace.to_owned(), tcp_outbound: Vec::new(), ..own }
}

#[test]
fn a_change_in_one_namespace_wakes_no_proxy_of_another() {
    let own_namespace = istio("Sidecar", "istio-system/all", "egress: [{hosts: ['./*']}]");
    let text = [service("x", "a"), service("y", "a"), service("y", "b"), own_namespace].concat();
    let mut compiled = CompiledMesh::new(mesh(&text), &trust_domain(), None);
    let proxies = [sidecar_in("x"), sidecar_in("y"), on_demand::calling(&sidecar_in("y"), 1)];
    let mut affected = AffectedProxies::default();
    affected.advance_to(&compiled);
    for (kind, spec) in [
        ("v1/Service", "ports: [{port: 80}]"),
        ("networking.istio.io/v1/WorkloadEntry", "address: 10.0.0.1, labels: {app: a}"),
        ("networking.istio.io/v1/VirtualService", "hosts: [a], http: [{route: [{destination: {host: a}}]}]"),
        ("networking.istio.io/v1/DestinationRule", "host: '*.x.svc.cluster.local'"),
        ("networking.istio.io/v1/WorkloadGroup", "template: {locality: eu}"),
        ("networking.istio.io/v1/Sidecar", "egress: [{hosts: ['./*']}]"),
        ("gateway.networking.k8s.io/v1/HTTPRoute", "parentRefs: [{group: '', kind: Service, name: a}]"),
        ("security.istio.io/v1/PeerAuthentication", "mtls: {mode: STRICT}"),
        ("security.istio.io/v1/AuthorizationPolicy", "rules: [{}]"),
        ("security.istio.io/v1/RequestAuthentication", ""),
        ("extensions.istio.io/v1alpha1/TrafficExtension", "lua: {inlineCode: 'function envoy_on_request() end'}"),
        ("telemetry.istio.io/v1/Telemetry", "accessLogging: [{providers: [{name: envoy}]}]"),
    ] {
        for (key, proxy) in (0..).zip(&proxies) {
            assert!(affected.insert(key, &compiled.for_proxy(proxy, None), &ReadSet::default()));
        }
        let outdated = compiled.for_proxy(&proxies[0], None);
        let snapshot = with(&compiled.snapshot, &resource(&(kind, "x/new", &[spec]), 0));
        compiled = CompiledMesh::new(snapshot, &trust_domain(), Some(&compiled));
        compiled = compiled.converged().unwrap_or(compiled);
        assert_eq!(affected.advance_to(&compiled), [0].into(), "{kind}");
        assert!(!affected.insert(0, &outdated, &ReadSet::default()), "{kind}");
    }
}

#[test]
fn equal_resources_are_shared_across_namespaces() {
    let compiled = CompiledMesh::new(mesh(&service("x", "a")), &trust_domain(), None);
    let [first, replica, other] = [("1", "y"), ("2", "y"), ("3", "z")].map(|(id, namespace)| {
        compiled.for_proxy(&Proxy { id: id.to_owned(), uses_vhds: true, ..sidecar_in(namespace) }, None)
    });
    assert!(Arc::ptr_eq(&first.proxy_scope.own, &replica.proxy_scope.own));
    for (resource_type, name) in [
        (ResourceType::Cluster, "outbound|80||a.x.svc.cluster.local"),
        (ResourceType::Endpoints, "outbound|80||a.x.svc.cluster.local"),
        (ResourceType::VirtualHost, "http_proxy/a.x.svc.cluster.local:80"),
    ] {
        let [left, right] = [&first, &other].map(|config| config.resources(resource_type).get(name).expect(name));
        assert!(Arc::ptr_eq(left, right), "{resource_type:?}");
    }
}

#[test]
fn a_scoped_envoy_has_the_clusters_of_all_external_authorizers() {
    let providers = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: \
        'extensionProviders: [{name: opa, envoyExtAuthzGrpc: {service: opa.x.svc.cluster.local, port: 80}}]'}}\n---\n";
    let text = [providers, &service("x", "opa"), &istio("Sidecar", "y/own", "egress: [{hosts: ['./*']}]")].concat();
    let compiled = CompiledMesh::new(mesh(&text), &trust_domain(), None);
    for client in [Client::BuiltIn, Client::Envoy] {
        let config = compiled.for_proxy(&Proxy { client, ..sidecar_in("y") }, None);
        assert_eq!(
            config.resources(ResourceType::Cluster).get("outbound|80||opa.x.svc.cluster.local").is_some(),
            client == Client::Envoy
        );
    }
}

#[test]
fn a_view_that_starts_from_that_of_another_namespace_has_only_its_own_hosts_and_rules() {
    let entry = |name, export_to| {
        let ports = "ports: [{number: 80, name: http, protocol: HTTP}]";
        istio(
            "ServiceEntry",
            name,
            &format!("hosts: [{name}.test], exportTo: ['{export_to}'], resolution: DNS, {ports}"),
        )
    };
    let rule = "host: public.test, exportTo: ['.'], trafficPolicy: {loadBalancer: {simple: RANDOM}}";
    let snapshot = mesh(&[entry("public", "*"), entry("private", "."), istio("DestinationRule", "a", rule)].concat());
    let proxies = [sidecar("a"), Proxy { namespace: "other".to_owned(), ..sidecar("a") }];
    let new = || CompiledMesh::new(snapshot.clone(), &trust_domain(), None);
    let view = |compiled: &CompiledMesh, proxy| compiled.view(proxy, &Arc::new(HostSelection::All), None);
    let bodies = |view: &ClusterView| view.clusters.values().map(|one| one.body.clone()).collect::<Vec<_>>();
    for (first, second) in [(&proxies[0], &proxies[1]), (&proxies[1], &proxies[0])] {
        let compiled = new();
        let [first, shared, alone] = [view(&compiled, first), view(&compiled, second), view(&new(), second)];
        assert!(bodies(&shared) == bodies(&alone) && bodies(&shared) != bodies(&first));
    }
}
