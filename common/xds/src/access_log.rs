//! Parses access log configuration: filters, formats and sinks.

use std::{sync::Arc, time::Duration};

use filters::{
    Expression, HeaderMatch, LineFormat, RequestView, ResponseFlags, StreamInfo,
    protobuf::{ErrorContext, XdsError, unpack},
};
use prost::Name;
use proto::{
    envoy::{
        config::accesslog::v3::{
            AccessLog as Wire, AccessLogFilter, ComparisonFilter, ExtensionFilter, access_log::ConfigType,
            access_log_filter::FilterSpecifier, comparison_filter::Op, extension_filter,
        },
        extensions::access_loggers::{
            file::v3::{FileAccessLog, file_access_log::AccessLogFormat},
            filters::cel::v3::ExpressionFilter,
            grpc::v3::{CommonGrpcAccessLogConfig, HttpGrpcAccessLogConfig, TcpGrpcAccessLogConfig},
        },
    },
    google::protobuf::Any,
};

use super::tracing::control_plane_service;

/// Envoy's default access log format.
const DEFAULT_FORMAT: &str = "[%START_TIME%] \"%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%\" \
    %RESPONSE_CODE% %RESPONSE_FLAGS% %BYTES_RECEIVED% %BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% \
    \"%REQ(X-FORWARDED-FOR)%\" \"%REQ(USER-AGENT)%\" \"%REQ(X-REQUEST-ID)%\" \"%REQ(:AUTHORITY)%\" \"%UPSTREAM_HOST%\"\n";
/// The access log that the control plane adds for Envoys. Our proxies send the same data as reports and taps.
const OWN_LOG: &str = "meshstore";

/// One log of a listener.
#[derive(Clone, Debug)]
pub struct LogConfig {
    filter: Option<Filter>,
    /// Its sink.
    pub sink: LogSink,
}

/// The sink of an access log.
#[derive(Clone, Debug)]
pub enum LogSink {
    /// A file by its path, and the format of its lines.
    File(Arc<str>, LineFormat),
    /// The control plane forwards the entries to this backend.
    Backend(Arc<str>),
}

/// Which requests are logged.
#[derive(Clone, Debug)]
enum Filter {
    Status(Comparison),
    /// Compares the request's duration, in milliseconds.
    Duration(Comparison),
    /// Envoy's response flags. Empty: any.
    ResponseFlags(Vec<String>),
    GrpcStatus(Vec<u32>, bool),
    Header(HeaderMatch),
    Expression(Expression),
    All(Vec<Filter>),
    Any(Vec<Filter>),
}

#[derive(Clone, Copy, Debug)]
struct Comparison(Op, u32);

/// Parses the logs of a listener.
pub(super) fn compile(wire: Vec<Wire>) -> Result<Arc<[LogConfig]>, XdsError> {
    let logs = wire.into_iter().filter_map(|wire| {
        let name = wire.name.clone();
        LogConfig::compile(wire).within(|| format!("access log {name:?}")).transpose()
    });
    logs.collect()
}

impl LogConfig {
    fn compile(mut wire: Wire) -> Result<Option<Self>, XdsError> {
        let Some(ConfigType::TypedConfig(config)) = wire.config_type.take() else {
            return Err(XdsError::Missing("typed_config"));
        };
        let Some(sink) = sink(&config)? else { return Ok(None) };
        Ok(Some(Self { filter: wire.filter.take().map(Filter::compile).transpose()?, sink }))
    }

    /// Whether the log gets an entry.
    pub fn accepts(&self, record: &StreamInfo) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(record))
    }
}

/// Parses the sink of a log. `None` if the log only duplicates the proxy's own telemetry reports.
fn sink(config: &Any) -> Result<Option<LogSink>, XdsError> {
    let common = if config.type_url == FileAccessLog::type_url() {
        return file(unpack(config)?).map(Some);
    } else if config.type_url == HttpGrpcAccessLogConfig::type_url() {
        // Entries have the same fields for all backends.
        unpack::<HttpGrpcAccessLogConfig>(config)?.common_config
    } else if config.type_url == TcpGrpcAccessLogConfig::type_url() {
        unpack::<TcpGrpcAccessLogConfig>(config)?.common_config
    } else {
        return Err(XdsError::Unsupported(format!("type {:?}", config.type_url)));
    };
    let CommonGrpcAccessLogConfig { log_name, grpc_service, .. } = common.ok_or(XdsError::Missing("common_config"))?;
    control_plane_service(grpc_service.ok_or(XdsError::Missing("grpc_service"))?)?;
    Ok((log_name != OWN_LOG).then(|| LogSink::Backend(log_name.into())))
}

