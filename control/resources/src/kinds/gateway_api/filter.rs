//! The filters of rules and backends.

use std::collections::BTreeSet;

use types::is_dns_name;

use super::{
    ExternalAuth, ObjectRef, check_precise_hostname, check_required, items,
    matches::{Match, Path, check_method, check_path},
    reference::{check_backend_ref, reference},
};
use crate::{
    document::field::{enumeration, message},
    kinds::{
        Kind,
        check::{AddedBytes, HEADER_BYTES_MAX, ResourceCheck},
    },
};

/// The specification's limit for the value of a header.
const VALUE_BYTES_MAX: usize = 4096;

message! {
    /// Changes a request or its response. Set `type`, and the one field that belongs to it.
    Filter {
        /// Required. The kind of filter. Only `RequestMirror` and `ExtensionRef` may repeat.
        r#type: Option<FilterType>,
        /// Changes request headers.
        request_header_modifier: Option<HeaderModifier>,
        /// Changes response headers.
        response_header_modifier: Option<HeaderModifier>,
        /// Responds with a redirect. The rule must have no `backendRefs`. Only in an `HTTPRoute`.
        request_redirect: Option<Redirect>,
        /// Rewrites the host or path before forwarding. Mutually exclusive with `requestRedirect`. Only in an
        /// `HTTPRoute`.
        url_rewrite: Option<Rewrite>,
        /// Mirrors requests to another backend, and discards its responses.
        request_mirror: Option<Mirror>,
        /// Handles cross-origin resource sharing (CORS). Only in an `HTTPRoute`.
        cors: Option<Cors>,
        /// Asks an authorization service, before all other filters but CORS. Only at a Gateway, with the built-in
        /// proxy.
        external_auth: Option<ExternalAuth>,
        /// No extension filters exist. As the specification requires, requests that would pass one fail.
        extension_ref: Option<ObjectRef>,
    }
}

enumeration! {
    /// The kind of a filter.
    FilterType {
        /// Uses `requestHeaderModifier`.
        RequestHeaders = "RequestHeaderModifier",
        /// Uses `responseHeaderModifier`.
        ResponseHeaders = "ResponseHeaderModifier",
        /// Uses `requestRedirect`.
        Redirect = "RequestRedirect",
        /// Uses `urlRewrite`.
        Rewrite = "URLRewrite",
        /// Uses `requestMirror`.
        Mirror = "RequestMirror",
        /// Uses `cors`.
        Cors = "CORS",
        /// Uses `externalAuth`.
        ExternalAuth = "ExternalAuth",
        /// Uses `extensionRef`.
        Extension = "ExtensionRef",
    }
}

message! {
    /// Changes to headers. Each list has at most 16 entries.
    HeaderModifier {
        /// Headers to overwrite, or to add if they are missing.
        set: Vec<Header>,
        /// Values to append to headers.
        add: Vec<Header>,
        /// Names of headers to remove.
        remove: Vec<String>,
    }
}

message! {
    /// An HTTP header.
    Header {
        /// Required. The name, case-insensitive.
        name: String,
        /// Required. The literal value, of at most 4,096 bytes.
        value: String,
    }
}

message! {
    /// An HTTP redirect.
    Redirect {
        /// The scheme of the `Location`. Default: the request's.
        scheme: Option<Scheme>,
        /// The host of the `Location`. Default: the request's.
        hostname: Option<String>,
        /// The path of the `Location`. Default: the request's.
        path: Option<PathModifier>,
        /// The port of the `Location`. Default: the well-known port of `scheme` if that is set, else the listener's
        /// port.
        port: Option<u32>,
        /// 301, 302, 303, 307 or 308. Default: 302.
        status_code: Option<u32>,
    }
}

enumeration! {
    /// A URL scheme.
    Scheme {
        /// Plaintext HTTP, on port 80 by default.
        Http = "http",
        /// HTTP over TLS, on port 443 by default.
        Https = "https",
    }
}

message! {
    /// Rewrites a request before it is forwarded.
    Rewrite {
        /// The new `Host` header. Default: unchanged.
        hostname: Option<String>,
        /// The new path. Default: unchanged.
        path: Option<PathModifier>,
    }
}

