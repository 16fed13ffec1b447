//! Encodes the telemetry settings of a listener.
//!
//! - Traces and logs for backends go to the control plane, over the proxy's xDS cluster.
//! - An Envoy also logs everything for the dashboard. Our proxy aggregates its own metrics.

use model::{Feature, ListenerRole, LogFormat, LogSink, MetricOverride, SpanTag, Traffic};
use proto::{
    envoy::{
        config::{
            accesslog::v3::{
                AccessLog, AccessLogFilter, ExtensionFilter, access_log, access_log_filter::FilterSpecifier,
                extension_filter,
            },
            core::v3::{
                ApiVersion, CelExpressionConfig, DataSource, GrpcService, JsonFormatOptions, SubstitutionFormatString,
                data_source, substitution_format_string::Format,
            },
            trace::v3::{OpenTelemetryConfig, tracing},
        },
        extensions::{
            access_loggers::{
                file::v3::{FileAccessLog, file_access_log::AccessLogFormat},
                filters::cel::v3::ExpressionFilter,
                grpc::v3::{CommonGrpcAccessLogConfig, HttpGrpcAccessLogConfig, TcpGrpcAccessLogConfig},
            },
            filters::network::http_connection_manager::v3::{RequestIdExtension, http_connection_manager::Tracing},
            request_id::uuid::v3::UuidRequestIdConfig,
        },
        r#type::{
            metadata::v3::{
                MetadataKey, MetadataKind,
                metadata_key::{PathSegment, path_segment::Segment},
                metadata_kind,
            },
            tracing::v3::{CustomTag, custom_tag},
            v3::Percent,
        },
    },
    google::protobuf::{Struct, Value, value},
};
use resources::kinds::telemetry_backend::DASHBOARD;

use super::ListenerEncoder;
use crate::encode::wire::{any, boolean, envoy_grpc, fields, header_value, list, string_value, structure};

/// The control plane's cluster in the bootstrap of an Envoy.
const CONTROL_PLANE_CLUSTER: &str = "mesh";
/// The gRPC metadata that names the backends for the spans of a call, separated by commas.
const BACKENDS: &str = "x-meshstore-backend";
/// The key of a listener's metadata with its metric overrides.
pub(super) const METADATA: &str = "meshstore";

