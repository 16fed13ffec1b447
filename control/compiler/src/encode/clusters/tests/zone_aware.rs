//! Zone-aware load balancing, from the entries of callers and endpoints to the weights that a proxy gets.

use std::collections::BTreeMap;

use super::*;
use crate::{
    compile::{AffectedProxies, ProxyConfig},
    mesh::ReadSet,
    testing::{istio, with},
};

const ZONES: [&str; 3] = ["a", "b", "c"];
const CLUSTER: &str = "outbound|80||web.default.svc.cluster.local";
const ZONE_AWARE: &str = "loadBalancer: {zoneAwareLbSetting: {}}, outlierDetection: {}";
/// What a caller in `eu/b` gets if it keeps all its calls, and if it has no shares.
const LOCAL: &str = "0:eu/b=100% 1:eu/a=50% 1:eu/c=50%";
const EVEN: &str = "0:eu/=100%";

/// The entries of `app`, with a count for each zone of `region`. `group` may start with `NAMESPACE/`.
fn replicas(group: &str, app: &str, region: &str, counts: [u8; 3], more: &str) -> String {
    let entry = |zone: &str, at: u8| {
        let address = format!("fd00::{:x}:{:x}:{zone}:{at}", region.as_bytes()[0], group.len());
        let labels = format!("labels: {{app: {app}, {more}}}");
        let spec = format!("address: '{address}', serviceAccount: default, locality: {region}/{zone}, {labels}");
        istio("WorkloadEntry", &format!("{group}-{region}-{zone}-{at}"), &spec)
    };
    ZONES.into_iter().zip(counts).flat_map(|(zone, count)| (0..count).map(move |at| entry(zone, at))).collect()
}

/// The Service `web` and its callers, in the region `eu`.
fn layout(callers: [u8; 3], endpoints: [u8; 3], policy: &str) -> String {
    let service = "{apiVersion: v1, kind: Service, metadata: {name: web}, \
                   spec: {selector: {app: web}, ports: [{name: http, port: 80}]}}";
    let rule = istio("DestinationRule", "web", &format!("host: web, trafficPolicy: {{{policy}}}"));
    let callers = replicas("client", "client", "eu", callers, "");
    format!("{service}\n{rule}{callers}{}", replicas("web", "web", "eu", endpoints, ""))
}

fn compile(text: &str) -> CompiledMesh {
    CompiledMesh::new(mesh(text), &trust_domain(), None)
}

fn caller(locality: &str) -> Proxy {
    Proxy { labels: labels(&[("app", "client"), ("istio-locality", locality)]), ..sidecar("client") }
}

/// The priority of each `REGION/ZONE`, and its part of the calls within that priority.
fn parts(config: &ProxyConfig) -> Vec<(u32, String, f64)> {
    let body = &config.resources(ResourceType::Endpoints).get(CLUSTER).unwrap().body;
    let groups = ClusterLoadAssignment::decode(&body.value[..]).unwrap().endpoints;
    let weights = groups.iter().map(|group| (group, f64::from(group.load_balancing_weight.unwrap().value)));
    let total = |priority| weights.clone().filter(move |(one, _)| one.priority == priority).map(|(_, weight)| weight);
    let all = weights.clone().map(|(group, weight)| {
        let locality = group.locality.as_ref().unwrap();
        let zone = format!("{}/{}", locality.region, locality.zone);
        (group.priority, zone, weight / total(group.priority).sum::<f64>())
    });
    all.collect()
}

fn described(config: &ProxyConfig) -> String {
    let all = parts(config).into_iter().map(|(priority, zone, part)| format!("{priority}:{zone}={:.0}%", part * 100.0));
    all.collect::<Vec<_>>().join(" ")
}

#[test]
fn endpoints_get_equal_load_and_most_calls_stay_in_their_zone() {
    // The last column is the most that equal load allows: the sum of `min(c, e)` over the zones.
    for (callers, endpoints, best_local) in [
        ([4, 1, 1], [2, 2, 2], 0.667),
        ([2, 2, 2], [3, 3, 3], 1.0),
        ([1, 1, 1], [6, 2, 1], 0.667),
        ([5, 2, 0], [0, 3, 4], 0.286),
    ] {
        let compiled = compile(&layout(callers, endpoints, ZONE_AWARE));
        let sum = |counts: [u8; 3]| f64::from(counts.iter().sum::<u8>());
        let mut loads = BTreeMap::<String, f64>::new();
        let mut local = 0.0;
        for (own, count) in ZONES.into_iter().zip(callers) {
            let parts = parts(&compiled.for_proxy(&caller(&format!("eu.{own}")), None));
            for (_, zone, part) in parts.into_iter().filter(|(priority, ..)| *priority == 0) {
                let flow = f64::from(count) / sum(callers) * part;
                local += if zone == format!("eu/{own}") { flow } else { 0.0 };
                *loads.entry(zone).or_default() += flow;
            }
        }
        for (zone, count) in ZONES.into_iter().zip(endpoints).filter(|(_, count)| *count > 0) {
            let of_mean = loads[&format!("eu/{zone}")] / f64::from(count) * sum(endpoints);
            assert!((of_mean - 1.0).abs() < 0.1, "{callers:?} to {endpoints:?}: {of_mean} in {zone}");
        }
        assert!((local - best_local).abs() < 0.05, "{callers:?} to {endpoints:?}: {local} stay in their zone");
    }
}