#[expect(deprecated, reason = "control planes still send the deprecated fields")]
fn file(wire: FileAccessLog) -> Result<LogSink, XdsError> {
    let format = match wire.access_log_format {
        None => LineFormat::text(DEFAULT_FORMAT)?,
        Some(AccessLogFormat::Format(text)) => LineFormat::text(&text)?,
        Some(AccessLogFormat::JsonFormat(fields) | AccessLogFormat::TypedJsonFormat(fields)) => {
            LineFormat::json(fields)?
        }
        Some(AccessLogFormat::LogFormat(format)) => LineFormat::compile(format)?,
    };
    if wire.path.is_empty() {
        return Err(XdsError::Missing("path"));
    }
    Ok(LogSink::File(wire.path.into(), format))
}

impl Filter {
    fn compile(wire: AccessLogFilter) -> Result<Self, XdsError> {
        let all = |filters: Vec<AccessLogFilter>| filters.into_iter().map(Self::compile).collect::<Result<_, _>>();
        Ok(match wire.filter_specifier.ok_or(XdsError::Missing("filter_specifier"))? {
            FilterSpecifier::StatusCodeFilter(filter) => Self::Status(Comparison::compile(filter.comparison)?),
            FilterSpecifier::DurationFilter(filter) => Self::Duration(Comparison::compile(filter.comparison)?),
            FilterSpecifier::ResponseFlagFilter(filter) => Self::ResponseFlags(filter.flags),
            FilterSpecifier::GrpcStatusFilter(filter) => Self::GrpcStatus(
                filter.statuses.into_iter().filter_map(|code| code.try_into().ok()).collect(),
                filter.exclude,
            ),
            FilterSpecifier::HeaderFilter(filter) => {
                Self::Header(HeaderMatch::compile(filter.header.ok_or(XdsError::Missing("header"))?)?)
            }
            FilterSpecifier::AndFilter(filter) => Self::All(all(filter.filters)?),
            FilterSpecifier::OrFilter(filter) => Self::Any(all(filter.filters)?),
            FilterSpecifier::ExtensionFilter(filter) => Self::Expression(expression(filter)?),
            FilterSpecifier::NotHealthCheckFilter(_)
            | FilterSpecifier::TraceableFilter(_)
            | FilterSpecifier::RuntimeFilter(_)
            | FilterSpecifier::MetadataFilter(_)
            | FilterSpecifier::LogTypeFilter(_) => {
                return Err(XdsError::Unsupported(
                    "a filter by health check, trace, runtime, metadata or log type".to_owned(),
                ));
            }
        })
    }

    fn matches(&self, record: &StreamInfo) -> bool {
        let http = record.http.as_ref();
        match self {
            Self::Status(comparison) => comparison.matches(http.map_or(0, |http| http.status.into())),
            Self::Duration(comparison) => comparison.matches(millis(record.duration)),
            Self::ResponseFlags(wanted) if wanted.is_empty() => record.flags != ResponseFlags::default(),
            Self::ResponseFlags(wanted) => record.flags.names().any(|name| wanted.iter().any(|wanted| wanted == name)),
            Self::GrpcStatus(codes, exclude) => {
                http.and_then(|http| http.grpc_status).is_some_and(|code| codes.contains(&code)) != *exclude
            }
            Self::Header(matcher) => http.is_some_and(|http| {
                let method = http.method.parse().unwrap_or_default();
                matcher.matches(&RequestView {
                    method: &method,
                    scheme: "http",
                    authority: &http.authority,
                    path: http.url_path(),
                    query: http.query(),
                    headers: &http.headers,
                    ambiguous_path: None,
                    claims: None,
                })
            }),
            Self::Expression(expression) => expression.matches(record),
            Self::All(filters) => filters.iter().all(|filter| filter.matches(record)),
            Self::Any(filters) => filters.iter().any(|filter| filter.matches(record)),
        }
    }
}

fn expression(filter: ExtensionFilter) -> Result<Expression, XdsError> {
    let Some(extension_filter::ConfigType::TypedConfig(config)) = filter.config_type else {
        return Err(XdsError::Missing("extension_filter.typed_config"));
    };
    // The filter's `cel_config` is ignored, because our CEL always allows conversions to strings.
    Expression::compile(&unpack::<ExpressionFilter>(&config)?.expression)
}

impl Comparison {
    fn compile(wire: Option<ComparisonFilter>) -> Result<Self, XdsError> {
        let wire = wire.ok_or(XdsError::Missing("comparison"))?;
        let op = Op::try_from(wire.op).map_err(|error| XdsError::invalid("op", error))?;
        // Envoy's runtime could override the value. Our proxy has no runtime.
        Ok(Self(op, wire.value.ok_or(XdsError::Missing("value"))?.default_value))
    }

    fn matches(self, number: u32) -> bool {
        match self.0 {
            Op::Eq => number == self.1,
            Op::Ge => number >= self.1,
            Op::Le => number <= self.1,
            Op::Ne => number != self.1,
        }
    }
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
