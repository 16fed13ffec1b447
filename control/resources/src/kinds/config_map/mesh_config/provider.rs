//! External authorization services: `extensionProviders` with `envoyExtAuthzHttp` or `envoyExtAuthzGrpc`. A policy with
//! the action `CUSTOM` names one of them. The providers for telemetry are in `telemetry`.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use proto::envoy::r#type::v3::StatusCode;
use types::is_dns_name;

use super::{
    FileLog, MESH,
    telemetry::{Collector, LogFormat, Prometheus, log_file},
};
use crate::{
    document::{GoDuration, field::message},
    kinds::{
        check::ResourceCheck,
        telemetry_backend::{DASHBOARD, Signal},
    },
};

/// The default timeout of a check request. Source: Istio.
const TIMEOUT: Duration = Duration::from_mins(10);
/// The default status for the client if a check fails. Source: Istio.
const STATUS_ON_ERROR: u16 = 403;
/// Maximum number of bytes of a request's body that can be sent to a service.
const BODY_BYTES_MAX: u32 = 16 << 20;
/// The longest TTL of a cached response. A revoked credential works for that long.
const CACHE_TTL_MAX: Duration = Duration::from_hours(1);

message! {
    /// An external authorization service or a telemetry provider. Set `name` and one other field.
    ExtensionProvider {
        /// Required. The unique name by which an `AuthorizationPolicy` or `Telemetry` resource refers to it.
        name: String,
        /// An external authorization service that speaks HTTP. It checks HTTP requests only.
        envoy_ext_authz_http: Option<ExtAuthzHttpProvider>,
        /// An external authorization service that speaks gRPC. It checks HTTP requests and TCP connections.
        envoy_ext_authz_grpc: Option<ExtAuthzGrpcProvider>,
        /// An OpenTelemetry collector for traces.
        opentelemetry: Option<Collector>,
        /// An OpenTelemetry collector for access logs.
        envoy_otel_als: Option<Collector>,
        /// An access log file that each proxy writes on its own host.
        envoy_file_access_log: Option<FileLog>,
        /// Names the metrics that Prometheus scrapes, so that `Telemetry` resources can refer to them.
        prometheus: Option<Prometheus>,
    }
}

message! {
    /// An external authorization service for Envoy's `ext_authz` over HTTP. Status 200 allows the request. Header lists
    /// may use `PREFIX*` and `*SUFFIX`.
    ExtAuthzHttpProvider {
        /// Required. The host of a Service or `ServiceEntry`, as `HOST` or `NAMESPACE/HOST`.
        service: String,
        /// Required. The port of that service.
        port: u32,
        /// The timeout of a check request. Default: `600s`.
        timeout: Option<GoDuration>,
        /// Prepended to the original path in the check request.
        path_prefix: String,
        /// Allows requests when the service is unreachable or returns a server error.
        fail_open: bool,
        /// Matches the route again after the service has changed headers.
        clear_route_cache: bool,
        /// The HTTP status for the client when the check fails and `failOpen` is off. Default: `"403"`.
        status_on_error: String,
        /// Deprecated. Used only if `includeRequestHeadersInCheck` is empty.
        include_headers_in_check: Vec<String>,
        /// Request headers to copy into the check request, which always has the original method, path and host.
        include_request_headers_in_check: Vec<String>,
        /// Headers to add to every check request. A value may have command operators, such as `%REQ(:PATH)%`. Write
        /// `%%` for a percent sign.
        include_additional_headers_in_check: BTreeMap<String, String>,
        /// Buffers the request body and sends it with the check request. Default: no body.
        include_request_body_in_check: Option<RequestBody>,
        /// Headers of the check response to set on an allowed request.
        headers_to_upstream_on_allow: Vec<String>,
        /// Headers of the check response to send to the client with a denial. Default: all.
        headers_to_downstream_on_deny: Vec<String>,
        /// Headers of the check response to add to the application's response.
        headers_to_downstream_on_allow: Vec<String>,
        /// Caches the service's responses to checks of HTTP requests. An addition to Istio's API, which only the
        /// built-in proxy applies. Default: no cache.
        cache: Option<ExtAuthzCache>,
    }
}

