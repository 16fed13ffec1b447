//! Checks that many kinds share: names, hosts, ports, patterns, durations and percentages.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    net::IpAddr,
};

use types::{
    Namespace, Regex, RegexUse, Substitution, is_dns_name, is_dns_subdomain,
    names::{API_HEADERS, fold_header_name},
};

use super::id::Id;
use crate::{
    document::{Code, GoDuration, StringMatch, did_you_mean},
    host::{Protocol, Subnet},
};

/// The longest regular expression, in bytes. Istio has the same limit.
const REGEX_BYTES_MAX: usize = 1024;
/// The longest value of a header, in bytes. Envoy has the same limit.
pub(super) const HEADER_BYTES_MAX: usize = 16_384;
/// What one route, or the `ProxySettings` of an editor, may add to a message, in bytes. The proxy holds a copy for each
/// request in flight, and by default Envoy accepts no larger headers.
pub const ADDED_BYTES_MAX: usize = 64 << 10;
/// The longest name of a query parameter, in bytes. Envoy has the same limit.
const PARAMETER_BYTES_MAX: usize = 1024;
/// The longest DNS name, in bytes.
const NAME_BYTES_MAX: usize = 253;
/// The longest name and the longest value of a label, in bytes.
const LABEL_BYTES_MAX: usize = 63;
/// The longest duration. No timeout or interval needs more than a day.
const DURATION_MAX: std::time::Duration = std::time::Duration::from_hours(24);

/// The pseudo-headers of a request. Source: RFC 9113, section 8.3.1.
const PSEUDO_HEADERS: [&str; 4] = [":authority", ":method", ":path", ":scheme"];

/// Checks one resource and collects its errors.
pub struct ResourceCheck {
    id: Id,
    errors: Vec<FieldError>,
    warnings: Vec<FieldError>,
}

impl ResourceCheck {
    pub(super) fn new(id: &Id) -> Self {
        Self { id: id.clone(), errors: Vec::new(), warnings: Vec::new() }
    }

    /// The errors, and the warnings.
    pub(super) fn into_errors_and_warnings(self) -> [Vec<FieldError>; 2] {
        [self.errors, self.warnings]
    }

    /// The name of the resource.
    pub(crate) fn id(&self) -> &Id {
        &self.id
    }

    /// Records an error in `field`. The suggestion says what to do; it may be empty.
    pub(crate) fn error(&mut self, field: impl Display, message: impl Into<String>, suggestion: impl Into<String>) {
        self.errors.push(FieldError::new(&self.id, field, message, suggestion));
    }

    /// Records that `field` is accepted, but has no effect, or an unexpected one.
    pub(crate) fn warn(&mut self, field: impl Display, message: impl Into<String>, suggestion: impl Into<String>) {
        self.warnings.push(FieldError::new(&self.id, field, message, suggestion));
    }

    /// Records that the whole resource is stored, but has no effect.
    pub(crate) fn unused(&mut self, suggestion: impl Into<String>) {
        let message = format!("the mesh does not use this {}", self.id.kind.name());
        let warning = FieldError::new(&self.id, "kind", message, suggestion);
        self.warnings.push(FieldError { code: Some(Code::NoEffect), ..warning });
    }

    pub(super) fn metadata(&mut self, labels: &BTreeMap<String, String>) {
        let Id { kind, namespace, name } = &self.id.clone();
        if name.is_empty() {
            self.error("metadata.name", "a resource needs a name", "");
        } else if !is_dns_subdomain(name) {
            let message = format!("{name:?} is not a valid name: use a-z, 0-9, '-' and '.', at most {NAME_BYTES_MAX}");
            self.error("metadata.name", message, valid_name(&name.replace('_', "-")));
        }
        if kind.is_namespaced()
            && let Err(error) = Namespace::parse(namespace)
        {
            self.error("metadata.namespace", error.to_string(), "");
        }
        self.labels("metadata.labels", labels);
    }

    /// Labels consist of ASCII letters, digits and some punctuation, so that metrics can have them, too. They are as
    /// long as in Kubernetes.
    pub(crate) fn labels(&mut self, field: impl Display, labels: &BTreeMap<String, String>) {
        for (key, value) in labels {
            let word = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
            let (prefix, name) = key.split_once('/').unwrap_or(("", key));
            if key.is_empty() || !word(key) || !word(value) {
                let message = format!("{key:?}: {value:?} is not a valid label: use letters, digits, '-', '_' and '.'");
                self.error(format_args!("{field}.{key}"), message, "");
            } else if prefix.len() > NAME_BYTES_MAX || name.len() > LABEL_BYTES_MAX || value.len() > LABEL_BYTES_MAX {
                let message = format!(
                    "{key:?}: {value:?} is too long: use at most {LABEL_BYTES_MAX} characters for the name and for the value, \
                     and {NAME_BYTES_MAX} for a prefix of the name"
                );
                self.error(format_args!("{field}.{key}"), message, "");
            }
        }
    }

