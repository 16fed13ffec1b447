//! The command operators of access logs and header values. Source: Envoy's substitution formatter.

use std::{net::SocketAddr, sync::LazyLock, time::Duration};

use http::HeaderName;
use message::Headers;
use types::names::GRPC_CODES;

use super::{OperatorValue, time::TimeFormat};
use crate::{ClientCertificate, Direction, HttpInfo, StreamInfo, protobuf::XdsError};

/// The hostname.
static HOSTNAME: LazyLock<String> =
    LazyLock::new(|| std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default());

/// One operator with its arguments.
#[derive(Clone, Debug)]
pub(super) enum Operator {
    Field(fn(&StreamInfo) -> OperatorValue),
    /// The start of the request, or its end.
    Time(TimeFormat, fn(&StreamInfo) -> Duration),
    /// The first header that is present, or else the default value.
    Header(fn(&HttpInfo) -> &Headers, Vec<HeaderKey>, String),
    QueryParameter(String),
    Fixed(OperatorValue),
}

/// A header or pseudo-header.
#[derive(Clone, Debug)]
pub(super) enum HeaderKey {
    Header(HeaderName),
    Method,
    Path,
    Authority,
    Scheme,
}

/// The name of an operator, and the function that gets its value.
type Field = (&'static str, fn(&StreamInfo) -> OperatorValue);
/// The operators without arguments.
const FIELDS: &[Field] = &[
    ("PROTOCOL", |record| record.protocol().map_or(OperatorValue::Missing, OperatorValue::from)),
    ("RESPONSE_CODE", |record| OperatorValue::Number(record.http.as_ref().map_or(0, |http| http.status.into()))),
    ("RESPONSE_CODE_DETAILS", |record| http_text(record, |http| http.details.as_deref().unwrap_or_default())),
    ("CONNECTION_TERMINATION_DETAILS", |_| OperatorValue::Missing),
    ("RESPONSE_FLAGS", |record| OperatorValue::String(record.flags.text())),
    ("GRPC_STATUS", |record| grpc_status(record).map_or(OperatorValue::Missing, |code| grpc_name(code).into())),
    ("GRPC_STATUS_NUMBER", |record| {
        grpc_status(record).map_or(OperatorValue::Missing, |code| OperatorValue::Number(code.into()))
    }),
    ("BYTES_RECEIVED", |record| OperatorValue::Number(record.bytes_received)),
    ("BYTES_SENT", |record| OperatorValue::Number(record.bytes_sent)),
    ("DURATION", |record| millis(Some(record.duration))),
    ("RESPONSE_DURATION", |record| millis(record.http.as_ref().and_then(|http| http.response_time))),
    ("RESPONSE_TX_DURATION", |record| {
        let response_time = record.http.as_ref().and_then(|http| http.response_time);
        millis(response_time.map(|response_time| record.duration.saturating_sub(response_time)))
    }),
    ("UPSTREAM_HOST", |record| address(record.upstream)),
    ("UPSTREAM_REMOTE_ADDRESS", |record| address(record.upstream)),
    ("UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT", |record| ip(record.upstream)),
    ("UPSTREAM_REMOTE_PORT", |record| port(record.upstream)),
    // Upstream connections are pooled, and the proxy does not record their local addresses.
    ("UPSTREAM_LOCAL_ADDRESS", |_| OperatorValue::Missing),
    ("UPSTREAM_CLUSTER", |record| record.cluster.as_str().into()),
    ("UPSTREAM_CLUSTER_RAW", |record| record.cluster.as_str().into()),
    ("UPSTREAM_REQUEST_ATTEMPT_COUNT", |record| OperatorValue::Number(record.attempts.into())),
    ("UPSTREAM_TRANSPORT_FAILURE_REASON", |_| OperatorValue::Missing),
    ("UPSTREAM_PEER_URI_SAN", |record| match record.direction {
        Direction::Outbound => record.destination.principal.as_str().into(),
        Direction::Inbound => OperatorValue::Missing,
    }),
    ("DOWNSTREAM_REMOTE_ADDRESS", |record| client(record).or(address(Some(record.connection.peer_address)))),
    ("DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT", |record| client(record).or(ip(Some(record.connection.peer_address)))),
    ("DOWNSTREAM_REMOTE_PORT", |record| port(Some(record.connection.peer_address))),
    ("DOWNSTREAM_DIRECT_REMOTE_ADDRESS", |record| address(Some(record.connection.peer_address))),
    ("DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT", |record| ip(Some(record.connection.peer_address))),
    ("DOWNSTREAM_DIRECT_REMOTE_PORT", |record| port(Some(record.connection.peer_address))),
    ("DOWNSTREAM_LOCAL_ADDRESS", |record| address(Some(record.connection.local_address))),
    ("DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT", |record| ip(Some(record.connection.local_address))),
    ("DOWNSTREAM_LOCAL_PORT", |record| port(Some(record.connection.local_address))),
    ("DOWNSTREAM_PEER_URI_SAN", |record| match &record.connection.peer_identity {
        Some(identity) => OperatorValue::from(&**identity),
        None => certificate(record, |presented| presented.uri_sans().join(",")),
    }),
    ("DOWNSTREAM_PEER_DNS_SAN", |record| certificate(record, |presented| presented.dns_sans().join(","))),
    ("DOWNSTREAM_PEER_SUBJECT", |record| certificate(record, ClientCertificate::subject)),
    ("DOWNSTREAM_PEER_ISSUER", |record| certificate(record, ClientCertificate::issuer)),
    ("DOWNSTREAM_PEER_SERIAL", |record| certificate(record, ClientCertificate::serial)),
    ("DOWNSTREAM_PEER_FINGERPRINT_256", |record| certificate(record, ClientCertificate::fingerprint)),
    ("DOWNSTREAM_PEER_CERT", |record| certificate(record, ClientCertificate::encoded)),
    ("REQUESTED_SERVER_NAME", |record| record.connection.server_name.as_deref().unwrap_or_default().into()),
    ("ROUTE_NAME", |record| http_text(record, |http| &http.route)),
    ("STREAM_ID", |record| http_text(record, |http| &http.request_id)),
    ("TRACE_ID", |record| http_text(record, |http| &http.trace_id)),
    ("SPAN_ID", |record| http_text(record, |http| &http.span_id)),
    ("ACCESS_LOG_TYPE", |record| match record.http {
        Some(_) => OperatorValue::String("DownstreamEnd".to_owned()),
        None => OperatorValue::String("TcpConnectionEnd".to_owned()),
    }),
    ("HOSTNAME", |_| HOSTNAME.trim().into()),
    ("REQUEST_HEADERS_BYTES", |record| header_bytes(record, |http| &http.headers)),
    ("RESPONSE_HEADERS_BYTES", |record| header_bytes(record, |http| &http.response_headers)),
];

/// The argument of a command operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Argument {
    None,
    /// An optional time format.
    TimeFormat,
    /// `HEADER` or `HEADER?OTHER`.
    Headers,
    Name,
}

