//! What all resources together say about one workload.
//!
//! - At most three hold: that of the mesh, that of the namespace, and that of the workload. Of several for the same scope,
//!   the oldest counts.
//! - Each field of a narrower one replaces that of the wider one. Filters belong to their providers.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{
    AccessLogging, CustomTag, Metric, MetricMatch, Metrics, ModeMatch, ProviderRef, TagOperation, Telemetry, Tracing,
    WorkloadMode, provider::ENVOY,
};
use crate::mesh::{ROOT_NAMESPACE, Snapshot};

/// The share of requests that get a trace, in percent, if neither a resource nor the mesh has one. Istio's default.
const SAMPLING: f64 = 1.0;

/// Who a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// The workload calls others, or the proxy is a gateway.
    Client,
    /// Others call the workload.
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

fn is_for(matched: Option<&ModeMatch>, side: Side) -> bool {
    matched.is_none_or(|matched| matched.mode.includes(side))
}

/// The resources that hold for a workload, the widest first.
pub(crate) struct Applying<'a> {
    resources: Vec<&'a Telemetry>,
    snapshot: &'a Snapshot,
}

/// The resources for a workload of `namespace` with these labels.
pub(crate) fn applying<'a>(snapshot: &'a Snapshot, namespace: &str, labels: &BTreeMap<String, String>) -> Applying<'a> {
    let all = snapshot.oldest_first::<Telemetry>();
    let oldest = |owner: &str, is_wide: bool| {
        let mut found = all.iter().filter(|(stored, telemetry)| {
            // Of the narrower resources in the root namespace, only those for a class of gateways reach into other namespaces.
            let reaches = owner == namespace || telemetry.labels().is_none();
            stored.id().namespace == owner
                && telemetry.is_wide() == is_wide
                && reaches
                && telemetry.scope().holds_for(stored, snapshot, namespace, labels)
        });
        found.next().map(|(_, telemetry)| *telemetry)
    };
    let of_namespace = (namespace != ROOT_NAMESPACE).then(|| oldest(namespace, true)).flatten();
    let scopes = [
        oldest(ROOT_NAMESPACE, true),
        of_namespace,
        oldest(namespace, false).or_else(|| oldest(ROOT_NAMESPACE, false)),
    ];
    Applying { resources: scopes.into_iter().flatten().collect(), snapshot }
}

/// How requests are traced.
#[derive(Debug, PartialEq)]
pub(crate) struct Traces {
    /// Without any, all that take traces.
    pub(crate) providers: Vec<String>,
    /// The share of requests without a trace that get one, in percent.
    pub(crate) sampling: f64,
    pub(crate) custom_tags: BTreeMap<String, CustomTag>,
    pub(crate) istio_tags: bool,
    /// Whether an Envoy chooses requests by their `x-request-id`.
    pub(crate) by_request_id: bool,
    /// Whether the called service learns of the trace.
    pub(crate) passed_on: bool,
}

/// What is changed of one metric.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetricOverride {
    pub(crate) disabled: bool,
    /// The expression for each label. `None`: the metric does not have the label.
    pub(crate) tags: BTreeMap<String, Option<String>>,
}

/// The changed metrics.
pub(crate) type Overrides = BTreeMap<Metric, MetricOverride>;

