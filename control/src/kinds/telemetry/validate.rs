//! Checks one resource, and its references to providers.

use super::{
    CustomTag, FormattedTag, MetricsOverride, ProviderRef, Signal, TagOperation, TagOverride, Telemetry, Tracing,
    check_provider, taking,
};
use crate::{
    model::Percent,
    validate::{Check, MeshIndex, References},
};

pub(super) fn validate(telemetry: &Telemetry, check: &mut Check) {
    telemetry.scope().validate(check);
    for (index, entry) in telemetry.tracing.iter().enumerate() {
        tracing(entry, &format!("spec.tracing[{index}]"), check);
    }
    for (index, entry) in telemetry.metrics.iter().enumerate() {
        for (at, given) in entry.overrides.iter().enumerate() {
            metric(given, &format!("spec.metrics[{index}].overrides[{at}]"), check);
        }
    }
    for (index, entry) in telemetry.access_logging.iter().enumerate() {
        if let Some(filter) = &entry.filter {
            check.expression(format_args!("spec.accessLogging[{index}].filter.expression"), &filter.expression);
        }
    }
}

fn tracing(entry: &Tracing, field: &str, check: &mut Check) {
    let sampling = entry.random_sampling_percentage.map(|value| Percent { value });
    check.percentage(format_args!("{field}.randomSamplingPercentage"), sampling.as_ref());
    for (name, tag) in &entry.custom_tags {
        custom_tag(tag, &format!("{field}.customTags.{name}"), check);
    }
}

fn custom_tag(tag: &CustomTag, field: &str, check: &mut Check) {
    let CustomTag { literal, environment, header, formatter } = tag;
    let given = [literal.is_some(), environment.is_some(), header.is_some(), formatter.is_some()];
    if given.into_iter().filter(|given| *given).count() != 1 {
        check.issue(field, "exactly one of literal, environment, header and formatter is required", "");
    }
    if literal.as_ref().is_some_and(|literal| literal.value.is_empty()) {
        check.issue(format_args!("{field}.literal.value"), "the value must not be empty", "");
    }
    if environment.as_ref().is_some_and(|variable| variable.name.is_empty()) {
        check.issue(format_args!("{field}.environment.name"), "the variable needs a name", "");
    }
    if let Some(header) = header {
        check.header_name(format_args!("{field}.header.name"), &header.name);
    }
    if let Some(FormattedTag { value }) = formatter {
        let field = format!("{field}.formatter.value");
        if value.is_empty() {
            check.issue(&field, "the format must not be empty", "");
        }
        check.log_format(field, value);
    }
}

fn metric(given: &MetricsOverride, field: &str, check: &mut Check) {
    for (name, TagOverride { operation, value }) in &given.tag_overrides {
        let field = format!("{field}.tagOverrides.{name}");
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        if !name.bytes().all(is_name) || name.starts_with(|first: char| first.is_ascii_digit()) || name.is_empty() {
            let message = format!("{name:?} is not the name of a label: use letters, digits and '_'");
            check.issue(&field, message, "");
        }
        match operation {
            TagOperation::Upsert => check.expression(format_args!("{field}.value"), value),
            TagOperation::Remove if value.is_empty() => {}
            TagOperation::Remove => {
                check.issue(format_args!("{field}.value"), "a label that is removed has no value", "leave it out");
            }
        }
    }
}

pub(super) fn check_references(mesh: &MeshIndex<'_>, references: &mut References) {
    let all = mesh.snapshot.oldest_first::<Telemetry>();
    for (at, (stored, telemetry)) in all.iter().enumerate() {
        let id = stored.id();
        let mut providers = |field: &str, providers: &[ProviderRef], signal| {
            for (index, provider) in providers.iter().enumerate() {
                let field = format!("{field}.providers[{index}].name");
                check_provider(mesh.snapshot, (id, &field), &provider.name, signal, references);
            }
        };
        for (index, entry) in telemetry.tracing.iter().enumerate() {
            providers(&format!("spec.tracing[{index}]"), &entry.providers, Signal::Traces);
        }
        for (index, entry) in telemetry.metrics.iter().enumerate() {
            providers(&format!("spec.metrics[{index}]"), &entry.providers, Signal::Metrics);
        }
        for (index, entry) in telemetry.access_logging.iter().enumerate() {
            providers(&format!("spec.accessLogging[{index}]"), &entry.providers, Signal::Logs);
        }
        let others = taking(mesh.snapshot, Signal::Metrics);
        for (index, entry) in telemetry.metrics.iter().enumerate() {
            let is_named = |other: &String| entry.providers.iter().any(|provider| provider.name == *other);
            if !entry.providers.is_empty() && !entry.overrides.is_empty() && !others.iter().all(is_named) {
                let message = "these overrides also hold for the metrics of all other back ends";
                references.warn(id, format_args!("spec.metrics[{index}].providers"), message, "");
            }
        }
        let traces = telemetry.tracing.iter().any(|entry| entry.disable_span_reporting != Some(true));
        if traces && taking(mesh.snapshot, Signal::Traces).is_empty() {
            let message = "no back end takes traces yet, so there are none";
            references.warn(id, "spec.tracing", message, "add a TelemetryBackend");
        }
        telemetry.scope().check_references(id, mesh.snapshot, references);
        let has_scope = |other: &Telemetry| {
            other.labels() == telemetry.labels() && other.scope().targets().eq(telemetry.scope().targets())
        };
        let mut older = all[..at].iter().filter(|(other, _)| other.id().namespace == id.namespace);
        if let Some((other, _)) = older.find(|(_, other)| has_scope(other)) {
            let message = format!("{} already holds for the same workloads, so this has no effect", other.id());
            references.warn(id, "spec.selector", message, "join the two");
        }
    }
}
