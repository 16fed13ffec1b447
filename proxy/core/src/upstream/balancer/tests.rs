//! The shares of endpoints. Each test supplies the current time.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use filters::Workload;
use proto::{
    envoy::config::cluster::v3::{
        Cluster as Wire, OutlierDetection,
        cluster::{LbConfig, LbPolicy, RoundRobinLbConfig, SlowStartConfig},
    },
    google::protobuf::{Duration as WireDuration, UInt32Value},
};
use xds::{ClusterConfig, EndpointConfig};

use super::*;
use crate::{
    fuzzing::cluster_builder,
    upstream::{Cluster, outlier::RequestResult},
};

const PICKS: usize = 10_000;

fn address(index: u16) -> SocketAddr {
    ([10, 0, 0, 1], index).into()
}

/// One failure ejects an endpoint for 30 seconds.
fn config(wire: Wire) -> ClusterConfig {
    let [consecutive_5xx, max_ejection_percent] = [1, 100].map(|value| Some(UInt32Value { value }));
    let outlier_detection = Some(OutlierDetection { consecutive_5xx, max_ejection_percent, ..Default::default() });
    ClusterConfig::compile(Wire { outlier_detection, ..wire }).unwrap()
}

/// A cluster with one endpoint for each entry of `localities`.
fn cluster(config: ClusterConfig, localities: &[Locality], old: Option<&Arc<Cluster>>) -> Arc<Cluster> {
    let endpoints = (0..).zip(localities).map(|(index, locality)| EndpointConfig {
        address: address(index),
        weight: 1,
        locality: *locality,
        healthy: true,
        transport_labels: BTreeMap::new(),
        workload: Workload::default().into(),
        app_port: None,
        second_ip: None,
        is_address_unverified: false,
        is_plaintext_proxy: false,
        is_terminating: false,
        sni: None,
        hostname: None,
    });
    cluster_builder().cluster(&Arc::new(config), &Arc::new(endpoints.collect()), old)
}

/// The tolerance is six standard deviations at least.
#[track_caller]
fn assert_percents(cluster: &Cluster, now: Instant, expected: &[usize]) {
    let mut counts = vec![0_usize; expected.len()];
    for _ in 0..PICKS {
        counts[usize::from(cluster.balancer.pick(now, LoadBalancerContext::default()).unwrap().address.port())] += 1;
    }
    let is_near =
        |(count, percent): (&usize, &usize)| count.abs_diff(percent * PICKS / 100) <= percent.min(&3) * PICKS / 100;
    assert!(counts.iter().zip(expected).all(is_near), "{counts:?}");
}

#[test]
fn a_hash_keeps_its_endpoint_and_the_weights_divide_the_hashes() {
    let ports = |weights: &[u32]| -> Vec<u16> {
        let cluster = cluster(config(Wire::default()), &vec![Locality::default(); weights.len()], None);
        let weighted = cluster.balancer.endpoints().map(|endpoint| LbEndpoint {
            endpoint: endpoint.clone(),
            weight: weights[usize::from(endpoint.address.port())],
            locality: Locality::default(),
            healthy: true,
            added_at: Instant::now(),
            checker: None,
        });
        let balancer =
            LoadBalancer::new(cluster.balancer.settings, weighted.collect(), cluster.balancer.changes.clone());
        (0..4_000).map(|hash| balancer.of_hash(hash, Instant::now()).unwrap().address.port()).collect()
    };
    let before = ports(&[1, 3]);
    let first = before.iter().filter(|port| **port == 0).count();
    assert!((830..1_170).contains(&first), "{first}");
    assert!(before.iter().zip(ports(&[1, 3, 1])).all(|(before, after)| after == *before || after == 2));
}

#[test]
fn requests_spill_over_during_an_ejection_and_return_after_it() {
    let near = Locality::default();
    let far = Locality { priority: 1, ..Locality::default() };
    let cluster = cluster(config(Wire::default()), &[near, near, far], None);
    let now = Instant::now();
    assert_percents(&cluster, now, &[50, 50, 0]);
    cluster.record_no_response(address(0).into());
    assert_percents(&cluster, now, &[0, 70, 30]);
    assert_percents(&cluster, now + Duration::from_hours(1), &[50, 50, 0]);
}