message! {
    /// Replaces a path or its prefix.
    PathModifier {
        /// Required. Which of the other fields is set.
        r#type: Option<PathModifierType>,
        /// The new path.
        replace_full_path: Option<String>,
        /// Replaces the matched prefix. The rule must have exactly one match, of type `PathPrefix`.
        replace_prefix_match: Option<String>,
    }
}

enumeration! {
    /// Which part of a path is replaced.
    PathModifierType {
        /// The whole path.
        FullPath = "ReplaceFullPath",
        /// The prefix that the rule matched.
        PrefixMatch = "ReplacePrefixMatch",
    }
}

message! {
    /// Traffic mirroring.
    Mirror {
        /// Required. The backend that receives the mirrored requests.
        backend_ref: MirrorRef,
        /// The percentage of requests to mirror. Mutually exclusive with `fraction`. Default: 100.
        percent: Option<u32>,
        /// The share of requests to mirror, as a fraction.
        fraction: Option<Fraction>,
    }
}

reference! {
    /// The backend of a mirror.
    MirrorRef to Service, "the core group", "Service" {
        /// The port of the backend. Required for a Service.
        port: Option<u32>,
    }
}

message! {
    /// A share from 0 to 1.
    Fraction {
        /// At most `denominator`. Default: 0.
        numerator: u32,
        /// Greater than 0. Default: 100.
        denominator: Option<u32>,
    }
}

message! {
    /// A CORS policy. The proxy responds to preflight requests itself.
    Cors {
        /// Allowed origins: `SCHEME://HOST[:PORT]`, where the host may start with `*`, or `*` for all.
        allow_origins: Vec<String>,
        /// Whether browsers may send credentials (`Access-Control-Allow-Credentials`).
        allow_credentials: bool,
        /// Allowed methods, or `*` (`Access-Control-Allow-Methods`).
        allow_methods: Vec<String>,
        /// Allowed request headers (`Access-Control-Allow-Headers`).
        allow_headers: Vec<String>,
        /// Response headers that scripts may read (`Access-Control-Expose-Headers`).
        expose_headers: Vec<String>,
        /// Seconds for which browsers may cache a preflight response. Default: 5.
        max_age: Option<u32>,
    }
}

/// Checks the filters of the rule or backend in `field`. `matches` are those of the rule.
pub(super) fn validate(check: &mut ResourceCheck, field: &str, filters: &[Filter], matches: &[Match<'_>]) {
    let mut seen = BTreeSet::new();
    for (field, filter) in items(check, format_args!("{field}.filters"), filters, 0..=16) {
        let Some(kind) = filter.r#type else {
            check.error(field, "a filter needs a type", "");
            continue;
        };
        if !seen.insert(kind) && !matches!(kind, FilterType::Mirror | FilterType::Extension) {
            check.error(&field, "a filter of this type cannot be repeated", "merge the two");
        }
        if check.id().kind == Kind::GrpcRoute
            && matches!(kind, FilterType::Redirect | FilterType::Rewrite | FilterType::Cors)
        {
            check.error(format_args!("{field}.type"), "a GRPCRoute has no filter of this type", "use an HTTPRoute");
        }
        filter.validate_type(check, &field, kind);
        filter.validate_settings(check, &field, matches);
    }
    if seen.contains(&FilterType::Redirect) && seen.contains(&FilterType::Rewrite) {
        check.error(
            format_args!("{field}.filters"),
            "RequestRedirect and URLRewrite are mutually exclusive",
            "keep one",
        );
    }
}

impl Filter {
    /// `added`, with what the filter adds to headers. Hosts and paths are too short to matter.
    pub(super) fn add_bytes(&self, added: AddedBytes) -> AddedBytes {
        let cors = self.cors.iter().flat_map(|cors| cors.allow_headers.iter().chain(&cors.expose_headers));
        added
            .request(self.request_header_modifier.iter().flat_map(HeaderModifier::texts))
            .response(self.response_header_modifier.iter().flat_map(HeaderModifier::texts))
            .response(cors)
    }

