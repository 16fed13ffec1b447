//! Services that span clusters. `tests/kubernetes/multi-cluster.sh` has the traffic.

use proptest::prelude::*;
use prost::Message;
use proto::envoy::config::{
    cluster::v3::{Cluster, cluster::LbPolicy},
    endpoint::v3::ClusterLoadAssignment,
};
use resources::{Id, Kind, UID_ANNOTATION};
use types::names::{DISCOVERY_METADATA, HOSTNAME_KEY, PEER_KEY};

use crate::{
    CompiledMesh, Conditions, Peer, Proxy, ProxyConfig, ResourceType,
    encode::{endpoints::SOCKET_MATCH, wire::string_value},
    testing::{mesh, read, sidecar, trust_domain, with},
};

const HOST: &str = "web.default.svc.clusterset.local";
const SERVICE: &str =
    "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}";
const WORKLOAD: &str = "{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: web-0},
  spec: {address: 10.0.0.1, labels: {app: web, security.istio.io/tlsMode: istio}}}";
const EXPORT: &str = "{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: web}}";
const PEER: &str =
    "{apiVersion: meshstore.io/v1, kind: ClusterPeer, metadata: {name: east, namespace: meshstore-system},
  spec: {trustDomain: east}}";
const STATE: &str =
    "{apiVersion: meshstore.io/v1, kind: PeerState, metadata: {name: east, namespace: meshstore-system},
  spec: {trustDomain: east, digest: a, gateways: [{address: '192.0.2.1:15443', unreachable: false}]}}";
const IMPORT: &str = "{apiVersion: meshstore.io/v1, kind: ServiceImport, metadata: {name: web.east}, spec: {
  ports: [{number: 80, subsets: [{serverName: a.peer, endpoints: 1}]}], instances: [{id: a, hostname: web-7, ports: [80]}]}}";

/// A later resource replaces an earlier one with its name.
fn compile(resources: &[&str]) -> CompiledMesh {
    let snapshot = [PEER, STATE].iter().chain(resources).fold(mesh(""), |snapshot, text| with(&snapshot, text));
    CompiledMesh::new(snapshot, &trust_domain(), None)
}

fn caller() -> Proxy {
    Proxy { http_proxy_port: Some(15001), ..sidecar("client") }
}

fn find<M: Message + Default>(resources: &[&str], kind: ResourceType, host: &str, port: u16) -> Option<M> {
    let config = compile(resources).for_proxy(&caller(), None);
    Some(M::decode(&*config.resources(kind).get(&format!("outbound|{port}||{host}"))?.body.value).unwrap())
}

/// The cluster of each endpoint, with its priority. `None` if the host lacks the port.
fn endpoints(resources: &[&str], host: &str, port: u16) -> Option<String> {
    let assignment: ClusterLoadAssignment = find(resources, ResourceType::Endpoints, host, port)?;
    let mut found = Vec::new();
    for locality in &assignment.endpoints {
        for metadata in locality.lb_endpoints.iter().flat_map(|endpoint| &endpoint.metadata) {
            let is_remote = metadata.filter_metadata[SOCKET_MATCH].fields.contains_key(PEER_KEY);
            found.push(format!("{}={}", if is_remote { "east" } else { "local" }, locality.priority));
        }
    }
    Some(found.join(" "))
}

fn annotated(resource: &str, annotation: &str) -> String {
    resource.replace("metadata: {", &format!("metadata: {{annotations: {{{annotation}}}, "))
}

#[test]
fn a_host_has_the_workloads_of_the_clusters_that_export_it() {
    let for_north = annotated(EXPORT, "meshstore.io/export-to-peers: 'north, south'");
    let merged = annotated(EXPORT, "meshstore.io/merge: 'true'");
    for (shared, of_clusterset, of_service) in [
        (&[][..], None, "local=0"),
        (&[EXPORT], Some("local=0"), "local=0"),
        (&[IMPORT], Some("east=0"), "local=0"),
        (&[EXPORT, IMPORT], Some("local=0 east=1"), "local=0"),
        (&[&for_north, IMPORT], Some("local=0"), "local=0"),
        (&[&merged, IMPORT], Some("local=0 east=1"), "local=0 east=1"),
    ] {
        let all = [&[SERVICE, WORKLOAD], shared].concat();
        assert_eq!(endpoints(&all, HOST, 80).as_deref(), of_clusterset, "{shared:?}");
        assert_eq!(endpoints(&all, "web.default.svc.cluster.local", 80).unwrap(), of_service, "{shared:?}");
    }
}