    /// Checks the labels of a workload selector. Warns if there are none, because the resource then selects all
    /// workloads, which a template may cause by accident.
    pub(crate) fn selector(&mut self, field: &str, labels: &BTreeMap<String, String>) {
        self.labels(field, labels);
        if labels.is_empty() {
            self.warn(field, "a selector without labels selects all workloads", "add labels, or remove the selector");
        }
    }

    /// A host is a DNS name, an IP address, a wildcard like `*.example.com`, or `*`.
    pub(crate) fn host(&mut self, field: impl Display, host: &str) {
        let name = host.strip_prefix("*.").unwrap_or(host);
        if host.is_empty() {
            self.error(field, "a host must not be empty", "");
        } else if host != "*" && !is_dns_name(name) && name.parse::<IpAddr>().is_err() {
            let message = format!("{host:?} is not a valid host: use a DNS name in lower case, \"*.SUFFIX\" or \"*\"");
            self.error(field, message, valid_name(host));
        }
    }

    pub(crate) fn hosts(&mut self, field: &str, hosts: &[String]) {
        if hosts.is_empty() {
            self.error(field, "at least one host is required", "");
        }
        for (index, host) in hosts.iter().enumerate() {
            self.host(format_args!("{field}[{index}]"), host);
            if hosts[..index].contains(host) {
                self.error(format_args!("{field}[{index}]"), format!("duplicate host {host:?}"), "keep one");
            }
        }
    }

    pub(crate) fn port(&mut self, field: impl Display, port: u32) {
        if !(1..=65535).contains(&port) {
            self.error(field, format!("{port} is not a valid port: use 1 to 65535"), "");
        }
    }

    /// A port that may be unset.
    pub(crate) fn port_or_zero(&mut self, field: impl Display, port: u32) {
        if port != 0 {
            self.port(field, port);
        }
    }

    pub(crate) fn ip(&mut self, field: impl Display, address: &str) {
        if address.parse::<IpAddr>().is_err() {
            self.error(field, format!("{address:?} is not an IP address"), "");
        }
    }

    /// IP addresses or CIDR ranges.
    pub(crate) fn subnets(&mut self, field: impl Display, subnets: &[String]) {
        for (index, text) in subnets.iter().enumerate() {
            if let Err(error) = text.parse::<Subnet>() {
                self.error(format_args!("{field}[{index}]"), format!("{text:?} {error}"), "");
            }
        }
    }

    /// A duration from a millisecond to a day.
    pub(crate) fn duration(&mut self, field: impl Display, duration: Option<GoDuration>) {
        let Some(GoDuration(duration)) = duration else { return };
        if duration.as_millis() == 0 {
            self.error(field, "the duration must be at least 1ms", "");
        } else {
            self.duration_or_zero(field, Some(GoDuration(duration)));
        }
    }

    /// A duration of at most a day, or 0 for no limit.
    pub(crate) fn duration_or_zero(&mut self, field: impl Display, duration: Option<GoDuration>) {
        if duration.is_some_and(|GoDuration(duration)| duration > DURATION_MAX) {
            self.error(field, "the duration must be at most 24h", "");
        }
    }

    pub(crate) fn percentage(&mut self, field: impl Display, percentage: Option<impl Into<f64>>) {
        if let Some(value) = percentage.map(Into::into).filter(|value: &f64| !(0.0..=100.0).contains(value)) {
            self.error(field, format!("{value} is not a percentage: use 0 to 100"), "");
        }
    }

    /// A string match has exactly one field. `or_present`: or none, which is a presence match.
    pub(crate) fn string_match(&mut self, field: impl Display, value: &StringMatch, or_present: bool) {
        let StringMatch { exact, prefix, regex } = value;
        let set = [exact, prefix, regex].into_iter().flatten().count();
        if set > 1 || (set == 0 && !or_present) {
            self.error(&field, "exactly one of exact, prefix and regex is required", "");
        }
        if prefix.as_ref().is_some_and(String::is_empty) {
            self.error(format_args!("{field}.prefix"), "an empty prefix matches everything", "remove the match");
        }
        if let Some(regex) = regex {
            self.regex(format_args!("{field}.regex"), regex);
        }
    }

    /// A regular expression that must match a whole string.
    pub(crate) fn regex(&mut self, field: impl Display, regex: &str) {
        if regex.is_empty() || regex.len() > REGEX_BYTES_MAX {
            self.error(field, format!("a regular expression must have 1 to {REGEX_BYTES_MAX} bytes"), "");
        } else if let Err(error) = Regex::parse(regex, RegexUse::FullMatch) {
            self.error(field, format!("{regex:?} is not a valid RE2 expression: {error}"), "");
        }
    }

