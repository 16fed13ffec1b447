//! Parses the load balancer of a cluster.

use std::{mem, time::Duration};

use filters::protobuf::{XdsError, number, optional_duration, reject_unread_fields};
use proto::envoy::config::cluster::v3::{
    Cluster,
    cluster::{
        LbConfig, LbPolicy, LeastRequestLbConfig, MaglevLbConfig, RingHashLbConfig, SlowStartConfig,
        common_lb_config::LocalityConfigSpecifier,
    },
};

/// Envoy's default and largest sizes.
const RING_SIZE: u64 = 1_024;
const RING_SIZE_MAX: u32 = 8_388_608;
const TABLE_SIZE: u64 = 65_537;
const TABLE_SIZE_MAX: u32 = 5_000_011;

/// A load balancing policy.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LoadBalancerConfig {
    /// Envoy's `lb_policy`.
    pub algorithm: Algorithm,
    /// `None`: a new endpoint has its full weight immediately.
    pub slow_start: Option<SlowStart>,
    /// Whether locality weighted load balancing is on.
    pub locality_weighted: bool,
    /// The panic threshold: below this percentage of healthy endpoints, health is ignored.
    pub panic_threshold: usize,
}

/// How an endpoint is chosen among those of one priority or locality.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// Weighted round robin.
    RoundRobin,
    /// The endpoint with the fewest active requests, among this many random ones.
    LeastRequest(u32),
    /// Any endpoint.
    Random,
    /// Consistent hashing, by the request's hash policy.
    Hash(ConsistentHash),
}

/// A method of consistent hashing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsistentHash {
    /// Envoy's `RING_HASH`.
    Ring {
        /// Minimum number of entries of the ring.
        size_min: u32,
        /// Maximum number of entries of the ring.
        size_max: u32,
    },
    /// The size is a prime number.
    Maglev {
        /// Entries of the table.
        size: u32,
    },
}

/// The weight of a new endpoint grows over `window`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SlowStart {
    /// Time until the endpoint has its full weight.
    pub window: Duration,
    pub(crate) aggression: f64,
    pub(crate) min_weight_percent: f64,
}

impl LoadBalancerConfig {
    pub(super) fn compile(wire: &mut Cluster) -> Result<Self, XdsError> {
        let slow_start = match &mut wire.lb_config {
            Some(LbConfig::RoundRobinLbConfig(config)) => config.slow_start_config.take(),
            Some(LbConfig::LeastRequestLbConfig(config)) => config.slow_start_config.take(),
            _ => None,
        };
        let mut common = wire.common_lb_config.take().unwrap_or_default();
        let panic = common.healthy_panic_threshold.take().map_or(50.0, |percent| percent.value);
        let weighted = common
            .locality_config_specifier
            .take_if(|how| matches!(how, LocalityConfigSpecifier::LocalityWeightedLbConfig(_)));
        common.update_merge_window = None;
        reject_unread_fields(&common)?;
        Ok(Self {
            algorithm: algorithm(wire)?,
            slow_start: SlowStart::compile(slow_start.unwrap_or_default())?,
            locality_weighted: weighted.is_some(),
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "clamped to 0..=100")]
            panic_threshold: panic.clamp(0.0, 100.0) as usize,
        })
    }
}

fn algorithm(wire: &mut Cluster) -> Result<Algorithm, XdsError> {
    match (LbPolicy::try_from(mem::take(&mut wire.lb_policy)), wire.lb_config.take()) {
        (Ok(LbPolicy::RoundRobin), None | Some(LbConfig::RoundRobinLbConfig(_))) => Ok(Algorithm::RoundRobin),
        // `CLUSTER_PROVIDED` is treated as random, because such a cluster has the addresses of only one host at a time.
        (Ok(LbPolicy::Random | LbPolicy::ClusterProvided), None) => Ok(Algorithm::Random),
        (Ok(LbPolicy::LeastRequest), None) => least_request(LeastRequestLbConfig::default()),
        (Ok(LbPolicy::LeastRequest), Some(LbConfig::LeastRequestLbConfig(config))) => least_request(config),
        (Ok(LbPolicy::RingHash), None) => ring(RingHashLbConfig::default()),
        (Ok(LbPolicy::RingHash), Some(LbConfig::RingHashLbConfig(config))) => ring(config),
        (Ok(LbPolicy::Maglev), None) => maglev(MaglevLbConfig::default()),
        (Ok(LbPolicy::Maglev), Some(LbConfig::MaglevLbConfig(config))) => maglev(config),
        (policy, config) => Err(XdsError::Unsupported(format!("Cluster.lb_policy {policy:?} with {config:?}"))),
    }
}

fn least_request(mut wire: LeastRequestLbConfig) -> Result<Algorithm, XdsError> {
    let choices = number(wire.choice_count.take()).unwrap_or(2).clamp(2, 100);
    reject_unread_fields(&wire)?;
    Ok(Algorithm::LeastRequest(choices))
}

fn ring(mut wire: RingHashLbConfig) -> Result<Algorithm, XdsError> {
    let min = wire.minimum_ring_size.take().map_or(RING_SIZE, |size| size.value);
    let max = wire.maximum_ring_size.take().map_or(RING_SIZE_MAX.into(), |size| size.value);
    reject_unread_fields(&wire)?;
    let size_max = size("maximum_ring_size", max, RING_SIZE_MAX)?;
    let size_min = size("minimum_ring_size", min, size_max)?;
    Ok(Algorithm::Hash(ConsistentHash::Ring { size_min, size_max }))
}

fn maglev(wire: MaglevLbConfig) -> Result<Algorithm, XdsError> {
    let size = size("table_size", wire.table_size.map_or(TABLE_SIZE, |size| size.value), TABLE_SIZE_MAX)?;
    if size == 1 || (2..=size.isqrt()).any(|divisor| size.is_multiple_of(divisor)) {
        return Err(XdsError::invalid("table_size", "is not a prime number"));
    }
    Ok(Algorithm::Hash(ConsistentHash::Maglev { size }))
}

fn size(field: &'static str, size: u64, max: u32) -> Result<u32, XdsError> {
    let size = u32::try_from(size).ok().filter(|size| (1..=max).contains(size));
    size.ok_or_else(|| XdsError::invalid(field, format!("is not from 1 to {max}")))
}

impl SlowStart {
    fn compile(wire: SlowStartConfig) -> Result<Option<Self>, XdsError> {
        let aggression = wire.aggression.map_or(1.0, |aggression| aggression.default_value);
        if !aggression.is_finite() || aggression <= 0.0 {
            return Err(XdsError::invalid("aggression", "is not above 0"));
        }
        let min_weight_percent = wire.min_weight_percent.map_or(10.0, |percent| percent.value);
        let window = optional_duration("slow_start_window", wire.slow_start_window)?;
        Ok(window.map(|window| Self { window, aggression, min_weight_percent }))
    }

    /// The fraction of its weight that an endpoint of this age has: 1 to 100 percent.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the result is clamped")]
    pub fn percent(&self, age: Duration) -> u64 {
        let percent = 100.0 * age.div_duration_f64(self.window).powf(self.aggression.recip());
        (percent.max(self.min_weight_percent) as u64).clamp(1, 100)
    }
}
