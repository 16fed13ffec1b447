//! Parses the fields of Envoy's protobuf messages, for the filters and for the crate `xds`.
//!
//! - A parser takes the supported fields out of a message. If anything is left, the resource has an unsupported setting
//!   and is rejected.

use std::{
    collections::BTreeMap,
    fmt::{self, Debug},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use prost::{Message, Name};
use proto::{
    envoy::config::core::v3::{
        Address, DataSource, HeaderValueOption, Metadata, address::Address as AddressKind, data_source::Specifier,
        socket_address::PortSpecifier,
    },
    google::protobuf::{Any, BoolValue, Duration as WireDuration, Struct, UInt32Value, value::Kind},
};

/// Why a resource is rejected. The control plane gets this message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum XdsError {
    /// A setting that the proxy does not support.
    #[error("{0} is not supported")]
    Unsupported(String),
    /// A required field is not set.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A field has an invalid value.
    #[error("{field}: {reason}")]
    Invalid {
        /// The name of the field.
        field: &'static str,
        /// What is wrong.
        reason: String,
    },
    /// An `Any` holds another message.
    #[error("expected type {expected}, got {got}")]
    Type {
        /// The full name of the right one.
        expected: String,
        /// The type URL that it has.
        got: String,
    },
    /// An error in a part of the resource.
    #[error("{within}: {reason}")]
    Within {
        /// Names the part.
        within: String,
        /// What is wrong.
        reason: Box<XdsError>,
    },
}

impl XdsError {
    /// An invalid value of `field`.
    pub fn invalid(field: &'static str, reason: impl fmt::Display) -> Self {
        Self::Invalid { field, reason: format!("{reason}") }
    }

    /// The same error, in the part of a resource that `within` names.
    #[must_use]
    pub fn within(self, within: impl Into<String>) -> Self {
        Self::Within { within: within.into(), reason: Box::new(self) }
    }
}

/// Adds the part of the resource that has the error.
pub trait ErrorContext<T> {
    /// Calls `location` only for an error.
    fn within(self, location: impl FnOnce() -> String) -> Result<T, XdsError>;
}

impl<T> ErrorContext<T> for Result<T, XdsError> {
    fn within(self, location: impl FnOnce() -> String) -> Self {
        self.map_err(|error| error.within(location()))
    }
}

/// Rejects a message that is not empty, and names its first field.
pub fn reject_unread_fields<M: Message + Default + PartialEq + Debug>(rest: &M) -> Result<(), XdsError> {
    let empty = M::default();
    if *rest == empty {
        return Ok(());
    }
    let rest = format!("{rest:#?}");
    let empty = format!("{empty:#?}");
    let kind = empty.split_whitespace().next().unwrap_or("message").to_owned();
    let field = fields(&rest).find(|line| !fields(&empty).any(|other| other == *line));
    let field = field.and_then(|line| line.split(':').next()).unwrap_or("a field");
    Err(XdsError::Unsupported(format!("{kind}.{}", field.trim())))
}

/// The lines of a pretty-printed message that begin its own fields.
fn fields(pretty: &str) -> impl Iterator<Item = &str> {
    pretty.lines().filter(|line| line.starts_with("    ") && !line[4..].starts_with([' ', '}', ']', ')']))
}

/// Unpacks an `Any` that must hold an `M`.
pub fn unpack<M: Message + Default + Name>(any: &Any) -> Result<M, XdsError> {
    check_type::<M>(any)?;
    M::decode(any.value.as_slice()).map_err(undecodable)
}

/// Checks that an `Any` holds an `M`.
pub fn check_type<M: Name>(any: &Any) -> Result<(), XdsError> {
    if any.type_url != M::type_url() {
        return Err(XdsError::Type { expected: M::full_name(), got: any.type_url.clone() });
    }
    Ok(())
}

/// The error for a typed configuration that is no valid protobuf message.
#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
pub fn undecodable(error: prost::DecodeError) -> XdsError {
    XdsError::Invalid { field: "typed_config", reason: error.to_string() }
}

/// Longest duration, seconds. Source: `google.protobuf.Duration`.
const SECONDS_MAX: u64 = 315_576_000_000;

/// Parses a duration, which must not be negative.
pub fn duration(field: &'static str, wire: WireDuration) -> Result<Duration, XdsError> {
    let negative = || XdsError::invalid(field, "is negative or out of range");
    let seconds = u64::try_from(wire.seconds).map_err(|_| negative())?;
    let nanos = u32::try_from(wire.nanos).map_err(|_| negative())?;
    if nanos >= 1_000_000_000 || seconds > SECONDS_MAX {
        return Err(negative());
    }
    Ok(Duration::new(seconds, nanos))
}

/// Parses a duration for which 0 means "off".
pub fn optional_duration(field: &'static str, wire: Option<WireDuration>) -> Result<Option<Duration>, XdsError> {
    Ok(wire.map(|wire| duration(field, wire)).transpose()?.filter(|duration| !duration.is_zero()))
}

/// Takes the items of a repeated field, and compiles each.
pub fn take_all<W, T>(wire: &mut Vec<W>, compile: impl Fn(W) -> Result<T, XdsError>) -> Result<Vec<T>, XdsError> {
    wire.drain(..).map(compile).collect()
}

/// Parses an HTTP status, which must have three digits.
pub fn status_code(field: &'static str, code: u32) -> Result<StatusCode, XdsError> {
    let code = u16::try_from(code).map_err(|error| XdsError::invalid(field, error))?;
    StatusCode::from_u16(code).map_err(|error| XdsError::invalid(field, error))
}

