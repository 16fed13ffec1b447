//! The control plane's metrics, under the names that Istio's dashboards query.
//!
//! Owns: the counters, and the registry of connected proxies.
//! In:   each change of the configuration, each response to a proxy, and each rejection.
//! Out:  a part of the member's `/metrics` response.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use compiler::ResourceType;
use parking_lot::Mutex;
use resources::Id;
use types::{DurationHistogram, prometheus::Exposition};

use crate::registry::Registry;

/// Upper bounds of the sizes of responses, bytes: those of Istio's `pilot_xds_config_size_bytes`, and 100 MB.
const SIZES: [u64; 7] = [1, 10_000, 1_000_000, 4_000_000, 10_000_000, 40_000_000, 100_000_000];

/// The counters of the control plane. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    pub(crate) registry: Registry,
    counts: Arc<Counts>,
}

#[derive(Debug)]
struct Counts {
    pushes: CountersByType,
    rejections: CountersByType,
    /// The time to compile a proxy's configuration.
    compiled: DurationHistogram,
    sizes: Mutex<SizeHistogram>,
    events: Mutex<BTreeMap<(&'static str, Change), u64>>,
    valid: AtomicU64,
    invalid: AtomicU64,
    failures: AtomicU64,
    unreadable: AtomicUsize,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            pushes: CountersByType::default(),
            rejections: CountersByType::default(),
            compiled: DurationHistogram::new(DurationHistogram::MESH),
            sizes: Mutex::default(),
            events: Mutex::default(),
            valid: AtomicU64::default(),
            invalid: AtomicU64::default(),
            failures: AtomicU64::default(),
            unreadable: AtomicUsize::default(),
        }
    }
}

/// A count for each type of resources.
#[derive(Debug, Default)]
struct CountersByType([AtomicU64; ResourceType::COUNT]);

impl CountersByType {
    fn add(&self, resource_type: ResourceType) {
        self.0[resource_type as usize].fetch_add(1, Relaxed);
    }

    fn write(&self, name: &str, help: &str, exposition: &mut Exposition) {
        let mut family = exposition.counter(name, help);
        for resource_type in ResourceType::all() {
            let count = self.0[resource_type as usize].load(Relaxed);
            family.with(&[("type", resource_type.short_name())], count);
        }
    }
}

/// A cumulative histogram of response sizes.
#[derive(Clone, Copy, Debug, Default)]
struct SizeHistogram {
    buckets: [u64; SIZES.len()],
    count: u64,
    sum: u64,
}

/// What happened to a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    Add,
    Update,
    Delete,
}

impl Metrics {
    /// A response went to a proxy. `bytes`: its resources.
    pub(crate) fn pushed(&self, resource_type: ResourceType, bytes: usize) {
        self.counts.pushes.add(resource_type);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let mut sizes = self.counts.sizes.lock();
        sizes.count += 1;
        sizes.sum = sizes.sum.saturating_add(bytes);
        sizes.buckets.iter_mut().zip(SIZES).filter(|(_, bound)| bytes <= *bound).for_each(|(count, _)| *count += 1);
    }

    /// A proxy rejected a response (NACK).
    pub(crate) fn rejected(&self, resource_type: ResourceType) {
        self.counts.rejections.add(resource_type);
    }

    /// The configuration of a proxy was compiled.
    pub(crate) fn compiled(&self, duration: Duration) {
        self.counts.compiled.record(duration);
    }

    /// A resource of the stored configuration changed.
    pub(crate) fn changed(&self, id: &Id, event: Change) {
        *self.counts.events.lock().entry((id.kind.name(), event)).or_default() += 1;
    }

    /// A revision could not be compiled.
    pub(crate) fn failed(&self) {
        self.counts.failures.fetch_add(1, Relaxed);
    }

    /// Sets the number of stored resources that this member cannot decode.
    pub(crate) fn set_unreadable(&self, count: usize) {
        self.counts.unreadable.store(count, Relaxed);
    }

    /// The mesh API checked resources.
    pub(crate) fn validated(&self, is_valid: bool) {
        let count = if is_valid { &self.counts.valid } else { &self.counts.invalid };
        count.fetch_add(1, Relaxed);
    }