    /// A regular expression and the text that replaces what it matches.
    pub(crate) fn regex_rewrite(&mut self, field: &str, regex: &str, replacement: &str) {
        match Regex::parse(regex, RegexUse::Rewrite).map(|pattern| Substitution::new(pattern, replacement)) {
            Err(_) => self.regex(format_args!("{field}.match"), regex),
            Ok(Err(error)) => {
                self.error(format_args!("{field}.rewrite"), format!("{replacement:?} is not valid: {error}"), "");
            }
            Ok(Ok(_)) => {}
        }
    }

    /// The name of an HTTP header, in any case.
    pub(crate) fn header_name(&mut self, field: impl Display, name: &str) {
        let token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        if name.is_empty() || !name.bytes().all(token) {
            self.error(field, format!("{name:?} is not a valid header name"), "");
        }
    }

    /// The name of a request header that is matched. It may be a pseudo-header.
    pub(crate) fn matched_header(&mut self, field: impl Display, name: &str) {
        if !name.starts_with(':') {
            self.header_name(field, name);
        } else if !PSEUDO_HEADERS.contains(&name) {
            let suggestion = format!("the pseudo-headers are {}", PSEUDO_HEADERS.join(", "));
            self.error(field, format!("{name:?} is not a valid header name"), suggestion);
        }
    }

    /// Rejects a request header that a resource sets, if applications trust it to name the API client.
    pub(crate) fn not_api_header(&mut self, field: impl Display, name: &str) {
        if API_HEADERS.contains(&&*fold_header_name(name)) {
            self.error(field, format!("only an ApiProduct sets the header {name:?}"), "use another header");
        }
    }

    /// The name of a query parameter that a route matches.
    pub(crate) fn query_parameter(&mut self, field: impl Display, name: &str) {
        if name.len() > PARAMETER_BYTES_MAX {
            self.error(
                field,
                format!("the name of a query parameter must have at most {PARAMETER_BYTES_MAX} bytes"),
                "",
            );
        }
    }

    /// The value of an HTTP header, which may have Envoy's command operators.
    pub(crate) fn header_value(&mut self, field: impl Display, value: &str) {
        if value.contains("%ENVIRONMENT(") {
            let message = "a route may not read the environment of proxies, which can hold their secrets";
            return self.error(field, message, "write the value itself");
        }
        self.header_text(&field, value);
        self.log_format(field, value);
    }

    /// An Envoy format string, such as `%RESPONSE_CODE%`. The proxy's own parser checks it.
    pub(crate) fn log_format(&mut self, field: impl Display, text: &str) {
        self.accepted_by_proxy(field, filters::check_log_format(text));
    }

    /// An expression in CEL, such as `response.code >= 400`. The proxy's own parser checks it.
    pub(crate) fn expression(&mut self, field: impl Display, text: &str) {
        self.accepted_by_proxy(field, filters::check_expression(text));
    }

    fn accepted_by_proxy(&mut self, field: impl Display, result: Result<(), filters::CheckError>) {
        let Err(error) = result else { return };
        let similar = error.unknown.map(|unknown| did_you_mean(&unknown.name, unknown.known));
        self.error(field, error.message, similar.filter(|similar| !similar.is_empty()).unwrap_or(error.suggestion));
    }

    /// The bytes that a route adds to the headers of one request and of its response.
    pub(crate) fn added_bytes(&mut self, field: impl Display, added: AddedBytes, bytes_max: usize) {
        for (direction, bytes) in [("request", added.request), ("response", added.response)] {
            if bytes > bytes_max {
                let message =
                    format!("this adds {bytes} bytes of headers to a {direction}, but the limit is {bytes_max}");
                self.error(&field, message, "set fewer or shorter headers");
            }
        }
    }

    /// Text that becomes a part of a header.
    pub(crate) fn header_text(&mut self, field: impl Display, text: &str) {
        if text.bytes().any(|byte| byte < b' ' && byte != b'\t' || byte == 0x7f) {
            self.error(field, "a header value must not have control characters", "");
        } else if text.len() > HEADER_BYTES_MAX {
            self.error(field, format!("a header value must have at most {HEADER_BYTES_MAX} bytes"), "");
        }
    }

