//! What proxies get for the Service by which applications call the store.

use filters::protobuf::unpack;
use proto::envoy::{
    config::{cluster::v3::Cluster, core::v3::transport_socket::ConfigType, endpoint::v3::ClusterLoadAssignment},
    extensions::transport_sockets::tls::v3::UpstreamTlsContext,
};
use resources::StoredResource;
use types::{Revision, names::STORE_SNI};

use crate::{
    compile::{CompiledMesh, ResourceType},
    mesh::{Snapshot, store_service::member_entry},
    testing::{errors, istio, mesh, read, sidecar, trust_domain, with},
};

const HOST: &str = "store.meshstore-system.svc.cluster.local";
const CLUSTER: &str = "outbound|2379||store.meshstore-system.svc.cluster.local";
const GRANT: &str = "{apiVersion: meshstore.io/v1, kind: StoreGrant, metadata: {name: a, namespace: istio-system},
  spec: {prefix: /a/, writers: [default/a]}}";

fn with_member(address: &str) -> Snapshot {
    let mut snapshot = mesh(GRANT);
    let member = StoredResource::new(member_entry("1", address, 15012), Revision::FIRST, Revision::FIRST);
    snapshot.replace(StoredResource { is_by_workload: true, ..member });
    snapshot
}

fn cluster_and_endpoints(snapshot: Snapshot) -> (Cluster, Option<ClusterLoadAssignment>) {
    let config = CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&sidecar("a"), None);
    assert!(config.resources(ResourceType::Cluster).get(&format!("outbound|2379|other|{HOST}")).is_none());
    let cluster = unpack(&config.resources(ResourceType::Cluster).get(CLUSTER).unwrap().body).unwrap();
    let endpoints = config.resources(ResourceType::Endpoints).get(CLUSTER).map(|found| unpack(&found.body).unwrap());
    (cluster, endpoints)
}

#[test]
fn the_service_exists_while_a_grant_does() {
    let before = CompiledMesh::new(mesh(""), &trust_domain(), None);
    let granted = CompiledMesh::new(with(&before.snapshot, GRANT), &trust_domain(), Some(&before));
    let mut snapshot = granted.snapshot.clone();
    snapshot.remove(&read(GRANT)[0].resource.id);
    let after = CompiledMesh::new(snapshot, &trust_domain(), Some(&granted));
    assert_eq!([before, granted, after].map(|compiled| compiled.registry.first(HOST).is_some()), [false, true, false]);
}

#[test]
fn no_resource_changes_its_tls_or_its_endpoints() {
    let snapshot = with_member("10.0.0.1");
    let expected = cluster_and_endpoints(snapshot.clone());
    let ConfigType::TypedConfig(tls) = expected.0.transport_socket.clone().unwrap().config_type.unwrap();
    let tls: UpstreamTlsContext = unpack(&tls).unwrap();
    assert_eq!(tls.sni, STORE_SNI);
    assert!(format!("{tls:?}").contains("/ns/meshstore-system/sa/server"));
    assert_eq!(tls.common_tls_context.unwrap().alpn_protocols, ["h2"]);
    assert_eq!(expected.1.as_ref().unwrap().endpoints[0].lb_endpoints.len(), 1);

    let service = "{apiVersion: v1, kind: Service, metadata: {name: store, namespace: meshstore-system}, spec: {ports: [{port: 1}]}}";
    assert_eq!(errors(&snapshot, service)[0].field, "metadata.name");
    let rule = "trafficPolicy: {tls: {mode: ISTIO_MUTUAL, sni: other}}, subsets: [{name: other}]";
    for resource in [
        istio("DestinationRule", "a", &format!("host: {HOST}, {rule}")),
        istio("DestinationRule", "istio-system/a", &format!("host: '*.local', {rule}")),
        istio("WorkloadEntry", "meshstore-system/a", "address: 10.0.0.2, labels: {app: store}"),
        service.to_owned(),
    ] {
        assert_eq!(cluster_and_endpoints(with(&snapshot, &resource)), expected, "{resource}");
    }
}

#[test]
fn proxies_resolve_a_member_that_advertises_a_name() {
    let (cluster, by_eds) = cluster_and_endpoints(with_member("server-1.example"));
    assert!(by_eds.is_none());
    assert!(format!("{:?}", cluster.load_assignment).contains("server-1.example"));
}

#[test]
fn a_service_entry_for_the_control_plane_port_reaches_only_the_store() {
    for (account, sni) in [("meshstore-system/sa/server", STORE_SNI), ("default/sa/server", "chosen")] {
        let entry = format!(
            "hosts: [ca.example], ports: [{{number: 15012, name: grpc, protocol: GRPC}}], resolution: STATIC, \
             endpoints: [{{address: 10.0.0.1}}], subjectAltNames: ['spiffe://cluster.local/ns/{account}']"
        );
        let rule = "host: ca.example, trafficPolicy: {tls: {mode: ISTIO_MUTUAL, sni: chosen}}";
        let snapshot = with(&mesh(&istio("ServiceEntry", "a", &entry)), &istio("DestinationRule", "a", rule));
        let config = CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&sidecar("a"), None);
        let cluster: Cluster =
            unpack(&config.resources(ResourceType::Cluster).get("outbound|15012||ca.example").unwrap().body).unwrap();
        let ConfigType::TypedConfig(tls) = cluster.transport_socket.unwrap().config_type.unwrap();
        assert_eq!(unpack::<UpstreamTlsContext>(&tls).unwrap().sni, sni);
    }
}
