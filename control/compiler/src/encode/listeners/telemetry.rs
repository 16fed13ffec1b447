//! A proxy's telemetry: traces, access logs, and the labels of its metrics, by `Telemetry` resources.
//!
//! - Traces and logs for backends go to the control plane, over the proxy's xDS cluster.
//! - An Envoy also logs everything for the dashboard. Our proxy aggregates its own metrics.
//! - Metric overrides are in the metadata of listeners. Only our proxy reads them.

mod format;

use std::collections::BTreeMap;

use model::Feature;
use proto::{
    envoy::{
        config::{
            accesslog::v3::{
                AccessLog, AccessLogFilter, ExtensionFilter, access_log, access_log_filter::FilterSpecifier,
                extension_filter,
            },
            core::v3::{
                ApiVersion, CelExpressionConfig, GrpcService, HeaderValue, TrafficDirection,
                grpc_service::{EnvoyGrpc, TargetSpecifier},
            },
            listener::v3::{Listener, filter},
            trace::v3::{OpenTelemetryConfig, tracing},
        },
        extensions::{
            access_loggers::{
                file::v3::FileAccessLog,
                filters::cel::v3::ExpressionFilter,
                grpc::v3::{CommonGrpcAccessLogConfig, HttpGrpcAccessLogConfig, TcpGrpcAccessLogConfig},
            },
            filters::network::{
                http_connection_manager::v3::{
                    HttpConnectionManager, RequestIdExtension, http_connection_manager::Tracing,
                },
                tcp_proxy::v3::TcpProxy,
            },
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
    google::protobuf::{Any, Value, value},
};
use resources::kinds::{
    telemetry::{MetricOverride, Overrides, Side},
    telemetry_backend::DASHBOARD,
};
use types::TrustDomain;

use super::inbound::services;
use crate::{
    encode::{
        MeshContext, names,
        wire::{any, boolean, edit, fields, list, string_value, structure},
    },
    mesh::{
        Snapshot,
        telemetry::{AppliedTelemetry, Provider, Signal, TracingSettings, find_provider, providers_for, telemetry_of},
    },
    proxy::Proxy,
};

/// The control plane's cluster in the bootstrap of an Envoy.
const CONTROL_PLANE_CLUSTER: &str = "mesh";
/// The gRPC metadata that names the backends for the spans of a call, separated by commas.
const BACKENDS: &str = "x-meshstore-backend";
/// The key of the metadata that only our proxy reads.
const METADATA: &str = "meshstore";
/// The canonical revision of workloads without one. As in Istio.
const LATEST: &str = "latest";

/// Adds the telemetry configuration to the listeners of a proxy.
pub(crate) fn add(listeners: &mut [Listener], proxy: &Proxy, context: &MeshContext) {
    let snapshot = &context.snapshot;
    let applied = telemetry_of(snapshot, &proxy.namespace, &proxy.labels);
    let side = |side| ListenerTelemetry::new(&applied, side, proxy, snapshot, &context.trust_domain);
    let [client, server] = [side(Side::Client), side(Side::Server)];
    for listener in listeners {
        let is_inbound = listener.traffic_direction == i32::from(TrafficDirection::Inbound);
        let ports = proxy.inbound.iter().filter(|port| names::listener(port.bind, port.port) == listener.name);
        let service = ports.flat_map(|port| services(&context.registry, proxy, port)).next().unwrap_or_default();
        if is_inbound { server.add(listener, &service) } else { client.add(listener, "") }
    }
}

/// The telemetry of the client-side or server-side listeners.
struct ListenerTelemetry {
    tracing: Option<Tracing>,
    /// Envoy needs span names in its configuration; our proxy derives them.
    names_spans: bool,
    /// Envoy's request ID extension, if it differs from the default.
    request_ids: Option<RequestIdExtension>,
    logs: Vec<AccessLogger>,
    /// The metric overrides.
    metrics: Option<Value>,
    side: Side,
}

/// An access log with its filter.
struct AccessLogger {
    target: AccessLogSink,
    filter: Option<AccessLogFilter>,
}

enum AccessLogSink {
    /// The control plane's gRPC access log service, with the `log_name`.
    ControlPlane(String),
    File(Box<FileAccessLog>),
}

impl ListenerTelemetry {
    fn new(applied: &AppliedTelemetry<'_>, side: Side, proxy: &Proxy, snapshot: &Snapshot, mesh: &TrustDomain) -> Self {
        let traces = applied.traces(side);
        let by_request_id = traces.as_ref().is_none_or(|traces| traces.by_request_id);
        let logs = applied.logs(side, &providers_for(snapshot, Signal::Logs)).into_iter();
        let logs = logs.filter_map(|(name, filter)| AccessLogger::new(name, filter, snapshot));
        let dashboard = AccessLogger { target: AccessLogSink::ControlPlane(DASHBOARD.to_owned()), filter: None };
        let overrides = applied.overrides(side);
        let lacks_telemetry = !proxy.client.has(Feature::OwnTelemetry);
        Self {
            tracing: traces.and_then(|traces| tracing(traces, proxy, snapshot, mesh)),
            names_spans: lacks_telemetry,
            request_ids: (lacks_telemetry && !by_request_id).then(request_ids),
            logs: logs.chain(lacks_telemetry.then_some(dashboard)).collect(),
            metrics: (!overrides.is_empty()).then(|| metrics(overrides)),
            side,
        }
    }

    fn add(&self, listener: &mut Listener, service: &str) {
        if let Some(metrics) = &self.metrics {
            let metadata = &mut listener.metadata.get_or_insert_default().filter_metadata;
            metadata.insert(METADATA.to_owned(), fields([("metrics", metrics.clone())]));
        }
        if self.tracing.is_none() && self.logs.is_empty() {
            return;
        }
        for filter in listener.filter_chains.iter_mut().flat_map(|chain| &mut chain.filters) {
            let Some(filter::ConfigType::TypedConfig(config)) = &mut filter.config_type else { continue };
            edit::<HttpConnectionManager>(config, |manager| {
                manager.tracing = self.tracing_of(service);
                manager.request_id_extension.clone_from(&self.request_ids);
                manager.access_log = self.logs.iter().map(|log| log.http(self.side, service)).collect();
            });
            edit::<TcpProxy>(config, |proxy| {
                proxy.access_log = self.logs.iter().map(|log| log.tcp(self.side, service)).collect();
            });
        }
    }

    /// Spans are named after method and service, as those of our proxy.
    fn tracing_of(&self, service: &str) -> Option<Tracing> {
        let mut tracing = self.tracing.clone()?;
        if self.names_spans {
            let service = if service.is_empty() { "%REQ(:AUTHORITY)%" } else { service };
            tracing.operation = format!("%REQ(:METHOD)% {service}");
        }
        Some(tracing)
    }
}

/// `None` if no backend accepts traces.
fn tracing(traces: TracingSettings, proxy: &Proxy, snapshot: &Snapshot, mesh: &TrustDomain) -> Option<Tracing> {
    let TracingSettings { mut providers, sampling, custom_tags, istio_tags, propagates_context, by_request_id: _ } =
        traces;
    let known = providers_for(snapshot, Signal::Traces);
    providers.retain(|name| known.contains(name));
    let backends = if providers.is_empty() { known } else { providers };
    if backends.is_empty() {
        return None;
    }
    let mut service = control_plane_service();
    service.initial_metadata =
        vec![HeaderValue { key: BACKENDS.to_owned(), value: backends.join(","), ..HeaderValue::default() }];
    let config = OpenTelemetryConfig {
        grpc_service: Some(service),
        service_name: format!("{}.{}", service_name(proxy), proxy.namespace),
        ..OpenTelemetryConfig::default()
    };
    let percent = |value| Some(Percent { value });
    let mut tags: BTreeMap<String, custom_tag::Type> = BTreeMap::new();
    if istio_tags {
        tags.extend(istio_labels(proxy, mesh.as_str()).map(|(name, value)| (name.to_owned(), literal(value))));
    }
    tags.extend(custom_tags.into_iter().filter_map(|(name, tag)| Some((name, custom_tag(tag)?))));
    Some(Tracing {
        client_sampling: percent(100.0),
        random_sampling: percent(sampling),
        overall_sampling: percent(100.0),
        custom_tags: tags.into_iter().map(|(tag, value)| CustomTag { tag, r#type: Some(value) }).collect(),
        provider: Some(tracing::Http {
            name: "envoy.tracers.opentelemetry".to_owned(),
            config_type: Some(tracing::http::ConfigType::TypedConfig(any(&config))),
        }),
        no_context_propagation: !propagates_context,
        ..Tracing::default()
    })
}

/// Request IDs that are not used for trace sampling.
fn request_ids() -> RequestIdExtension {
    let config =
        UuidRequestIdConfig { use_request_id_for_trace_sampling: boolean(false), ..UuidRequestIdConfig::default() };
    RequestIdExtension { typed_config: Some(any(&config)) }
}

fn control_plane_service() -> GrpcService {
    let cluster = EnvoyGrpc { cluster_name: CONTROL_PLANE_CLUSTER.to_owned(), ..EnvoyGrpc::default() };
    GrpcService { target_specifier: Some(TargetSpecifier::EnvoyGrpc(cluster)), ..GrpcService::default() }
}

/// The first of these labels that the workload has.
fn label<'a>(proxy: &'a Proxy, names: [&str; 2]) -> Option<&'a str> {
    names.iter().find_map(|name| proxy.labels.get(*name)).map(String::as_str)
}

fn service_name(proxy: &Proxy) -> &str {
    label(proxy, ["service.istio.io/canonical-name", "app"]).unwrap_or(&proxy.service_account)
}

fn istio_labels<'a>(proxy: &'a Proxy, mesh_id: &'a str) -> [(&'static str, &'a str); 4] {
    let revision = label(proxy, ["service.istio.io/canonical-revision", "version"]).unwrap_or(LATEST);
    [
        ("istio.canonical_revision", revision),
        ("istio.canonical_service", service_name(proxy)),
        ("istio.mesh_id", mesh_id),
        ("istio.namespace", &proxy.namespace),
    ]
}

fn literal(value: &str) -> custom_tag::Type {
    custom_tag::Type::Literal(custom_tag::Literal { value: value.to_owned() })
}

fn custom_tag(tag: resources::kinds::telemetry::CustomTag) -> Option<custom_tag::Type> {
    let resources::kinds::telemetry::CustomTag { literal, environment, header, formatter } = tag;
    let literal = literal.map(|tag| custom_tag::Type::Literal(custom_tag::Literal { value: tag.value }));
    let environment = environment.map(|resources::kinds::telemetry::NamedTag { name, default_value }| {
        custom_tag::Type::Environment(custom_tag::Environment { name, default_value })
    });
    let header = header.map(|resources::kinds::telemetry::NamedTag { name, default_value }| {
        custom_tag::Type::RequestHeader(custom_tag::Header { name, default_value })
    });
    literal.or(environment).or(header).or_else(|| formatter.map(|tag| custom_tag::Type::Value(tag.value)))
}

impl AccessLogger {
    /// `None` if the provider accepts no logs.
    fn new(name: String, filter: Option<String>, snapshot: &Snapshot) -> Option<Self> {
        let (provider, signals) = find_provider(snapshot, &name)?;
        let target = match provider {
            Provider::Backend if signals.contains(&Signal::Logs) => AccessLogSink::ControlPlane(name),
            Provider::File(file) => AccessLogSink::File(Box::new(format::file(file, &snapshot.mesh_config))),
            Provider::Backend | Provider::Scraped | Provider::Unusable => return None,
        };
        Some(Self { target, filter: filter.map(expression) })
    }

    fn http(&self, side: Side, service: &str) -> AccessLog {
        self.log("envoy.access_loggers.http_grpc", |name| {
            let grpc_status = || vec!["grpc-status".to_owned()];
            any(&HttpGrpcAccessLogConfig {
                common_config: Some(common(name, side, service)),
                additional_request_headers_to_log: vec!["traceparent".to_owned()],
                additional_response_headers_to_log: grpc_status(),
                additional_response_trailers_to_log: grpc_status(),
            })
        })
    }

    fn tcp(&self, side: Side, service: &str) -> AccessLog {
        self.log("envoy.access_loggers.tcp_grpc", |name| {
            any(&TcpGrpcAccessLogConfig { common_config: Some(common(name, side, service)) })
        })
    }

    /// `grpc_config`: builds the configuration of the gRPC access logger from the `log_name`.
    fn log(&self, logger: &str, grpc_config: impl FnOnce(&str) -> Any) -> AccessLog {
        let (logger, config) = match &self.target {
            AccessLogSink::ControlPlane(name) => (logger, grpc_config(name)),
            AccessLogSink::File(file) => ("envoy.access_loggers.file", any(&**file)),
        };
        AccessLog {
            name: logger.to_owned(),
            filter: self.filter.clone(),
            config_type: Some(access_log::ConfigType::TypedConfig(config)),
        }
    }
}

/// `service`: the called service of an inbound listener.
fn common(name: &str, side: Side, service: &str) -> CommonGrpcAccessLogConfig {
    let mut tags = vec![("direction", literal(if side == Side::Server { "inbound" } else { "outbound" }))];
    if !service.is_empty() {
        tags.push(("service", literal(service)));
    }
    if side == Side::Client {
        tags.push(("destination", custom_tag::Type::Metadata(endpoint_workload())));
    }
    CommonGrpcAccessLogConfig {
        log_name: name.to_owned(),
        grpc_service: Some(control_plane_service()),
        transport_api_version: ApiVersion::V3.into(),
        custom_tags: tags.into_iter().map(|(tag, of)| CustomTag { tag: tag.to_owned(), r#type: Some(of) }).collect(),
        ..CommonGrpcAccessLogConfig::default()
    }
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

/// A list with one entry for each overridden metric. A label without expression is removed.
fn metrics(overrides: Overrides) -> Value {
    let entry = |(metric, changed): (resources::kinds::telemetry::Metric, MetricOverride)| {
        let tags = changed.tags.into_iter().map(|(label, expression)| {
            let removed = Value { kind: Some(value::Kind::NullValue(0)) };
            (label, expression.map_or(removed, |expression| string_value(&expression)))
        });
        let tags = proto::google::protobuf::Struct { fields: tags.collect() };
        let disabled = Value { kind: Some(value::Kind::BoolValue(changed.disabled)) };
        structure(fields([("metric", string_value(metric.name())), ("disabled", disabled), ("tags", structure(tags))]))
    };
    list(overrides.into_iter().map(entry).collect())
}

#[cfg(test)]
mod tests;