/// Unwraps a `UInt32Value`.
pub fn number(wire: Option<UInt32Value>) -> Option<u32> {
    wire.map(|number| number.value)
}

/// A flag that is false by default.
pub fn flag(wire: Option<BoolValue>) -> bool {
    wire.is_some_and(|flag| flag.value)
}

/// A flag that is true by default.
pub fn enabled(wire: Option<BoolValue>) -> bool {
    wire.is_none() || flag(wire)
}

/// Parses an IP address and a TCP port.
pub fn socket_address(wire: Option<Address>) -> Result<SocketAddr, XdsError> {
    let (host, port) = host_port(wire)?;
    let ip = host.parse().map_err(|_| XdsError::invalid("address", format!("{host:?} is not an IP address")))?;
    Ok(SocketAddr::new(ip, port))
}

/// Parses an IP address or host name, and a TCP port.
pub fn host_port(wire: Option<Address>) -> Result<(String, u16), XdsError> {
    let Some(AddressKind::SocketAddress(address)) = wire.and_then(|address| address.address) else {
        return Err(XdsError::Unsupported("an address other than socket_address".to_owned()));
    };
    let port = match address.port_specifier {
        Some(PortSpecifier::PortValue(port)) => {
            u16::try_from(port).map_err(|error| XdsError::invalid("port", error))?
        }
        _ => return Err(XdsError::Missing("port_value")),
    };
    if address.protocol != 0 {
        return Err(XdsError::Unsupported("UDP".to_owned()));
    }
    if !address.resolver_name.is_empty() {
        return Err(XdsError::Unsupported("SocketAddress.resolver_name".to_owned()));
    }
    Ok((address.address, port))
}

/// The string fields of one filter's metadata.
pub fn metadata_strings(metadata: Option<&Metadata>, filter: &str) -> BTreeMap<String, String> {
    metadata.and_then(|metadata| metadata.filter_metadata.get(filter)).map_or_default(struct_strings)
}

/// The string fields of a `Struct`.
pub fn struct_strings(fields: &Struct) -> BTreeMap<String, String> {
    let text = |kind: Option<&Kind>| match kind {
        Some(Kind::StringValue(text)) => Some(text.clone()),
        _ => None,
    };
    fields.fields.iter().filter_map(|(key, value)| Some((key.clone(), text(value.kind.as_ref())?))).collect()
}

/// Parses bytes that are part of the resource. They are empty if the field is absent.
pub fn inline(field: &'static str, source: Option<DataSource>) -> Result<Bytes, XdsError> {
    match source.and_then(|source| source.specifier) {
        None => Ok(Bytes::new()),
        Some(Specifier::InlineString(text)) => Ok(text.into()),
        Some(Specifier::InlineBytes(bytes)) => Ok(bytes.into()),
        Some(_) => Err(XdsError::Unsupported(format!("{field} from a file or the environment"))),
    }
}

/// Takes the value of a header out of a field. `None` if it is empty.
pub fn optional_header_value(field: &'static str, text: &mut String) -> Result<Option<HeaderValue>, XdsError> {
    let value = HeaderValue::try_from(std::mem::take(text)).map_err(|error| XdsError::invalid(field, error))?;
    Ok(Some(value).filter(|value| !value.is_empty()))
}

/// Parses name, value, action and `keep_empty_value` of a header mutation.
pub fn header_option(mut option: HeaderValueOption) -> Result<(String, String, i32, bool), XdsError> {
    let mut header = option.header.take().ok_or(XdsError::Missing("header"))?;
    let name = std::mem::take(&mut header.key);
    let value = std::mem::take(&mut header.value);
    reject_unread_fields(&header)?;
    let action = std::mem::take(&mut option.append_action);
    let keep_empty = std::mem::take(&mut option.keep_empty_value);
    reject_unread_fields(&option)?;
    Ok((name, value, action, keep_empty))
}

/// Parses a data source that must name a file.
pub fn file(field: &'static str, source: Option<DataSource>) -> Result<PathBuf, XdsError> {
    match source.and_then(|source| source.specifier) {
        Some(Specifier::Filename(path)) => Ok(path.into()),
        _ => Err(XdsError::Unsupported(format!("{field} other than a file"))),
    }
}

#[cfg(test)]
mod tests {
    use proto::envoy::config::route::v3::{RouteAction, RouteConfiguration};

    use super::*;

    #[test]
    fn the_first_unsupported_field_is_named() {
        assert_eq!(reject_unread_fields(&RouteConfiguration::default()), Ok(()));
        let action = RouteAction { append_x_forwarded_host: true, ..RouteAction::default() };
        let rejection = Err(XdsError::Unsupported("RouteAction.append_x_forwarded_host".to_owned()));
        assert_eq!(reject_unread_fields(&action), rejection);
    }

    #[test]
    fn durations_are_checked() {
        let wire = |seconds, nanos| WireDuration { seconds, nanos };
        assert_eq!(duration("t", wire(1, 500_000_000)), Ok(Duration::from_millis(1_500)));
        assert!(duration("t", wire(-1, 0)).is_err());
        assert!(duration("t", wire(0, 1_000_000_000)).is_err());
        assert!(duration("t", wire(i64::MAX, 0)).is_err());
        assert_eq!(optional_duration("t", Some(wire(0, 0))), Ok(None));
    }
}