#[test]
fn results_run_the_sweep_that_ejects_by_failure_percentage() {
    let outlier_detection = Some(OutlierDetection {
        failure_percentage_threshold: Some(UInt32Value { value: 40 }),
        enforcing_failure_percentage: Some(UInt32Value { value: 100 }),
        max_ejection_percent: Some(UInt32Value { value: 100 }),
        interval: Some(WireDuration { seconds: 0, nanos: 20_000_000 }),
        ..Default::default()
    });
    let config = ClusterConfig::compile(Wire { outlier_detection, ..Default::default() }).unwrap();
    let cluster = cluster(config, &[Locality::default(); 5], None);
    let is_ejected = |endpoint: &Arc<Endpoint>| endpoint.health.is_ejected(Instant::now());
    // The first endpoint fails every second request, so it never has consecutive errors.
    let rounds = (0..1_000_000).take_while(|_| !cluster.balancer.endpoints().any(is_ejected));
    for round in rounds {
        for endpoint in cluster.balancer.endpoints() {
            let fails = endpoint.address == address(0) && round % 2 == 0;
            cluster.record_result(endpoint, if fails { RequestResult::ServerError } else { RequestResult::Success });
        }
    }
    assert_percents(&cluster, Instant::now(), &[0, 25, 25, 25, 25]);
}

#[test]
fn a_request_of_an_earlier_version_ejects_from_the_current_one() {
    let old = cluster(config(Wire::default()), &[Locality::default(); 2], None);
    let new = cluster(config(Wire::default()), &[Locality::default(); 3], Some(&old));
    let now = Instant::now();
    assert_percents(&new, now, &[33, 33, 33]);
    old.record_no_response(address(0).into());
    assert_percents(&new, now, &[0, 50, 50]);
}

#[test]
fn locality_weights_are_scaled_by_health() {
    let mut config = config(Wire::default());
    config.balancing.locality_weighted = true;
    let [large, small] = [(0, 80), (1, 20)].map(|(index, weight)| Locality { priority: 0, index, weight });
    let cluster = cluster(config, &[large, small, small], None);
    let now = Instant::now();
    assert_percents(&cluster, now, &[80, 10, 10]);
    cluster.record_no_response(address(1).into());
    assert_percents(&cluster, now, &[85, 0, 15]);
}

#[test]
fn slow_start_ramps_up_a_new_endpoint() {
    let slow_start_window = Some(WireDuration { seconds: 100, nanos: 0 });
    let slow_start_config = Some(SlowStartConfig { slow_start_window, ..Default::default() });
    let lb_config = Some(LbConfig::RoundRobinLbConfig(RoundRobinLbConfig { slow_start_config }));
    let mut cluster = cluster(config(Wire { lb_config, ..Default::default() }), &[Locality::default(); 2], None);
    let added_at = Instant::now() + Duration::from_hours(1);
    Arc::get_mut(&mut cluster).unwrap().balancer.lb_endpoints[1].added_at = added_at;
    for (seconds, percent) in [(0, 9), (25, 20), (50, 33), (100, 50)] {
        assert_percents(&cluster, added_at + Duration::from_secs(seconds), &[100 - percent, percent]);
    }
}

#[test]
fn a_retry_gets_another_endpoint_while_there_is_one() {
    for policy in [LbPolicy::RoundRobin, LbPolicy::LeastRequest, LbPolicy::Random, LbPolicy::RingHash, LbPolicy::Maglev]
    {
        let cluster =
            cluster(config(Wire { lb_policy: policy.into(), ..Default::default() }), &[Locality::default(); 20], None);
        let by_key = LoadBalancerContext { hash: Some(7), ..LoadBalancerContext::default() };
        let mut tried = Vec::new();
        for attempt in 0..=20 {
            let context = LoadBalancerContext { tried: &tried, ..by_key };
            let chosen = cluster.balancer.pick(Instant::now(), context).unwrap().id();
            assert_eq!(tried.contains(&chosen), attempt == 20, "{policy:?}");
            tried.push(chosen);
        }
    }
}

#[test]
fn instances_behind_one_gateway_are_ejected_one_by_one() {
    let gateway = cluster(config(Wire::default()), &[Locality::default()], None).endpoints[0].clone();
    let instance = |name: &str| EndpointConfig { sni: Some(name.to_owned()), ..gateway.clone() };
    let build = |names: &[&str], old| {
        let endpoints = Arc::new(names.iter().copied().map(instance).collect());
        cluster_builder().cluster(&Arc::new(config(Wire::default())), &endpoints, old)
    };
    let old = build(&["bad", "good"], None);
    old.record_no_response(instance("bad").id());
    let new = build(&["bad", "good", "new"], Some(&old));
    let pick = |_| new.balancer.pick(Instant::now(), LoadBalancerContext::default()).unwrap().id();
    let chosen: std::collections::HashSet<_> = (0..100).map(pick).collect();
    assert_eq!(chosen, [instance("good").id(), instance("new").id()].into());
}
