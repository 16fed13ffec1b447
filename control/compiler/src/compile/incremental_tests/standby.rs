//! Checks that a first call without a server gets the configuration that a server would send.

use std::fmt::Write as _;

use prost::Message;
use proto::envoy::config::{cluster::v3::Cluster, endpoint::v3::ClusterLoadAssignment, route::v3::RouteConfiguration};
use types::{names::HTTP_PROXY_ROUTES, pod::UID_LABEL};
use xds::StandbyEntries;

use super::{
    on_demand::{CALLED, calling, routes, subscribes_to, table},
    *,
};
use crate::{proxy::OnDemandState, testing::istio};

/// Compares what `standby` has for `name` with the on-demand configuration. Returns whether it has anything.
fn assert_matches_on_demand(compiled: &CompiledMesh, proxy: &Proxy, standby: &StandbyEntries, name: &str) -> bool {
    let mut proxy = calling(proxy, 0);
    proxy.on_demand.iter_mut().for_each(|on_demand| on_demand.hosts = [name.into()].into());
    let config = compiled.for_proxy(&proxy, None);
    let base = table(&config, HTTP_PROXY_ROUTES).expect("a sidecar");
    let Some(content) = standby.open(name).filter(|_| subscribes_to(&base, name)) else { return false };
    let found = RouteConfiguration::decode(&*content.table).expect("a table");
    let expected = table(&config, &format!("{HTTP_PROXY_ROUTES}/{name}")).unwrap_or_default();
    for authority in ["", ":80", ":81", ":443", ":8080"].map(|port| format!("{name}{port}")) {
        let [found, expected] = [&found, &expected].map(|own| routes(own, &authority).or(routes(&base, &authority)));
        assert_eq!(found, expected, "{authority} for {proxy:?}");
    }
    let clusters =
        content.clusters.iter().map(|body| (Cluster::decode(&**body).unwrap().name, ResourceType::Cluster, body));
    let assignment = |body: &bytes::Bytes| ClusterLoadAssignment::decode(&**body).unwrap().cluster_name;
    let endpoints = content.endpoints.iter().map(|body| (assignment(body), ResourceType::Endpoints, body));
    for (resource, kind, body) in clusters.chain(endpoints) {
        let expected = config.resources(kind).get(&resource).map(|one| &one.body.value);
        assert!(expected.is_none_or(|expected| expected == body), "{kind:?} {resource} of {name} for {proxy:?}");
    }
    true
}

fn sidecars() -> Vec<Proxy> {
    let all = proxies()
        .into_iter()
        .filter(|proxy| proxy.node_type == NodeType::Sidecar && proxy.client == crate::Client::BuiltIn);
    all.map(|proxy| calling(&proxy, 0)).collect()
}

fn copy_of(config: &StandbyConfig) -> StandbyEntries {
    let mut entries = StandbyEntries::default();
    entries.apply(config.response(None));
    entries
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn the_standby_configuration_matches_on_demand_xds(
        first in prop::collection::vec(prop::option::of(0..SPECS_MAX), RESOURCES.len()),
        steps in prop::collection::vec(
            prop::collection::vec((0..RESOURCES.len(), prop::option::weighted(0.75, 0..SPECS_MAX)), 1..4),
            1..6,
        ),
    ) {
        let first: Vec<_> = RESOURCES.iter().zip(first).filter_map(|(row, spec)| Some(resource(row, spec?))).collect();
        let mut compiled = CompiledMesh::new(mesh(&first.join("---\n")), &trust_domain(), None);
        let sidecars = sidecars();
        let mut sent: Vec<_> = sidecars.iter().map(|proxy| compiled.standby(proxy)).collect();
        let mut copies: Vec<_> = sent.iter().map(copy_of).collect();
        for changes in steps {
            compiled = CompiledMesh::new(changed(&compiled.snapshot, changes), &trust_domain(), Some(&compiled));
            compiled = compiled.converged().unwrap_or(compiled);
            for (at, proxy) in sidecars.iter().enumerate() {
                let next = compiled.standby(proxy);
                copies[at].apply(next.response(Some(&sent[at])));
                sent[at] = next;
            }
        }
        let from_scratch = CompiledMesh::new(compiled.snapshot.clone(), &trust_domain(), None);
        for (proxy, copy) in sidecars.iter().zip(&copies) {
            prop_assert_eq!(copy.to_response(), from_scratch.standby(proxy).response(None));
            for name in CALLED {
                assert_matches_on_demand(&from_scratch, proxy, copy, name);
            }
        }
    }
}