message! {
    /// An external authorization service that implements `envoy.service.auth.v3.Authorization`.
    ExtAuthzGrpcProvider {
        /// Required. The host of a Service or `ServiceEntry`, as `HOST` or `NAMESPACE/HOST`.
        service: String,
        /// Required. The port of that service.
        port: u32,
        /// The timeout of a check request. Default: `600s`.
        timeout: Option<GoDuration>,
        /// Allows requests and connections when the service is unreachable or returns an error.
        fail_open: bool,
        /// Matches the route again after the service has changed headers.
        clear_route_cache: bool,
        /// The HTTP status for the client when the check fails and `failOpen` is off. Default: `"403"`.
        status_on_error: String,
        /// Buffers the request body and sends it with the check request. Default: no body.
        include_request_body_in_check: Option<RequestBody>,
        /// Caches the service's responses to checks of HTTP requests. An addition to Istio's API, which only the
        /// built-in proxy applies. Default: no cache.
        cache: Option<ExtAuthzCache>,
    }
}

message! {
    /// How long a response of the authorization service is used for equal check requests of the same client.
    ///
    /// A revoked credential works until its entry expires: for `ttl`, and during an outage for `staleIfError` more. Do
    /// not cache a service that counts requests, or that accepts a credential only once.
    ///
    /// The key covers the identities of the workload and its client, and all that the service gets. With a cache, the
    /// service does not get the request's time, ID, source port or tracing headers.
    ///
    /// Allows and denials are cached, and errors are not. Neither is a response with `Set-Cookie`, `no-store`,
    /// `no-cache` or `private`. An entry ends at the response's `max-age`, and when a JWT in `Authorization` expires.
    /// The proxies of one service account share their allows through the control plane, so its workloads must trust
    /// each other.
    ExtAuthzCache {
        /// Required. How long a cached response is used instead of calling the service, up to `1h`.
        ttl: Option<GoDuration>,
        /// How many times a cached response is used, across all proxies. Default: no limit.
        max_uses: Option<u32>,
        /// How long after its TTL a response is still used if the service fails, even beyond `maxUses`; up to `24h`.
        /// Default: not at all.
        stale_if_error: Option<GoDuration>,
        /// Leaves the path and the query out of the cache key, so that an allow for one path allows all. Only for a
        /// service that decides by neither.
        ignore_path: bool,
    }
}

message! {
    /// How much of a request body the authorization service receives.
    RequestBody {
        /// Required. The most bytes to buffer, up to 16 MiB.
        max_request_bytes: u32,
        /// Sends the first `maxRequestBytes` of a larger body. Otherwise such a request gets status 413.
        allow_partial_message: bool,
        /// Sends the body in `raw_body` rather than as a UTF-8 string. Only for gRPC.
        pack_as_bytes: bool,
    }
}

/// An external authorization provider.
#[derive(Clone, Copy, Debug)]
pub enum ExtAuthzProvider<'a> {
    /// `envoyExtAuthzHttp`.
    Http(&'a ExtAuthzHttpProvider),
    /// `envoyExtAuthzGrpc`.
    Grpc(&'a ExtAuthzGrpcProvider),
}

/// The fields that both kinds of providers have.
#[derive(Clone, Copy, Debug)]
pub struct ExtAuthzService<'a> {
    /// `HOST` or `NAMESPACE/HOST`.
    pub name: &'a str,
    /// The port of the Service.
    pub port: u32,
    timeout: Option<GoDuration>,
    status_on_error: &'a str,
    /// `None` if the service gets no body.
    pub body: Option<&'a RequestBody>,
}

impl ExtensionProvider {
    /// Its external authorization settings. `None` for a telemetry provider.
    pub fn authorizer(&self) -> Option<ExtAuthzProvider<'_>> {
        let http = self.envoy_ext_authz_http.as_ref().map(ExtAuthzProvider::Http);
        http.or_else(|| self.envoy_ext_authz_grpc.as_ref().map(ExtAuthzProvider::Grpc))
    }
}

impl<'a> ExtAuthzProvider<'a> {
    /// Its cache settings. `None` if its responses are not cached.
    pub fn cache(self) -> Option<&'a ExtAuthzCache> {
        match self {
            Self::Http(http) => http.cache.as_ref(),
            Self::Grpc(grpc) => grpc.cache.as_ref(),
        }
    }

    /// Its address and failure mode.
    pub fn service(self) -> ExtAuthzService<'a> {
        match self {
            Self::Http(ExtAuthzHttpProvider {
                service,
                port,
                timeout,
                status_on_error,
                include_request_body_in_check,
                ..
            })
            | Self::Grpc(ExtAuthzGrpcProvider {
                service,
                port,
                timeout,
                status_on_error,
                include_request_body_in_check,
                ..
            }) => ExtAuthzService {
                name: service,
                port: *port,
                timeout: *timeout,
                status_on_error,
                body: include_request_body_in_check.as_ref(),
            },
        }
    }
}

