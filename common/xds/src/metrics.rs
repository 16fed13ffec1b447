//! Metric overrides from `Telemetry` resources: disabled metrics, and labels that are removed or computed by an
//! expression.
//!
//! - They are in the metadata of a listener under `meshstore`, where an Envoy ignores them: `{"metrics": [{"metric":
//!   "REQUEST_COUNT", "disabled": false, "tags": {"request_operation": "request.url_path", "response_flags": null}}]}`.

use std::{borrow::Cow, sync::Arc};

use filters::{
    Expression, StreamInfo,
    protobuf::{ErrorContext, XdsError},
};
use proto::{
    envoy::config::core::v3::Metadata,
    google::protobuf::{Struct, Value, value::Kind},
};
use types::istio_labels::UNKNOWN;

/// The names and values of a series' labels.
pub type Labels = Vec<(Cow<'static, str>, String)>;

/// A metric, as Istio's API names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Metric {
    /// `istio_requests_total`.
    RequestCount,
    /// `istio_request_duration_milliseconds`.
    RequestDuration,
    /// `istio_request_bytes`.
    RequestSize,
    /// `istio_response_bytes`.
    ResponseSize,
    /// `istio_request_messages_total`.
    GrpcRequestMessages,
    /// `istio_response_messages_total`.
    GrpcResponseMessages,
    /// `istio_tcp_connections_opened_total`.
    TcpOpenedConnections,
    /// `istio_tcp_connections_closed_total`.
    TcpClosedConnections,
    /// `istio_tcp_received_bytes_total`.
    TcpReceivedBytes,
    /// `istio_tcp_sent_bytes_total`.
    TcpSentBytes,
}

const NAMES: [(&str, Metric); 10] = [
    ("REQUEST_COUNT", Metric::RequestCount),
    ("REQUEST_DURATION", Metric::RequestDuration),
    ("REQUEST_SIZE", Metric::RequestSize),
    ("RESPONSE_SIZE", Metric::ResponseSize),
    ("GRPC_REQUEST_MESSAGES", Metric::GrpcRequestMessages),
    ("GRPC_RESPONSE_MESSAGES", Metric::GrpcResponseMessages),
    ("TCP_OPENED_CONNECTIONS", Metric::TcpOpenedConnections),
    ("TCP_CLOSED_CONNECTIONS", Metric::TcpClosedConnections),
    ("TCP_RECEIVED_BYTES", Metric::TcpReceivedBytes),
    ("TCP_SENT_BYTES", Metric::TcpSentBytes),
];

/// The metric overrides of one listener.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub struct MetricOverrides {
    /// The expressions for label values. Each is computed once for a request, however many metrics have its label.
    expressions: Vec<Expression>,
    metrics: Vec<MetricOverride>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct MetricOverride {
    metric: Metric,
    disabled: bool,
    /// The new value by its index in `expressions`; `None` removes the label.
    tags: Vec<(String, Option<usize>)>,
}

impl MetricOverrides {
    /// Parses the overrides in a listener's metadata. `None` if it has none.
    pub(super) fn compile(metadata: Option<&Metadata>) -> Result<Option<Arc<Self>>, XdsError> {
        let own = metadata.and_then(|metadata| metadata.filter_metadata.get("meshstore")?.fields.get("metrics"));
        let Some(Kind::ListValue(list)) = own.and_then(|value| value.kind.as_ref()) else { return Ok(None) };
        let mut overrides = Self::default();
        for value in &list.values {
            let Some(Kind::StructValue(fields)) = &value.kind else { return Err(XdsError::Missing("metric")) };
            overrides.add(fields)?;
        }
        Ok((!overrides.metrics.is_empty()).then(|| Arc::new(overrides)))
    }

    fn add(&mut self, fields: &Struct) -> Result<(), XdsError> {
        let kind = |name| fields.fields.get(name).and_then(|value: &Value| value.kind.as_ref());
        let Some(Kind::StringValue(name)) = kind("metric") else { return Err(XdsError::Missing("metric")) };
        let found = NAMES.iter().find(|(known, _)| known == name);
        let (_, metric) = found.ok_or_else(|| XdsError::Unsupported(format!("the metric {name:?}")))?;
        let disabled = matches!(kind("disabled"), Some(Kind::BoolValue(true)));
        let mut tags = Vec::new();
        if let Some(Kind::StructValue(wire)) = kind("tags") {
            for (tag, value) in &wire.fields {
                tags.push((tag.clone(), self.value(tag, value).within(|| format!("the tag {tag:?} of {name}"))?));
            }
        }
        tags.sort();
        self.metrics.push(MetricOverride { metric: *metric, disabled, tags });
        Ok(())
    }