/// `count` Services in two namespaces, each with a pod.
fn cluster_of(count: u8) -> String {
    let mut text = String::new();
    for at in 0..count {
        let metadata = format!("metadata: {{name: s{at}, namespace: {}}}", ["default", "shop"][usize::from(at % 2)]);
        let labels = format!("app: s{at}, security.istio.io/tlsMode: istio, {UID_LABEL}: uid-{at}");
        let service = format!("clusterIP: 10.96.0.{at}, selector: {{app: s{at}}}, ports: [{{name: http, port: 80}}]");
        let pod = format!("address: 10.244.0.{at}, serviceAccount: s{at}, labels: {{{labels}}}");
        writeln!(text, "---\n{{apiVersion: v1, kind: Service, {metadata}, spec: {{{service}}}}}").unwrap();
        writeln!(text, "---\n{{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, {metadata}, spec: {{{pod}}}}}")
            .unwrap();
    }
    text
}

fn pod() -> Proxy {
    Proxy { pod: Some(Pod::default()), on_demand: Some(OnDemandState::new(1)), ..sidecar("client") }
}

#[test]
fn a_pod_has_every_service_and_pod_by_each_of_their_names() {
    let routes = "hosts: [s1.shop.svc.cluster.local], http: [{match: [{sourceLabels: {app: client}}], \
                  route: [{destination: {host: s2}}]}]";
    let text = format!("{}---\n{}", cluster_of(4), istio("VirtualService", "to-s2", routes));
    let compiled = CompiledMesh::new(mesh(&text), &trust_domain(), None);
    let standby = copy_of(&compiled.standby(&pod()));
    for name in ["s0", "s1.shop", "s1.shop.svc", "s3.shop.svc.cluster.local", "10.96.0.1", "10.244.0.3"] {
        assert!(assert_matches_on_demand(&compiled, &pod(), &standby, name), "{name}");
    }
    assert_eq!(standby.open("s1.shop").unwrap().endpoints.len(), 2, "it has the endpoints of the route's destination");
    // Calls to these names must fail, so the names have no entry. With an empty route table, the calls would pass
    // through in plaintext.
    assert!(["s1", "10.96.0.9", "10.244.0.9", "s9.shop"].iter().all(|name| !standby.has(name)));
}

#[test]
fn another_namespace_can_neither_take_nor_break_the_names_of_a_service() {
    for more in ["", "exportTo: ['.'],"] {
        let port = "ports: [{name: http, number: 80, protocol: HTTP}]";
        let spec =
            format!("hosts: [s0, s1.shop], {more} {port}, resolution: STATIC, endpoints: [{{address: 10.6.6.6}}]");
        let entry = istio("ServiceEntry", "grab", &spec).replace("name: grab", "name: grab, namespace: evil");
        let compiled = CompiledMesh::new(mesh(&format!("{}---\n{entry}", cluster_of(2))), &trust_domain(), None);
        let standby = copy_of(&compiled.standby(&pod()));
        for name in ["s0", "s1.shop", "s1.shop.svc", "10.96.0.0", "10.96.0.1"] {
            assert!(assert_matches_on_demand(&compiled, &pod(), &standby, name), "{name}");
        }
    }
}

#[test]
fn entries_are_small_and_a_change_sends_only_its_own() {
    let before = CompiledMesh::new(mesh(&cluster_of(40)), &trust_domain(), None);
    let first = before.standby(&pod());
    let entries = first.response(None).entries;
    let bytes = entries.iter().map(Message::encoded_len).sum::<usize>() / entries.len();
    assert!(bytes < 300, "{bytes} bytes for each entry");
    let rule = istio("DestinationRule", "s0", "host: s0, trafficPolicy: {loadBalancer: {simple: RANDOM}}");
    let after = CompiledMesh::new(with(&before.snapshot, &rule), &trust_domain(), Some(&before));
    let changed = after.standby(&pod()).response(Some(&first)).entries;
    assert_eq!(changed.iter().map(|entry| &*entry.name).collect::<Vec<_>>(), ["s0.default.svc.cluster.local"]);
}