    /// Adds the control plane's metrics to a member's exposition.
    pub fn write(&self, exposition: &mut Exposition) {
        let counts = &*self.counts;
        exposition
            .gauge("istio_build", "The version of the control plane, as a label.")
            .with(&[("component", "pilot"), ("tag", env!("CARGO_PKG_VERSION"))], 1);
        exposition
            .gauge(
                "meshstore_config_unreadable_resources",
                "Stored resources that this member cannot decode. They fail closed.",
            )
            .set(counts.unreadable.load(Relaxed));
        let proxies = self.registry.len();
        exposition.gauge("pilot_xds", "Proxies that get their configuration from this member.").set(proxies);
        counts.pushes.write("pilot_xds_pushes", "xDS responses pushed to proxies.", exposition);
        counts.rejections.write("pilot_total_xds_rejects", "xDS responses that proxies rejected (NACK).", exposition);
        exposition
            .counter("pilot_total_xds_internal_errors", "Revisions that could not be compiled.")
            .set(counts.failures.load(Relaxed));
        exposition
            .histogram("pilot_xds_push_time", "Seconds to compile a proxy's configuration.")
            .durations(&[], &counts.compiled);
        let sizes = *counts.sizes.lock();
        let buckets = SIZES.into_iter().map(as_float).zip(sizes.buckets);
        exposition.histogram("pilot_xds_config_size_bytes", "Sizes of xDS responses, in bytes.").distribution(
            &[],
            buckets,
            as_float(sizes.sum),
            sizes.count,
        );
        self.write_events(exposition);
        exposition
            .counter("galley_validation_passed", "Configuration changes that passed validation.")
            .set(counts.valid.load(Relaxed));
        exposition
            .counter("galley_validation_failed", "Configuration changes that failed validation.")
            .set(counts.invalid.load(Relaxed));
    }

    /// Istio counts workloads apart from other configuration. Each change triggers a push.
    fn write_events(&self, exposition: &mut Exposition) {
        let events = self.counts.events.lock().clone();
        let is_workload = |kind: &str| matches!(kind, "WorkloadEntry" | "Service");
        for (name, help, workloads) in [
            ("pilot_k8s_reg_events", "Changes of services and workloads.", true),
            ("pilot_k8s_cfg_events", "Changes of other configuration.", false),
        ] {
            let mut family = exposition.counter(name, help);
            for ((kind, event), count) in events.iter().filter(|((kind, _), _)| is_workload(kind) == workloads) {
                let event = match event {
                    Change::Add => "add",
                    Change::Update => "update",
                    Change::Delete => "delete",
                };
                family.with(&[("type", kind), ("event", event)], count);
            }
        }
        let mut triggers = BTreeMap::from([("config", 0), ("endpoint", 0)]);
        for ((kind, _), count) in &events {
            *triggers.entry(if is_workload(kind) { "endpoint" } else { "config" }).or_default() += count;
        }
        let mut family = exposition.counter("pilot_push_triggers", "Changes that triggered an xDS push.");
        for (kind, count) in triggers {
            family.with(&[("type", kind)], count);
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "a size in a histogram; 2^53 bytes are exact")]
fn as_float(bytes: u64) -> f64 {
    bytes as f64
}

#[cfg(test)]
mod tests {
    use resources::Kind;

    use super::*;

    #[test]
    fn the_exposition_has_what_istios_dashboard_queries() {
        let metrics = Metrics::default();
        metrics.pushed(ResourceType::Cluster, 20_000);
        metrics.rejected(ResourceType::Listener);
        let id = |kind| Id { kind, namespace: "default".to_owned(), name: "a".to_owned() };
        metrics.changed(&id(Kind::VirtualService), Change::Add);
        metrics.changed(&id(Kind::WorkloadEntry), Change::Delete);
        metrics.validated(false);
        let mut exposition = Exposition::default();
        metrics.write(&mut exposition);
        let exposition = exposition.into_text();
        for line in [
            "pilot_xds 0",
            "pilot_xds_pushes{type=\"cds\"} 1",
            "pilot_total_xds_rejects{type=\"lds\"} 1",
            "pilot_xds_config_size_bytes_bucket{le=\"10000\"} 0",
            "pilot_xds_config_size_bytes_bucket{le=\"1000000\"} 1",
            "pilot_k8s_cfg_events{type=\"VirtualService\",event=\"add\"} 1",
            "pilot_k8s_reg_events{type=\"WorkloadEntry\",event=\"delete\"} 1",
            "pilot_push_triggers{type=\"endpoint\"} 1",
            "galley_validation_failed 1",
        ] {
            assert!(exposition.lines().any(|one| one == line), "{line} is not in\n{exposition}");
        }
    }
}
