//! OTLP messages from access log entries, the audit log and metrics.

use std::collections::BTreeMap;

use proto::{
    mesh::{AccessLogEntry, HistoryEntry, TrafficPeer},
    opentelemetry::{
        collector::{logs::v1::ExportLogsServiceRequest, metrics::v1::ExportMetricsServiceRequest},
        common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value},
        logs::v1::{LogRecord, ResourceLogs, ScopeLogs, SeverityNumber},
        metrics::v1::{
            AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint, ResourceMetrics,
            ScopeMetrics, Sum, metric, number_data_point,
        },
        resource::v1::Resource,
    },
};
use types::unix_nanos;

use super::exporter::Metrics;
use crate::{
    series::{Sample, Series},
    workload_names::canonical_service,
};

pub(crate) fn string_attribute(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

/// The instrumentation scope of logs and metrics.
fn scope() -> InstrumentationScope {
    let name = "meshstore".to_owned();
    let version = env!("CARGO_PKG_VERSION").to_owned();
    InstrumentationScope { name, version, ..InstrumentationScope::default() }
}

/// Access log entries as log records, by the workload whose proxy logged them.
pub(crate) fn logs(requests: &[&AccessLogEntry]) -> ExportLogsServiceRequest {
    let mut by_workload = BTreeMap::<_, Vec<_>>::new();
    for request in requests {
        let own = if request.inbound { &request.destination } else { &request.source };
        let own = own.clone().unwrap_or_default();
        // The service name is the same as in spans, so that a backend can join logs and traces.
        let name = format!("{}.{}", canonical_service(&own), own.namespace);
        let TrafficPeer { namespace, version, .. } = own;
        by_workload.entry((namespace, name, version)).or_default().push(record(request));
    }
    let resource_logs = by_workload.into_iter().map(|((namespace, name, version), log_records)| {
        let attributes =
            [("service.name", &name), ("service.namespace", &namespace), ("service.version", &version)].into_iter();
        let attributes = attributes
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, value)| string_attribute(key, value))
            .collect();
        ResourceLogs {
            resource: Some(Resource { attributes, ..Resource::default() }),
            scope_logs: vec![ScopeLogs { scope: Some(scope()), log_records, ..ScopeLogs::default() }],
            ..ResourceLogs::default()
        }
    });
    ExportLogsServiceRequest { resource_logs: resource_logs.collect() }
}

fn record(request: &AccessLogEntry) -> LogRecord {
    let time = u64::try_from(request.time).unwrap_or(0).saturating_mul(1000);
    let has_failed = request.response_code >= 500 || !matches!(request.response_flags.as_str(), "" | "-");
    let severity = if has_failed { SeverityNumber::Error } else { SeverityNumber::Info };
    LogRecord {
        time_unix_nano: time,
        observed_time_unix_nano: time,
        severity_number: severity.into(),
        severity_text: if has_failed { "ERROR" } else { "INFO" }.to_owned(),
        body: Some(AnyValue { value: Some(Value::StringValue(line(request))) }),
        attributes: attributes(request),
        trace_id: trace_id(&request.trace_id).unwrap_or_default(),
        span_id: const_hex::decode_to_array::<_, 8>(&request.span_id).map_or_default(Vec::from),
        ..LogRecord::default()
    }
}

/// A one-line summary of an access log entry, for example `GET /reviews/1 200`.
fn line(request: &AccessLogEntry) -> String {
    let AccessLogEntry { method, path, protocol, response_code, details, .. } = request;
    let what = if method.is_empty() { protocol.clone() } else { format!("{method} {path} {response_code}") };
    if details.is_empty() { what } else { format!("{what} {details}") }
}