    fn validate_type(&self, check: &mut ResourceCheck, field: &str, own: FilterType) {
        for (kind, name, is_set) in [
            (FilterType::RequestHeaders, "requestHeaderModifier", self.request_header_modifier.is_some()),
            (FilterType::ResponseHeaders, "responseHeaderModifier", self.response_header_modifier.is_some()),
            (FilterType::Redirect, "requestRedirect", self.request_redirect.is_some()),
            (FilterType::Rewrite, "urlRewrite", self.url_rewrite.is_some()),
            (FilterType::Mirror, "requestMirror", self.request_mirror.is_some()),
            (FilterType::Cors, "cors", self.cors.is_some()),
            (FilterType::ExternalAuth, "externalAuth", self.external_auth.is_some()),
            (FilterType::Extension, "extensionRef", self.extension_ref.is_some()),
        ] {
            if kind == own && !is_set {
                check.error(field, format!("a filter of this type needs {name}"), "");
            } else if kind != own && is_set {
                check.error(
                    format_args!("{field}.{name}"),
                    "this belongs to another type",
                    "make it a filter of its own",
                );
            }
        }
    }

    fn validate_settings(&self, check: &mut ResourceCheck, field: &str, matches: &[Match<'_>]) {
        if let Some(auth) = &self.external_auth {
            auth.validate(check, &format!("{field}.externalAuth"));
        }
        if let Some(modifier) = &self.request_header_modifier {
            modifier.validate(check, &format!("{field}.requestHeaderModifier"), true);
        }
        if let Some(modifier) = &self.response_header_modifier {
            modifier.validate(check, &format!("{field}.responseHeaderModifier"), false);
        }
        if let Some(redirect) = &self.request_redirect {
            redirect.validate(check, &format!("{field}.requestRedirect"), matches);
        }
        if let Some(Rewrite { hostname, path }) = &self.url_rewrite {
            check_url(check, &format!("{field}.urlRewrite"), hostname.as_deref(), path.as_ref(), matches);
        }
        if let Some(mirror) = &self.request_mirror {
            mirror.validate(check, &format!("{field}.requestMirror"));
        }
        if let Some(cors) = &self.cors {
            cors.validate(check, &format!("{field}.cors"));
        }
    }
}

impl HeaderModifier {
    /// The names and values that it adds.
    fn texts(&self) -> impl Iterator<Item = &String> {
        self.set.iter().chain(&self.add).flat_map(|header| [&header.name, &header.value])
    }

    fn validate(&self, check: &mut ResourceCheck, field: &str, is_request: bool) {
        let check_name = |check: &mut ResourceCheck, field: &str, name: &str, may_be_host: bool| {
            check.header_name(field, name);
            if name.eq_ignore_ascii_case("host") && !may_be_host {
                check.error(field, "the host can only be replaced, in a request", "use a URLRewrite filter");
            }
        };
        for (list, headers, may_be_host) in [("set", &self.set, is_request), ("add", &self.add, false)] {
            for (field, header) in items(check, format_args!("{field}.{list}"), headers, 0..=16) {
                check_name(check, &format!("{field}.name"), &header.name, may_be_host);
                if is_request {
                    check.not_api_header(format_args!("{field}.name"), &header.name);
                }
                check_required(check, format_args!("{field}.value"), &header.value);
                if header.value.len() > VALUE_BYTES_MAX {
                    check.error(
                        format_args!("{field}.value"),
                        format!("a value must have at most {VALUE_BYTES_MAX} bytes"),
                        "",
                    );
                } else if 2 * (header.value.len() + header.value.matches('%').count()) >= HEADER_BYTES_MAX {
                    // Envoy gets each % escaped, and the values of a rule and its backend joined by a comma.
                    check.error(
                        format_args!("{field}.value"),
                        "the value is too long once its % are escaped",
                        "shorten it",
                    );
                } else {
                    check.header_text(format_args!("{field}.value"), &header.value);
                }
            }
        }
        for (field, name) in items(check, format_args!("{field}.remove"), &self.remove, 0..=16) {
            check_name(check, &field, name, false);
        }
    }
}

impl Scheme {
    /// The scheme's default port.
    pub fn port(self) -> u32 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }
}

