//! Merges the `Telemetry` resources that apply to one workload.
//!
//! - At most three apply: that of the mesh, that of the namespace, and that of the workload. Among several of the same
//!   scope, the oldest wins.
//! - Each field of a narrower one replaces that of the wider one. Filters belong to their providers.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{AccessLogging, Metric, MetricMatch, Metrics, ModeMatch, TagOperation, Tracing, WorkloadMode};

/// The workload's role in the traffic of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Outbound traffic, or the proxy is a gateway.
    Client,
    /// Inbound traffic.
    Server,
}

impl WorkloadMode {
    fn includes(self, side: Side) -> bool {
        match self {
            Self::ClientAndServer => true,
            Self::Client => side == Side::Client,
            Self::Server => side == Side::Server,
        }
    }
}

/// Whether settings with this `match` apply to a side. Without one they apply to both.
pub fn is_for(matched: Option<&ModeMatch>, side: Side) -> bool {
    matched.is_none_or(|matched| matched.mode.includes(side))
}

/// The overrides of one metric.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetricOverride {
    /// Whether the metric is not recorded.
    pub disabled: bool,
    /// The expression for each label. `None`: the metric does not have the label.
    pub tags: BTreeMap<String, Option<String>>,
}

/// The overridden metrics.
pub type Overrides = BTreeMap<Metric, MetricOverride>;

impl Tracing {
    /// Overrides the fields that `narrower` sets.
    pub fn replace(&mut self, narrower: &Self) {
        if !narrower.providers.is_empty() {
            self.providers.clone_from(&narrower.providers);
        }
        if !narrower.custom_tags.is_empty() {
            self.custom_tags.clone_from(&narrower.custom_tags);
        }
        self.random_sampling_percentage = narrower.random_sampling_percentage.or(self.random_sampling_percentage);
        self.disable_span_reporting = narrower.disable_span_reporting.or(self.disable_span_reporting);
        self.enable_istio_tags = narrower.enable_istio_tags.or(self.enable_istio_tags);
        self.disable_context_propagation = narrower.disable_context_propagation.or(self.disable_context_propagation);
        self.use_request_id_for_trace_sampling =
            narrower.use_request_id_for_trace_sampling.or(self.use_request_id_for_trace_sampling);
    }
}

impl AccessLogging {
    /// Changes the logs that go to one provider. `is_named`: the entry names it, so its filter replaces the earlier one
    /// even if it has none.
    pub fn apply(&self, provider: &str, is_named: bool, logs: &mut BTreeMap<String, Option<String>>) {
        if self.disabled == Some(true) {
            logs.remove(provider);
            return;
        }
        let filter = self.filter.as_ref().map(|filter| filter.expression.clone());
        match logs.entry(provider.to_owned()) {
            Entry::Occupied(mut known) if is_named || filter.is_some() => *known.get_mut() = filter,
            Entry::Occupied(_) => {}
            Entry::Vacant(free) => {
                free.insert(filter);
            }
        }
    }
}

impl Metrics {
    /// Applies its overrides for `side` on top of those of wider scopes.
    pub fn apply(&self, side: Side, overrides: &mut Overrides) {
        for given in &self.overrides {
            let MetricMatch { metric, mode } = given.r#match.clone().unwrap_or_default();
            if !mode.includes(side) {
                continue;
            }
            let all = Metric::EACH.into_iter().filter(|one| metric == Metric::All || metric == *one);
            for metric in all {
                let changed = overrides.entry(metric).or_default();
                changed.disabled = given.disabled.unwrap_or(changed.disabled);
                for (label, tag) in given.tag_overrides.iter().filter(|(_, tag)| !tag.needs_peer_metadata()) {
                    let value = (tag.operation == TagOperation::Upsert).then(|| tag.value.clone());
                    changed.tags.insert(label.clone(), value);
                }
            }
        }
    }
}

impl Metric {
    /// All metrics, without [`Metric::All`].
    const EACH: [Self; 10] = [
        Self::RequestCount,
        Self::RequestDuration,
        Self::RequestSize,
        Self::ResponseSize,
        Self::TcpOpenedConnections,
        Self::TcpClosedConnections,
        Self::TcpSentBytes,
        Self::TcpReceivedBytes,
        Self::GrpcRequestMessages,
        Self::GrpcResponseMessages,
    ];
}
