//! Short constructors for messages of Envoy and protobuf.

mod canonical;

use std::{collections::HashMap, net::IpAddr, time::Duration};

use model::StringMatch;
use prost::Name;
use proto::{
    envoy::{
        config::{
            core::v3::{
                Address, AggregatedConfigSource, ApiVersion, ConfigSource, DataSource, GrpcService, HeaderValue,
                HeaderValueOption, Metadata, SocketAddress, TransportSocket, address, config_source, data_source,
                grpc_service::{EnvoyGrpc, TargetSpecifier},
                header_value_option::HeaderAppendAction,
                socket_address, transport_socket,
            },
            listener::v3::{ListenerFilter, listener_filter},
            route::v3::{HeaderMatcher, header_matcher::HeaderMatchSpecifier},
        },
        r#type::matcher::v3::{RegexMatcher, StringMatcher, regex_matcher, string_matcher::MatchPattern},
    },
    google::protobuf::{self as pb, Any, BoolValue, ListValue, Struct, UInt32Value, Value, value},
};
use types::rate::Rate;

use canonical::canonical;

/// Packs a message into an `Any`. Equal messages give equal bytes.
pub fn any<M: Name>(message: &M) -> Any {
    Any { type_url: M::type_url(), value: canonical(&M::full_name(), &message.encode_to_vec()) }
}

#[expect(clippy::cast_possible_wrap, reason = "durations are validated to be at most a day")]
pub(crate) fn duration(value: Duration) -> pb::Duration {
    pb::Duration { seconds: value.as_secs() as i64, nanos: value.subsec_nanos() as i32 }
}

/// A protobuf wrapper value.
pub fn number(value: u32) -> Option<UInt32Value> {
    Some(UInt32Value { value })
}

/// A protobuf wrapper value.
#[expect(clippy::unnecessary_wraps, reason = "every field that takes it is optional")]
pub(crate) fn boolean(value: bool) -> Option<BoolValue> {
    Some(BoolValue { value })
}

/// The config source for the same ADS stream.
pub fn from_ads() -> ConfigSource {
    ConfigSource {
        resource_api_version: ApiVersion::V3.into(),
        config_source_specifier: Some(config_source::ConfigSourceSpecifier::Ads(AggregatedConfigSource {})),
        ..Default::default()
    }
}

pub(crate) fn socket(host: impl Into<String>, port: u16) -> Address {
    let port_specifier = Some(socket_address::PortSpecifier::PortValue(port.into()));
    let socket = SocketAddress { address: host.into(), port_specifier, ..Default::default() };
    Address { address: Some(address::Address::SocketAddress(socket)) }
}

/// A socket address.
pub fn ip_socket(ip: IpAddr, port: u16) -> Address {
    socket(ip.to_string(), port)
}

/// The gRPC service at a cluster. An empty `authority` means the name of the cluster.
pub(crate) fn envoy_grpc(cluster: &str, authority: &str) -> GrpcService {
    let target = EnvoyGrpc { cluster_name: cluster.to_owned(), authority: authority.to_owned(), ..Default::default() };
    GrpcService { target_specifier: Some(TargetSpecifier::EnvoyGrpc(target)), ..Default::default() }
}

pub(crate) fn header_value(name: &str, value: &str) -> HeaderValue {
    HeaderValue { key: name.to_owned(), value: value.to_owned(), ..Default::default() }
}

pub(crate) fn header_option(name: &str, value: &str, action: HeaderAppendAction) -> HeaderValueOption {
    HeaderValueOption { header: Some(header_value(name, value)), append_action: action.into(), ..Default::default() }
}

/// A transport socket with its configuration.
pub fn transport_socket<M: Name>(name: &str, config: &M) -> TransportSocket {
    let config_type = Some(transport_socket::ConfigType::TypedConfig(any(config)));
    TransportSocket { name: name.to_owned(), config_type }
}

