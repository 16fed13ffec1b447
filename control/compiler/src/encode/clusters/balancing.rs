//! The load balancer of a cluster.

use proto::{
    envoy::{
        config::{
            cluster::v3::{
                Cluster,
                cluster::{
                    CommonLbConfig, LbConfig, LbPolicy, LeastRequestLbConfig, MaglevLbConfig, RingHashLbConfig,
                    RoundRobinLbConfig, SlowStartConfig,
                    common_lb_config::{LocalityConfigSpecifier, LocalityWeightedLbConfig},
                },
            },
            core::v3::RuntimeDouble,
            route::v3::route_action::{
                HashPolicy,
                hash_policy::{ConnectionProperties, Cookie, CookieAttribute, Header, PolicySpecifier, QueryParameter},
            },
        },
        r#type::v3::Percent,
    },
    google::protobuf::UInt64Value,
};
use resources::kinds::destination_rule::{ConsistentHash, LoadBalancerSettings, SimpleLb, Warmup};

use super::limits::optional_duration;
use crate::encode::endpoints::ClusterTarget;

pub(super) fn set(cluster: &mut Cluster, destination: &ClusterTarget<'_>) {
    let ClusterTarget { host, policy, caller, snapshot, .. } = destination;
    let balancer = &policy.load_balancer;
    let (algorithm, config) = balancer.consistent_hash.as_ref().map_or_else(|| simple(balancer), hashing);
    (cluster.lb_policy, cluster.lb_config) = (algorithm.into(), config);
    let has_weights = policy
        .locality(host, &snapshot.mesh_config)
        .is_some_and(|setting| setting.weights(&caller.labels).is_some() || destination.zone_aware(&setting).is_some());
    // The panic threshold: below this percentage of healthy endpoints, a proxy uses all of them.
    let panic_threshold =
        policy.outlier_detection.as_ref().map_or(0, |outlier_detection| outlier_detection.min_health_percent);
    cluster.common_lb_config = Some(CommonLbConfig {
        healthy_panic_threshold: Some(Percent { value: panic_threshold.into() }),
        locality_config_specifier: has_weights
            .then_some(LocalityConfigSpecifier::LocalityWeightedLbConfig(LocalityWeightedLbConfig {})),
        ..Default::default()
    });
}

/// The default is least request as in Istio, not round robin as in Envoy.
fn simple(balancer: &LoadBalancerSettings) -> (LbPolicy, Option<LbConfig>) {
    let slow_start = balancer.slow_start().as_ref().map(slow_start);
    match balancer.simple {
        SimpleLb::Unspecified | SimpleLb::LeastConn | SimpleLb::LeastRequest => {
            let config = |slow| LeastRequestLbConfig { slow_start_config: Some(slow), ..Default::default() };
            (LbPolicy::LeastRequest, slow_start.map(config).map(LbConfig::LeastRequestLbConfig))
        }
        SimpleLb::RoundRobin => {
            let config = |slow| RoundRobinLbConfig { slow_start_config: Some(slow) };
            (LbPolicy::RoundRobin, slow_start.map(config).map(LbConfig::RoundRobinLbConfig))
        }
        // In Kubernetes, what passes through to the cluster IP of a Service reaches a random endpoint.
        SimpleLb::Random | SimpleLb::Passthrough => (LbPolicy::Random, None),
    }
}

fn slow_start(warmup: &Warmup) -> SlowStartConfig {
    // Older Envoys require a `runtime_key`.
    let fixed = |default_value| RuntimeDouble { default_value, runtime_key: "meshstore.aggression".to_owned() };
    SlowStartConfig {
        slow_start_window: optional_duration(warmup.duration),
        aggression: warmup.aggression.map(fixed),
        min_weight_percent: warmup.minimum_percent.map(|value| Percent { value }),
    }
}

fn hashing(hash: &ConsistentHash) -> (LbPolicy, Option<LbConfig>) {
    let size = |size: u32| (size != 0).then(|| UInt64Value { value: size.into() });
    if let Some(maglev) = &hash.maglev {
        let config = MaglevLbConfig { table_size: size(maglev.table_size) };
        return (LbPolicy::Maglev, Some(LbConfig::MaglevLbConfig(config)));
    }
    let config = RingHashLbConfig {
        minimum_ring_size: size(hash.ring_size()),
        maximum_ring_size: size(hash.entries_max()),
        ..Default::default()
    };
    (LbPolicy::RingHash, Some(LbConfig::RingHashLbConfig(config)))
}

/// The hash policy of consistent hashing.
pub(super) fn hash_policy(hash: &ConsistentHash) -> Option<HashPolicy> {
    let specifier = if let Some(cookie) = hash.http_cookie.clone() {
        let attributes = cookie.attributes.into_iter().map(|one| CookieAttribute { name: one.name, value: one.value });
        PolicySpecifier::Cookie(Cookie {
            name: cookie.name,
            ttl: optional_duration(cookie.ttl),
            path: cookie.path,
            attributes: attributes.collect(),
        })
    } else if hash.use_source_ip {
        PolicySpecifier::ConnectionProperties(ConnectionProperties { source_ip: true })
    } else if !hash.http_header_name.is_empty() {
        PolicySpecifier::Header(Header { header_name: hash.http_header_name.clone(), regex_rewrite: None })
    } else if !hash.http_query_parameter_name.is_empty() {
        PolicySpecifier::QueryParameter(QueryParameter { name: hash.http_query_parameter_name.clone() })
    } else {
        return None;
    };
    Some(HashPolicy { policy_specifier: Some(specifier), terminal: false })
}