impl ExtAuthzHttpProvider {
    /// The headers of a request that the service gets.
    pub fn request_headers(&self) -> &[String] {
        if self.include_request_headers_in_check.is_empty() {
            &self.include_headers_in_check
        } else {
            &self.include_request_headers_in_check
        }
    }
}

impl ExtAuthzService<'_> {
    /// The timeout of a check request.
    pub fn timeout(&self) -> Duration {
        self.timeout.map_or(TIMEOUT, |GoDuration(timeout)| timeout)
    }

    /// The status for the client if a check fails.
    pub fn status_on_error(&self) -> u16 {
        self.status_on_error.parse().unwrap_or(STATUS_ON_ERROR)
    }

    fn validate(&self, field: &str, check: &mut ResourceCheck) {
        validate_address(self.name, self.port, field, check);
        check.duration(format_args!("{field}.timeout"), self.timeout);
        let status = self.status_on_error.parse::<i32>().ok().and_then(|status| StatusCode::try_from(status).ok());
        if !self.status_on_error.is_empty() && status.is_none_or(|status| status == StatusCode::Empty) {
            let message = format!("{:?} is not an HTTP status", self.status_on_error);
            check.error(format_args!("{field}.statusOnError"), message, "use \"403\" or \"503\"");
        }
        if let Some(RequestBody { max_request_bytes, .. }) = self.body
            && !(1..=BODY_BYTES_MAX).contains(max_request_bytes)
        {
            let message = format!("{max_request_bytes} is not a valid size: use 1 to {BODY_BYTES_MAX}");
            check.error(format_args!("{field}.includeRequestBodyInCheck.maxRequestBytes"), message, "");
        }
    }
}

/// Splits `[NAMESPACE/]HOST`.
pub fn namespace_and_host(service: &str) -> (Option<&str>, &str) {
    service.split_once('/').map_or((None, service), |(namespace, name)| (Some(namespace), name))
}

/// Checks the fields `service` and `port` of a provider.
pub(super) fn validate_address(service: &str, port: u32, field: &str, check: &mut ResourceCheck) {
    let (namespace, host) = namespace_and_host(service);
    if !is_dns_name(host) || namespace.is_some_and(|namespace| types::Namespace::parse(namespace).is_err()) {
        let message = format!("{service:?} is not a service");
        check.error(format_args!("{field}.service"), message, "write HOST or NAMESPACE/HOST");
    }
    check.port(format_args!("{field}.port"), port);
}

/// Validates `extensionProviders`. `unused` lists the unsupported fields, such as providers for other purposes.
pub(super) fn validate(providers: &[ExtensionProvider], unused: &[String], check: &mut ResourceCheck) {
    for (index, provider) in providers.iter().enumerate() {
        let field = format!("data.{MESH}.extensionProviders[{index}]");
        if provider.name.is_empty() {
            check.error(format_args!("{field}.name"), "a provider needs a name, by which policies refer to it", "");
        } else if providers[..index].iter().any(|earlier| earlier.name == provider.name) {
            let message = format!("duplicate provider {:?}", provider.name);
            check.error(format_args!("{field}.name"), message, "keep one");
        }
        if provider.envoy_ext_authz_http.is_some() && provider.envoy_ext_authz_grpc.is_some() {
            let message = "a provider uses either HTTP or gRPC";
            check.error(format_args!("{field}.envoyExtAuthzGrpc"), message, "write two providers");
        }
        validate_telemetry(provider, &field, check);
        let Some(authorizer) = provider.authorizer() else {
            let other = format!("extensionProviders[{index}].");
            if !provider.is_for_telemetry() && !unused.iter().any(|field| field.starts_with(&other)) {
                check.error(field, "a provider needs a type", "add envoyExtAuthzHttp or envoyExtAuthzGrpc");
            }
            continue;
        };
        let field = format!("{field}.{}", kind(authorizer));
        authorizer.service().validate(&field, check);
        if let Some(cache) = authorizer.cache() {
            validate_cache(cache, &field, check);
        }
        if let ExtAuthzProvider::Http(http) = authorizer {
            validate_http(http, &field, check);
        }
    }
}

impl ExtensionProvider {
    /// The collector that the control plane exports to, and the signal that it accepts.
    pub fn collector(&self) -> Option<(&Collector, Signal)> {
        let traces = self.opentelemetry.as_ref().map(|collector| (collector, Signal::Traces));
        traces.or_else(|| self.envoy_otel_als.as_ref().map(|collector| (collector, Signal::Logs)))
    }

    fn is_for_telemetry(&self) -> bool {
        self.collector().is_some() || self.envoy_file_access_log.is_some() || self.prometheus.is_some()
    }
}