    /// No number or name of a port may appear twice. Ports that are not for TCP have no number here.
    pub(crate) fn port_list<'a>(&mut self, ports: impl Iterator<Item = (Option<u32>, &'a str)>) {
        let mut numbers = Vec::new();
        let mut names = Vec::new();
        for (index, (number, name)) in ports.enumerate() {
            if let Some(number) = number.filter(|number| numbers.contains(number)) {
                self.error(format_args!("spec.ports[{index}]"), format!("duplicate port {number}"), "keep one");
            }
            if !name.is_empty() && names.contains(&name) {
                let message = format!("duplicate port name {name:?}");
                self.error(format_args!("spec.ports[{index}].name"), message, "");
            }
            numbers.extend(number);
            names.push(name);
        }
    }

    pub(crate) fn port_name(&mut self, field: impl Display, name: &str) {
        // Istio allows upper case in port names, and Kubernetes does not.
        let is_of_istio = self.id.kind.group().ends_with("istio.io");
        if !(is_dns_label(name) || is_of_istio && is_dns_label(&name.to_ascii_lowercase())) {
            self.error(field, format!("{name:?} is not a valid port name: use a-z, 0-9 and '-'"), "");
        }
    }

    /// The name of a port's protocol.
    pub(crate) fn protocol(&mut self, field: impl Display, text: &str) {
        if Protocol::parse(text).is_none() {
            let message = format!("unknown protocol {text:?}");
            self.error(field, message, "use http, http2, grpc, tcp or tls");
        }
    }

    /// Checks the SPIFFE ID that is expected of an endpoint. With a malformed one, clients would accept no endpoint.
    pub(crate) fn spiffe_id(&mut self, field: impl Display, name: &str) {
        if !name.starts_with("spiffe://") {
            let message = format!("{name:?} is not a SPIFFE ID");
            self.error(field, message, "use spiffe://TRUST_DOMAIN/ns/NAMESPACE/sa/SERVICE_ACCOUNT");
        }
    }

    /// A subject alternative name that a server's certificate must have.
    pub(crate) fn subject_alt_name(&mut self, field: impl Display, name: &str) {
        let is_uri = name.contains("://") && name.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_uri && !is_dns_name(&name.strip_prefix("*.").unwrap_or(name).to_ascii_lowercase()) {
            self.error(field, format!("{name:?} is not a DNS name, \"*.SUFFIX\" or a URI"), "");
        }
    }

    /// An `exportTo` list.
    pub(crate) fn export_to(&mut self, field: &str, export_to: &[String]) {
        let own = self.id.namespace.clone();
        let mut seen = BTreeSet::new();
        for (index, to) in export_to.iter().enumerate() {
            if !seen.insert(if to == "." { &own } else { to }) {
                self.error(format_args!("{field}[{index}]"), format!("duplicate namespace {to:?}"), "keep one");
            } else if matches!(to.as_str(), "*" | "~") && export_to.len() > 1 {
                self.error(format_args!("{field}[{index}]"), format!("{to:?} must be the only entry"), "");
            }
            if !matches!(to.as_str(), "*" | "." | "~") && Namespace::parse(to).is_err() {
                let message = format!("{to:?} is not a valid namespace");
                self.error(format_args!("{field}[{index}]"), message, "use \"*\", \".\", \"~\" or a namespace");
            }
        }
    }
}

/// What a part of a route adds to the headers of a request and of its response.
#[derive(Clone, Copy, Default)]
pub(crate) struct AddedBytes {
    request: usize,
    response: usize,
}

impl AddedBytes {
    /// Counts names or values for the request.
    pub(crate) fn request<'a>(self, texts: impl IntoIterator<Item = &'a String>) -> Self {
        Self { request: self.request + text_bytes(texts), ..self }
    }

    /// Counts names or values for the response.
    pub(crate) fn response<'a>(self, texts: impl IntoIterator<Item = &'a String>) -> Self {
        Self { response: self.response + text_bytes(texts), ..self }
    }

    /// The larger of two alternatives, in each direction.
    pub(crate) fn or(self, other: Self) -> Self {
        Self { request: self.request.max(other.request), response: self.response.max(other.response) }
    }
}

/// The bytes that `texts` take in headers, each with its separator: `: `, a line break or a comma.
fn text_bytes<'a>(texts: impl IntoIterator<Item = &'a String>) -> usize {
    texts.into_iter().map(|text| text.len() + 2).sum()
}

/// A suggestion to write `name` in lower case, if that makes it valid.
fn valid_name(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    if is_dns_name(&lower) { format!("use {lower:?}") } else { String::new() }
}

/// An error in a resource, without its line number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldError {
    /// The resource.
    pub id: Id,
    /// The path inside the resource: `spec.http[0].route[1].weight`.
    pub field: String,
    /// What is wrong.
    pub message: String,
    /// What to do; may be empty.
    pub suggestion: String,
    /// Its analysis message code, if Istio has one for it.
    pub code: Option<Code>,
}

impl FieldError {
    /// An error without a code.
    pub fn new(id: &Id, field: impl Display, message: impl Into<String>, suggestion: impl Into<String>) -> Self {
        let field = field.to_string();
        let message = message.into();
        let suggestion = suggestion.into();
        Self { id: id.clone(), field, message, suggestion, code: None }
    }
}

/// Whether `text` is one label of a DNS name.
pub fn is_dns_label(text: &str) -> bool {
    is_dns_name(text) && !text.contains('.')
}
