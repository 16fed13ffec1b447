//! Validates one `Telemetry` resource.

use super::{CustomTag, FormattedTag, MetricsOverride, TagOperation, TagOverride, Telemetry, Tracing};
use crate::{document::Code, kinds::check::ResourceCheck};

pub(super) fn validate(telemetry: &Telemetry, check: &mut ResourceCheck) {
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

fn tracing(entry: &Tracing, field: &str, check: &mut ResourceCheck) {
    check.percentage(format_args!("{field}.randomSamplingPercentage"), entry.random_sampling_percentage);
    for (name, tag) in &entry.custom_tags {
        custom_tag(tag, &format!("{field}.customTags.{name}"), check);
    }
}

fn custom_tag(tag: &CustomTag, field: &str, check: &mut ResourceCheck) {
    let CustomTag { literal, environment, header, formatter } = tag;
    let given = [literal.is_some(), environment.is_some(), header.is_some(), formatter.is_some()];
    if given.into_iter().filter(|given| *given).count() != 1 {
        check.error(field, "exactly one of literal, environment, header and formatter is required", "");
    }
    if literal.as_ref().is_some_and(|literal| literal.value.is_empty()) {
        check.error(format_args!("{field}.literal.value"), "the value must not be empty", "");
    }
    if environment.as_ref().is_some_and(|variable| variable.name.is_empty()) {
        check.error(format_args!("{field}.environment.name"), "the variable needs a name", "");
    }
    if let Some(header) = header {
        check.header_name(format_args!("{field}.header.name"), &header.name);
    }
    if let Some(FormattedTag { value }) = formatter {
        let field = format!("{field}.formatter.value");
        if value.is_empty() {
            check.error(&field, "the format must not be empty", "");
        }
        check.log_format(field, value);
    }
}

impl Telemetry {
    /// Whether both apply to the same workloads, if they are in one namespace.
    pub fn has_scope_of(&self, other: &Self) -> bool {
        self.labels() == other.labels() && self.scope().targets().eq(other.scope().targets())
    }

    /// The analyzer message code for a conflict with another resource of the same scope.
    pub fn conflict_code(&self) -> Code {
        if self.labels().is_none() && !self.scope().has_targets() {
            Code::MultipleTelemetriesWithoutSelectors
        } else {
            Code::ConflictingTelemetries
        }
    }
}

impl TagOverride {
    /// Whether its expression reads an attribute that only Istio's proxies have.
    pub(super) fn needs_peer_metadata(&self) -> bool {
        const ROOTS: [&str; 5] = ["downstream_peer", "filter_state", "metadata", "node", "upstream_peer"];
        // The compiler calls this, too, so most expressions are not parsed.
        ROOTS.iter().any(|root| self.value.contains(root))
            && filters::check_expression(&self.value)
                .is_err_and(|error| error.unknown.is_some_and(|unknown| ROOTS.contains(&&*unknown.name)))
    }
}

fn metric(given: &MetricsOverride, field: &str, check: &mut ResourceCheck) {
    for (name, tag @ TagOverride { operation, value }) in &given.tag_overrides {
        let field = format!("{field}.tagOverrides.{name}");
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        if !name.bytes().all(is_name) || name.starts_with(|first: char| first.is_ascii_digit()) || name.is_empty() {
            let message = format!("{name:?} is not the name of a label: use letters, digits and '_'");
            check.error(&field, message, "");
        }
        match operation {
            TagOperation::Upsert if tag.needs_peer_metadata() => {
                let message =
                    "this override is ignored: proxies have neither Istio's peer metadata nor its node metadata";
                check.warn(
                    format_args!("{field}.value"),
                    message,
                    "connection.uri_san_peer_certificate identifies the caller",
                );
            }
            TagOperation::Upsert => check.expression(format_args!("{field}.value"), value),
            TagOperation::Remove if value.is_empty() => {}
            TagOperation::Remove => {
                check.error(format_args!("{field}.value"), "a label that is removed has no value", "leave it out");
            }
        }
    }
}