/// Parses the argument of an operator.
type Compile = fn(&str) -> Result<Operator, XdsError>;
/// The operators with an argument.
const WITH_ARGUMENT: &[(&str, Argument, Compile)] = &[
    ("START_TIME", Argument::TimeFormat, |format| Ok(Operator::Time(TimeFormat::compile(format)?, |_| Duration::ZERO))),
    ("EMIT_TIME", Argument::TimeFormat, |format| {
        Ok(Operator::Time(TimeFormat::compile(format)?, |record| record.duration))
    }),
    ("REQ", Argument::Headers, |given| Operator::header(given, String::new())),
    ("RESP", Argument::Headers, |given| {
        Ok(Operator::Header(|http| &http.response_headers, names(given)?, String::new()))
    }),
    ("TRAILER", Argument::Headers, |given| {
        Ok(Operator::Header(|http| &http.response_trailers, names(given)?, String::new()))
    }),
    ("QUERY_PARAM", Argument::Name, |name| Ok(Operator::QueryParameter(name.to_owned()))),
    ("ENVIRONMENT", Argument::Name, |name| {
        Ok(Operator::Fixed(std::env::var(name).unwrap_or_default().as_str().into()))
    }),
];

/// All operators by name.
pub(crate) fn operators() -> impl Iterator<Item = (&'static str, Argument)> {
    let fields = FIELDS.iter().map(|(name, _)| (*name, Argument::None));
    fields.chain(WITH_ARGUMENT.iter().map(|(name, argument, _)| (*name, *argument)))
}

impl Operator {
    pub(super) fn compile(name: &str, arguments: Option<&str>) -> Result<Self, XdsError> {
        let given = arguments.unwrap_or_default();
        if let Some((.., compile)) = WITH_ARGUMENT.iter().find(|(known, ..)| *known == name) {
            return compile(given);
        }
        // The argument of `GRPC_STATUS` chooses how the status is written, and only some forms are supported.
        if name == "GRPC_STATUS" && !matches!(given, "" | "SNAKE_STRING") {
            return Err(XdsError::Unsupported(format!("%GRPC_STATUS({given})%")));
        }
        let field = FIELDS.iter().find(|(field, _)| *field == name);
        match field {
            Some((_, find)) if arguments.is_none() || name == "GRPC_STATUS" => Ok(Self::Field(*find)),
            Some(_) => Err(XdsError::Unsupported(format!("the command operator %{name}({given})% with arguments"))),
            None => Err(XdsError::Unsupported(format!("the command operator %{name}%"))),
        }
    }

