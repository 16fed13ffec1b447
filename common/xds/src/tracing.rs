//! Parses tracing configuration: sampling, span names and custom tags.

use std::{mem, sync::Arc};

use filters::{
    Format, Fraction, StreamInfo,
    protobuf::{ErrorContext, XdsError, flag, number, reject_unread_fields, take_all, unpack},
};
use http::{HeaderName, HeaderValue};
use proto::envoy::{
    config::{
        core::v3::{GrpcService, HeaderValue as WireHeader, grpc_service::TargetSpecifier},
        trace::v3::{OpenTelemetryConfig, tracing::http::ConfigType},
    },
    extensions::filters::network::http_connection_manager::v3::http_connection_manager::Tracing as Wire,
    r#type::{
        tracing::v3::{CustomTag, custom_tag},
        v3::Percent,
    },
};

/// The xDS cluster of the control plane.
const CONTROL_PLANE_CLUSTER: &str = "mesh";
/// Envoy's longest path in a span, bytes.
const PATH_BYTES_MAX: u32 = 256;

/// How an HTTP connection manager traces.
#[derive(Clone, Debug)]
pub struct Tracing {
    /// Random sampling: the fraction of the requests without a trace context.
    random: Fraction,
    /// Client sampling: the fraction of the requests with `x-client-trace-id`.
    client: Fraction,
    /// Overall sampling: a cap on the two others.
    overall: Fraction,
    /// A longer path is truncated in spans.
    pub path_bytes_max: usize,
    /// A server span, and a client span for each upstream request, whatever the direction.
    pub spawns_upstream_span: bool,
    /// Whether the trace context is propagated upstream.
    pub propagates: bool,
    operation: Option<Format>,
    upstream_operation: Option<Format>,
    tags: Vec<(String, Format)>,
    /// The collector of spans.
    pub target: Arc<SpanTarget>,
}

/// Where spans are sent, and under which service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SpanTarget {
    /// The service name of the spans. If it is empty, they get the name of the proxy's workload.
    pub service_name: String,
    /// The metadata of each call.
    pub metadata: Vec<(String, String)>,
}

impl Tracing {
    /// Parses the tracing settings. `None` if they name no provider.
    pub(crate) fn compile(mut wire: Wire) -> Result<Option<Self>, XdsError> {
        let Some(provider) = wire.provider.take() else { return Ok(None) };
        let Some(ConfigType::TypedConfig(config)) = provider.config_type else {
            return Err(XdsError::Missing("provider.typed_config"));
        };
        let config = unpack(&config).within(|| format!("provider {:?}", provider.name))?;
        let format = |text: String| (!text.is_empty()).then(|| Format::compile(&text)).transpose();
        let tracing = Self {
            random: fraction(wire.random_sampling.take()),
            client: fraction(wire.client_sampling.take()),
            overall: fraction(wire.overall_sampling.take()),
            path_bytes_max: number(wire.max_path_tag_length.take()).unwrap_or(PATH_BYTES_MAX) as usize,
            spawns_upstream_span: flag(wire.spawn_upstream_span.take()),
            propagates: !mem::take(&mut wire.no_context_propagation),
            operation: format(mem::take(&mut wire.operation))?,
            upstream_operation: format(mem::take(&mut wire.upstream_operation))?,
            tags: take_all(&mut wire.custom_tags, tag)?,
            target: Arc::new(target(config)?),
        };
        // Spans always have all known attributes.
        wire.verbose = false;
        reject_unread_fields(&wire)?;
        Ok(Some(tracing))
    }

    /// Decides at random whether a request starts a sampled trace. `requested`: the client requested one.
    pub fn samples(&self, requested: bool) -> bool {
        ((requested && self.client.sample()) || self.random.sample()) && self.overall.sample()
    }

    /// The configured name of a span. `is_upstream`: whether it is the span of an upstream request.
    pub fn operation(&self, stream_info: &StreamInfo, is_upstream: bool) -> Option<String> {
        let format = if is_upstream { &self.upstream_operation } else { &self.operation };
        format.as_ref().map(|format| format.text(stream_info, ""))
    }

    /// The custom tags that have a value for this request.
    pub fn tags(&self, stream_info: &StreamInfo) -> impl Iterator<Item = (&str, String)> {
        let tags = self.tags.iter().map(|(name, format)| (name.as_str(), format.text(stream_info, "")));
        tags.filter(|(_, value)| !value.is_empty())
    }
}

fn fraction(percent: Option<Percent>) -> Fraction {
    Fraction::percent(percent.map_or(100.0, |percent| percent.value))
}