    /// The index of a tag's expression.
    fn value(&mut self, tag: &str, value: &Value) -> Result<Option<usize>, XdsError> {
        let is_label = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        if tag == "le" || tag.is_empty() || tag.as_bytes()[0].is_ascii_digit() || !tag.bytes().all(is_label) {
            return Err(XdsError::invalid("tags", "a label has letters, digits and underscores, and is not \"le\""));
        }
        let source = match &value.kind {
            None | Some(Kind::NullValue(_)) => return Ok(None),
            Some(Kind::StringValue(source)) => source,
            Some(_) => return Err(XdsError::invalid("tags", "the value is not an expression")),
        };
        let expression = Expression::compile(source)?;
        let known = self.expressions.iter().position(|known| *known == expression);
        Ok(Some(known.unwrap_or_else(|| {
            self.expressions.push(expression);
            self.expressions.len() - 1
        })))
    }

    /// Whether labels depend on the request.
    pub fn has_values(&self) -> bool {
        !self.expressions.is_empty()
    }

    /// The values of all expressions.
    pub fn values(&self, stream_info: &StreamInfo) -> Vec<String> {
        self.expressions.iter().map(|expression| expression.text(stream_info).unwrap_or(UNKNOWN.to_owned())).collect()
    }

    /// The placeholder values for labels above the cardinality limit.
    pub fn unknown_values(&self) -> Vec<String> {
        vec![UNKNOWN.to_owned(); self.expressions.len()]
    }

    /// The labels of one metric with these values. `None`: it is disabled.
    pub fn apply(&self, metric: Metric, values: &[String], labels: &Labels) -> Option<Labels> {
        let mut labels = labels.clone();
        for metric_override in self.metrics.iter().filter(|metric_override| metric_override.metric == metric) {
            if metric_override.disabled {
                return None;
            }
            for (tag, value) in &metric_override.tags {
                let position = labels.iter().position(|(name, _)| name == tag);
                match (position, value.and_then(|value| values.get(value))) {
                    (Some(position), Some(value)) => labels[position].1.clone_from(value),
                    (None, Some(value)) => labels.push((tag.clone().into(), value.clone())),
                    (Some(position), None) => drop(labels.remove(position)),
                    (None, None) => {}
                }
            }
        }
        Some(labels)
    }
}

#[cfg(test)]
mod tests {
    use proto::google::protobuf::ListValue;

    use super::*;

    fn text(text: &str) -> Value {
        Value { kind: Some(Kind::StringValue(text.to_owned())) }
    }

    fn fields(pairs: &[(&str, Value)]) -> Value {
        let fields = pairs.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        Value { kind: Some(Kind::StructValue(Struct { fields })) }
    }

    fn compile(metrics: Vec<Value>) -> Result<Option<Arc<MetricOverrides>>, XdsError> {
        let list = Value { kind: Some(Kind::ListValue(ListValue { values: metrics })) };
        let own = Struct { fields: [("metrics".to_owned(), list)].into() };
        let metadata = Metadata { filter_metadata: [("meshstore".to_owned(), own)].into(), ..Metadata::default() };
        MetricOverrides::compile(Some(&metadata))
    }

    #[test]
    fn labels_are_set_added_and_removed() {
        let tags = fields(&[
            ("code", text("'x'")),
            ("operation", text("request.method")),
            ("flags", Value { kind: Some(Kind::NullValue(0)) }),
        ]);
        let off =
            fields(&[("metric", text("REQUEST_SIZE")), ("disabled", Value { kind: Some(Kind::BoolValue(true)) })]);
        let overrides = compile(vec![fields(&[("metric", text("REQUEST_COUNT")), ("tags", tags)]), off]);
        let overrides = overrides.expect("valid").expect("there are overrides");
        let labels = vec![("code".into(), "200".to_owned()), ("flags".into(), "-".to_owned())];
        let mut values = overrides.unknown_values();
        assert_eq!(values.len(), 2);
        values[0] = "new".to_owned();
        let changed = overrides.apply(Metric::RequestCount, &values, &labels).expect("it is on");
        assert_eq!(changed.iter().map(|(name, _)| &**name).collect::<Vec<_>>(), ["code", "operation"]);
        assert_eq!(overrides.apply(Metric::RequestSize, &values, &labels), None);
        assert_eq!(overrides.apply(Metric::ResponseSize, &values, &labels), Some(labels));
    }

    #[test]
    fn invalid_prometheus_labels_are_rejected() {
        let tagged = |tag, value| vec![fields(&[("metric", text("REQUEST_COUNT")), ("tags", fields(&[(tag, value)]))])];
        for (metrics, expected) in [
            (vec![fields(&[("metric", text("LATENCY"))])], "LATENCY"),
            (tagged("le", text("'a'")), "\"le\""),
            (tagged("a-b", text("'a'")), "a-b"),
            (tagged("a", text("1 +")), "1 +"),
        ] {
            let reason = compile(metrics).expect_err("rejected").to_string();
            assert!(reason.contains(expected), "{reason}");
        }
        assert!(MetricOverrides::compile(None).expect("valid").is_none());
    }
}