impl Redirect {
    fn validate(&self, check: &mut ResourceCheck, field: &str, matches: &[Match<'_>]) {
        check_url(check, field, self.hostname.as_deref(), self.path.as_ref(), matches);
        if let Some(port) = self.port {
            check.port(format_args!("{field}.port"), port);
        }
        if let Some(code) = self.status_code.filter(|code| !matches!(code, 301..=303 | 307 | 308)) {
            check.error(
                format_args!("{field}.statusCode"),
                format!("{code} is not a redirect"),
                "use 301, 302, 303, 307 or 308",
            );
        }
    }
}

/// Checks the new host and path of a redirect or rewrite.
fn check_url(
    check: &mut ResourceCheck,
    field: &str,
    hostname: Option<&str>,
    path: Option<&PathModifier>,
    matches: &[Match<'_>],
) {
    if let Some(hostname) = hostname {
        check_precise_hostname(check, format_args!("{field}.hostname"), hostname);
    }
    let Some(path) = path else { return };
    let field = format!("{field}.path");
    match (path.r#type, &path.replace_full_path, &path.replace_prefix_match) {
        (Some(PathModifierType::PrefixMatch), None, Some(_))
            if !matches!(matches, [Match { path: Path::Prefix(_), .. }]) =>
        {
            check.error(
                field,
                "replacePrefixMatch needs exactly one match, of type PathPrefix",
                "write one rule for each prefix",
            );
        }
        (Some(PathModifierType::FullPath), Some(new), None)
        | (Some(PathModifierType::PrefixMatch), None, Some(new)) => {
            if !new.is_empty() {
                check_path(check, &field, new);
            }
        }
        _ => {
            let suggestion = "use ReplaceFullPath with replaceFullPath, or ReplacePrefixMatch with replacePrefixMatch";
            check.error(field, "the type does not fit the other fields", suggestion);
        }
    }
}

impl Mirror {
    /// The percentage of requests that is mirrored.
    pub fn percentage(&self) -> f64 {
        match &self.fraction {
            Some(Fraction { numerator, denominator }) => {
                100.0 * f64::from(*numerator) / f64::from(denominator.unwrap_or(100))
            }
            None => self.percent.unwrap_or(100).into(),
        }
    }

    fn validate(&self, check: &mut ResourceCheck, field: &str) {
        check_backend_ref(check, &format!("{field}.backendRef"), self.backend_ref.target(""), self.backend_ref.port);
        if self.percent.is_some() && self.fraction.is_some() {
            check.error(field, "percent and fraction are mutually exclusive", "keep one");
        } else if !(0.0..=100.0).contains(&self.percentage()) {
            check.error(field, "the share of the requests must be from 0 to 100 percent", "");
        }
    }
}

impl Cors {
    fn validate(&self, check: &mut ResourceCheck, field: &str) {
        for (field, origin) in items(check, format_args!("{field}.allowOrigins"), &self.allow_origins, 0..=64) {
            if origin != "*" && !is_origin(origin) {
                check.error(field, format!("{origin:?} is not an origin"), "use SCHEME://HOST[:PORT], or \"*\"");
            }
        }
        if self.allow_methods != ["*"] {
            for (field, method) in items(check, format_args!("{field}.allowMethods"), &self.allow_methods, 0..=9) {
                check_method(check, &field, method);
            }
        }
        for (list, names) in [("allowHeaders", &self.allow_headers), ("exposeHeaders", &self.expose_headers)] {
            for (field, name) in items(check, format_args!("{field}.{list}"), names, 0..=64) {
                check.header_name(field, name);
            }
        }
    }
}

fn is_origin(text: &str) -> bool {
    let Some(("http" | "https", authority)) = text.split_once("://") else { return false };
    let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
    let name = host.strip_prefix("*.").unwrap_or(host).to_ascii_lowercase();
    // Rust's parser also accepts `+80` and any number of leading zeros. No browser sends such a port. An origin with a
    // wildcard becomes a regular expression, in which `+` is an operator, and whose length is limited.
    let is_port = port.parse::<u16>().is_ok_and(|number| number.to_string() == port);
    is_port && (host == "*" || is_dns_name(&name))
}
