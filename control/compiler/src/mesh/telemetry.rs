//! Which `Telemetry` settings apply to a workload, and the providers that they name.

mod provider;
mod settings;

use std::collections::BTreeMap;

use resources::{
    Id, ROOT_NAMESPACE,
    kinds::telemetry::{CustomTag, MetricOverride, Overrides, ProviderRef, Side, Telemetry, Tracing, is_for},
};

use super::{Snapshot, policies::applies_to};

pub(crate) use provider::{ENVOY, PROMETHEUS, Provider, Signal, find_provider, providers_for};
pub use settings::TelemetrySettings;

/// The sampling percentage, if neither a resource nor the mesh has one. Istio's default.
const SAMPLING: f64 = 1.0;

/// The resources that apply to a workload, the least specific first.
pub(crate) struct AppliedTelemetry<'a> {
    resources: Vec<&'a Telemetry>,
    ids: Vec<&'a Id>,
    snapshot: &'a Snapshot,
}

/// The resources for a workload of `namespace` with these labels.
pub(crate) fn telemetry_of<'a>(
    snapshot: &'a Snapshot,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> AppliedTelemetry<'a> {
    let mut all: Vec<_> = snapshot.policies::<Telemetry>(namespace).collect();
    all.sort_by_key(|&(stored, _)| stored.age());
    let oldest = |owner: &str, is_namespace_wide: bool| {
        let mut found = all.iter().filter(|(stored, telemetry)| {
            // Of the narrower resources in the root namespace, only those for a `GatewayClass` apply in other
            // namespaces.
            let is_in_scope = owner == namespace || telemetry.labels().is_none();
            stored.id().namespace == owner
                && telemetry.is_namespace_wide() == is_namespace_wide
                && is_in_scope
                && applies_to(telemetry.scope(), stored, snapshot, namespace, labels)
        });
        found.next().map(|&(stored, telemetry)| (stored.id(), telemetry))
    };
    let of_namespace = (namespace != ROOT_NAMESPACE).then(|| oldest(namespace, true)).flatten();
    let scopes = [
        oldest(ROOT_NAMESPACE, true),
        of_namespace,
        oldest(namespace, false).or_else(|| oldest(ROOT_NAMESPACE, false)),
    ];
    let (ids, resources) = scopes.into_iter().flatten().unzip();
    AppliedTelemetry { resources, ids, snapshot }
}

/// How requests are traced.
#[derive(Debug, PartialEq)]
pub(crate) struct TracingSettings {
    /// The providers that get the spans. Empty means all backends that accept traces.
    pub(crate) providers: Vec<String>,
    /// The random sampling percentage.
    pub(crate) sampling: f64,
    pub(crate) custom_tags: BTreeMap<String, CustomTag>,
    pub(crate) istio_tags: bool,
    /// Whether an Envoy samples requests by their `x-request-id`.
    pub(crate) by_request_id: bool,
    /// Whether the trace context is propagated upstream.
    pub(crate) propagates_context: bool,
}

impl AppliedTelemetry<'_> {
    /// The most specific resource for which `has_field` holds.
    pub(crate) fn narrowest(&self, has_field: fn(&Telemetry) -> bool) -> Option<&Id> {
        Some(self.ids[self.resources.iter().copied().rposition(has_field)?])
    }

    /// The tracing settings for one side of the proxy. `None` if requests are not traced.
    pub(crate) fn traces(&self, side: Side) -> Option<TracingSettings> {
        let settings = &self.snapshot.mesh_config;
        let defaults = settings.default_providers.as_ref().map_or_default(|providers| &providers.tracing[..]);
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
        (merged.disable_span_reporting != Some(true)).then(|| TracingSettings {
            providers,
            sampling: merged.random_sampling_percentage.or_else(|| settings.sampling()).unwrap_or(SAMPLING),
            custom_tags: merged.custom_tags,
            istio_tags: merged.enable_istio_tags != Some(false),
            by_request_id: merged.use_request_id_for_trace_sampling != Some(false),
            propagates_context: merged.disable_context_propagation != Some(true),
        })
    }

    /// The providers that get logs, each with its filter. An entry that names no provider gets `all`, unless the mesh
    /// has default providers.
    pub(crate) fn logs(&self, side: Side, all: &[String]) -> BTreeMap<String, Option<String>> {
        let defaults = self.snapshot.mesh_config.default_providers.as_ref();
        let defaults = defaults.map_or_default(|defaults| &defaults.access_logging[..]);
        if self.resources.iter().all(|telemetry| telemetry.access_logging.is_empty()) {
            let file = (defaults.is_empty() && !self.snapshot.mesh_config.access_log_file.is_empty()).then_some(ENVOY);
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

    /// The metric overrides.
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

#[cfg(test)]
mod tests;