#[test]
fn priorities_and_weights_follow_the_setting_and_the_caller() {
    let own = |fields: &str| format!("loadBalancer: {{zoneAwareLbSetting: {{{fields}}}}}, outlierDetection: {{}}");
    let off = "0:eu/a=33% 0:eu/b=33% 0:eu/c=33%";
    let abroad = ["us", "za"].map(|region| replicas("web", "web", region, [1, 0, 0], "tier: gold")).concat();
    let unready = replicas("starting", "web", "eu", [0, 3, 0], "meshstore.io/pod-state: unready");
    let of_mesh = mesh_config("zoneAwareLbSetting: {}, localityLbSetting: {distribute: [{from: eu, to: {eu/a: 100}}]}");
    let hashes = "loadBalancer: {zoneAwareLbSetting: {}, consistentHash: {useSourceIp: true}}";
    for (policy, more, locality, expected, is_weighted) in [
        (own(""), "", "eu.a", "0:eu/a=49% 0:eu/b=26% 0:eu/c=26%", true),
        (own(""), "", "eu.b", LOCAL, true),
        ("loadBalancer: {zoneAwareLbSetting: {}}".to_owned(), "", "eu.b", "0:eu/a=0% 0:eu/b=100% 0:eu/c=0%", true),
        (own("minClusterSize: 7"), "", "eu.b", EVEN, true),
        (own("minClusterSize: 7"), &unready, "eu.b", &format!("{EVEN} 1:eu/b=100%"), true),
        (own(""), "", "eu.d", EVEN, true),
        (own(""), "", "eu", off, false),
        (own("enabled: false"), "", "eu.b", off, false),
        (hashes.to_owned(), "", "eu.b", off, false),
        (own("failover: [{from: eu, to: za}]"), &abroad, "eu.b", &format!("{LOCAL} 2:za/a=100% 3:us/a=100%"), true),
        (
            own("failoverPriority: [tier=gold]"),
            &abroad,
            "eu.b",
            "0:us/=50% 0:za/=50% 1:eu/a=33% 1:eu/b=33% 1:eu/c=33%",
            true,
        ),
        ("outlierDetection: {}".to_owned(), &of_mesh, "eu.b", LOCAL, true),
        ("loadBalancer: {localityLbSetting: {}}".to_owned(), &of_mesh, "eu.b", off, false),
    ] {
        let config = compile(&(layout([4, 1, 1], [2, 2, 2], &policy) + more)).for_proxy(&caller(locality), None);
        assert_eq!(described(&config), expected, "{policy}; {locality}; {more}");
        let cluster = Cluster::decode(&config.resources(ResourceType::Cluster).get(CLUSTER).unwrap().body.value[..]);
        let weighting = cluster.unwrap().common_lb_config.unwrap().locality_config_specifier;
        assert_eq!(weighting.is_some(), is_weighted, "{policy}; {locality}; {more}");
    }
}

#[test]
fn a_caller_is_woken_only_if_the_rounded_spread_of_its_own_replicas_changes() {
    let crowd = |group, app, more| replicas(group, app, "eu", [0, 30, 0], more);
    for (policy, change, expected) in [
        (ZONE_AWARE, crowd("more", "client", ""), Some("0:eu/a=27% 0:eu/b=39% 0:eu/c=33%")),
        (ZONE_AWARE, replicas("more", "client", "eu", [15, 4, 4], ""), None),
        (ZONE_AWARE, crowd("more", "client", "meshstore.io/pod-state: unready"), None),
        (ZONE_AWARE, crowd("more", "another", ""), None),
        (ZONE_AWARE, crowd("tenant/more", "client", ""), None),
        (ZONE_AWARE, crowd("more", "client", "").replace("Account: default", "Account: another"), None),
        (ZONE_AWARE, replicas("more", "client", "us", [0, 30, 0], ""), None),
        ("outlierDetection: {}", crowd("more", "client", ""), None),
    ] {
        let before = compile(&layout([4, 1, 1], [2, 2, 2], policy));
        let first = before.for_proxy(&caller("eu.b"), None);
        assert_eq!(described(&first), LOCAL);
        let mut affected = AffectedProxies::default();
        affected.advance_to(&before);
        assert!(affected.insert(0, &first, &ReadSet::default()));
        let after = CompiledMesh::new(with(&before.snapshot, &change), &trust_domain(), Some(&before));
        assert_eq!(affected.advance_to(&after).len(), usize::from(expected.is_some()), "{change}");
        assert_eq!(described(&after.for_proxy(&caller("eu.b"), Some(&first))), expected.unwrap_or(LOCAL), "{change}");
    }
}

#[test]
fn a_connected_caller_follows_the_first_zone_aware_rule() {
    let before = compile(&layout([4, 1, 1], [2, 2, 2], ""));
    let first = before.for_proxy(&caller("eu.b"), None);
    assert_eq!(before.caller(&caller("eu.b")).replica_group, None, "workloads share their clusters until then");
    let rule = istio("DestinationRule", "web", &format!("host: web, trafficPolicy: {{{ZONE_AWARE}}}"));
    let after = CompiledMesh::new(with(&before.snapshot, &rule), &trust_domain(), Some(&before));
    assert_eq!(described(&after.for_proxy(&caller("eu.b"), Some(&first))), LOCAL);
}
