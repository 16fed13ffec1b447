//! External authorization. Users write it in four ways: as the provider of a `CUSTOM` policy, as a filter of an
//! `HTTPRoute`, in a `RouteSettings`, and as the annotation `auth-url`.
//!
//! A list of headers has names, `PREFIX*` and `*SUFFIX`.

use std::{collections::BTreeMap, time::Duration};

use crate::Destination;

/// A service that decides whether to allow each request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExternalAuth {
    /// Where the proxy sends its checks.
    pub service: Destination,
    /// The form of a check.
    pub protocol: AuthProtocol,
    /// The timeout of a check. A check that takes longer is an error.
    pub timeout: Duration,
    /// The request headers that the service gets. Without any, the default of the protocol applies.
    pub sent_headers: Vec<String>,
    /// The request headers that the service never gets.
    pub withheld_headers: Vec<String>,
    /// How much of the request's body the service gets. `None` if the service gets no body.
    pub body: Option<AuthBody>,
    /// Whether a request passes after an error.
    pub fails_open: bool,
    /// The status of a request that does not pass after an error.
    pub status_on_error: u16,
    /// Whether the request is routed again, with the headers that the service has set.
    pub reroutes: bool,
    /// How the proxy reuses decisions. `None` if each request is checked. Only a listener's filter has a cache.
    pub cache: Option<AuthCache>,
    /// The format of the URL to which a denial with status 401 is redirected. It may be empty. Only a route's filter
    /// redirects.
    pub sign_in_url: String,
    /// The clients that pass without this check, in the form of [`SourceRanges::ranges`](crate::SourceRanges::ranges).
    pub exempt_ranges: Vec<String>,
    /// The headers to overwrite in an allowed request. Their values are formats, in which `%RESP(NAME)%` reads the
    /// response of an HTTP service. An empty result removes the header.
    pub derived_request_headers: Vec<(String, String)>,
    /// The headers to append to the response of an allowed request, with the same kind of formats.
    pub derived_response_headers: Vec<(String, String)>,
}

impl ExternalAuth {
    /// A check that fails closed with status 403. Its timeout is the default of nginx's `proxy_read_timeout`.
    pub fn new(service: Destination, protocol: AuthProtocol) -> Self {
        Self {
            service,
            protocol,
            timeout: Duration::from_mins(1),
            sent_headers: Vec::new(),
            withheld_headers: Vec::new(),
            body: None,
            fails_open: false,
            status_on_error: 403,
            reroutes: false,
            cache: None,
            sign_in_url: String::new(),
            exempt_ranges: Vec::new(),
            derived_request_headers: Vec::new(),
            derived_response_headers: Vec::new(),
        }
    }
}

/// The protocol of an authorization service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AuthProtocol {
    /// Envoy's `ext_authz` service.
    Grpc,
    /// An HTTP request, whose status is the decision.
    Http(Box<HttpAuth>),
}

/// The request of an HTTP check, and what the proxy takes from its response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HttpAuth {
    /// The prefix that the check puts before the request's path.
    pub path_prefix: String,
    /// The fixed method and URL of the check. `None` if the check has the method, the host and the path of the request.
    pub subrequest: Option<Subrequest>,
    /// More headers for the service. The values are formats.
    pub added_headers: BTreeMap<String, String>,
    /// The response headers that an allowed request gets. `None` means all end-to-end headers.
    pub headers_to_backend: Option<Vec<String>>,
    /// The response headers that an allowed client gets.
    pub headers_to_allowed_client: Vec<String>,
    /// The response headers that a denied client gets. Without any, the client gets all.
    pub headers_to_denied_client: Vec<String>,
}

/// A check at a fixed URL. Any status 2xx allows, 401 and 403 deny, and all others are errors. Source: nginx's
/// `auth_request`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Subrequest {
    /// The method of the check, in upper case.
    pub method: String,
    /// The value of `Host`.
    pub authority: String,
    /// The format of the path and the query.
    pub target: String,
}

/// How much of a request's body the service gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AuthBody {
    /// The most bytes of the body that the proxy buffers.
    pub bytes_max: u32,
    /// Whether a longer body is checked by its beginning. Otherwise the request gets status 413.
    pub allows_partial: bool,
    /// Whether a gRPC service gets bytes, and not UTF-8.
    pub is_raw: bool,
}

/// How long the proxy reuses a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AuthCache {
    /// How long a decision is fresh.
    pub ttl: Duration,
    /// How much longer a decision is used while the service fails.
    pub stale_if_error: Duration,
    /// The requests that one decision may serve.
    pub uses_max: Option<u32>,
    /// Whether requests for different paths share a decision.
    pub ignores_path: bool,
}