/// The fields of an access log entry, named by OpenTelemetry's semantic conventions where they apply.
fn attributes(request: &AccessLogEntry) -> Vec<KeyValue> {
    let traffic_peer = |traffic_peer: &Option<TrafficPeer>| traffic_peer.clone().unwrap_or_default();
    let source = traffic_peer(&request.source);
    let destination = traffic_peer(&request.destination);
    let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
    let texts = [
        ("http.request.method", &request.method),
        ("server.address", &request.authority),
        ("url.path", &path.to_owned()),
        ("url.query", &query.to_owned()),
        ("network.protocol.name", &request.protocol),
        ("user_agent.original", &request.user_agent),
        ("network.peer.address", &request.upstream),
        ("request_id", &request.request_id),
        ("response_flags", &request.response_flags),
        ("response_code_details", &request.details),
        ("outcome", &request.outcome().name()),
        ("denial_reason", &request.denial_reason),
        ("denial_source", &request.denial_source),
        ("route_name", &request.route),
        ("source.workload", &source.workload),
        ("source.namespace", &source.namespace),
        ("source.service_account", &source.service_account),
        ("destination.workload", &destination.workload),
        ("destination.namespace", &destination.namespace),
        ("destination.service_account", &destination.service_account),
        ("destination.service", &destination.service),
    ];
    let numbers = [
        ("http.response.status_code", u64::from(request.response_code)),
        ("http.request.body.size", request.request_bytes),
        ("http.response.body.size", request.response_bytes),
        ("duration_us", request.duration_micros),
        ("attempts", u64::from(request.attempts)),
    ];
    let texts =
        texts.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| string_attribute(key, value));
    let number = |(key, value)| attribute(key, Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX)));
    let grpc_status = request.grpc_status.map(|status| ("rpc.grpc.status_code", u64::from(status)));
    let mut all: Vec<_> = texts.chain(numbers.into_iter().chain(grpc_status).map(number)).collect();
    let side = if request.inbound { "inbound" } else { "outbound" };
    all.extend([string_attribute("direction", side), attribute("mutual_tls", Value::BoolValue(request.mutual_tls))]);
    all
}

/// Entries of the mesh's history as log records. The attribute `revision` identifies an entry that was delivered twice.
pub(super) fn audit_log(entries: &[HistoryEntry]) -> ExportLogsServiceRequest {
    let log_records = entries.iter().map(audit_record).collect();
    let logs = ResourceLogs {
        resource: Some(Resource {
            attributes: vec![string_attribute("service.name", "meshstore")],
            ..Resource::default()
        }),
        scope_logs: vec![ScopeLogs { scope: Some(scope()), log_records, ..ScopeLogs::default() }],
        ..ResourceLogs::default()
    };
    ExportLogsServiceRequest { resource_logs: vec![logs] }
}

fn audit_record(entry: &HistoryEntry) -> LogRecord {
    let time = u64::try_from(entry.time).unwrap_or(0).saturating_mul(1000);
    let changes: Vec<_> = entry.changes.iter().map(ToString::to_string).collect();
    let body = if changes.is_empty() { entry.event.clone() } else { changes.join(", ") };
    LogRecord {
        time_unix_nano: time,
        observed_time_unix_nano: time,
        severity_number: SeverityNumber::Info.into(),
        severity_text: "INFO".to_owned(),
        event_name: "meshstore.audit".to_owned(),
        body: Some(AnyValue { value: Some(Value::StringValue(body)) }),
        attributes: vec![
            attribute("revision", Value::IntValue(entry.revision)),
            string_attribute("user.name", &entry.author),
            string_attribute("source", &entry.source),
            string_attribute("message", &entry.message),
        ],
        ..LogRecord::default()
    }
}

/// Decodes a hex-encoded trace ID.
fn trace_id(digits: &str) -> Option<Vec<u8>> {
    const_hex::decode_to_array::<_, 16>(digits).ok().map(Vec::from)
}