#[test]
fn a_port_of_a_peer_opens_no_port_of_a_local_workload() {
    let all = [SERVICE, WORKLOAD, EXPORT, &IMPORT.replace("80", "22")];
    assert_eq!([80, 22].map(|port| endpoints(&all, HOST, port).unwrap()), ["local=0", "east=0"]);
}

#[test]
fn an_importing_cluster_keeps_the_session_affinity_of_the_export() {
    let sticky = IMPORT.replace("spec: {", "spec: {clientIpAffinity: true,");
    for host in [HOST, "web.default.east.mesh"] {
        let policy = |import| find::<Cluster>(&[import], ResourceType::Cluster, host, 80).unwrap().lb_policy();
        assert_eq!([IMPORT, &sticky].map(|import| policy(import) == LbPolicy::RingHash), [false, true], "{host}");
    }
}

#[test]
fn an_unready_pod_does_not_lower_the_health_of_the_first_priority() {
    let unready =
        WORKLOAD.replace("web-0", "web-1").replace("0.1, labels: {", "0.2, labels: {meshstore.io/pod-state: unready, ");
    assert_eq!(endpoints(&[SERVICE, WORKLOAD, &unready, EXPORT, IMPORT], HOST, 80).unwrap(), "local=0 local=1 east=2");
}

#[test]
fn proxies_check_a_peer_themselves_only_if_it_is_unreachable_and_needed() {
    let cut = STATE.replace("false", "true");
    let checks = |all: &[&str]| find::<Cluster>(all, ResourceType::Cluster, HOST, 80).unwrap().health_checks.len();
    assert_eq!(
        [checks(&[IMPORT]), checks(&[IMPORT, &cut]), checks(&[IMPORT, &cut, SERVICE, WORKLOAD, EXPORT])],
        [0, 1, 0]
    );
}

#[test]
fn the_instances_of_a_headless_service_are_named_after_their_clusters() {
    let all = [&SERVICE.replace("spec: {", "spec: {clusterIP: None, "), WORKLOAD, EXPORT, IMPORT];
    let assignment: ClusterLoadAssignment = find(&all, ResourceType::Endpoints, HOST, 80).unwrap();
    let metadata =
        assignment.endpoints.iter().flat_map(|locality| &locality.lb_endpoints).flat_map(|one| &one.metadata);
    let names: Vec<_> =
        metadata.map(|one| one.filter_metadata[DISCOVERY_METADATA].fields[HOSTNAME_KEY].clone()).collect();
    assert_eq!(names, ["web-0.cluster", "web-7.east"].map(string_value));
}

#[test]
fn a_tenant_cannot_take_the_hosts_of_another_namespace() {
    for (host, imports) in [(HOST, &[][..]), (HOST, &[IMPORT]), ("web.default.east.mesh", &[IMPORT])] {
        let of_tenant = |kind: &str, spec: &str| {
            format!(
                "{{apiVersion: networking.istio.io/v1, kind: {kind}, spec: {{hosts: [{host}], {spec}}},
                  metadata: {{name: a, namespace: tenant, annotations: {{{UID_ANNOTATION}: a}}}}}}"
            )
        };
        let entry = of_tenant("ServiceEntry", "ports: [{number: 80, name: http}], resolution: DNS");
        let route = of_tenant("VirtualService", "http: [{directResponse: {status: 418}}]");
        let [with_tenant, without] = [&[&[&*entry, &route], imports].concat(), imports]
            .map(|all| bodies(&compile(all).for_proxy(&caller(), None)));
        assert!(with_tenant == without, "{host}");
    }
}