impl Applying<'_> {
    /// `None` if requests are not traced.
    pub(crate) fn traces(&self, side: Side) -> Option<Traces> {
        let settings = &self.snapshot.settings;
        let defaults = settings.default_providers.as_ref().map(|providers| &providers.tracing[..]).unwrap_or_default();
        let entries = self.resources.iter().flat_map(|telemetry| &telemetry.tracing);
        let mut entries = entries.filter(|entry| is_for(entry.r#match.as_ref(), side)).peekable();
        if entries.peek().is_none() && defaults.is_empty() && settings.enable_tracing != Some(true) {
            return None;
        }
        let mut merged = Tracing::default();
        for entry in entries {
            merged.replace(entry);
        }
        let providers = if merged.providers.is_empty() { defaults.to_vec() } else { names(&merged.providers) };
        (merged.disable_span_reporting != Some(true)).then(|| Traces {
            providers,
            sampling: merged.random_sampling_percentage.or_else(|| settings.sampling()).unwrap_or(SAMPLING),
            custom_tags: merged.custom_tags,
            istio_tags: merged.enable_istio_tags != Some(false),
            by_request_id: merged.use_request_id_for_trace_sampling != Some(false),
            passed_on: merged.disable_context_propagation != Some(true),
        })
    }

    /// The providers that get logs, each with its filter. `all`: those of entries that name none.
    pub(crate) fn logs(&self, side: Side, all: &[String]) -> BTreeMap<String, Option<String>> {
        let defaults = self.snapshot.settings.default_providers.as_ref();
        let defaults = defaults.map(|defaults| &defaults.access_logging[..]).unwrap_or_default();
        if self.resources.iter().all(|telemetry| telemetry.access_logging.is_empty()) {
            let file = (defaults.is_empty() && !self.snapshot.settings.access_log_file.is_empty()).then_some(ENVOY);
            return defaults.iter().map(String::as_str).chain(file).map(|name| (name.to_owned(), None)).collect();
        }
        let mut inherited = if defaults.is_empty() { all.to_vec() } else { defaults.to_vec() };
        // The providers of a narrower resource replace those of wider ones.
        let levels = self.resources.iter().map(|telemetry| {
            telemetry.access_logging.iter().flat_map(|entry| names(&entry.providers)).collect::<Vec<_>>()
        });
        let wanted = levels.rev().find(|named| !named.is_empty()).unwrap_or_else(|| inherited.clone());
        let mut logs = BTreeMap::new();
        for entry in self.resources.iter().flat_map(|telemetry| &telemetry.access_logging) {
            let is_named = !entry.providers.is_empty();
            if is_named {
                inherited = names(&entry.providers);
            }
            if is_for(entry.r#match.as_ref(), side) {
                for name in inherited.iter().filter(|name| wanted.contains(name)) {
                    entry.apply(name, is_named, &mut logs);
                }
            }
        }
        logs
    }

    /// The metrics that differ from the usual ones.
    pub(crate) fn overrides(&self, side: Side) -> Overrides {
        let mut overrides = Overrides::new();
        for entry in self.resources.iter().flat_map(|telemetry| &telemetry.metrics) {
            entry.apply(side, &mut overrides);
        }
        overrides.retain(|_, changed| *changed != MetricOverride::default());
        overrides
    }
}

fn names(providers: &[ProviderRef]) -> Vec<String> {
    providers.iter().map(|provider| provider.name.clone()).collect()
}

impl Tracing {
    /// Takes the fields that `over` sets.
    fn replace(&mut self, over: &Self) {
        if !over.providers.is_empty() {
            self.providers.clone_from(&over.providers);
        }
        if !over.custom_tags.is_empty() {
            self.custom_tags.clone_from(&over.custom_tags);
        }
        self.random_sampling_percentage = over.random_sampling_percentage.or(self.random_sampling_percentage);
        self.disable_span_reporting = over.disable_span_reporting.or(self.disable_span_reporting);
        self.enable_istio_tags = over.enable_istio_tags.or(self.enable_istio_tags);
        self.disable_context_propagation = over.disable_context_propagation.or(self.disable_context_propagation);
        self.use_request_id_for_trace_sampling =
            over.use_request_id_for_trace_sampling.or(self.use_request_id_for_trace_sampling);
    }
}

impl AccessLogging {
    /// Changes the logs that go to one provider. `is_named`: the entry names it, so its filter replaces the earlier one
    /// even if it has none.
    fn apply(&self, provider: &str, is_named: bool, logs: &mut BTreeMap<String, Option<String>>) {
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
    fn apply(&self, side: Side, overrides: &mut Overrides) {
        for given in &self.overrides {
            let MetricMatch { metric, mode } = given.r#match.clone().unwrap_or_default();
            if !mode.includes(side) {
                continue;
            }
            let all = Metric::EACH.into_iter().filter(|one| metric == Metric::All || metric == *one);
            for metric in all {
                let changed = overrides.entry(metric).or_default();
                changed.disabled = given.disabled.unwrap_or(changed.disabled);
                for (label, tag) in &given.tag_overrides {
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

    /// As in the published API.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::All => "ALL_METRICS",
            Self::RequestCount => "REQUEST_COUNT",
            Self::RequestDuration => "REQUEST_DURATION",
            Self::RequestSize => "REQUEST_SIZE",
            Self::ResponseSize => "RESPONSE_SIZE",
            Self::TcpOpenedConnections => "TCP_OPENED_CONNECTIONS",
            Self::TcpClosedConnections => "TCP_CLOSED_CONNECTIONS",
            Self::TcpSentBytes => "TCP_SENT_BYTES",
            Self::TcpReceivedBytes => "TCP_RECEIVED_BYTES",
            Self::GrpcRequestMessages => "GRPC_REQUEST_MESSAGES",
            Self::GrpcResponseMessages => "GRPC_RESPONSE_MESSAGES",
        }
    }
}