/// Filter metadata, by namespace.
pub fn metadata(entries: impl IntoIterator<Item = (&'static str, Struct)>) -> Metadata {
    let filter_metadata = entries.into_iter().map(|(name, fields)| (name.to_owned(), fields)).collect();
    Metadata { filter_metadata, typed_filter_metadata: HashMap::new() }
}

pub(crate) fn fields(entries: impl IntoIterator<Item = (&'static str, Value)>) -> Struct {
    Struct { fields: entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect() }
}

/// A string value.
pub fn string_value(text: &str) -> Value {
    Value { kind: Some(value::Kind::StringValue(text.to_owned())) }
}

pub(crate) fn list(values: Vec<Value>) -> Value {
    Value { kind: Some(value::Kind::ListValue(ListValue { values })) }
}

pub(crate) fn structure(fields: Struct) -> Value {
    Value { kind: Some(value::Kind::StructValue(fields)) }
}

/// Matches exactly this string.
pub(crate) fn exact_matcher(text: impl Into<String>) -> StringMatcher {
    StringMatcher { ignore_case: false, match_pattern: Some(MatchPattern::Exact(text.into())) }
}

pub(crate) fn prefix_matcher(text: impl Into<String>) -> StringMatcher {
    StringMatcher { ignore_case: false, match_pattern: Some(MatchPattern::Prefix(text.into())) }
}

/// Matches the whole string with an RE2 expression.
#[expect(deprecated, reason = "without it, an Envoy that Istio did not start rejects most expressions as too large")]
pub(crate) fn regex(regex: &str) -> RegexMatcher {
    let any_size = regex_matcher::GoogleRe2 { max_program_size: number(u32::MAX) };
    RegexMatcher { engine_type: Some(regex_matcher::EngineType::GoogleRe2(any_size)), ..short_regex(regex) }
}

/// A short RE2 expression, which is within every Envoy's program size limit.
fn short_regex(regex: &str) -> RegexMatcher {
    RegexMatcher { regex: regex.to_owned(), ..Default::default() }
}

/// Matches a whole string with an RE2 expression.
pub fn safe_regex_matcher(expression: &str) -> StringMatcher {
    let pattern = MatchPattern::SafeRegex(regex(expression));
    StringMatcher { ignore_case: false, match_pattern: Some(pattern) }
}

/// Encodes a condition on a string. `None` for a presence match.
pub(crate) fn string_match(matched: &StringMatch) -> Option<StringMatcher> {
    let pattern = match matched {
        StringMatch::Present => return None,
        StringMatch::Exact(text) => MatchPattern::Exact(text.clone()),
        StringMatch::Prefix(text) => MatchPattern::Prefix(text.clone()),
        StringMatch::Suffix(text) => MatchPattern::Suffix(text.clone()),
        StringMatch::Regex(text) => MatchPattern::SafeRegex(regex(text)),
        StringMatch::SmallRegex(text) => MatchPattern::SafeRegex(short_regex(text)),
    };
    Some(StringMatcher { ignore_case: false, match_pattern: Some(pattern) })
}

/// As [`string_match`], where Envoy has no presence match.
pub(crate) fn value_match(matched: &StringMatch) -> StringMatcher {
    string_match(matched).unwrap_or_else(|| safe_regex_matcher(".*"))
}

pub(crate) fn match_header(name: &str, specifier: HeaderMatchSpecifier) -> HeaderMatcher {
    HeaderMatcher { name: name.to_owned(), header_match_specifier: Some(specifier), ..Default::default() }
}

#[expect(clippy::unnecessary_wraps, reason = "every field that takes it is optional")]
pub(crate) fn inline(content: Vec<u8>) -> Option<DataSource> {
    Some(DataSource { specifier: Some(data_source::Specifier::InlineBytes(content)), ..Default::default() })
}

/// The token bucket of a `RateLimit`, of an `ApiProduct` or its client, or of an Ingress.
pub(crate) fn rate(rate: Rate) -> proto::ratelimit::Rate {
    proto::ratelimit::Rate { requests: rate.requests(), per: rate.period_name(), burst: rate.burst() }
}

pub(crate) fn listener_filter(name: &str, config: Any) -> ListenerFilter {
    let config_type = Some(listener_filter::ConfigType::TypedConfig(config));
    ListenerFilter { name: name.to_owned(), config_type, ..Default::default() }
}