#[test]
fn the_conditions_of_an_export_say_what_is_wrong() {
    let gateway = format!(
        "{{apiVersion: v1, kind: Service, spec: {{selector: {{app: web}}, ports: [{{port: 15443}}]}},
          metadata: {{name: east-west-gateway, namespace: meshstore-east-west,
          annotations: {{{UID_ANNOTATION}: a, meshstore.io/advertised-addresses: 'lb.example:15443'}}}}}}"
    );
    let running = format!("{gateway}\n---\n{}", WORKLOAD.replace("web-0", "a, namespace: meshstore-east-west"));
    for (others, reasons) in [
        (&[][..], ["NoService", "Failed", "NoConflicts"]),
        (&[SERVICE], ["Valid", "Pending", "NoConflicts"]),
        (&[SERVICE, &gateway], ["Valid", "Pending", "NoConflicts"]),
        (&[SERVICE, &running, WORKLOAD, IMPORT], ["Valid", "Exported", "NoConflicts"]),
        (&[SERVICE, &running, &WORKLOAD.replace("tlsMode", "other")], ["Valid", "Failed", "NoConflicts"]),
        (&[SERVICE, &running, &IMPORT.replace("80", "81")], ["Valid", "Exported", "PortConflict"]),
        (
            &[SERVICE, &running, &IMPORT.replace("spec: {", "spec: {headless: true,")],
            ["Valid", "Exported", "TypeConflict"],
        ),
        (
            &[SERVICE, &running, &IMPORT.replace("spec: {", "spec: {clientIpAffinity: true,")],
            ["Valid", "Exported", "SessionAffinityConflict"],
        ),
    ] {
        let compiled = compile(&[&[EXPORT], others].concat());
        let status = Conditions::new(&compiled).status_of(&Id::new(Kind::ServiceExport, "default", "web"), 1);
        assert_eq!([2, 3, 4].map(|at| &status["conditions"][at]["reason"]), reasons, "{others:?}");
    }
}

#[test]
fn of_two_peers_with_one_trust_domain_only_the_older_is_trusted() {
    let peers = Peer::all(&compile(&[&PEER.replace("name: east", "name: another")]).snapshot);
    assert_eq!(peers.iter().map(Peer::name).collect::<Vec<_>>(), ["east"]);
}

#[test]
fn no_gateway_resource_configures_the_east_west_gateway_of_the_chart() {
    let pod = Proxy {
        namespace: "meshstore-east-west".to_owned(),
        service_account: "east-west-gateway".to_owned(),
        pod: Some(crate::Pod::default()),
        ..crate::testing::gateway()
    };
    let selects_all = "{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: a},
      spec: {servers: [{port: {number: 8080, name: http, protocol: HTTP}, hosts: ['*']}]}}";
    let config = compile(&[selects_all]).for_proxy(&pod, None);
    assert_eq!(
        config.resources(ResourceType::Listener).iter().map(|one| &*one.name).collect::<Vec<_>>(),
        ["0.0.0.0_15443"]
    );
}

fn bodies(config: &ProxyConfig) -> Vec<Vec<u8>> {
    ResourceType::all().flat_map(|kind| config.resources(kind).iter()).map(|one| one.body.value.clone()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn the_order_of_changes_does_not_matter(steps in prop::collection::vec((0..10_usize, prop::bool::weighted(0.8)), 1..24)) {
        let variants = [
            SERVICE, WORKLOAD, EXPORT, PEER, STATE, IMPORT,
            &SERVICE.replace("selector: {app: web}", "clusterIP: None"),
            &IMPORT.replace("80", "81"),
            &STATE.replace("false", "true"),
            "{apiVersion: v1, kind: Endpoints, metadata: {name: web}, subsets: [{addresses: [{ip: 10.0.0.9}], ports: [{port: 80}]}]}",
        ];
        let mut compiled = compile(&[]);
        let mut config = compiled.for_proxy(&caller(), None);
        for (variant, is_put) in steps {
            let mut snapshot = with(&compiled.snapshot, variants[variant]);
            if !is_put {
                snapshot.remove(&read(variants[variant])[0].resource.id);
            }
            compiled = CompiledMesh::new(snapshot.clone(), &trust_domain(), Some(&compiled));
            config = compiled.for_proxy(&caller(), Some(&config));
            let expected = CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(&caller(), None);
            prop_assert!(bodies(&config) == bodies(&expected));
        }
    }
}
