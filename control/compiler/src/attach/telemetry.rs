//! Attaches a proxy's telemetry to its listeners: traces, access logs, and the labels of its metrics.

mod format;

use std::{collections::BTreeMap, sync::Arc};

use model::{AccessLog, Listener, LogSink, MetricOverride, Setting, SettingKind, SpanTag, Tracing};
use resources::kinds::telemetry::{CustomTag, Side, Telemetry};
use types::{
    names::{CANONICAL_NAME_LABEL, CANONICAL_REVISION_LABEL},
    pod::WorkloadNames,
};

use crate::{
    mesh::{
        MeshContext, Snapshot,
        telemetry::{AppliedTelemetry, Provider, Signal, TracingSettings, find_provider, providers_for, telemetry_of},
    },
    proxy::Proxy,
    translate::{mesh_config_source, source_of},
};

/// The canonical revision of workloads without one. As in Istio.
const LATEST: &str = "latest";

pub(super) fn attach(listeners: &mut [Listener], context: &MeshContext, proxy: &Proxy) {
    let applied = telemetry_of(&context.snapshot, &proxy.namespace, &proxy.labels);
    let [of_client, of_server] = [Side::Client, Side::Server].map(|side| settings(&applied, side, context, proxy));
    for listener in listeners {
        listener.settings.extend_from_slice(if listener.is_inbound() { &of_server } else { &of_client });
    }
}

/// The settings of the listeners of one side.
fn settings(applied: &AppliedTelemetry<'_>, side: Side, context: &MeshContext, proxy: &Proxy) -> Vec<Setting> {
    let snapshot = &context.snapshot;
    let mut settings = Vec::new();
    let mut add = |field: &str, has_field: fn(&Telemetry) -> bool, kind| {
        let source = applied.narrowest(has_field).map_or_else(mesh_config_source, |id| source_of(id).at(field));
        settings.push(Setting { source, kind });
    };
    if let Some(tracing) = applied.traces(side).and_then(|traces| tracing(traces, context, proxy)) {
        add("spec.tracing", |one| !one.tracing.is_empty(), SettingKind::Tracing(Arc::new(tracing)));
    }
    for (provider, condition) in applied.logs(side, &providers_for(snapshot, Signal::Logs)) {
        if let Some(sink) = log_sink(provider, snapshot) {
            let log = SettingKind::AccessLog(Arc::new(AccessLog { sink, condition }));
            add("spec.accessLogging", |one| !one.access_logging.is_empty(), log);
        }
    }
    let overrides = applied.overrides(side).into_iter().map(|(metric, changed)| MetricOverride {
        metric: metric.name(),
        is_disabled: changed.disabled,
        labels: changed.tags,
    });
    if overrides.len() > 0 {
        add("spec.metrics", |one| !one.metrics.is_empty(), SettingKind::MetricOverrides(overrides.collect()));
    }
    settings
}

/// The tracing settings of a proxy's listeners. `None` if no backend accepts traces.
fn tracing(traces: TracingSettings, context: &MeshContext, proxy: &Proxy) -> Option<Tracing> {
    let TracingSettings { mut providers, sampling, custom_tags, istio_tags, propagates_context, by_request_id } =
        traces;
    let known = providers_for(&context.snapshot, Signal::Traces);
    providers.retain(|name| known.contains(name));
    let backends = Some(if providers.is_empty() { known } else { providers }).filter(|all| !all.is_empty())?;
    let (service, revision) = canonical_names(proxy);
    let of_istio = [
        ("istio.canonical_revision", revision.as_str()),
        ("istio.canonical_service", service.as_str()),
        ("istio.mesh_id", context.trust_domain.as_str()),
        ("istio.namespace", proxy.namespace.as_str()),
    ];
    let of_istio = of_istio.into_iter().filter(|_| istio_tags);
    let mut tags: BTreeMap<_, _> =
        of_istio.map(|(name, value)| (name.to_owned(), SpanTag::Literal(value.to_owned()))).collect();
    tags.extend(custom_tags.into_iter().filter_map(|(name, tag)| Some((name, span_tag(tag)?))));
    Some(Tracing {
        backends,
        service_name: format!("{service}.{}", proxy.namespace),
        sampling_percent: sampling,
        samples_by_request_id: by_request_id,
        propagates_context,
        tags,
    })
}

/// The canonical service and the canonical revision of a proxy's workload.
fn canonical_names(proxy: &Proxy) -> (String, String) {
    let label = |names: [&str; 2]| names.iter().find_map(|name| proxy.labels.get(*name)).cloned().unwrap_or_default();
    let WorkloadNames { workload, service, revision } =
        WorkloadNames::of_pod(&proxy.labels).unwrap_or_else(|| WorkloadNames {
            workload: proxy.service_account.clone(),
            service: label([CANONICAL_NAME_LABEL, "app"]),
            revision: label([CANONICAL_REVISION_LABEL, "version"]),
        });
    (
        if service.is_empty() { workload } else { service },
        if revision.is_empty() { LATEST.to_owned() } else { revision },
    )
}

fn span_tag(CustomTag { literal, environment, header, formatter }: CustomTag) -> Option<SpanTag> {
    let literal = literal.map(|tag| SpanTag::Literal(tag.value));
    let environment = environment.map(|tag| SpanTag::Environment(tag.name, tag.default_value));
    let header = header.map(|tag| SpanTag::Header(tag.name, tag.default_value));
    literal.or(environment).or(header).or_else(|| formatter.map(|tag| SpanTag::Format(tag.value)))
}

/// Where the access logs for the provider with this name go. `None` if that provider accepts no logs.
fn log_sink(name: String, snapshot: &Snapshot) -> Option<LogSink> {
    match find_provider(snapshot, &name)? {
        (Provider::Backend, signals) if signals.contains(&Signal::Logs) => Some(LogSink::Backend(name)),
        (Provider::File(file), _) => Some(format::file(file, &snapshot.mesh_config)),
        (Provider::Backend | Provider::Scraped | Provider::Unusable, _) => None,
    }
}

#[cfg(test)]
mod tests;
