//! Istio's Gateways at the pods of other namespaces.

use prost::Message;
use proto::envoy::config::listener::v3::Listener;
use resources::{Id, Kind};

use crate::{
    CompiledMesh, Conditions, Pod, Proxy,
    compile::ResourceType,
    testing::{gateway, istio, mesh, secret, trust_domain},
};

const TRUSTED: &str =
    "---\n{apiVersion: v1, kind: Namespace, metadata: {name: default, labels: {meshstore.io/trusted: 'true'}}}\n";

/// A Gateway from Kubernetes for the host `NAMESPACE.test`.
fn synced_gateway(namespace: &str) -> String {
    format!(
        "---\n{{apiVersion: networking.istio.io/v1, kind: Gateway, \
         metadata: {{name: a, namespace: {namespace}, annotations: {{meshstore.io/uid: u}}}}, \
         spec: {{selector: {{istio: edge}}, servers: [{{port: {{number: 443, name: a, protocol: HTTPS}}, \
         hosts: [{namespace}.test], tls: {{mode: SIMPLE, credentialName: site}}}}]}}}}\n"
    )
}

/// Adds a gateway's pod in `default`, with its own Secret and Gateway.
fn compile(documents: &str) -> CompiledMesh {
    let entry = "address: 10.0.0.1, serviceAccount: edge, \
                 labels: {istio: edge, meshstore.io/pod-uid: a, security.istio.io/tlsMode: disabled}";
    let own = [secret("site", "*.test"), istio("WorkloadEntry", "edge", entry), synced_gateway("default")];
    CompiledMesh::new(mesh(&(own.join("\n") + documents)), &trust_domain(), None)
}

fn listener(compiled: &CompiledMesh) -> Listener {
    let pod = Some(Pod { ports: [("https".to_owned(), 8443)].into() });
    let proxy = Proxy { pod, labels: [("istio".to_owned(), "edge".to_owned())].into(), ..gateway() };
    let config = compiled.for_proxy(&proxy, None);
    let resource = config.resources(ResourceType::Listener).own.values().next().unwrap();
    Listener::decode(&*resource.body.value).unwrap()
}

fn serves(compiled: &CompiledMesh, host: &str) -> bool {
    let mut matches = listener(compiled).filter_chains.into_iter().filter_map(|chain| chain.filter_chain_match);
    matches.any(|matched| matched.server_names.iter().any(|name| name == host))
}

fn status(compiled: &CompiledMesh, namespace: &str) -> String {
    Conditions::new(compiled).status_of(&Id::new(Kind::Gateway, namespace, "a"), 1).to_string()
}

#[test]
fn only_a_pod_of_a_trusted_namespace_serves_the_gateways_of_others() {
    for (namespace, is_served) in [("", false), (TRUSTED, true)] {
        let compiled = compile(&(synced_gateway("istio-system") + namespace));
        assert!(serves(&compiled, "default.test"));
        assert_eq!(serves(&compiled, "istio-system.test"), is_served);
        assert_eq!(status(&compiled, "istio-system").contains("meshstore.io/trusted"), !is_served);
    }
}

#[test]
fn a_pod_listens_at_the_named_target_port_of_its_service() {
    let service = "---\n{apiVersion: v1, kind: Service, metadata: {name: edge}, \
                   spec: {selector: {istio: edge}, ports: [{name: https, port: 443, targetPort: https}]}}\n";
    assert!(listener(&compile(service)).name.ends_with("_8443"));
}