/// The metrics of a member.
pub(super) fn metrics(metrics: &Metrics) -> ExportMetricsServiceRequest {
    let times = [unix_nanos(metrics.start_time), unix_nanos(metrics.time)];
    let mut by_name = BTreeMap::<&str, Vec<&Series>>::new();
    for series in &metrics.series {
        by_name.entry(series.name).or_default().push(series);
    }
    let metric = |(name, series): (&str, Vec<&Series>)| Metric {
        name: name.to_owned(),
        description: series.first().map_or_default(|first| first.help.to_owned()),
        data: data(&series, times),
        ..Metric::default()
    };
    let attributes =
        vec![string_attribute("service.name", "meshstore"), string_attribute("service.instance.id", &metrics.member)];
    ExportMetricsServiceRequest {
        resource_metrics: vec![ResourceMetrics {
            resource: Some(Resource { attributes, ..Resource::default() }),
            scope_metrics: vec![ScopeMetrics {
                scope: Some(scope()),
                metrics: by_name.into_iter().map(metric).collect(),
                ..ScopeMetrics::default()
            }],
            ..ResourceMetrics::default()
        }],
    }
}

/// The points of one metric. All have the same type.
fn data(series: &[&Series], times: [u64; 2]) -> Option<metric::Data> {
    let cumulative = AggregationTemporality::Cumulative.into();
    Some(match series.first()?.value {
        Sample::Counter(_) => metric::Data::Sum(Sum {
            data_points: numbers(series, times),
            aggregation_temporality: cumulative,
            is_monotonic: true,
        }),
        Sample::Gauge(_) => metric::Data::Gauge(Gauge { data_points: numbers(series, times) }),
        Sample::Histogram(_) => metric::Data::Histogram(Histogram {
            data_points: histograms(series, times),
            aggregation_temporality: cumulative,
        }),
    })
}

fn labels(series: &Series) -> Vec<KeyValue> {
    series
        .labels
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| string_attribute(name, value))
        .collect()
}

fn numbers(series: &[&Series], [start_time, time]: [u64; 2]) -> Vec<NumberDataPoint> {
    let point = |series: &&Series| {
        let (Sample::Counter(value) | Sample::Gauge(value)) = &series.value else { return None };
        Some(NumberDataPoint {
            attributes: labels(series),
            start_time_unix_nano: start_time,
            time_unix_nano: time,
            value: Some(number_data_point::Value::AsDouble(*value)),
            ..NumberDataPoint::default()
        })
    };
    series.iter().filter_map(point).collect()
}

fn histograms(series: &[&Series], [start_time, time]: [u64; 2]) -> Vec<HistogramDataPoint> {
    let point = |series: &&Series| {
        let Sample::Histogram(histogram) = &series.value else { return None };
        Some(HistogramDataPoint {
            attributes: labels(series),
            start_time_unix_nano: start_time,
            time_unix_nano: time,
            count: histogram.count(),
            sum: Some(histogram.sum),
            bucket_counts: histogram.counts.clone(),
            explicit_bounds: histogram.bounds.clone(),
            ..HistogramDataPoint::default()
        })
    };
    series.iter().filter_map(point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_logged_under_its_reporter() {
        let traffic_peer = |workload: &str| {
            Some(TrafficPeer { namespace: "default".into(), workload: workload.into(), ..TrafficPeer::default() })
        };
        let request = AccessLogEntry {
            source: traffic_peer("shop"),
            destination: traffic_peer("orders"),
            inbound: true,
            method: "GET".into(),
            path: "/a".into(),
            response_code: 403,
            details: "rbac_access_denied".into(),
            trace_id: format!("{:032x}", 258),
            ..AccessLogEntry::default()
        };
        let found = logs(&[&request]);
        let resource = found.resource_logs[0].resource.as_ref().expect("set");
        assert_eq!(resource.attributes[0], string_attribute("service.name", "orders.default"));
        let record = &found.resource_logs[0].scope_logs[0].log_records[0];
        let body = record.body.as_ref().and_then(|body| body.value.clone());
        assert_eq!(body, Some(Value::StringValue("GET /a 403 rbac_access_denied".into())));
        assert_eq!(record.trace_id[14..], [1, 2]);
    }
}