fn target(mut wire: OpenTelemetryConfig) -> Result<SpanTarget, XdsError> {
    let service = wire.grpc_service.take().ok_or(XdsError::Missing("grpc_service"))?;
    let target =
        SpanTarget { service_name: mem::take(&mut wire.service_name), metadata: control_plane_service(service)? };
    // `max_cache_size` is ignored, because the proxy has its own queue of spans.
    wire.max_cache_size = None;
    reject_unread_fields(&wire)?;
    Ok(target)
}

/// Accepts only a gRPC service of the control plane. Returns the metadata of its calls.
pub(super) fn control_plane_service(mut wire: GrpcService) -> Result<Vec<(String, String)>, XdsError> {
    match wire.target_specifier.take() {
        Some(TargetSpecifier::EnvoyGrpc(service)) if service.cluster_name == CONTROL_PLANE_CLUSTER => {}
        _ => {
            return Err(XdsError::Unsupported(format!(
                "a grpc_service other than that of the cluster {CONTROL_PLANE_CLUSTER:?}"
            )));
        }
    }
    // The proxy's connection to the control plane has its own timeouts.
    wire.timeout = None;
    let pair = |header: WireHeader| {
        let valid = header.key.parse::<HeaderName>().is_ok() && HeaderValue::from_str(&header.value).is_ok();
        if valid { Ok((header.key, header.value)) } else { Err(XdsError::invalid("initial_metadata", header.key)) }
    };
    let metadata = take_all(&mut wire.initial_metadata, pair)?;
    reject_unread_fields(&wire)?;
    Ok(metadata)
}

fn tag(wire: CustomTag) -> Result<(String, Format), XdsError> {
    use custom_tag::Type;
    let format = match wire.r#type {
        Some(Type::Literal(literal)) => Format::literal(literal.value),
        Some(Type::Environment(variable)) => {
            Format::literal(std::env::var(&variable.name).unwrap_or(variable.default_value))
        }
        Some(Type::RequestHeader(header)) => Format::header(&header.name, header.default_value)?,
        Some(Type::Value(format)) => Format::compile(&format)?,
        Some(Type::Metadata(_)) | None => {
            return Err(XdsError::Unsupported(format!("the type of the custom tag {:?}", wire.tag)));
        }
    };
    Ok((wire.tag, format))
}

#[cfg(test)]
mod tests {
    use prost::{Message, Name};
    use proto::{
        envoy::config::{core::v3::grpc_service::EnvoyGrpc, trace::v3::tracing::Http},
        google::protobuf::Any,
    };

    use super::*;

    fn wire(cluster: &str) -> Wire {
        let grpc = EnvoyGrpc { cluster_name: cluster.to_owned(), ..EnvoyGrpc::default() };
        let metadata = WireHeader { key: "x-to".to_owned(), value: "a".to_owned(), ..WireHeader::default() };
        let service = GrpcService {
            target_specifier: Some(TargetSpecifier::EnvoyGrpc(grpc)),
            initial_metadata: vec![metadata],
            ..GrpcService::default()
        };
        let config = OpenTelemetryConfig { grpc_service: Some(service), ..OpenTelemetryConfig::default() };
        let config = Any { type_url: OpenTelemetryConfig::type_url(), value: config.encode_to_vec() };
        let provider = Http { name: "otel".to_owned(), config_type: Some(ConfigType::TypedConfig(config)) };
        Wire { provider: Some(provider), ..Wire::default() }
    }

    #[test]
    fn overall_sampling_caps_random_and_client_sampling() {
        let none = Some(Percent { value: 0.0 });
        let compile = |wire| Tracing::compile(wire).expect("valid").expect("there is a provider");
        let all = compile(wire("mesh"));
        assert!(all.samples(false));
        assert_eq!(all.target.metadata, [("x-to".to_owned(), "a".to_owned())]);
        let requested = compile(Wire { random_sampling: none, ..wire("mesh") });
        assert!(requested.samples(true) && !requested.samples(false));
        let off = compile(Wire { overall_sampling: none, ..wire("mesh") });
        assert!(!off.samples(true) && !off.samples(false));
    }

    #[test]
    fn other_clusters_and_unknown_settings_are_rejected() {
        let reason = |wire| Tracing::compile(wire).expect_err("rejected").to_string();
        assert!(reason(wire("collector")).contains("\"mesh\""));
        let tag = CustomTag { tag: "team".to_owned(), r#type: None };
        assert!(reason(Wire { custom_tags: vec![tag], ..wire("mesh") }).contains("\"team\""));
        assert!(Tracing::compile(Wire::default()).expect("valid").is_none());
    }
}