impl ListenerEncoder<'_> {
    /// The called service of an inbound listener, if it has one.
    fn service(&self) -> Option<&str> {
        let ListenerRole::Inbound { service, .. } = &self.listener.role else { return None };
        Some(service.as_str()).filter(|service| !service.is_empty())
    }

    fn lacks_telemetry(&self) -> bool {
        !self.proxy.client.has(Feature::OwnTelemetry)
    }

    pub(super) fn tracing(&self) -> Option<Tracing> {
        let settings = self.settings.tracing?;
        let backends = header_value(BACKENDS, &settings.backends.join(","));
        let config = OpenTelemetryConfig {
            grpc_service: Some(GrpcService { initial_metadata: vec![backends], ..control_plane_service() }),
            service_name: settings.service_name.clone(),
            ..OpenTelemetryConfig::default()
        };
        let percent = |value| Some(Percent { value });
        let tag =
            |(name, tag): (&String, &SpanTag)| CustomTag { tag: name.clone(), r#type: Some(span_tag(tag.clone())) };
        // Our proxy names spans after their method and service by itself.
        let span_name = || format!("%REQ(:METHOD)% {}", self.service().unwrap_or("%REQ(:AUTHORITY)%"));
        Some(Tracing {
            client_sampling: percent(100.0),
            random_sampling: percent(settings.sampling_percent),
            overall_sampling: percent(100.0),
            custom_tags: settings.tags.iter().map(tag).collect(),
            provider: Some(tracing::Http {
                name: "envoy.tracers.opentelemetry".to_owned(),
                config_type: Some(tracing::http::ConfigType::TypedConfig(any(&config))),
            }),
            no_context_propagation: !settings.propagates_context,
            operation: self.lacks_telemetry().then(span_name).unwrap_or_default(),
            ..Tracing::default()
        })
    }

    /// Envoy's request ID extension, if its IDs must not decide which requests are traced.
    pub(super) fn request_ids(&self) -> Option<RequestIdExtension> {
        self.settings.tracing.filter(|tracing| self.lacks_telemetry() && !tracing.samples_by_request_id)?;
        let config =
            UuidRequestIdConfig { use_request_id_for_trace_sampling: boolean(false), ..UuidRequestIdConfig::default() };
        Some(RequestIdExtension { typed_config: Some(any(&config)) })
    }

    /// The logs of requests, or of TCP connections.
    pub(super) fn access_logs(&self, traffic: Traffic) -> Vec<AccessLog> {
        let dashboard = model::AccessLog { sink: LogSink::Backend(DASHBOARD.to_owned()), condition: None };
        let all = self.settings.logs.iter().copied().chain(self.lacks_telemetry().then_some(&dashboard));
        all.map(|log| self.access_log(log, traffic)).collect()
    }

    fn access_log(&self, log: &model::AccessLog, traffic: Traffic) -> AccessLog {
        let (logger, config) = match &log.sink {
            LogSink::File { path, format, omits_empty_values } => {
                ("file", any(&file(path, format, *omits_empty_values)))
            }
            LogSink::Backend(name) if traffic == Traffic::Requests => {
                let grpc_status = || vec!["grpc-status".to_owned()];
                let config = HttpGrpcAccessLogConfig {
                    common_config: Some(self.grpc_log(name)),
                    additional_request_headers_to_log: vec!["traceparent".to_owned()],
                    additional_response_headers_to_log: grpc_status(),
                    additional_response_trailers_to_log: grpc_status(),
                };
                ("http_grpc", any(&config))
            }
            LogSink::Backend(name) => {
                ("tcp_grpc", any(&TcpGrpcAccessLogConfig { common_config: Some(self.grpc_log(name)) }))
            }
        };
        AccessLog {
            name: format!("envoy.access_loggers.{logger}"),
            filter: log.condition.clone().map(expression),
            config_type: Some(access_log::ConfigType::TypedConfig(config)),
        }
    }

    /// The log for the backend with this name, at the control plane's access log service.
    fn grpc_log(&self, name: &str) -> CommonGrpcAccessLogConfig {
        let is_inbound = self.listener.is_inbound();
        let literal = |value: &str| span_tag(SpanTag::Literal(value.to_owned()));
        let mut tags = vec![("direction", literal(if is_inbound { "inbound" } else { "outbound" }))];
        tags.extend(self.service().map(|service| ("service", literal(service))));
        tags.extend((!is_inbound).then(|| ("destination", custom_tag::Type::Metadata(endpoint_workload()))));
        CommonGrpcAccessLogConfig {
            log_name: name.to_owned(),
            grpc_service: Some(control_plane_service()),
            transport_api_version: ApiVersion::V3.into(),
            custom_tags: tags
                .into_iter()
                .map(|(tag, of)| CustomTag { tag: tag.to_owned(), r#type: Some(of) })
                .collect(),
            ..CommonGrpcAccessLogConfig::default()
        }
    }
}

fn control_plane_service() -> GrpcService {
    envoy_grpc(CONTROL_PLANE_CLUSTER, "")
}

fn span_tag(tag: SpanTag) -> custom_tag::Type {
    match tag {
        SpanTag::Literal(value) => custom_tag::Type::Literal(custom_tag::Literal { value }),
        SpanTag::Environment(name, default_value) => {
            custom_tag::Type::Environment(custom_tag::Environment { name, default_value })
        }
        SpanTag::Header(name, default_value) => {
            custom_tag::Type::RequestHeader(custom_tag::Header { name, default_value })
        }
        SpanTag::Format(format) => custom_tag::Type::Value(format),
    }
}

fn file(path: &str, format: &LogFormat, omit_empty_values: bool) -> FileAccessLog {
    let encoded = match format {
        LogFormat::Text(line) => {
            let specifier = Some(data_source::Specifier::InlineString(line.clone()));
            Format::TextFormatSource(DataSource { specifier, ..DataSource::default() })
        }
        LogFormat::Json(fields) => Format::JsonFormat(Struct {
            fields: fields.iter().map(|(name, value)| (name.clone(), string_value(value))).collect(),
        }),
    };
    let format = SubstitutionFormatString {
        omit_empty_values,
        json_format_options: matches!(format, LogFormat::Json(_)).then(JsonFormatOptions::default),
        format: Some(encoded),
        ..SubstitutionFormatString::default()
    };
    FileAccessLog { path: path.to_owned(), access_log_format: Some(AccessLogFormat::LogFormat(format)) }
}

/// The workload of the endpoint that a request went to.
fn endpoint_workload() -> custom_tag::Metadata {
    let segment = PathSegment { segment: Some(Segment::Key("workload".to_owned())) };
    custom_tag::Metadata {
        kind: Some(MetadataKind { kind: Some(metadata_kind::Kind::Host(metadata_kind::Host {})) }),
        metadata_key: Some(MetadataKey { key: "istio".to_owned(), path: vec![segment] }),
        default_value: String::new(),
    }
}

fn expression(expression: String) -> AccessLogFilter {
    let functions = CelExpressionConfig { enable_string_conversion: true, ..CelExpressionConfig::default() };
    let filter = ExpressionFilter { expression, cel_config: Some(functions) };
    let extension = ExtensionFilter {
        name: "envoy.access_loggers.extension_filters.cel".to_owned(),
        config_type: Some(extension_filter::ConfigType::TypedConfig(any(&filter))),
    };
    AccessLogFilter { filter_specifier: Some(FilterSpecifier::ExtensionFilter(extension)) }
}

/// A list with one entry for each overridden metric. A label without an expression is removed.
pub(super) fn metric_overrides(overrides: &[MetricOverride]) -> Struct {
    let entry = |MetricOverride { metric, is_disabled, labels }: &MetricOverride| {
        let removed = || Value { kind: Some(value::Kind::NullValue(0)) };
        let tags = labels
            .iter()
            .map(|(label, expression)| (label.clone(), expression.as_deref().map_or_else(removed, string_value)));
        let tags = structure(Struct { fields: tags.collect() });
        let disabled = Value { kind: Some(value::Kind::BoolValue(*is_disabled)) };
        structure(fields([("metric", string_value(metric)), ("disabled", disabled), ("tags", tags)]))
    };
    fields([("metrics", list(overrides.iter().map(entry).collect()))])
}