fn validate_telemetry(provider: &ExtensionProvider, field: &str, check: &mut ResourceCheck) {
    for (name, collector) in [("opentelemetry", &provider.opentelemetry), ("envoyOtelAls", &provider.envoy_otel_als)] {
        if let Some(Collector { service, port }) = collector {
            validate_address(service, *port, &format!("{field}.{name}"), check);
        }
    }
    if provider.is_for_telemetry() && provider.name == DASHBOARD {
        check.error(
            format_args!("{field}.name"),
            format!("{DASHBOARD} is reserved for the dashboard's access log"),
            "",
        );
    }
    if let Some(file) = &provider.envoy_file_access_log {
        let field = format!("{field}.envoyFileAccessLog");
        log_file(format_args!("{field}.path"), &file.path, check);
        let Some(LogFormat { text, labels }) = &file.log_format else { return };
        if !text.is_empty() && !labels.is_empty() {
            check.error(format_args!("{field}.logFormat"), "a format has either text or labels", "keep one of them");
        }
        check.log_format(format_args!("{field}.logFormat.text"), text);
        for (name, value) in labels {
            check.log_format(format_args!("{field}.logFormat.labels.{name}"), value);
        }
    }
}

fn validate_cache(cache: &ExtAuthzCache, field: &str, check: &mut ResourceCheck) {
    let ttl = format!("{field}.cache.ttl");
    match cache.ttl {
        None => check.error(ttl, "a cache needs a TTL", "add ttl: 30s"),
        Some(GoDuration(duration)) if duration > CACHE_TTL_MAX => {
            check.error(ttl, "the TTL must be at most 1h", "use staleIfError to mask longer outages");
        }
        Some(_) => check.duration(ttl, cache.ttl),
    }
    if cache.max_uses == Some(0) {
        check.error(format_args!("{field}.cache.maxUses"), "the number must be at least 1", "omit it for no limit");
    }
    check.duration(format_args!("{field}.cache.staleIfError"), cache.stale_if_error);
}

fn validate_http(http: &ExtAuthzHttpProvider, field: &str, check: &mut ResourceCheck) {
    let prefix = &http.path_prefix;
    if !prefix.is_empty() && (!prefix.starts_with('/') || prefix.parse::<http::uri::PathAndQuery>().is_err()) {
        let message = format!("{prefix:?} is not a path prefix: it must start with \"/\"");
        check.error(format_args!("{field}.pathPrefix"), message, "");
    }
    let lists = [
        ("includeHeadersInCheck", &http.include_headers_in_check),
        ("includeRequestHeadersInCheck", &http.include_request_headers_in_check),
        ("headersToUpstreamOnAllow", &http.headers_to_upstream_on_allow),
        ("headersToDownstreamOnDeny", &http.headers_to_downstream_on_deny),
        ("headersToDownstreamOnAllow", &http.headers_to_downstream_on_allow),
    ];
    for (name, headers) in lists {
        for (index, header) in headers.iter().enumerate() {
            header_pattern(format_args!("{field}.{name}[{index}]"), header, check);
        }
    }
    // A header that controls forwarding is only a warning, because Istio accepts it and may read the same MeshConfig.
    for header in http.headers_to_upstream_on_allow.iter().filter(|header| types::names::is_control_header(header)) {
        let message = format!("{header} controls the forwarding of a request, so it is not copied");
        check.warn(format_args!("{field}.headersToUpstreamOnAllow"), message, "remove it");
    }
    for (name, value) in &http.include_additional_headers_in_check {
        let field = format!("{field}.includeAdditionalHeadersInCheck.{name}");
        check.header_name(&field, name);
        check.header_value(&field, value);
    }
}

/// The name of a header, or `PREFIX*`, or `*SUFFIX`.
fn header_pattern(field: impl Display, pattern: &str, check: &mut ResourceCheck) {
    let name = pattern.strip_prefix('*').or_else(|| pattern.strip_suffix('*')).unwrap_or(pattern);
    if name.contains('*') || pattern == "*" {
        let message = format!("{pattern:?} is not a header name, prefix or suffix");
        check.error(field, message, "write \"x-user\", \"x-*\" or \"*-id\"");
    } else {
        check.header_name(field, name);
    }
}

/// The name of the field with this provider.
pub fn kind(authorizer: ExtAuthzProvider<'_>) -> &'static str {
    match authorizer {
        ExtAuthzProvider::Http(_) => "envoyExtAuthzHttp",
        ExtAuthzProvider::Grpc(_) => "envoyExtAuthzGrpc",
    }
}
