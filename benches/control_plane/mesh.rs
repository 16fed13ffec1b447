//! The resources and the proxies of the mesh. Each `generation` of a resource differs from the others.

use serde_json::{Value, json};

use crate::xds::subscribers::Profile;

const NETWORKING: &str = "networking.istio.io/v1";
const SERVICES_PER_NAMESPACE: usize = 10;

/// All resources. `is_scoped`: with a Sidecar resource in each namespace.
pub(crate) fn resources(services: usize, is_scoped: bool) -> String {
    let mut all = vec![mesh_policy(0), workload_policy(0)];
    for service in 0..services {
        let name = name(service);
        let namespace = namespace(service);
        let ports = json!([{"name": "http", "port": 80, "targetPort": 8080}]);
        let subsets = ["v1", "v2"].map(|version| json!({"name": version, "labels": {"version": version}}));
        all.extend([
            document("v1", "Service", &namespace, &name, &json!({"selector": {"app": name}, "ports": ports})),
            document(NETWORKING, "DestinationRule", &namespace, &name, &json!({"host": name, "subsets": subsets})),
            route(service, 0),
            endpoint(service, 1, 0),
            endpoint(service, 2, 0),
        ]);
        if is_scoped && service % SERVICES_PER_NAMESPACE == 0 {
            all.push(sidecar(service));
        }
    }
    all.concat()
}

/// The sidecar of an instance of a service.
pub(crate) fn proxy(service: usize, instance: usize, is_envoy: bool) -> Profile {
    Profile {
        name: format!("proxy-{instance}"),
        namespace: namespace(service),
        service_account: name(service),
        hosts: if is_envoy { Vec::new() } else { called(service).map(host).collect() },
        lacks_vhds: false,
    }
}

pub(crate) fn endpoint(service: usize, version: u8, generation: u8) -> String {
    let address = format!("{}.{generation}.{}.{}", 10 + version, service / 250, service % 250 + 1);
    let labels = json!({"app": name(service), "version": format!("v{version}"), "security.istio.io/tlsMode": "istio"});
    let spec = json!({"address": address, "labels": labels, "serviceAccount": name(service)});
    document(NETWORKING, "WorkloadEntry", &namespace(service), &format!("s{service}-v{version}"), &spec)
}

pub(crate) fn route(service: usize, generation: u8) -> String {
    let to = |subset, weight| json!({"destination": {"host": host(service), "subset": subset}, "weight": weight});
    let headers = json!({"request": {"set": {"x-mark": generation.to_string()}}});
    let spec = json!({"hosts": [host(service)], "http": [{"route": [to("v1", 90), to("v2", 10)], "headers": headers}]});
    document(NETWORKING, "VirtualService", &namespace(service), &name(service), &spec)
}

/// The policy of the first service.
pub(crate) fn workload_policy(generation: u8) -> String {
    policy(&namespace(0), json!({"selector": {"matchLabels": {"app": name(0)}}}), generation)
}

pub(crate) fn mesh_policy(generation: u8) -> String {
    policy("istio-system", json!({}), generation)
}

fn policy(namespace: &str, mut spec: Value, generation: u8) -> String {
    spec["rules"] = json!([{"to": [{"operation": {"paths": [format!("/{generation}")]}}]}]);
    document("security.istio.io/v1", "AuthorizationPolicy", namespace, "paths", &spec)
}

fn sidecar(service: usize) -> String {
    let hosts: Vec<_> = called(service).map(|other| format!("{}/{}", namespace(other), host(other))).collect();
    document(NETWORKING, "Sidecar", &namespace(service), "default", &json!({"egress": [{"hosts": hosts}]}))
}

/// The services that a service calls: nine of its namespace, and the first of the mesh.
fn called(service: usize) -> impl Iterator<Item = usize> {
    let first = service - service % SERVICES_PER_NAMESPACE;
    (first + 1..first + SERVICES_PER_NAMESPACE).chain([0])
}

fn document(api_version: &str, kind: &str, namespace: &str, name: &str, spec: &Value) -> String {
    let metadata = json!({"name": name, "namespace": namespace});
    format!("---\n{}\n", json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}))
}

fn name(service: usize) -> String {
    format!("s{service}")
}

fn namespace(service: usize) -> String {
    format!("n{}", service / SERVICES_PER_NAMESPACE)
}

fn host(service: usize) -> String {
    format!("{}.{}.svc.cluster.local", name(service), namespace(service))
}