    /// A request header, or `default` if it is absent.
    pub(super) fn header(name: &str, default: String) -> Result<Self, XdsError> {
        Ok(Self::Header(|http| &http.headers, names(name)?, default))
    }

    pub(super) fn find(&self, record: &StreamInfo) -> OperatorValue {
        match self {
            Self::Field(find) => find(record),
            Self::Time(format, after) => OperatorValue::String(format.text(record.started + after(record))),
            Self::Header(headers, names, default) => {
                let found = |http| names.iter().find_map(|name| name.find(http, headers(http)));
                record.http.as_ref().and_then(found).map_or_else(|| default.as_str().into(), OperatorValue::String)
            }
            Self::QueryParameter(name) => {
                let query = record.http.as_ref().and_then(HttpInfo::query).unwrap_or_default();
                crate::query::parameter(query, name).map_or(OperatorValue::Missing, Into::into)
            }
            Self::Fixed(found) => found.clone(),
        }
    }
}

impl OperatorValue {
    fn or(self, other: Self) -> Self {
        if self == Self::Missing { other } else { self }
    }
}

/// Parses `HEADER` or `HEADER?OTHER`.
fn names(given: &str) -> Result<Vec<HeaderKey>, XdsError> {
    let name = |name: &str| {
        Ok(match name.to_ascii_lowercase().as_str() {
            ":method" => HeaderKey::Method,
            ":path" => HeaderKey::Path,
            ":authority" | "host" => HeaderKey::Authority,
            ":scheme" => HeaderKey::Scheme,
            header => HeaderKey::Header(
                header.parse().map_err(|error| XdsError::invalid("format", format!("{name:?}: {error}")))?,
            ),
        })
    };
    given.split('?').map(name).collect()
}

impl HeaderKey {
    fn find(&self, http: &HttpInfo, headers: &Headers) -> Option<String> {
        let text = match self {
            Self::Header(name) => {
                return headers.get(name).map(|value| String::from_utf8_lossy(value).into_owned());
            }
            Self::Method => &http.method,
            Self::Path => &http.path,
            Self::Authority => &http.authority,
            Self::Scheme => headers.get_str("x-forwarded-proto").unwrap_or("http"),
        };
        (!text.is_empty()).then(|| text.to_owned())
    }
}

fn http_text(record: &StreamInfo, text: fn(&HttpInfo) -> &str) -> OperatorValue {
    record.http.as_ref().map_or(OperatorValue::Missing, |http| text(http).into())
}

fn certificate(record: &StreamInfo, part: fn(&ClientCertificate) -> String) -> OperatorValue {
    record.connection.certificate.as_ref().map_or(OperatorValue::Missing, |presented| part(presented).as_str().into())
}

fn millis(time: Option<Duration>) -> OperatorValue {
    time.map_or(OperatorValue::Missing, |time| {
        OperatorValue::Number(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    })
}

/// The client's address, if another proxy has forwarded it.
fn client(record: &StreamInfo) -> OperatorValue {
    let client = record.http.as_ref().and_then(|http| http.client);
    client.map_or(OperatorValue::Missing, |client| OperatorValue::String(client.to_string()))
}

fn address(address: Option<SocketAddr>) -> OperatorValue {
    address.map_or(OperatorValue::Missing, |address| OperatorValue::String(address.to_string()))
}

fn ip(address: Option<SocketAddr>) -> OperatorValue {
    address.map_or(OperatorValue::Missing, |address| OperatorValue::String(address.ip().to_string()))
}

fn port(address: Option<SocketAddr>) -> OperatorValue {
    address.map_or(OperatorValue::Missing, |address| OperatorValue::Number(address.port().into()))
}

fn header_bytes(record: &StreamInfo, headers: fn(&HttpInfo) -> &Headers) -> OperatorValue {
    let Some(http) = &record.http else { return OperatorValue::Missing };
    let bytes = headers(http).iter().map(|header| header.name.len() + header.value.len());
    OperatorValue::Number(bytes.sum::<usize>() as u64)
}

fn grpc_status(record: &StreamInfo) -> Option<u32> {
    record.http.as_ref()?.grpc_status
}

/// The name of a gRPC status, as Envoy writes it by default.
fn grpc_name(status: u32) -> &'static str {
    usize::try_from(status).ok().and_then(|status| GRPC_CODES.get(status)).copied().unwrap_or("InvalidCode")
}
